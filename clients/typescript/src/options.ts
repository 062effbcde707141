import { type Duration, milliseconds } from "./time.js";

/** A value, or a function that computes it from the task's arguments. */
type Computed<A extends unknown[], T> = T | ((...args: A) => T);
type Key = string | number;

/** The options of a task whose handler has the parameters `A`. */
export interface TaskOptions<A extends unknown[] = unknown[]> {
  /** The number of times to retry a failed attempt. The default is 0. */
  retries?: number | undefined;
  /** The delay before the first retry, which doubles with each retry. The default is 1 s. */
  retryBackoff?: Duration | undefined;
  /** The maximum delay before a retry. The default is 5 min. */
  retryBackoffMax?: Duration | undefined;
  /** The time limit for each attempt. */
  timeout?: Duration | undefined;
  /** The time limit between calls of `progress` or `saveCheckpoint`. */
  progressTimeout?: Duration | undefined;
  /** The time limit for waiting in the queue. */
  queueTimeout?: Duration | undefined;
  /** The time that the handler has to stop after a cancellation or a timeout, up to 1 h. The default is `--kill-grace`. */
  stopGrace?: Duration | undefined;
  /** The time for which an attempt keeps running after its worker's lease has expired. The task runs alone in its process. */
  disconnectTolerance?: Duration | undefined;
  /** The time after which a running attempt is reported to notification targets as overlong. */
  warnAfter?: Duration | undefined;
  /** From -100 to 100; higher priorities run first. */
  priority?: number | undefined;
  /** Starts the task in submission order among the `fifo` tasks of all kinds, instead of taking turns. */
  fifo?: boolean | undefined;
  /** The number of its worker's slots that the task occupies. The default is 1. */
  slots?: number | undefined;
  /** The minimum delay between submission and start. */
  delay?: Duration | undefined;
  /** The maximum random delay before the start, in addition to any other delay. */
  jitter?: Duration | undefined;
  /** The earliest start time. */
  at?: Date | undefined;
  /** An idempotency key: a later submission with the same key returns the existing task. */
  key?: Computed<A, Key> | undefined;
  /** A cluster-wide rate limit, such as `"100/m"`. */
  rate?: string | undefined;
  /** The key that `rate` applies to. The default is the kind. */
  rateKey?: Computed<A, Key> | undefined;
  /** Tasks with different keys take turns. */
  fair?: Computed<A, Key> | undefined;
  /** At most one task with this key waits, and at most one runs. */
  unique?: Computed<A, Key> | undefined;
  /** With `unique`: a submission replaces the waiting task's arguments and restarts this delay. */
  debounce?: Duration | undefined;
  /** The maximum total delay that `debounce` can cause. */
  debounceMax?: Duration | undefined;
  /** Tasks with the same key never run concurrently. */
  lock?: Computed<A, Key | readonly Key[]> | undefined;
  /** The maximum number of concurrent tasks for each key. */
  limit?: Computed<A, Record<string, number>> | undefined;
  /** Conditions on the worker's labels, such as `["gpu", "zone=a"]`. */
  require?: readonly string[] | undefined;
  /** The action to take if the worker is lost. The default is `requeue`. */
  onLost?: "requeue" | "requeue-now" | "fail" | undefined;
  /** The W3C trace context to pass to the handler, instead of the current one. */
  traceparent?: string | undefined;
}

/** The cluster's limit on the slots of a task. */
export const TASK_SLOTS_MAX = 100_000;

type Convert = (value: unknown, name: string) => unknown;

function expect(isValid: boolean, name: string, expected: string): void {
  if (!isValid) throw new TypeError(`${name} must be ${expected}`);
}

const duration: Convert = (value, name) => `${milliseconds(value as Duration, name)}ms`;
const integer: Convert = (value, name) => {
  expect(Number.isSafeInteger(value), name, "an integer");
  return value;
};
const slots: Convert = (value, name) => {
  const count = integer(value, name) as number;
  expect(count >= 1 && count <= TASK_SLOTS_MAX, name, `from 1 to ${TASK_SLOTS_MAX}`);
  return count;
};
const flag: Convert = (value, name) => {
  expect(typeof value === "boolean", name, "a boolean");
  // An older node would reject the field even with its default value.
  return value || undefined;
};
const text: Convert = (value, name) => {
  expect(typeof value === "string" && !/\p{Surrogate}/u.test(value), name, "a string of valid Unicode");
  return value;
};
const key: Convert = (value, name) => {
  expect(typeof value === "string" || Number.isFinite(value), name, "a string or a number");
  return text(String(value), name);
};
const keys: Convert = (value, name) => [value].flat().map((item) => key(item, name));
const time: Convert = (value, name) => {
  expect(typeof (value as Partial<Date>).toJSON?.() === "string", name, "a valid Date");
  return (value as Date).toJSON();
};
const limits: Convert = (value, name) => {
  expect(typeof value === "object" && value !== null && !(Symbol.iterator in value), name, "an object");
  return Object.fromEntries(
    Object.entries(value as object).map(([id, count]) => [key(id, name), integer(count, `${name}.${id}`)]),
  );
};

/** For each option: its name in the task schema, its conversion, and whether it can be a function of the arguments. */
const OPTIONS: Record<keyof TaskOptions, [field: string, convert: Convert, computed?: true]> = {
  retries: ["retries", integer],
  retryBackoff: ["retry_backoff", duration],
  retryBackoffMax: ["retry_backoff_max", duration],
  timeout: ["run_timeout", duration],
  progressTimeout: ["progress_timeout", duration],
  queueTimeout: ["queue_timeout", duration],
  stopGrace: ["stop_grace", duration],
  disconnectTolerance: ["disconnect_tolerance", duration],
  warnAfter: ["warn_after", duration],
  priority: ["priority", integer],
  fifo: ["fifo", flag],
  slots: ["slots", slots],
  delay: ["delay", duration],
  jitter: ["jitter", duration],
  at: ["at", time],
  key: ["idempotency_key", key, true],
  rate: ["rate", text],
  rateKey: ["rate_key", key, true],
  fair: ["fair", key, true],
  unique: ["unique", key, true],
  debounce: ["debounce", duration],
  debounceMax: ["debounce_max", duration],
  lock: ["lock", keys, true],
  limit: ["limit", limits, true],
  require: ["require", keys],
  onLost: ["on_lost", text],
  traceparent: ["traceparent", text],
};

/**
 * Returns the name of the option that sets a field of the task schema.
 *
 * @internal
 */
export function optionOf(field: string): string {
  return Object.entries(OPTIONS).find(([, [name]]) => name === field)?.[0] ?? field;
}

/**
 * Validates options. Returns the trace context, and a function that converts the other options to the fields of the task schema
 * for given arguments.
 *
 * @internal
 */
export function compileOptions<A extends unknown[]>(
  kind: string,
  options: TaskOptions<A>,
): { traceparent: string | undefined; fieldsOf(args: A): Record<string, unknown> } {
  const constant: Record<string, unknown> = {};
  const computed: [field: string, compute: (args: A) => unknown][] = [];
  for (const [name, value] of Object.entries(options) as [keyof TaskOptions, unknown][]) {
    if (["queue", "retryOn"].includes(name))
      throw new TypeError(`${kind}: ${name} can be set only in app.task, because workers apply it`);
    if (!Object.hasOwn(OPTIONS, name)) {
      throw new TypeError(
        `${kind}: unknown option ${name}: expected one of ${Object.keys(OPTIONS).join(", ")}`,
      );
    }
    if (value === undefined || value === null) continue;
    const [field, convert, isComputed] = OPTIONS[name];
    if (isComputed && typeof value === "function") {
      computed.push([
        field,
        (args) => convert(value(...args), `${kind}: the result of the ${name} function`),
      ]);
    } else {
      constant[field] = convert(value, `${kind}: ${name}`);
    }
  }
  const { traceparent, ...shared } = constant;
  const fieldsOf = (args: A): Record<string, unknown> => {
    const fields = { ...shared };
    for (const [field, compute] of computed) fields[field] = compute(args);
    if (fields.idempotency_key !== undefined) fields.idempotency_key = `${kind}:${fields.idempotency_key}`;
    return fields;
  };
  return { traceparent: traceparent as string | undefined, fieldsOf };
}
