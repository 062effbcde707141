//! The mapping between failed tasks and their hooks.

use proto::TaskId;
use proto::hook::KEY_PREFIX;

use super::{Task, hook_task};

/// Returns the ID of the failed task whose hook this task is, or `None` if it is not a hook.
pub fn hook_of(task: &Task) -> Option<TaskId> {
    let key = task.spec.idempotency_key.as_deref()?;
    let (failed, _) = key.strip_prefix(KEY_PREFIX)?.split_once('/')?;
    // Clients can submit such a key, but not together with the ID that is derived from it.
    if hook_task(key) == task.id { failed.parse().ok() } else { None }
}

/// Returns true if the task has failed and needs a hook or a callback. `for_all` is true if the configuration has a default hook
/// for tasks that specify none. That hook runs once for a failed run, and not for its steps.
pub(crate) fn needs_hook(task: &Task, for_all: bool) -> bool {
    let own = || task.spec.rules().on_failure.as_deref().map(|command| !command.is_empty());
    let has_command = || own().unwrap_or(for_all && task.step_of().is_none()) && hook_of(task).is_none();
    task.state().is_failure() && (task.spec.rules().on_failure_kind.is_some() || has_command())
}

/// Returns true if the task specifies its own failure hook.
pub fn has_own_hook(spec: &proto::task::TaskSpec) -> bool {
    spec.rules().on_failure.as_ref().is_some_and(|command| !command.is_empty())
}

impl Task {
    /// Returns the ID of the task's failure callback. Only a manual retry changes it, so a failure that the next leader has to record
    /// again creates no second callback.
    pub fn callback_id(&self) -> TaskId {
        hook_task(&format!("callback/{}/{}/{}", self.id, self.submitted_ms, self.retried_ms))
    }
}

/// Returns the idempotency key of the hook for this failure.
pub fn hook_key(task: &Task) -> String {
    format!("{KEY_PREFIX}{}/{}", task.id, task.finished_ms.unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use proto::task::TaskState;

    use super::*;
    use crate::database::tests::task;

    #[test]
    fn a_hook_is_known_by_its_id_and_not_by_a_key_that_anybody_can_submit() {
        let mut failed = task(7 << 64, TaskState::Failed, Some(5));
        assert!(needs_hook(&failed, true) && !needs_hook(&failed, false));
        let key = hook_key(&failed);
        let mut hook = task(hook_task(&key).as_u128(), TaskState::Dead, Some(6));
        hook.spec.idempotency_key = Some(key.clone());
        assert_eq!(hook_of(&hook), Some(failed.id));
        assert!(!needs_hook(&hook, true), "a hook that fails has none");
        let mut pretender = task(8, TaskState::Failed, Some(6));
        pretender.spec.idempotency_key = Some(key);
        assert!(needs_hook(&pretender, true));
        // The task's own hook overrides the default, and an empty one disables it.
        for (own, needs) in [("true", true), ("", false)] {
            failed.spec.rules.get_or_insert_default().on_failure = Some(own.to_owned());
            assert_eq!((needs_hook(&failed, true), needs_hook(&failed, false)), (needs, needs), "{own:?}");
        }
        for state in [TaskState::Cancelled, TaskState::Succeeded, TaskState::Retrying] {
            assert!(!needs_hook(&task(9, state, None), true), "{state}");
        }
    }
}
