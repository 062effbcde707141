import type { RequestError } from "./errors.js";
import type { Status } from "./handle.js";
import type { Submission, TaskResult } from "./protocol.js";

/** The destination of an app's requests: a cluster, or the test mode. */
export interface Backend {
  /** Stores tasks, in which dependencies precede their dependents. Returns the ID or the error of each task that was sent. */
  submit(tasks: Submission[]): Promise<(string | RequestError)[]>;
  /** Calls `listener` once, when the task has finished or the wait has failed. Returns a function that ends the wait. */
  watch(id: string, listener: (outcome: TaskResult | Error) => void): () => void;
  /** Returns the outcome of the task if it has finished. */
  peek(id: string): Promise<TaskResult | undefined>;
  status(id: string): Promise<Status>;
  cancel(id: string): Promise<void>;
}

/** Returns the outcome that represents a task that the backend does not know. */
export function unknownTask(id: string): TaskResult {
  return { id, state: "unknown", unavailable: "expired" };
}
