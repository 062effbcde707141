// The iterator of `handle.stream`. An async generator could not return while it waits for an event.

import { RequestError } from "./errors.js";
import { type Duration, milliseconds, startTimer } from "./time.js";

/** A reader receives no further events while it has about this many bytes queued. */
const QUEUE_BYTES_MAX = 64 * 1024;
const EVENT_OVERHEAD_BYTES = 128;
/** The protocol's form of a cursor. Other text could fail the request that all readers share. */
const CURSOR = /^[\w.~-]{1,4096}$/;

/** An event of a task's stream. */
export interface StreamEvent {
  /**
   * `attempt` supersedes the text of the earlier attempts of `task`. `gap` marks text that is or may be
   * missing. `end` is the last event.
   */
  readonly type: "attempt" | "text" | "gap" | "end";
  /** Empty unless the type is `text`. An event can join several writes, or split one. */
  readonly text: string;
  /** The position after this event, for the option `after`. */
  readonly cursor: string;
  /** The ID of the step or the task that the event belongs to. */
  readonly task: string;
  /** The attempt number, or 0 if the event belongs to no single attempt. */
  readonly attempt: number;
  /** The name of the step, if `task` is one. */
  readonly step: string | undefined;
  /** The size of a gap in UTF-8 bytes, if it is known. */
  readonly missingBytes: number | undefined;
  /** The final state of the task, if the type is `end`. */
  readonly state: string | undefined;
}

/** The start and the limits of an iteration. Neither limit cancels the task. */
export interface StreamOptions {
  /** The cursor of the last event that was received. Without one, the stream is read from its beginning. */
  after?: string | null | undefined;
  /** Rejects with a `DOMException` named `TimeoutError` if the stream has not ended after this time. */
  timeout?: Duration | undefined;
  /** Rejects with the signal's reason when it is aborted. */
  signal?: AbortSignal | undefined;
}

/** The receiver of a backend's events. */
export interface StreamSink {
  /** True while no further events should be fetched. */
  readonly isFull: boolean;
  /** True while the application waits for an event. */
  readonly isWaiting: boolean;
  push(event: StreamEvent): void;
  fail(error: unknown): void;
}

/** A backend's side of one reader. It delivers nothing before the first `pull`, or after `close`. */
export interface StreamSource {
  /** Reports that the application has requested an event, and that the sink has room. */
  pull(): void;
  close(): void;
}

export type Follow = (id: string, after: string | undefined, sink: StreamSink) => StreamSource;

interface Waiter {
  resolve(result: IteratorResult<StreamEvent, undefined>): void;
  reject(error: unknown): void;
}

export function createEvent(
  fields: Pick<StreamEvent, "type" | "cursor" | "task"> & Partial<StreamEvent>,
): StreamEvent {
  const { type, text = "", cursor, task, attempt = 0, step, missingBytes, state } = fields;
  return { type, text, cursor, task, attempt, step, missingBytes, state };
}

/** Returns an iterator that holds no resources before its first `next`. */
export function openStream(
  follow: Follow,
  id: string,
  options: StreamOptions,
): AsyncIterableIterator<StreamEvent> {
  const reader = new Reader(follow, id, options);
  return {
    next: () => reader.next(),
    return: () => {
      reader.cancel();
      return Promise.resolve({ done: true, value: undefined });
    },
    [Symbol.asyncIterator]() {
      return this;
    },
  };
}

class Reader implements StreamSink {
  readonly #follow: Follow;
  readonly #id: string;
  readonly #after: string | undefined;
  readonly #timeoutMs: number | undefined;
  readonly #signal: AbortSignal | undefined;
  #state: "new" | "open" | "closed" = "new";
  #source: StreamSource | undefined;
  #cancelTimer: (() => void) | undefined;
  #queue: StreamEvent[] = [];
  #queuedBytes = 0;
  /** The calls of `next` that have yet to settle, oldest first. */
  readonly #waiters: Waiter[] = [];
  /** The error that follows the queued events. */
  #failure: { error: unknown } | undefined;

  constructor(follow: Follow, id: string, { after, timeout, signal }: StreamOptions) {
    this.#follow = follow;
    this.#id = id;
    this.#after = after || undefined;
    this.#timeoutMs = timeout === undefined ? undefined : milliseconds(timeout, "timeout");
    this.#signal = signal;
  }

  get isFull(): boolean {
    return this.#queuedBytes >= QUEUE_BYTES_MAX;
  }

  get isWaiting(): boolean {
    return this.#waiters.length > 0;
  }

  next(): Promise<IteratorResult<StreamEvent, undefined>> {
    return new Promise((resolve, reject) => {
      this.#waiters.push({ resolve, reject });
      if (this.#state === "new") this.#open();
      this.#deliver();
      if (!this.isFull) this.#source?.pull();
    });
  }

  push(event: StreamEvent): void {
    if (this.#state === "closed") return;
    this.#queue.push(event);
    this.#queuedBytes += sizeOf(event);
    if (event.type === "end") this.#close();
    this.#deliver();
  }

  fail(error: unknown): void {
    if (this.#state === "closed") return;
    this.#failure = { error };
    this.#close();
    this.#deliver();
  }

  /** Ends the iteration, and discards the queued events. */
  cancel(failure?: { error: unknown }): void {
    this.#queue = [];
    this.#failure = failure;
    this.#close();
    this.#deliver();
  }

  readonly #onAbort = (): void => this.cancel({ error: this.#signal?.reason });

  #open(): void {
    const id = this.#id;
    const after = this.#after;
    if (this.#signal?.aborted) return this.#onAbort();
    if (after !== undefined && !(typeof after === "string" && CURSOR.test(after)))
      return this.fail(new RequestError(`cannot read the stream of task ${id}: the cursor is invalid`, 400));
    this.#state = "open";
    this.#signal?.addEventListener("abort", this.#onAbort);
    if (this.#timeoutMs !== undefined) {
      const message = `the stream of task ${id} did not end within ${this.#timeoutMs} ms`;
      const expire = (): void => this.fail(new DOMException(message, "TimeoutError"));
      this.#cancelTimer = startTimer(this.#timeoutMs, expire);
    }
    this.#source = this.#follow(id, after, this);
  }

  #close(): void {
    this.#state = "closed";
    this.#cancelTimer?.();
    this.#source?.close();
    this.#source = undefined;
  }

  #deliver(): void {
    while (this.#queue.length > 0 && this.isWaiting) {
      const value = this.#queue.shift() as StreamEvent;
      this.#queuedBytes -= sizeOf(value);
      this.#waiters.shift()?.resolve({ done: false, value });
    }
    if (this.#state !== "closed" || this.#queue.length > 0) return;
    this.#signal?.removeEventListener("abort", this.#onAbort);
    for (const waiter of this.#waiters.splice(0)) {
      if (this.#failure) waiter.reject(this.#failure.error);
      else waiter.resolve({ done: true, value: undefined });
      this.#failure = undefined;
    }
  }
}

function sizeOf({ text, cursor }: StreamEvent): number {
  return text.length + cursor.length + EVENT_OVERHEAD_BYTES;
}
