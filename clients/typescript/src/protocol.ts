// The wire types of docs/reference/worker-protocol.md and of task submission.

import type { Json } from "./json.js";

export const PAYLOAD_BYTES_MAX = 256 * 1024;
/** The limit for the payload of a workflow, and of each of its steps. */
export const WORKFLOW_PAYLOAD_BYTES_MAX = 16 * 1024;
export const RESULT_BYTES_MAX = 256 * 1024;
export const CHECKPOINT_BYTES_MAX = 4096;
/** The limit for a signal and for a value of a workflow. */
export const VALUE_BYTES_MAX = 4096;
export const LOG_BYTES_MAX = 4096;
export const SLOTS_MAX = 4096;

export interface AttemptId {
  task: string;
  number: number;
}

export interface RemoteError {
  type?: string;
  message: string;
  traceback?: string;
}

export interface TaskResult {
  id: string;
  state: string;
  result?: string;
  error?: RemoteError;
  unavailable?: "expired" | "forbidden";
}

export interface Start {
  attempt: AttemptId;
  kind: string;
  payload: string;
  token: string;
  retries_left: number;
  checkpoint?: string;
  run_timeout_ms?: number;
  progress_timeout_ms?: number;
  stop_grace_ms?: number;
  disconnect_tolerance_ms?: number;
  inputs?: TaskResult[];
  /** A 0.3 node omits this field. */
  isolate?: boolean;
  locked?: boolean;
  failure?: { id: string; state: string; error?: RemoteError };
  origin?: { schedule: string; tick_ms: number; triggered?: boolean };
  step?: { run: string; job?: string; workflow?: string; step: string; index?: number };
  /** Set for a decision of a workflow. */
  workflow?: History;
}

export interface History {
  run: string;
  version?: number;
  values?: Record<string, string>;
  cleanups?: string[];
  /** The finished steps come first, in the order in which they finished. */
  steps?: StepRecord[];
}

export interface StepRecord extends Omit<TaskResult, "state"> {
  name: string;
  /** The kind of the task, `sleep` or `signal`. */
  kind: string;
  state?: string;
}

export interface NewStep {
  name: string;
  task?: TaskDocument;
  sleep_ms?: number;
  signal?: true;
  timeout_ms?: number;
}

export interface Cleanup {
  name: string;
  task: TaskDocument;
  on: "always" | "failure";
}

/** What a replay adds to a workflow. It has either `wait` or `outcome`. */
export interface Decision {
  version: number;
  values: Record<string, string>;
  cleanups: Cleanup[];
  steps: NewStep[];
  wait?: { any: string[] } | { all: string[] };
  outcome?: { result: string } | { error: RemoteError; step?: string };
}

export interface Report {
  percent?: number;
  message?: string;
  checkpoint?: string;
}

export type StopReason = "timed_out" | "no_progress" | "cancelled" | "released" | "lost";

export interface Outcome {
  outcome: "succeeded" | "failed" | "declined" | StopReason;
  result?: string;
  error?: RemoteError;
  decision?: Decision;
  permanent?: boolean;
  retry_after_ms?: number;
  snoozed?: boolean;
  isolate?: boolean;
}

export interface End extends Outcome {
  attempt: AttemptId;
  checkpoint?: string;
  started_ms?: number;
  log?: string;
}

export interface SyncResponse {
  worker: string;
  registered: boolean;
  lease_ms: number;
  /** True if the leader granted the lease, so that a disconnect tolerance may be added to it. */
  from_leader?: boolean;
  starts: Start[];
  cancel: AttemptId[];
  acknowledged: AttemptId[];
}

/** The content of a task's payload. */
export interface Payload {
  args?: unknown[];
  kwargs?: Record<string, Json>;
  headers?: Record<string, Json>;
  pass?: "result" | "results";
  traceparent?: string;
}

/** A task in the format of docs/reference/task-schema.md. Only the options that this package reads are listed. */
export interface TaskDocument {
  kind: string;
  worker: true;
  payload: string;
  retries?: number;
  priority?: number;
  idempotency_key?: string;
  unique?: string;
  debounce?: string;
  at?: string;
  delay?: string;
  fair?: string;
  on_failure_kind?: string;
  workflow?: true;
  run_timeout?: string;
  lock?: string[];
  limit?: Record<string, number>;
}

export interface Submission extends TaskDocument {
  id: string;
  after?: string[];
}

/** The request that starts a run of a job. */
export interface NewRun {
  id: string;
  params: Record<string, unknown>;
  idempotency_key?: string;
}

export function attemptKey(attempt: AttemptId): string {
  return `${attempt.task}.${attempt.number}`;
}
