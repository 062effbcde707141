//! A task to submit, with its options.

use std::time::{Duration, SystemTime};

use proto::TaskId;
use proto::placement::Term;
use proto::task::{Condition, Dependency, LostPolicy, Rate, TaskSpec};
use serde::Serialize;

use super::draw_id;

/// Default time for which a submission waits for the cluster to have a leader.
const WITHIN: Duration = Duration::from_secs(30);

/// A task to submit. Each task has a random ID that is reused when the task is resent, so a lost response cannot create a
/// duplicate. Clones have the same ID.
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
#[must_use = "a task does nothing until it is submitted with `Client::submit`"]
pub struct Task {
    pub(super) id: TaskId,
    pub(super) spec: TaskSpec,
    pub(super) within: Duration,
}

/// The error returned when a payload cannot be serialized as JSON, for example a map with non-string keys.
#[derive(Debug, thiserror::Error)]
#[error("cannot serialize the payload for task kind {kind:?} as JSON")]
pub struct PayloadError {
    kind: String,
    #[source]
    source: serde_json::Error,
}

impl Task {
    /// Creates a task of the given kind with default options. The payload is serialized as JSON.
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

    /// Returns the ID of the task.
    pub const fn id(&self) -> TaskId {
        self.id
    }

    task_spec::task_methods!();

    /// Sets [`retry_backoff`](Self::retry_backoff) and [`retry_backoff_max`](Self::retry_backoff_max).
    pub fn backoff(self, first: Duration, longest: Duration) -> Self {
        self.retry_backoff(first).retry_backoff_max(longest)
    }

    /// An alias for [`at`](Self::at).
    pub fn start_at(self, at: SystemTime) -> Self {
        self.at(at)
    }

    /// Starts this task only after `task` succeeds. If `task` finishes with any other outcome, this task is cancelled.
    pub fn after(self, task: TaskId) -> Self {
        self.after_end(task, Condition::Success)
    }

    /// Starts this task only after `task` finishes with the outcome that `on` requires. If `task` finishes with any other
    /// outcome, this task is cancelled.
    pub fn after_end(mut self, task: TaskId, on: Condition) -> Self {
        self.spec.rules.get_or_insert_default().after.push(Dependency { task, on });
        self
    }

    /// Sets how long the submission may wait for the cluster to elect a leader. The default is 30 seconds.
    pub fn submit_within(mut self, within: Duration) -> Self {
        self.within = within;
        self
    }
}

impl From<TaskSpec> for Task {
    /// Creates a task from its specification. Use this for payloads that are not JSON.
    fn from(spec: TaskSpec) -> Self {
        Self { id: draw_id(), spec, within: WITHIN }
    }
}

impl From<Task> for TaskSpec {
    fn from(task: Task) -> Self {
        task.spec
    }
}
