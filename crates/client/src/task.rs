//! A task to submit, with its options.

use std::time::{Duration, SystemTime};

use proto::TaskId;
use proto::placing::Term;
use proto::task::{Condition, Dependency, LostPolicy, TaskSpec};
use serde::Serialize;

use super::draw_id;

/// Default time for which a submission waits for the cluster to have a leader.
const WITHIN: Duration = Duration::from_secs(30);

/// A task to submit. It has a random id that stays the same when the task is sent again, so that a lost answer cannot duplicate
/// the task. A clone has the same id.
///
/// ```
/// # use std::time::Duration;
/// # mod taskd { pub use ::{client, proto}; }
/// # use taskd::client::Task;
/// # fn task() -> Result<Task, taskd::client::PayloadError> {
/// let scrub = Task::new("scrub", &serde_json::json!({ "volume": "v1" }))?
///     .priority(10)
///     .lock("volume/v1")
///     .retries(5)
///     .run_timeout(Duration::from_secs(3600))
///     .idempotency_key("scrub-v1-2026-11");
/// # Ok(scrub)
/// # }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "it is submitted by `Client::submit`"]
pub struct Task {
    pub(super) id: TaskId,
    pub(super) spec: TaskSpec,
    pub(super) within: Duration,
}

/// Error for a payload that cannot be written as JSON, for example a map whose keys are not strings.
#[derive(Debug, thiserror::Error)]
#[error("the payload of kind {kind:?} cannot be written as JSON")]
pub struct PayloadError {
    kind: String,
    #[source]
    source: serde_json::Error,
}

impl Task {
    /// Creates a task of `kind` with `payload` as JSON and default options.
    ///
    /// # Errors
    /// See [`PayloadError`].
    pub fn new<P: Serialize + ?Sized>(kind: impl Into<String>, payload: &P) -> Result<Self, PayloadError> {
        let kind = kind.into();
        match serde_json::to_vec(payload) {
            Ok(bytes) => Ok(TaskSpec::new(kind, bytes).into()),
            Err(source) => Err(PayloadError { kind, source }),
        }
    }

    /// Returns the task's id.
    pub const fn id(&self) -> TaskId {
        self.id
    }

    task_spec::task_methods!();

    /// Sets [`retry_backoff`](Self::retry_backoff) and [`retry_backoff_max`](Self::retry_backoff_max).
    pub fn backoff(self, first: Duration, longest: Duration) -> Self {
        self.retry_backoff(first).retry_backoff_max(longest)
    }

    /// Alias of [`at`](Self::at).
    pub fn start_at(self, at: SystemTime) -> Self {
        self.at(at)
    }

    /// Starts this task only after `task` has succeeded. If `task` ends in any other way, this task is cancelled.
    pub fn after(self, task: TaskId) -> Self {
        self.after_end(task, Condition::Success)
    }

    /// Starts this task only after `task` has ended in the way that `on` requires. If `task` ends in another way, this task is
    /// cancelled.
    pub fn after_end(mut self, task: TaskId, on: Condition) -> Self {
        self.spec.rules.get_or_insert_default().after.push(Dependency { task, on });
        self
    }

    /// Sets the longest time that submitting this task may wait for the cluster to have a leader. Default: 30 s.
    pub fn submit_within(mut self, within: Duration) -> Self {
        self.within = within;
        self
    }
}

impl From<TaskSpec> for Task {
    /// Creates a task from its specification. Needed for payloads that are not JSON.
    fn from(spec: TaskSpec) -> Self {
        Self { id: draw_id(), spec, within: WITHIN }
    }
}

impl From<Task> for TaskSpec {
    fn from(task: Task) -> Self {
        task.spec
    }
}
