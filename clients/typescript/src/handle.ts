import { type Backend, isFinal } from "./backend.js";
import { type Codec, decode, decodeResult, encodeValue } from "./codec.js";
import { checkStepName } from "./definition.js";
import { RequestError, ResultExpired, TaskdError, TaskFailed } from "./errors.js";
import { createMessage } from "./message.js";
import { type Published, type TaskResult, VALUE_BYTES_MAX } from "./protocol.js";
import { openStream, type StreamEvent, type StreamOptions } from "./stream.js";
import { type Duration, milliseconds, startTimer } from "./time.js";

/** Limits on a wait for results. Neither of them cancels the task. */
export interface WaitOptions {
  /** Rejects with a `DOMException` named `TimeoutError` after this time. There is no limit by default. */
  timeout?: Duration | undefined;
  /** Rejects with the signal's reason when it is aborted. */
  signal?: AbortSignal | undefined;
}

/** The current state of a task. */
export interface Status {
  /** The task state, such as `queued`, `running` or `succeeded`. */
  state: string;
  /** The number of attempts so far. */
  attempts: number;
  percent: number | undefined;
  message: string | undefined;
}

/** A reference to a submitted task with the result type `R`. */
export class Handle<R = unknown> {
  /** The ID of the task. */
  readonly id: string;
  /** True if the submission returned another task because of `key` or `unique`. */
  readonly existing: boolean;
  readonly #backend: Backend;
  readonly #codec: Codec | undefined;
  /** The IDs of the tasks that a chain created, in submission order. Undefined for a single task. */
  readonly #created: readonly string[] | undefined;
  #outcome: TaskResult | undefined;

  /** @internal */
  constructor(
    backend: Backend,
    codec: Codec | undefined,
    id: string,
    existing = false,
    created?: readonly string[],
  ) {
    this.#created = created;
    this.#backend = backend;
    this.#codec = codec;
    this.id = id;
    this.existing = existing;
  }

  /** Waits for the task and returns its result. Rejects with `TaskFailed` or `ResultExpired`. */
  async result(options: WaitOptions = {}): Promise<R> {
    await Handle.settle([this], options);
    return this.value();
  }

  /**
   * Returns the result that `settle` has cached, or throws its error.
   *
   * @internal
   */
  value(): R {
    const { id, state, result, error, unavailable } = this.#outcome as TaskResult;
    if (unavailable === "forbidden")
      throw new RequestError(`cannot read the result of task ${id}: it belongs to another owner`, 403);
    if (unavailable === "too_large")
      throw new RequestError(
        `cannot read the large result of task ${id}: upgrade all nodes to taskd 0.7`,
        409,
      );
    if (unavailable && (state === "succeeded" || state === "unknown")) throw new ResultExpired(id);
    if (state !== "succeeded") throw new TaskFailed(id, state, error);
    return decodeResult(id, result, this.#codec) as R;
  }

  /**
   * Iterates over the text that the task, or the steps of a workflow or a run, write with `context().write`.
   * The last event has the type `end`, also if the task has failed. Leaving the loop releases the reader.
   */
  stream(options: StreamOptions = {}): AsyncIterableIterator<StreamEvent> {
    return openStream(this.#backend.follow, this.id, options);
  }

  /** Returns the task's current state and progress. */
  status(): Promise<Status> {
    return this.#backend.status(this.id);
  }

  /**
   * Requests cancellation without waiting for it. Has no effect on a finished task.
   * The handle that a chain returned cancels all tasks that the chain created.
   */
  async cancel(): Promise<void> {
    // In reverse order, a step that finishes in the meantime cannot release the next one.
    for (const id of [...(this.#created ?? [this.id])].reverse())
      await this.#backend.cancel(id, this.#created !== undefined);
  }

  /**
   * Sends a signal with a value of up to 4 KiB to a workflow or to a run of a job. A repetition has no effect.
   * Rejects with `RequestError` if the value differs or the workflow has finished.
   */
  async signal(name: string, value?: unknown): Promise<void> {
    checkStepName(name);
    await this.#backend.signal(
      this.id,
      name,
      encodeValue(value, `the signal ${name}`, VALUE_BYTES_MAX, this.#codec),
    );
  }

  /**
   * Sends a message with a value of up to 16 KiB to a workflow. A repeated `key` has no effect.
   * Rejects with `RequestError`, whose status is 429 if too many messages are unread, and 409 if the workflow has finished.
   */
  async send(topic: string, value?: unknown, options: { key?: string | undefined } = {}): Promise<void> {
    await this.#backend.send(this.id, createMessage(topic, value, options, this.#codec));
  }

  /** Waits until a workflow has published `name`, and resolves to the latest value. Rejects with `TaskdError` if it finishes without one. */
  async get<T = unknown>(name: string, { timeout, signal }: WaitOptions = {}): Promise<T> {
    checkStepName(name);
    const timeoutMs = timeout === undefined ? undefined : milliseconds(timeout, "timeout");
    signal?.throwIfAborted();
    const timedOut = (): Error =>
      new DOMException(
        `workflow ${this.id} did not publish ${name} within ${timeoutMs} ms; see \`taskd task why ${this.id}\``,
        "TimeoutError",
      );
    const request = new AbortController();
    const { state, value } = await limited<Published>(
      timeoutMs || undefined,
      signal,
      timedOut,
      (resolve, reject) => {
        this.#backend.published(this.id, name, timeoutMs !== 0, request.signal).then(resolve, reject);
        return [() => request.abort()];
      },
    );
    if (value !== undefined) return decode(JSON.parse(value), this.#codec) as T;
    if (!isFinal(state)) throw timedOut();
    throw new TaskdError(`workflow ${this.id} has finished in the state ${state} without publishing ${name}`);
  }

  /**
   * Waits until every handle has cached its outcome.
   *
   * @internal
   */
  static async settle(handles: readonly Handle[], { timeout, signal }: WaitOptions): Promise<void> {
    const timeoutMs = timeout === undefined ? undefined : milliseconds(timeout, "timeout");
    // An unknown task appears when the transaction that added it to an outbox commits.
    const pending = new Set(handles.filter((handle) => (handle.#outcome?.state ?? "unknown") === "unknown"));
    if (pending.size === 0) return;
    signal?.throwIfAborted();
    const timedOut = (handle?: Handle): Error =>
      new DOMException(
        `task ${handle?.id} did not finish within ${timeoutMs} ms; see \`taskd task why ${handle?.id}\`` +
          (handle && handle.#backend.hasOutbox ? " or `taskd-worker outbox status`" : ""),
        "TimeoutError",
      );
    if (timeoutMs === 0) {
      for (const handle of pending) {
        const outcome = await handle.#backend.peek(handle.id);
        if (!outcome) throw timedOut(handle);
        handle.#outcome = outcome;
      }
      return;
    }
    await limited<undefined>(
      timeoutMs,
      signal,
      () => timedOut([...pending][0]),
      (resolve, reject) =>
        Array.from(pending, (handle) =>
          handle.#backend.watch(handle.id, (outcome) => {
            if (outcome instanceof Error) return reject(outcome);
            handle.#outcome = outcome;
            pending.delete(handle);
            if (pending.size === 0) resolve(undefined);
          }),
        ),
    );
  }
}

/** Waits within a timeout and until `signal` is aborted. `start` begins the work, and returns the functions that end it. */
async function limited<T>(
  timeoutMs: number | undefined,
  signal: AbortSignal | undefined,
  timedOut: () => Error,
  start: (resolve: (value: T) => void, reject: (error: unknown) => void) => (() => void)[],
): Promise<T> {
  const cleanups: (() => void)[] = [];
  try {
    return await new Promise<T>((resolve, reject) => {
      if (timeoutMs !== undefined) cleanups.push(startTimer(timeoutMs, () => reject(timedOut())));
      if (signal) {
        const abort = (): void => reject(signal.reason);
        signal.addEventListener("abort", abort);
        cleanups.push(() => signal.removeEventListener("abort", abort));
      }
      for (const stop of start(resolve, reject)) cleanups.push(stop);
    });
  } finally {
    for (const cleanup of cleanups) cleanup();
  }
}
