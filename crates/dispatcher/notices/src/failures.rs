//! Descriptions of failed tasks for the leader's log and for hooks.

use std::time::Duration;

use clock::Instant;
use proto::api::ApiError;
use proto::message::without_item;
use proto::task::TaskState;
use proto::{NodeId, TaskId};
use task_engine::{UnsupportedKind, why_finished};
use task_store::{Account, Shares, Task};

/// [Shared](Shares) limit on the failed tasks that the leader logs individually within [`WINDOW`]. It only counts further ones.
const NAMED_MAX: usize = 100;

/// Length of the period to which [`NAMED_MAX`] applies.
const WINDOW: Duration = Duration::from_secs(60);

/// Description of a failed task, for the leader's log output and for the command that runs after the failure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The task's ID.
    pub task: TaskId,
    pub(crate) name: Option<String>,
    kind: String,
    state: TaskState,
    /// Node of the task's last attempt; none if there was no attempt.
    node: Option<NodeId>,
    reason: String,
    attempts: u32,
    schedule: Option<String>,
    /// The task that runs the command for this failure, or the reason why the command cannot run. None if no command is
    /// configured.
    pub hook: Option<Result<TaskId, HookError>>,
}

/// Reason why the command for a failure cannot run.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HookError {
    /// The command cannot be encoded as a payload. Contains the encoder's message.
    #[error("{0}")]
    Encode(String),
    /// No node runs commands.
    #[error(transparent)]
    Kind(UnsupportedKind),
    /// The queue is full, or the quota of commands is used up.
    #[error(transparent)]
    QueueFull(ApiError),
    /// The task log has no room for the hook.
    #[error("the task log budget is exhausted")]
    LogFull,
}

impl Failure {
    pub(crate) fn of(task: &Task) -> Self {
        Self {
            task: task.id(),
            name: task.spec.name.clone(),
            kind: task.spec.kind.clone(),
            state: task.state(),
            node: task.attempts.last().map(|attempt| attempt.node.clone()),
            reason: without_item(&why_finished(task)),
            attempts: task.attempt_count,
            schedule: task.spec.origin.as_deref().map(|origin| origin.schedule.to_string()),
            hook: None,
        }
    }

    /// Returns the name of the task's schedule, or else of its kind. Limits on reporting failures are divided among these.
    pub(crate) fn source(&self) -> String {
        self.schedule
            .as_ref()
            .map_or_else(|| format!("kind {}", self.kind), |name| format!("schedule {name}"))
    }

    /// Returns the environment variables that describe the failure to the command that runs after it.
    pub(crate) fn variables(&self) -> impl Iterator<Item = (String, String)> {
        let optional = |value: Option<&str>| value.unwrap_or_default().to_owned();
        let variables = [
            ("ID", self.task.to_string()),
            ("NAME", optional(self.name.as_deref())),
            ("KIND", self.kind.clone()),
            ("STATE", self.state.to_string()),
            ("NODE", optional(self.node.as_ref().map(NodeId::as_str))),
            ("REASON", self.reason.clone()),
            ("ATTEMPTS", self.attempts.to_string()),
            ("SCHEDULE", optional(self.schedule.as_deref())),
        ];
        // Environment variables cannot contain zero bytes.
        variables.into_iter().map(|(name, value)| (format!("FAILED_TASK_{name}"), value.replace('\0', " ")))
    }
}

/// Reports failed tasks in the leader's log output. Beyond [`NAMED_MAX`], it only counts them.
#[derive(Debug, Default)]
pub struct FailureLog {
    /// Start of the current period of counting; none if no task has failed in it.
    since: Option<Instant>,
    named: Shares,
    unnamed: u64,
    /// Number of failures that were only counted and whose configured command cannot run.
    without_hook: u64,
}

impl FailureLog {
    /// Reports a failed task in the log output, or only counts it if too many have failed within this minute.
    pub fn name(&mut self, now: Instant, failure: &Failure) {
        self.count_rest(now);
        self.since.get_or_insert(now);
        let account = Account::named(&failure.source());
        if !self.named.admits(account, 1, NAMED_MAX) {
            self.unnamed += 1;
            self.without_hook += u64::from(matches!(failure.hook, Some(Err(_))));
            return;
        }
        self.named.add(account, 1);
        let Failure { task, name, state, node, reason, attempts, hook, .. } = failure;
        let hook = hook.as_ref().map(|hook| match hook {
            Ok(task) => task.to_string(),
            Err(why) => format!("cannot run: {why}"),
        });
        tracing::warn!(
            target: "dispatcher::failures",
            %task,
            name = name.as_deref(),
            node = node.as_ref().map(NodeId::as_str),
            %state,
            reason = reason.as_str(),
            attempts,
            hook = hook.as_deref(),
            "task failed"
        );
    }

    /// Reports the number of failures that were only counted, once their minute is over.
    pub fn count_rest(&mut self, now: Instant) {
        if self.since.is_some_and(|since| now.since(since) >= WINDOW) {
            self.close();
        }
    }

    /// Reports the number of failures that were only counted, without waiting for the window to expire.
    pub fn close(&mut self) {
        let Self { unnamed, without_hook, .. } = std::mem::take(self);
        if unnamed > 0 {
            tracing::warn!(
            target: "dispatcher::failures",
                tasks = unnamed,
                without_hook,
                "more tasks failed in the last minute; to list them, run taskd task list --state \
                 failed,lost,timed_out --ended-since 2m"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ten_thousand_failures_at_once_are_a_hundred_lines_and_a_count() {
        let mut log = FailureLog::default();
        let mut task = Task::new(TaskId::from_u128(1), proto::task::TaskSpec::new("noop", vec![]), None, 1);
        task.finish(TaskState::Failed, 5);
        let failure = Failure::of(&task);
        let at = |ms| Instant::default() + Duration::from_millis(ms);
        for ms in 0..10_000 {
            log.name(at(ms), &failure);
        }
        assert_eq!((log.named.total(), log.unnamed), (NAMED_MAX, 10_000 - NAMED_MAX as u64));
        log.count_rest(at(59_999));
        assert_eq!(log.named.total(), NAMED_MAX, "the minute is not over");
        log.name(at(59_999), &Failure { kind: "other".to_owned(), ..failure.clone() });
        assert_eq!(log.named.total(), NAMED_MAX + 1, "another kind is still logged");
        log.count_rest(at(60_000));
        assert_eq!((log.named.total(), log.unnamed, log.since), (0, 0, None));
        log.name(at(60_001), &failure);
        assert_eq!(log.named.total(), 1);
    }
}
