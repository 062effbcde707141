import type { Codec } from "./codec.js";
import { RequestError } from "./errors.js";
import type { Status } from "./handle.js";
import type { Json } from "./json.js";
import type { Message } from "./message.js";
import type { NewRun, Payload, Published, Submission, TaskDocument, TaskResult } from "./protocol.js";
import type { Follow } from "./stream.js";

/** The destination of an app's requests: a cluster, or the test mode. */
export interface Backend {
  /** Stores tasks, in which dependencies precede their dependents. Returns the ID or the error of each task that was sent. */
  submit(tasks: Submission[]): Promise<(string | RequestError)[]>;
  /** True if a task can still be a row of an outbox. */
  readonly hasOutbox?: boolean;
  /** Stores a task without running it yet, and returns its ID. Only the test mode has this method. */
  defer?(task: Submission): string;
  /** Starts a run of a job and returns its ID. */
  startRun(job: string, run: NewRun): Promise<string>;
  /** Calls `listener` once, when the task has finished or the wait has failed. Returns a function that ends the wait. */
  watch(id: string, listener: (outcome: TaskResult | Error) => void): () => void;
  /** Opens a reader of a task's stream. */
  readonly follow: Follow;
  /** Returns the outcome of the task if it has finished. */
  peek(id: string): Promise<TaskResult | undefined>;
  status(id: string): Promise<Status>;
  /** `isStep` is true for a task of a chain, which cannot be a row of an outbox. */
  cancel(id: string, isStep?: boolean): Promise<void>;
  /** Sends a signal, whose value is JSON text. */
  signal(id: string, name: string, value: string): Promise<void>;
  send(id: string, message: Message): Promise<void>;
  /** Sends a message to the open workflow with the task's unique key, or starts one. Returns the ID. */
  sendOrStart(task: TaskDocument, message: Message): Promise<string>;
  /** Reads a published value. With `waits`, it resolves only when the value exists or the workflow has finished. */
  published(id: string, name: string, waits: boolean, signal: AbortSignal): Promise<Published>;
}

/** The parts of an app that its tasks and jobs use to submit. */
export interface Client {
  readonly codec: Codec | undefined;
  backend(): Backend;
  /** Runs the submit hooks. Returns `undefined` if they set no headers. */
  headers(kind: string): Record<string, Json> | undefined;
}

/** Returns true if a task or a workflow in this state has finished. */
export function isFinal(state: string): boolean {
  return ["succeeded", "cancelled", "failed", "timed_out", "lost", "dead"].includes(state);
}

/** Returns the outcome that represents a task that the backend does not know. */
export function unknownTask(id: string): TaskResult {
  return { id, state: "unknown", unavailable: "expired" };
}

/** Rejects a step that needs one result for each member of a group if some members are the same task. `after` has the stored IDs. */
export function checkMembers({ kind, payload }: Submission, after: string[]): RequestError | undefined {
  if (new Set(after).size === after.length || !(JSON.parse(payload) as Payload).pass) return undefined;
  return new RequestError(
    `cannot pass results to ${kind}: members of the group have the same key or unique key`,
    400,
  );
}
