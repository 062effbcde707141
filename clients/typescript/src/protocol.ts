// The wire types of docs/reference/worker-protocol.md and of task submission.

import type { Json } from "./json.js";

/** The limit for an inline payload or result. */
export const PAYLOAD_BYTES_MAX = 256 * 1024;
/** The feature level that has messages, published values, children, restarts and large payloads of steps. */
export const MESSAGES_LEVEL = 5;
/** The limit for the payload of a step below that level. */
export const OLD_STEP_PAYLOAD_BYTES_MAX = 16 * 1024;
/** The feature level that routes tasks by version, discards arguments and has `sendOrStart`. */
export const DEPLOYMENTS_LEVEL = 6;
/** The feature level at which a sleep or a timeout can end at a point in time. */
export const INSTANTS_LEVEL = 7;
export const MESSAGE_BYTES_MAX = 16 * 1024;
export const STEPS_MAX = 1000;
export const HISTORY_BYTES_MAX = 2 * 1024 * 1024;
export const PUBLISHED_NAMES_MAX = 32;
export const PUBLISHED_BYTES_MAX = 64 * 1024;
export const CHECKPOINT_BYTES_MAX = 4096;
/** The limit for a signal and for a value of a workflow. */
export const VALUE_BYTES_MAX = 4096;
export const LOG_BYTES_MAX = 4096;
/** The number of most recent bytes that a worker retains of a log or a stream. */
export const CHANNEL_BYTES_MAX = 1024 * 1024;
export const SLOTS_MAX = 4096;
export const VERSIONS_MAX = 1024;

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
  /** Only the worker sets `lost`, for an input whose download has failed with `error`. */
  unavailable?: "expired" | "forbidden" | "too_large" | "lost";
}

/** The version of each kind of workflow. */
export type Versions = Record<string, number>;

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
  nominal?: { local_time: string; zone: string };
  step?: {
    run: string;
    job?: string;
    workflow?: string;
    step: string;
    index?: number;
    /** Set for a cleanup. */
    undoes?: string;
    /** The lowest version of each workflow kind with which a worker may run the task. */
    versions?: Versions;
  };
  /** Set for a decision of a workflow. */
  workflow?: History;
}

/** The state of a workflow. Release 0.4 sends only `run`, `version`, `values`, `cleanups` and `steps`. */
export interface History {
  run: string;
  version?: number;
  values?: Record<string, string>;
  cleanups?: string[];
  /** The finished steps come first, in the order in which they finished. */
  steps?: StepRecord[];
  level?: number;
  started_ms?: number;
  /** The sequence of each signal that no step has received. */
  unread_signals?: Record<string, number>;
  /** The sequence of the oldest unread message, by topic. */
  unread_messages?: Record<string, number>;
  /** The number of finished steps that the previous decision had. */
  seen?: number;
  /** True after a forced retry. */
  forced?: boolean;
  /** Identifies this state, if a worker may retain it. */
  cursor?: string;
  /** Set if `values`, `cleanups` and `steps` have only the changes since this cursor. */
  base?: string;
  /** True if the cluster stores large values. */
  has_storage?: boolean;
  /** True if the handler process has also made the previous decision. The process sets this field. */
  isRevisited?: boolean;
}

export interface StepRecord extends Omit<TaskResult, "state"> {
  name: string;
  /** The kind of the task, `sleep`, `signal` or `message`. */
  kind: string;
  state?: string;
  /** The position of the outcome among the workflow's events. */
  sequence?: number;
  finished_ms?: number;
  digest?: number;
}

export interface NewStep {
  name: string;
  task?: TaskDocument;
  digest?: number;
  sleep_ms?: number;
  signal?: true;
  topic?: string;
  timeout_ms?: number;
  /** Unix milliseconds. It replaces `sleep_ms` or `timeout_ms`. */
  until_ms?: number;
}

export interface Cleanup {
  name: string;
  task: TaskDocument;
  on: "always" | "failure";
}

export interface FailedOutcome {
  error: RemoteError;
  step?: string;
  /** The failed steps after whose errors the code has requested nothing. */
  unhandled?: string[];
}

/** What a replay adds to a workflow. It has one of `wait`, `outcome` and `restart`. */
export interface Decision {
  version: number;
  seen: number;
  values: Record<string, string>;
  cleanups: Cleanup[];
  steps: NewStep[];
  /** Lets the cluster delete the large payloads of `steps` when they have succeeded. */
  discard_arguments?: true;
  published?: Record<string, string>;
  wait?: { any: string[] } | { all: string[] };
  outcome?: { result: string } | FailedOutcome;
  restart?: { payload: string; read_signals: string[] };
  /** The cursor of the history that the worker retains. */
  cached?: string;
}

/** The decision of a worker that does not have the history at `base`. */
export interface HistoryMissing {
  history_missing: true;
  seen?: number;
}

/** The state of a workflow, and the JSON text of a value if it has published one. */
export interface Published {
  state: string;
  value?: string;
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
  decision?: Decision | HistoryMissing;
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
  output?: OutputSizes | undefined;
}

export type Channel = "log" | "stream";

export interface OutputSizes {
  log_bytes: number;
  stream_bytes: number;
}

/** A contiguous part of a log or a stream. */
export interface Piece {
  attempt: AttemptId;
  channel: Channel;
  offset: number;
  text: string;
  /** Set if the worker no longer has the bytes before `offset`. */
  oldest?: true | undefined;
}

export interface SyncResponse {
  worker: string;
  registered: boolean;
  lease_ms: number;
  /** True if the leader granted the lease, so that a disconnect tolerance may be added to it. */
  from_leader?: boolean;
  /** True if another version of the app may have replaced the schedules. Unset if the leader cannot tell. */
  other_version?: boolean;
  starts: Start[];
  cancel: AttemptId[];
  /** The attempts in `cancel` whose tasks have finished as lost. */
  lost?: AttemptId[];
  acknowledged: AttemptId[];
  /** The ends that are accepted only after their values have been uploaded, possibly again. */
  upload?: AttemptId[];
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

export function parseAttemptKey(key: string): AttemptId {
  const dot = key.lastIndexOf(".");
  return { task: key.slice(0, dot), number: Number(key.slice(dot + 1)) };
}
