//! Version 1 of the worker protocol: sessions of external workers, and the results of their tasks.
//!
//! The JSON form of these types is the protocol, which `docs/reference/worker-protocol.md` specifies. Readers ignore unknown
//! fields, so later releases can add optional ones. None of the types is stored, except [`TaskError`].

mod relay;
mod views;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use self::relay::{OutboxView, RelayReport, RelayView};
pub use self::views::{FinishedTasks, KindView, WorkerList, WorkerState, WorkerView};
use crate::job::StepOf;
use crate::message::is_join_name;
use crate::output::OutputSizes;
use crate::schedule::{NominalTime, Origin};
use crate::task::{TaskSpec, TaskState};
use crate::workflow::{DECISION_BYTES_MAX, Decision, RawDecision, Replay};
use crate::{AttemptId, Incarnation, NodeId, TaskId};

/// The maximum size of a result, in bytes.
pub const RESULT_BYTES_MAX: usize = 256 * 1024;

/// The maximum total size of the results that a task receives from its dependencies, in bytes.
pub const INPUTS_BYTES_MAX: usize = 2 * 1024 * 1024;

/// The maximum total size of the results in one [`SyncRequest`], in bytes. It keeps a forwarded request within one frame.
pub const SYNC_RESULTS_BYTES_MAX: usize = 2 * 1024 * 1024;

/// The maximum time for which a [`SyncRequest`] waits for work, in milliseconds.
pub const SYNC_WAIT_MS_MAX: u64 = 2_000;

/// The maximum number of slots of one session, and of its decision slots.
pub const SLOTS_MAX: u32 = 4_096;

/// The maximum number of kinds of one session.
pub const KINDS_MAX: usize = 1_024;

/// The maximum number of reports, and of ends, in one [`SyncRequest`].
pub const ENTRIES_MAX: usize = 256;

/// The maximum number of tasks in one [`WaitRequest`].
pub const WAIT_TASKS_MAX: usize = 1_000;

/// The maximum time for which a [`WaitRequest`] waits, in milliseconds. It is below the default timeouts of common proxies.
pub const WAIT_MS_MAX: u64 = 25_000;

/// The name prefix of a join: a `noop` task that represents part of a long list of dependencies.
pub const JOIN_PREFIX: &str = "join for ";

/// Returns true if the task is a join. Its dependents receive the results of its dependencies.
pub fn is_join(spec: &TaskSpec) -> bool {
    spec.kind == "noop" && !spec.rules().after.is_empty() && spec.name.as_deref().is_some_and(is_join_name)
}

/// A worker's session, as the node that authenticated the worker forwards it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    /// The random ID that the worker has chosen.
    pub id: Incarnation,
    /// The caller, as named in access rules. The receiving node overwrites this field.
    #[serde(default)]
    pub principal: Option<Box<str>>,
}

/// The prefix of the principal of a worker that runs inside a node. No caller has such a name.
const HOSTED_PREFIX: &str = "embedded:";

/// Returns the session of the worker that runs inside a node. The worker's name is the node's ID.
pub fn hosted_session(node: &NodeId, incarnation: Incarnation) -> Session {
    Session { id: incarnation, principal: Some(format!("{HOSTED_PREFIX}{node}").into()) }
}

/// Returns the node of a [`hosted_session`], or `None` for any other principal.
pub fn host_of(principal: &str) -> Option<NodeId> {
    principal.strip_prefix(HOSTED_PREFIX)?.parse().ok()
}

/// A worker's state. One request reports finished attempts, renews the lease and fetches work.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct SyncRequest {
    /// A number that increases with every request of the session, including retries.
    pub seq: u64,
    /// A name for display, such as the host name. It must not change during a session.
    pub name: String,
    /// The task kinds that the worker runs.
    pub kinds: Vec<String>,
    /// Labels that tasks can require.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// The total number of slots, including occupied ones. With zero, the worker receives no new attempts.
    pub slots: u32,
    /// The number of additional slots for the decisions of workflows. If it is set, decisions use only these,
    /// and other tasks only `slots`. Releases before 0.7.0 ignore it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub decision_slots: Option<u32>,
    /// The attempts that the worker has accepted and that have not ended.
    #[serde(default)]
    pub holding: Vec<AttemptId>,
    /// New progress and checkpoints of attempts in `holding`.
    #[serde(default)]
    pub reports: Vec<WorkerReport>,
    /// The attempts that have ended and have not been acknowledged.
    #[serde(default)]
    pub ends: Vec<WorkerEnd>,
    /// The maximum time to wait for work, in milliseconds. The wait also delays the acknowledgment of `ends`.
    #[serde(default)]
    pub wait_ms: u64,
    /// True if the worker will never start another attempt.
    #[serde(default)]
    pub leaving: bool,
    /// The errors in the application's setup, such as rejected schedules. The cluster's status reports them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<String>,
    /// The state of an outbox relay. A session with this field runs no tasks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub relay: Option<Box<RelayReport>>,
    /// True if the worker understands the `workflow` field of a start. Otherwise it receives no decisions.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub workflows: bool,
    /// The versions of the workflows that the worker's code defines, by kind. The worker receives no tasks of
    /// workflows with higher versions.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub versions: BTreeMap<String, u32>,
    /// The schedules that the worker declares. They cannot be removed while it is connected.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub schedules: Vec<crate::schedule::ScheduleName>,
    /// True if the worker transfers large values. Otherwise it receives no start that contains a reference.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub references: bool,
    /// The attempts in `holding` that only transfer values, so that their timeouts do not apply.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub transferring: Vec<AttemptId>,
    /// True if all attempts run in the worker's own process, so that it cannot report a crash. The leader
    /// then identifies the task that crashes it. Releases before 0.7.0 ignore it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub single_process: bool,
    /// The application that the worker has loaded. Without it, the worker may declare any schedule, so that
    /// none of its application's schedules is paused. Releases before 0.7.0 ignore it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub app: Option<Box<AppDeclaration>>,
}

/// A worker's application and its schedules. An empty declaration means that the worker has no schedules.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct AppDeclaration {
    /// The name of the application, with which its kinds begin.
    pub name: String,
    /// An identifier of the module that the worker has loaded. It must be the same in every version of the code.
    pub entry_point: String,
    /// The kinds that the loaded code defines, but that this worker does not run.
    pub other_kinds: Vec<String>,
    /// All schedules that the loaded code declares, including those of tasks that this worker does not run.
    pub schedules: Vec<crate::schedule::ScheduleName>,
    /// A digest of the definitions of these schedules, which distinguishes the versions of the code.
    pub schedules_digest: String,
    /// True if the leader pauses these schedules once another version of the code omits them.
    pub pause_undeclared: bool,
}

/// The progress and the checkpoint of a running attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct WorkerReport {
    /// The attempt.
    pub attempt: AttemptId,
    /// The percentage of work completed, from 0 to 100.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub percent: Option<u8>,
    /// A single-line message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// State for the next attempt, up to 4 KiB. An empty string clears the checkpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<String>,
}

/// The end of an attempt. No code of the attempt is running any more.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct WorkerEnd {
    /// The attempt.
    pub attempt: AttemptId,
    /// How the attempt ended.
    pub outcome: WorkerOutcome,
    /// The result of a successful attempt, as text of up to 256 KiB or as a reference. The SDKs use JSON.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<String>,
    /// The cause of an unsuccessful outcome.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<TaskError>,
    /// True if a failed attempt must not be retried.
    #[serde(default)]
    pub permanent: bool,
    /// The delay after a failed or declined attempt, in milliseconds. It replaces the task's backoff.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_after_ms: Option<u64>,
    /// The attempt's last checkpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<String>,
    /// The start time of the handler according to the worker's clock, in Unix milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_ms: Option<u64>,
    /// True if a failed attempt only postpones its task by `retry_after_ms`. This does not use up a retry.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub snoozed: bool,
    /// True if all later attempts of the task need a process of their own, because this one's process crashed or was killed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub isolate: bool,
    /// The last log records of an unsuccessful attempt. At most 4 KiB are stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log: Option<String>,
    /// The final sizes of the attempt's log and stream, whose last pieces may still follow.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<OutputSizes>,
    /// The next steps or the outcome of a workflow, if the attempt is a successful decision. See the worker protocol.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schema(value_type = Object))]
    pub decision: Option<RawDecision>,
    /// The parsed decision, or the reason why it is invalid. The receiving node sets this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schema(value_type = Option<Object>, ignore))]
    pub decided: Option<Box<Result<Decision, String>>>,
}

/// The outcome of an attempt on a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum WorkerOutcome {
    /// The handler returned.
    Succeeded,
    /// The handler raised an error.
    Failed,
    /// The handler was stopped because it exceeded the run timeout.
    TimedOut,
    /// The handler was stopped because it exceeded the progress timeout.
    NoProgress,
    /// The handler was stopped because the leader requested that.
    Cancelled,
    /// The handler was stopped through no fault of the task, for example during a shutdown. This does not use up a retry.
    Released,
    /// The handler was never started. This does not use up a retry.
    Declined,
    /// The handler's process died, or the lease expired. An unknown outcome is treated like this one.
    #[serde(other)]
    Lost,
}

/// An error that a task's handler raised.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct TaskError {
    /// The name of the error's type, truncated to 128 bytes.
    #[serde(default, rename = "type")]
    pub type_name: String,
    /// The error message, truncated to 512 bytes.
    #[serde(default)]
    pub message: String,
    /// The stack trace. The middle of a trace longer than 4 KiB is removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub traceback: Option<String>,
    /// The last log records of the attempt, up to 4 KiB. Only a task's details include them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log: Option<String>,
}

/// The leader's response to a [`SyncRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct SyncResponse {
    /// The name under which the worker appears in attempts and in the list of workers.
    pub worker: String,
    /// True if the worker must repeat its latest reports: this is the current leader's first response to the session, or a
    /// renewal in failsafe mode.
    pub registered: bool,
    /// The time for which the worker may run attempts, in milliseconds from when it sent the request.
    pub lease_ms: u64,
    /// True if the leader has granted the lease, as opposed to a renewal in failsafe mode. Only such a lease is extended by a
    /// disconnect tolerance. Not set by releases before 0.5.0.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub from_leader: bool,
    /// The attempts to start.
    pub starts: Vec<WorkerStart>,
    /// The attempts to stop.
    pub cancel: Vec<AttemptId>,
    /// The attempts in `cancel` whose tasks have finished as `lost`, and so do not run elsewhere.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost: Vec<AttemptId>,
    /// The ends that are stored and need not be repeated.
    pub acknowledged: Vec<AttemptId>,
    /// The ends that are accepted only after the worker has uploaded their values, for the first time or again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub upload: Vec<AttemptId>,
    /// True if another version of the worker's application may have replaced its schedules. When the value
    /// changes to false, the worker applies them again. Not set while the leader cannot tell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schema(nullable = false))]
    pub other_version: Option<bool>,
    /// The number of queued or deferred worker tasks of each kind that a relay has named and may submit. Set only for relays.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schema(nullable = false))]
    pub backlog: Option<BTreeMap<String, u64>>,
    /// The part of each `backlog` that counts against the relay's window: the tasks that would keep a further one from starting.
    /// Set only for relays, and not by releases before 0.5.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schema(nullable = false))]
    pub runnable: Option<BTreeMap<String, u64>>,
    /// The ID of the cluster. Set only for relays, and not by releases before 0.5.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schema(value_type = Option<String>, nullable = false))]
    pub cluster: Option<crate::ClusterId>,
    /// A duration in milliseconds such that the cluster knows the ID of every task that has finished within it. Set only for relays.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schema(nullable = false))]
    pub retained_ms: Option<u64>,
}

/// An attempt that a worker has to start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct WorkerStart {
    /// The attempt.
    pub attempt: AttemptId,
    /// The task's kind.
    pub kind: String,
    /// The task's payload.
    pub payload: String,
    /// The fencing token, in the form `CLUSTER:EPOCH:TASK.ATTEMPT`.
    pub token: String,
    /// The number of retries that remain if this attempt fails.
    pub retries_left: u32,
    /// The time at which the task was accepted, in Unix milliseconds.
    pub submitted_ms: u64,
    /// The checkpoint that an earlier attempt saved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<String>,
    /// The maximum duration of the attempt, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run_timeout_ms: Option<u64>,
    /// The maximum time between progress reports, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress_timeout_ms: Option<u64>,
    /// The results of the task's dependencies, in the order of `after`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub inputs: Vec<TaskResult>,
    /// The time that a cancelled or timed-out handler has to stop before it is killed, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop_grace_ms: Option<u64>,
    /// The time for which the attempt may run beyond the latest lease that the leader has granted, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disconnect_tolerance_ms: Option<u64>,
    /// The schedule and the tick that created the task or its run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<Box<Origin>>,
    /// The local date and time that the task or its run is for. Not set by releases before 0.7.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nominal: Option<Box<NominalTime>>,
    /// The run and the step that the task belongs to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<Box<StepOf>>,
    /// True if the attempt must not share its process with another one. Not set by releases before 0.4.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub isolate: Option<bool>,
    /// True if the task holds a lock or counts toward a concurrency limit. Not set by releases before 0.4.0.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub locked: bool,
    /// True if the task does not run again when this attempt is lost, is not a step, and has no concurrency quota.
    /// Not set by releases before 0.6.0.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub at_most_once: bool,
    /// The failed task, if this task is its callback. `payload` is then that task's payload.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<Box<TaskResult>>,
    /// The recorded state of the workflow, if this task decides its next steps. `payload` and `inputs` are then the workflow's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workflow: Option<Box<Replay>>,
}

/// The final state of a task, with its result or error.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct TaskResult {
    /// The ID of the task.
    pub id: TaskId,
    /// The state of the task.
    pub state: TaskState,
    /// The result, if the task succeeded and returned one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<String>,
    /// The cause, if the task did not succeed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<TaskError>,
    /// The reason why `result` and `error` are omitted, if they are not available.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unavailable: Option<Unavailable>,
}

/// The reason why the result of a finished task is not available.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Unavailable {
    /// The task belongs to another owner.
    Forbidden,
    /// The result is a large value, and the caller has not declared that it understands references.
    TooLarge,
    /// The task was purged, or the task log had no room for its result.
    #[serde(other)]
    Expired,
}

/// A request to wait until at least one of the tasks has finished.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct WaitRequest {
    /// The IDs of up to 1,000 tasks.
    pub ids: Vec<TaskId>,
    /// The maximum time to wait, in milliseconds. Values above 25,000 are reduced to that.
    #[serde(default)]
    pub wait_ms: u64,
    /// Reports an ID that the cluster does not retain as unknown, without searching the archive. Releases before 0.5.0 ignore it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub retained_ids_only: bool,
    /// True if the caller downloads large values. Otherwise such a result is `unavailable`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub references: bool,
}

/// Restricts the results that a caller can read. The receiving node overwrites it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ResultAccess {
    /// The caller can read all results.
    All,
    /// The caller can read the results of this owner's tasks.
    Owner(Box<str>),
    /// The caller can read no results.
    None,
}

/// The response to a [`WaitRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct WaitResponse {
    /// The finished tasks. If their results do not fit into one response, some are omitted; repeat the request for the rest.
    pub tasks: Vec<TaskResult>,
    /// The IDs that never existed, or whose final states have expired.
    pub unknown: Vec<TaskId>,
}

impl SyncRequest {
    /// Validates the request against all limits.
    ///
    /// # Errors
    /// Returns a message that names the first limit that is exceeded.
    pub fn check(&self) -> Result<(), String> {
        // A decision above its own limit fails only its attempt.
        let decisions = self.ends.iter().filter_map(|end| Some(end.decision.as_ref()?.0.get().len()));
        let results = self.ends.iter().filter_map(|end| end.result.as_ref()).map(String::len);
        let results = results.chain(decisions.filter(|bytes| *bytes <= DECISION_BYTES_MAX)).sum();
        let label_bytes = |part: fn((&String, &String)) -> usize| self.labels.iter().map(part).max();
        let scope = || self.relay.iter().flat_map(|relay| &relay.scope);
        let decision_slots = self.decision_slots.unwrap_or(0);
        let app = self.app.as_deref();
        let other_kind_bytes = app.and_then(|app| app.other_kinds.iter().map(String::len).max());
        let limits = [
            ("slots", self.slots as usize, SLOTS_MAX as usize),
            ("decision slots", decision_slots as usize, SLOTS_MAX as usize),
            ("kinds", self.kinds.len(), KINDS_MAX),
            ("versions", self.versions.len(), KINDS_MAX),
            ("schedules", self.schedules.len(), KINDS_MAX),
            ("other kinds of the app", app.map_or(0, |app| app.other_kinds.len()), KINDS_MAX),
            ("bytes in another kind of the app", other_kind_bytes.unwrap_or(0), 256),
            ("schedules of the app", app.map_or(0, |app| app.schedules.len()), KINDS_MAX),
            ("bytes in the name of the app", app.map_or(0, |app| app.name.len()), 256),
            ("bytes in the entry point", app.map_or(0, |app| app.entry_point.len()), 64),
            ("bytes in the digest of the schedules", app.map_or(0, |app| app.schedules_digest.len()), 64),
            ("labels", self.labels.len(), 32),
            ("attempts in holding", self.holding.len(), 2 * SLOTS_MAX as usize),
            ("attempts in transferring", self.transferring.len(), 2 * SLOTS_MAX as usize),
            ("reports", self.reports.len(), ENTRIES_MAX),
            ("ends", self.ends.len(), ENTRIES_MAX),
            ("bytes of results", results, SYNC_RESULTS_BYTES_MAX),
            ("kinds of a relay", self.relay.as_ref().map_or(0, |relay| relay.kinds.len()), 256),
            (
                "bytes in the name of the outbox",
                self.relay.as_ref().map_or(0, |relay| relay.outbox.len()),
                128,
            ),
            (
                "bytes in the ID of the outbox",
                self.relay.as_ref().and_then(|relay| relay.id.as_ref()).map_or(0, String::len),
                64,
            ),
            ("values in the scope of a relay", scope().count(), 4),
            ("bytes in a value of the scope", scope().map(String::len).max().unwrap_or(0), 64),
            ("bytes in the name", self.name.len(), 256),
            ("bytes in a label key", label_bytes(|(key, _)| key.len()).unwrap_or(0), 64),
            ("bytes in a label value", label_bytes(|(_, value)| value.len()).unwrap_or(0), 256),
        ];
        if let Some((what, count, max)) = limits.into_iter().find(|(_, count, max)| count > max) {
            return Err(format!("too many {what} ({count}, maximum {max})"));
        }
        let has_attempts = !(self.holding.is_empty() && self.reports.is_empty() && self.ends.is_empty());
        let has_slots = self.slots > 0 || decision_slots > 0;
        if self.relay.is_some() && (has_attempts || has_slots || !self.kinds.is_empty()) {
            return Err(
                "a relay cannot have kinds, slots or attempts: use a separate session for the worker"
                    .to_owned(),
            );
        }
        self.kinds.iter().chain(self.versions.keys()).try_for_each(|kind| crate::operate::check_kind(kind))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_kinds_are_limited_in_length() {
        let check = |bytes| {
            let app = AppDeclaration { other_kinds: vec!["k".repeat(bytes)], ..AppDeclaration::default() };
            SyncRequest { app: Some(Box::new(app)), ..SyncRequest::default() }.check()
        };
        assert_eq!(check(256), Ok(()));
        assert!(check(257).unwrap_err().contains("too many bytes in another kind"));
    }

    #[test]
    fn decision_slots_are_limited_and_not_for_relays() {
        let request = |slots| SyncRequest { decision_slots: Some(slots), ..SyncRequest::default() };
        assert_eq!(request(SLOTS_MAX).check(), Ok(()));
        assert!(request(SLOTS_MAX + 1).check().unwrap_err().contains("too many decision slots"));
        let relay = SyncRequest { relay: Some(Box::default()), ..request(1) };
        assert!(relay.check().unwrap_err().contains("a relay cannot have"));
    }
}
