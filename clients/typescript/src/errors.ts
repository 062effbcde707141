import { inspect, types } from "node:util";

import type { Handle } from "./handle.js";
import { clip, shorten } from "./json.js";
import type { RemoteError } from "./protocol.js";
import { type Duration, milliseconds } from "./time.js";

/** Throw in a handler to fail the attempt. Like any other error, it uses up a retry; `after` replaces the backoff. */
export class Retry extends Error {
  override name = "Retry";
  /** @internal */
  readonly afterMs: number | undefined;

  constructor(message = "", options: { after?: Duration; cause?: unknown } = {}) {
    super(message, options);
    this.afterMs = options.after === undefined ? undefined : milliseconds(options.after, "after");
  }
}

/** Throw in a handler to run the task again after `delay`. This uses no retry and does not increase the backoff. */
export class Snooze extends Error {
  override name = "Snooze";
  /** @internal */
  readonly afterMs: number;

  constructor(delay: Duration) {
    const afterMs = milliseconds(delay, "delay");
    super(`snoozed for ${afterMs} ms (taskd 0.3 counts this as a failed attempt)`);
    this.afterMs = afterMs;
  }
}

/** Throw in a handler to fail the task without further retries. */
export class Fail extends Error {
  override name = "Fail";
}

/** The base class of the errors that the client reports about tasks and requests. */
export class TaskdError extends Error {
  override name = "TaskdError";
}

/** The task finished in a state other than `succeeded`. `message` is the message of the handler's error. */
export class TaskFailed extends TaskdError {
  override name = "TaskFailed";
  readonly id: string;
  /** The final state, such as `failed`, `dead`, `cancelled` or `timed_out`. */
  readonly state: string;
  /** The name of the error that the handler threw. Empty if it threw none. */
  readonly type: string;
  /** The stack trace from the worker, which is also appended to `stack`. Empty if there is none. */
  readonly traceback: string;

  /** @internal */
  constructor(id: string, state: string, error?: RemoteError) {
    super(error?.message || `task ${id} finished in the state ${state}`);
    this.id = id;
    this.state = state;
    this.type = error?.type ?? "";
    this.traceback = error?.traceback ?? "";
    // Otherwise, Node.js would print the trace twice.
    Object.defineProperty(this, "traceback", { enumerable: false });
    if (this.traceback) this.stack = `${this.stack}\nOn the worker: ${this.traceback}`;
  }
}

/** A workflow's signal did not arrive within its timeout. */
export class SignalTimeout extends TaskdError {
  override name = "SignalTimeout";
  /** The name of the signal. */
  readonly signal: string;

  /** @internal */
  constructor(signal: string) {
    super(`the signal ${signal} did not arrive in time`);
    this.signal = signal;
  }
}

/** A workflow did not receive a message within its timeout. */
export class MessageTimeout extends TaskdError {
  override name = "MessageTimeout";
  /** The topic of the message. */
  readonly topic: string;

  /** @internal */
  constructor(topic: string) {
    super(`no message on the topic ${topic} arrived in time`);
    this.topic = topic;
  }
}

/** A request of a workflow function had no effect, because it would have exceeded a limit. Requires an edition. */
export class LimitExceeded extends TaskdError {
  override name = "LimitExceeded";
}

/** The task is unknown, or its result is no longer retained. */
export class ResultExpired extends TaskdError {
  override name = "ResultExpired";
  readonly id: string;

  /** @internal */
  constructor(id: string, cause?: Error) {
    super(
      cause
        ? `the result of task ${id} is no longer available: ${cause.message}`
        : `task ${id} is unknown, belongs to another owner, or its result is no longer retained`,
    );
    this.id = id;
  }
}

/** The cluster rejected a request, or did not respond in time. */
export class RequestError extends TaskdError {
  override name = "RequestError";
  /** The HTTP status, if a node responded. If it is `undefined` or at least 500, the request may have taken effect. */
  readonly status: number | undefined;
  /** The tasks of a partly accepted submission that were stored. */
  readonly handles: readonly Handle[];

  /** @internal */
  constructor(message: string, status?: number, handles: readonly Handle[] = []) {
    super(message);
    this.status = status;
    this.handles = handles;
  }
}

/** The `code` of the problems that nodes have reported. It is not part of the public error. */
const codes = new WeakMap<RequestError, string>();

/** @internal */
export function withCode(error: RequestError, code: unknown): RequestError {
  if (typeof code === "string") codes.set(error, code);
  return error;
}

/** @internal */
export function codeOf(error: unknown): string | undefined {
  return error instanceof RequestError ? codes.get(error) : undefined;
}

/** @internal */
export function messageOf(error: unknown): string {
  // A failed connection to a host with several addresses is an AggregateError without a message.
  if (error instanceof AggregateError && !error.message) return messageOf(error.errors[0]);
  return error instanceof Error ? error.message : String(error);
}

/**
 * Returns a message for the cluster's status, without the credentials of a connection string that it quotes.
 *
 * @internal
 */
export function publicMessageOf(error: unknown): string {
  return messageOf(error)
    .replace(/:\/\/\S*@/g, "://")
    .replace(/(password\s*=\s*)('(\\.|[^'\\])*'|\S+)/gi, "$1***");
}

/**
 * Converts any thrown value to an error within the protocol's limits.
 *
 * @internal
 */
export function describeError(error: unknown): RemoteError {
  try {
    if (!(error instanceof Error) && !types.isNativeError(error)) {
      const text = typeof error === "string" ? error : inspect(error);
      return { type: typeof error, message: shorten(text, 512) };
    }
    // A subclass that does not set `name` inherits "Error".
    const type = error.name === "Error" ? error.constructor.name : error.name;
    // Other properties are omitted, because libraries attach requests with credentials to their errors.
    const stacks: string[] = [];
    for (
      let cause: unknown = error;
      types.isNativeError(cause) || cause instanceof Error;
      cause = cause.cause ?? firstMember(cause)
    ) {
      const stack = String(cause.stack ?? cause);
      const message = String(cause.message);
      // A long message must not displace the frames.
      if (stacks.push(stack.replace(message, () => shorten(message, 512))) === 5) break;
    }
    const traceback = clip(stacks.join("\nCaused by: "), 4096);
    // Node.js reports a failed connection to a host with several addresses as an `AggregateError` without a message.
    const message = error.message === "" ? messageOf(firstMember(error) ?? "") : String(error.message);
    return { type: clip(String(type), 128), message: shorten(message, 512), traceback };
  } catch {
    return { message: "the handler threw a value that cannot be converted to text" };
  }
}

function firstMember(error: Error): unknown {
  return error instanceof AggregateError ? (error.errors as unknown[])[0] : undefined;
}
