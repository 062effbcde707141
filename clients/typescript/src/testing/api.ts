// The public types of test mode.

import type { Task } from "../task.js";
import type { Duration } from "../time.js";

/** A task that was submitted in test mode. */
export interface SubmittedTask {
  id: string;
  kind: string;
  /** The arguments after serialization, without a piped argument. */
  args: unknown[];
  state: string;
  attempts: number;
}

/** A function with the signature of a task. The task alone determines the types. */
type Stub<T> = [T] extends [Task<infer A, infer R>] ? (...args: A) => R | Promise<R> : never;

/** The test mode of an app. */
export interface Testing {
  /** The tasks, workflows and steps in submission order. */
  readonly submitted: SubmittedTask[];
  /**
   * Runs all waiting tasks, including those that they submit. A task that snoozes waits for the next call.
   * `advance` is the time that passes for the sleeps and timeouts of workflows.
   */
  run(options?: { advance?: Duration }): Promise<void>;
  /**
   * Runs `handler` in place of a task or a workflow until test mode ends. It receives the arguments, without
   * a flow. The task can belong to another app, if it is a step of a workflow or a chain of this one.
   */
  stub<A extends unknown[], R>(task: Task<A, R>, handler: Stub<Task<A, R>>): void;
  /**
   * Sets `context().nominalTime` for the tasks and workflows that are submitted from now on. `localTime` has
   * the form `2026-01-01T00:30:00`. The default zone is UTC.
   */
  setNominalTime(localTime: string, zone?: string): void;
  /** Leaves test mode immediately, and runs the shutdown hooks if the startup hooks have run. Waiting tasks are not run. */
  close(): Promise<void>;
}
