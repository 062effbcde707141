import { AsyncLocalStorage } from "node:async_hooks";

import type { Json } from "./json.js";

/** The running attempt. */
export interface Context {
  /** The ID of the task. */
  readonly id: string;
  readonly kind: string;
  /** The attempt number, starting at 1. */
  readonly attempt: number;
  /** The number of retries that remain if this attempt fails. */
  readonly retriesLeft: number;
  /** The fencing token. Later attempts have higher tokens. */
  readonly token: string;
  /** The submitter's W3C trace context. */
  readonly traceparent: string | undefined;
  /** Aborted if the attempt must stop because of a cancellation, a timeout or a shutdown. Its result is then discarded. */
  readonly signal: AbortSignal;
  /** The last saved checkpoint of this or an earlier attempt. */
  readonly checkpoint: Json | undefined;
  /** Replaces the task's progress. `percent` is a number from 0 to 100. */
  progress(percent?: number, message?: string): void;
  /** Saves a JSON value of up to 4 KiB in the background, for the next attempt. */
  saveCheckpoint(value: unknown): void;
}

/** @internal */
export const currentContext = new AsyncLocalStorage<Context>();

/**
 * Returns the context of the running attempt.
 *
 * @throws Error outside a handler or an `aroundTask` hook.
 */
export function context(): Context {
  const current = currentContext.getStore();
  if (!current)
    throw new Error("context() is available only while a task runs: submit the task, or use app.testing()");
  return current;
}
