// The parts of a task that all of its copies and submissions share.

import { describeError, type TaskFailed } from "./errors.js";
import type { Json } from "./json.js";
import type { TaskOptions } from "./options.js";

type ErrorClass = abstract new (...args: never[]) => unknown;

/** The options of `app.task`. Workers apply `queue` and `retryOn`, so a submission cannot change them. */
export interface DefinitionOptions<A extends unknown[] = unknown[]> extends TaskOptions<A> {
  /** The name by which `--queue` selects the task. The default is `default`. */
  queue?: string | undefined;
  /** The errors to retry, as classes or as a predicate. Other errors, except `Retry`, fail the task immediately. */
  retryOn?: readonly ErrorClass[] | ((error: unknown) => boolean) | undefined;
}

/** The options of a task that do not apply to a workflow, which has no attempts of its own. */
export const ATTEMPT_OPTIONS = [
  "retries",
  "retryBackoff",
  "retryBackoffMax",
  "progressTimeout",
  "stopGrace",
  "disconnectTolerance",
  "onLost",
  "rate",
  "rateKey",
  "fifo",
  "slots",
] as const;

/** The options of `app.workflow`. `timeout` limits the whole workflow. */
export interface WorkflowOptions<A extends unknown[] = unknown[]> extends Omit<
  DefinitionOptions<A>,
  (typeof ATTEMPT_OPTIONS)[number] | "retryOn"
> {
  /** The version of the code, which new workflows retain as `flow.version`. The default is 1. */
  version?: number | undefined;
}

/** A task that has failed and will not be retried. */
export interface Failure<A extends unknown[] = unknown[]> {
  readonly id: string;
  /** `failed`, `dead`, `lost` or `timed_out`. */
  readonly state: string;
  readonly error: TaskFailed;
  /** The submitted arguments, without a piped argument. */
  readonly args: A;
  /** The keyword arguments of a submission from Python or a job. */
  readonly kwargs: Readonly<Record<string, Json>>;
  readonly headers: Readonly<Record<string, Json>>;
}

/** @internal */
export type Handler = (...args: unknown[]) => unknown;

/** @internal */
export interface Definition {
  readonly kind: string;
  readonly handler: Handler;
  readonly queue: string;
  readonly retryOn?: DefinitionOptions["retryOn"];
  readonly onLost?: DefinitionOptions["onLost"];
  /** True if the handler is a failure callback, which receives a `Failure`. */
  readonly isCallback?: boolean;
  /** Set if the handler is a workflow function, which receives a `Flow` before its arguments. */
  readonly version?: number;
  /** The kind of the task's failure callback. */
  failureKind?: string;
}

/** @internal */
export function checkName(what: string, name: unknown): void {
  if (typeof name === "string" && /^[\w.-]{1,64}$/.test(name)) return;
  throw new TypeError(
    `invalid ${what} ${JSON.stringify(name)}: expected at most 64 letters, digits, '.', '_' or '-'`,
  );
}

/** @internal */
export function checkStepName(name: unknown, what = "name"): void {
  if (typeof name === "string" && /^[^\p{Cc}\p{Surrogate}]+$/u.test(name) && Buffer.byteLength(name) <= 128)
    return;
  throw new TypeError(`invalid ${what} ${JSON.stringify(name)}: expected 1 to 128 bytes of printable text`);
}

/** @internal */
export function checkDefinition({ kind, handler, queue, retryOn }: Definition): void {
  checkName("task kind", kind);
  checkName("queue", queue);
  if (typeof handler !== "function") throw new TypeError(`${kind}: expected a function`);
  const isValid = Array.isArray(retryOn)
    ? retryOn.every((type) => typeof type === "function" && type.prototype)
    : retryOn === undefined || (typeof retryOn === "function" && !("captureStackTrace" in retryOn));
  if (!isValid) throw new TypeError(`${kind}: retryOn must be an array of error classes or a predicate`);
}

/** @internal */
export function isRetryable({ kind, retryOn }: Definition, error: unknown): boolean {
  try {
    if (typeof retryOn === "function") return Boolean(retryOn(error));
    return retryOn?.some((type) => error instanceof type) ?? true;
  } catch (cause) {
    process.emitWarning(`${kind} is not retried because its retryOn failed: ${describeError(cause).message}`);
    return false;
  }
}
