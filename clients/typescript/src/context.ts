import { AsyncLocalStorage } from "node:async_hooks";

import type { TaskFailed } from "./errors.js";
import type { Json } from "./json.js";
import type { Start } from "./protocol.js";
import type { EncodedArguments } from "./replay/deferral.js";

/** The schedule that created a task or its run. */
export interface Origin {
  readonly schedule: string;
  /** The time at which the schedule was due or was triggered. */
  readonly tick: Date;
  /** True if the schedule was triggered manually. */
  readonly triggered: boolean;
}

/** The local date and time that a run is for. It does not depend on when the run starts. */
export interface NominalTime {
  /** The date, such as `2026-01-01`. */
  readonly date: string;
  /** The time, such as `2026-01-01T00:30:00`. It can be a time that a clock change has skipped. */
  readonly localTime: string;
  /** The IANA name of the time zone, such as `Europe/Berlin`. */
  readonly zone: string;
}

/** The step of a job or a workflow that a task belongs to. */
export interface RunStep {
  /** The ID of the run. */
  readonly run: string;
  /** The name of the job, or the kind of the workflow. */
  readonly job: string;
  /** Empty in a workflow function. */
  readonly name: string;
  /** The position of the item in `for_each`, starting at 0. */
  readonly index: number | undefined;
}

/** The outcome of a dependency. A skipped step has the state `cancelled`. */
export interface Input {
  readonly state: string;
  readonly result: Json;
  /** The error, unless the dependency succeeded. */
  readonly error: TaskFailed | undefined;
}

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
  /** The values that the submitter's `onSubmit` hooks set. */
  readonly headers: Readonly<Record<string, Json>>;
  /** The schedule that created the task or its run. */
  readonly origin: Origin | undefined;
  /** The local date and time that the task is for, if it belongs to a schedule or to a job's run. */
  readonly nominalTime: NominalTime | undefined;
  /** The step of a job or a workflow that the task belongs to. */
  readonly step: RunStep | undefined;
  /** The outcomes of the task's dependencies. Throws `Fail` if a result cannot be read. */
  readonly inputs: readonly Input[];
  /** Aborted if the attempt must stop because of a cancellation, a timeout or a shutdown. Its result is then discarded. */
  readonly signal: AbortSignal;
  /** The last saved checkpoint of this or an earlier attempt. */
  readonly checkpoint: Json | undefined;
  /** Replaces the task's progress. `percent` is a number from 0 to 100. */
  progress(percent?: number, message?: string): void;
  /** Saves a JSON value of up to 4 KiB in the background, for the next attempt. */
  saveCheckpoint(value: unknown): void;
  /** Appends text to the stream that `handle.stream()` reads. Does not wait for the cluster. */
  write(text: string): void;
}

/**
 * The replay that the code of a workflow function belongs to.
 *
 * @internal
 */
export interface RunningReplay {
  /** Ends the replay with an error, which the function cannot catch. */
  abort(error: unknown): void;
  /** Reports that the function calls a task directly. */
  checkDirectCall(kind: string): void;
  /** Calls `encode` for `task.step()`, unless the replay can defer that. `subject` names the arguments. */
  encodeArguments(encode: () => string, subject: string): EncodedArguments;
  /** Returns the error that `task.step()` throws. With an edition, an exceeded limit is `LimitExceeded`. */
  rejectStep(error: unknown): unknown;
  /** Replaces a combinator of `Promise`, such as `race`. */
  combine(name: string, members: unknown): Promise<unknown>;
  /** Returns true if a line of output repeats that of an earlier replay, and must not be written now. */
  withholdLine(write: () => void): boolean;
}

/**
 * The running attempt. Its context is created on first use, because many handlers never need it.
 *
 * @internal
 */
export interface RunningAttempt {
  start: Start;
  traceparent: string | undefined;
  context(): Context;
  /** Set while a workflow function runs. */
  replay?: RunningReplay;
}

/** @internal */
export const currentAttempt = new AsyncLocalStorage<RunningAttempt | undefined>();

/**
 * Rejects an action that every replay of a workflow function would repeat.
 *
 * @internal
 */
export function rejectInWorkflow(): void {
  const replay = currentAttempt.getStore()?.replay;
  if (!replay) return;
  const error = new Error(
    "a workflow function cannot submit tasks or use handles, because it is replayed: " +
      "use flow.run(name, task.step(...)), or move the call into a step or flow.value()",
  );
  replay.abort(error);
  throw error;
}

/**
 * Runs work that no attempt has to wait for, such as a request that several attempts share.
 *
 * @internal
 */
export function detached<T>(callback: () => T): T {
  return currentAttempt.run(undefined, callback);
}

/**
 * Returns the context of the running attempt.
 *
 * @throws Error outside a handler or an `aroundTask` hook.
 */
export function context(): Context {
  const current = currentAttempt.getStore();
  if (!current)
    throw new Error("context() is available only while a task runs: submit the task, or use app.testing()");
  return current.context();
}
