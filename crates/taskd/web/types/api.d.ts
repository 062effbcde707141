// The objects of the HTTP API, with the fields that the checked files use. `docs/openapi.json` describes them in full.

/** A failed request. The status is 0 if no response was received. */
interface Problem extends Error {
  status: number;
}

/** A response, or the error that is shown in its place. */
type OrFailure<T> = (T & { failure?: undefined }) | { failure: Problem };

/** The state and the times of a run, a step or a task. */
interface Timed {
  state: string;
  started_ms?: number | null;
  finished_ms?: number | null;
}

interface Progress {
  percent?: number | null;
  message?: string | null;
}

type AttemptEnd = string | Record<string, object>;

interface Attempt {
  number: number;
  node: string;
  assigned_ms: number;
  started_ms?: number | null;
  ended_ms?: number | null;
  end?: AttemptEnd | null;
  leftovers?: { count: number; names: string[] } | null;
  usage?: { cpu_ms: number; peak_memory_bytes: number } | null;
  output?: { log_bytes: number; stream_bytes: number } | null;
}

interface TaskSpec {
  payload?: string | number[];
  kind: string;
  idempotency_key?: string | null;
  origin?: { schedule: string; tick_ms: number; backfill?: boolean; repetition?: boolean } | null;
  nominal?: { local_time: string; zone: string };
  owner?: string | null;
  rules?: { job?: string | null; worker?: boolean; workflow?: boolean; fan_out?: object | null; poll?: object | null; step?: { job?: string; node?: string | null } | null } | null;
}

/** A payload or result that its task only refers to. */
interface LargeValue {
  bytes: number;
  sha256: string;
  preview: string;
}

interface TaskView {
  id: string;
  state: string;
  spec: TaskSpec;
  attempts: Attempt[];
  submitted_ms: number;
  run_started_ms?: number | null;
  params?: Record<string, string>;
  preview?: string | null;
  archived?: boolean;
  acknowledged?: object | null;
  finished_ms?: number | null;
  note?: string | null;
  progress?: Progress | null;
  result?: string | null;
  large_payload?: LargeValue;
  large_result?: LargeValue;
  error?: { type?: string; message?: string; traceback?: string | null; log?: string | null } | null;
}

interface TaskPage {
  tasks: TaskView[];
  total?: number | null;
  next?: string | null;
  warnings?: string[];
}

/** An event of a step in the timeline of a run. */
interface StepEvent {
  at_ms: number;
  step: string;
  what: string;
  state?: string | null;
  detail?: string | null;
  by?: string | null;
}

interface Why {
  reason: string;
  remedy?: string | null;
  outdated?: Outdated;
  repaired_by?: string;
}

/** A change to the schedule or the job of a run, which a retry does not use. */
interface Outdated {
  reason: string;
  remedy: string;
  schedule?: string;
}

interface ScheduleView {
  name: string;
  spec: { task: TaskSpec; zone: string };
  next_ms: number[];
  backfill?: Backfill;
}

interface Upcoming {
  runs: UpcomingRun[];
  truncated: boolean;
  paused: string[];
}

interface UpcomingRun {
  schedule: string;
  at_ms: number;
  zone: string;
  zone_time: string;
  cron: string;
  job: string | null;
  frequent: boolean;
}

interface Backfill {
  first_ms: number;
  last_ms: number;
  parallel: number;
  total: number;
  active: number;
  succeeded: number;
  failed: number;
  failed_ms?: number[];
  cancelled: boolean;
  finished_ms?: number;
  problem?: string;
}

interface BackfillPlan {
  backfill: Backfill;
  zone: string;
  ticks_ms?: number[];
}

interface ResumePlan {
  cleanups: string[];
  steps: { name: string; action: string; changed: boolean }[];
  nodes?: string[];
  outdated: boolean;
  kept_before_rollback?: string[];
}

interface Param {
  name: string;
  type?: "string" | "integer" | "boolean" | "list";
  description?: string;
  default?: string | null;
  choices?: string[];
  from_date?: boolean;
  pattern?: string;
  min?: number;
  max?: number;
}

interface StepOutline {
  name: string;
  kind: string;
  after: { step: string; on?: string; or_skipped?: boolean }[];
  for_each: boolean;
  all_nodes: boolean;
  undoes?: string;
  rollback?: boolean;
  conditional?: boolean;
  allow_failure?: boolean;
  poll?: object;
}

interface RunSummary extends Timed {
  backfill_ms?: number;
  id: string;
  owner?: string | null;
  submitted_ms: number;
  params?: Record<string, string>;
}

interface JobView {
  name: string;
  description: string;
  params: Param[];
  steps: StepOutline[];
  schedules: string[];
  recent: RunSummary[];
  commands?: Record<string, string[]>;
  awaiting_approval?: RunSummary[];
  workspace_bytes?: number;
  node_by_node?: boolean;
  timeout_ms?: number | null;
}

interface JobList {
  jobs: JobView[];
}

interface Received {
  by?: string | null;
  at_ms: number;
  rejected: boolean;
}

interface StepTask extends Timed {
  submitted_ms: number;
  gate?: { signal?: string; topic?: string; wait_ms?: number; until_ms?: number; excludes_owner?: boolean; received?: Received };
  output_line?: string;
  may_signal?: boolean;
  id: string;
  index: number;
  item?: string | null;
  node?: string | null;
  progress?: Progress | null;
  reason?: string | null;
  result?: string | null;
}

interface StepView extends Timed {
  step: StepOutline;
  tasks: StepTask[];
  total: number;
  running: number;
  succeeded: number;
  failed: number;
  remaining_nodes?: string[];
  failure_allowed?: boolean;
}

interface RunView {
  task: TaskView;
  round: number;
  params: Record<string, string>;
  steps: StepView[];
  workflow?: { version?: number; restarts: number; unread_signals: string[]; unread_messages: Record<string, number> };
}

interface FinishedTasks {
  at_ms: number;
  succeeded: number;
  failed: number;
}

interface Figures extends FinishedTasks {
  cancelled: number;
  p50_ms?: number | null;
  p95_ms?: number | null;
  wait_p50_ms?: number | null;
  wait_p95_ms?: number | null;
  cpu_mean_ms?: number | null;
  peak_memory_bytes?: number | null;
}

interface Series {
  by: string;
  name: string;
  total: Figures;
  points: Figures[];
}

interface Trends {
  since_ms: number;
  until_ms: number;
  step_ms: number;
  all?: { total: Figures; points: Figures[] };
  series: Series[];
  functions?: Series[];
  notes: string[];
}

interface KindView {
  kind: string;
  workers: number;
  slots: number;
  running: number;
  queued: number;
  deferred: number;
  oldest_ms?: number | null;
  succeeded_per_minute?: number | null;
  failed_per_minute?: number | null;
  paused?: { by: string | null; reason: string | null } | null;
}

interface FailureGroup {
  id: string | null;
  kind: string;
  source?: string;
  owner: string | null;
  error: string;
  retrying: number;
  failed: number;
  example: string;
  failed_ms?: number;
}

interface FailureList {
  groups: FailureGroup[];
  total: number;
}

interface BulkDone {
  matched: number;
  done: number;
  as_of_ms: number;
  refused: { id: string; message: string }[];
  refused_more: number;
  with_cancelled_dependents?: string[];
  omitted?: Record<string, number>;
  warnings?: string[];
  effects?: string[];
  next?: string;
}

interface ArchiveStatus {
  bytes: number;
  oldest_ms?: number | null;
  retention_bytes?: number | null;
  disk_bytes?: number | null;
  index_bytes?: number | null;
  values?: { count: number; bytes: number; bytes_max: number } | null;
}

/** Sends one page of a bulk retry that includes the archive, with additional fields. */
type BulkPage = (cursor: string | undefined, fields: object) => Promise<BulkDone>;

interface WorkerView {
  worker: string;
  state: string;
  slots: number;
  used: number;
  kinds: string[];
  kind_count: number;
  principal?: string | null;
  last_seen_ms: number;
}

interface RelayView {
  worker: string;
  outbox: string;
  lag_ms: number;
  invalid: number;
  last_seen_ms: number;
}

interface OutboxView {
  name: string;
  lag_ms?: number | null;
  invalid?: number | null;
  last_seen_ms: number;
  stalled?: string | null;
}

interface WorkerList {
  relays?: RelayView[];
  outboxes?: OutboxView[];
  kinds: KindView[];
  workers: WorkerView[];
  total: number;
  workflows?: number;
  finished?: FinishedTasks[];
  oldest_result_ms?: number | null;
}

/** The servers of a ZooKeeper ensemble. */
interface EnsembleStatus {
  servers: EnsembleServer[];
  tolerated_failures: number | null;
}

interface EnsembleServer {
  address: string;
  health: string;
  mode?: string;
  problem?: string;
  nodes: string[];
  in_maintenance: boolean;
}

/** The progress of taking a node out of service, or of returning it. */
interface MaintenanceStatus {
  in_maintenance: boolean;
  waiting_for: string[];
  warnings: string[];
}
