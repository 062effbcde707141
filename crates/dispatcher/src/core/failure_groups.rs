//! The parts of a bulk operation that are specific to failure groups.

use proto::TaskId;
use proto::failures::{GroupAction, GroupScope};
use task_store::{Database, Task};

use super::Core;
use crate::effect::Now;

/// Returns true if an action that was counted at `as_of_ms` applies to the task.
///
/// Tasks keep failing while an operator confirms the count. Those that joined the group since then do not match, and a repeated
/// request does not retry a task that has failed again.
pub(super) fn matches(
    db: &Database,
    task: &Task,
    scope: &GroupScope,
    action: GroupAction,
    as_of_ms: u64,
) -> bool {
    let failed_ms = match action {
        GroupAction::Cancel => db.failing_since_ms(task),
        GroupAction::Retry | GroupAction::Acknowledge => {
            task.finished_ms.or_else(|| task.attempts.last()?.ended_ms)
        }
    };
    action.applies_to(task.state)
        && failed_ms.unwrap_or(task.submitted_ms) < as_of_ms
        && db.failure_group(task) == Some(scope.id.digest)
}

impl Core {
    /// Queues a task that is waiting for a retry. Its number of remaining retries does not change.
    pub(super) fn end_backoff(&mut self, now: Now, id: TaskId) {
        if self.waiting.end_delay(id) {
            self.db.change(id, |task| task.not_before_ms = Some(now.wall_ms));
            self.enqueue(now, id);
        }
    }
}
