//! The search for the tasks that were cancelled because of a dependency, and that its retry can restore.

use std::collections::BTreeSet;

use proto::TaskId;
use proto::task::TaskState;
use task_store::{Database, Task};

use super::{is_unmet, unmet_dependency};
use crate::dependency_order::dependencies_first;

/// Upper bound on the number of cancelled tasks that one request examines, so that other requests do not wait
/// for long.
pub(crate) const VISITS_MAX: usize = 100_000;

/// Tasks that were cancelled because they depend on one task, directly or through others.
#[derive(Debug, Default)]
pub(crate) struct Dependents {
    /// The dependents that can wait again once that task is retried, in the order of submission.
    pub(crate) restorable: Vec<TaskId>,
    /// True if there are any, including those that another dependency keeps from running.
    pub(crate) any: bool,
    /// True if the search stopped at [`VISITS_MAX`].
    pub(crate) incomplete: bool,
}

/// Finds the cancelled dependents of `root` in one pass, which visits each task after its dependencies.
/// `with_failed` adds the [`failed_consumers`].
pub(crate) fn dependents(db: &Database, root: &Task, with_failed: bool) -> Dependents {
    let mut found = Dependents::default();
    let mut reached = BTreeSet::from([root.id()]);
    let mut reopened: BTreeSet<_> = root.can_be_retried().then_some(root.id()).into_iter().collect();
    if with_failed && root.has_lost_result() {
        found.restorable = failed_consumers(db, root);
    }
    reached.extend(&found.restorable);
    reopened.extend(&found.restorable);
    let mut cancelled = db.in_state_from(TaskState::Cancelled, root.dependents_from());
    let is_candidate = |task: &&Task| task.was_cancelled_by_dependency() && task.id() != root.id();
    let mut candidates: Vec<_> = cancelled.by_ref().take(VISITS_MAX).filter(is_candidate).collect();
    if candidates.iter().any(|task| task.may_be_restored()) {
        candidates = dependencies_first(candidates, |task| (task.id(), &task.spec));
    }
    for task in candidates {
        let after = &task.spec.rules().after;
        if !after.iter().any(|dependency| reached.contains(&dependency.task)) {
            continue;
        }
        found.any = true;
        if after.iter().all(|it| reopened.contains(&it.task) || !is_unmet(db, task, *it)) {
            reached.insert(task.id());
            reopened.insert(task.id());
            found.restorable.push(task.id());
        }
    }
    found.incomplete = cancelled.next().is_some();
    found
}

/// Returns the worker tasks that have failed without the lost result of `root`.
fn failed_consumers(db: &Database, root: &Task) -> Vec<TaskId> {
    let failed = db.in_state_from(TaskState::Failed, root.dependents_from()).take(VISITS_MAX);
    let needs_root = |task: &&Task| db.inputs(task).is_some_and(|it| it.contains(&root.id()));
    let can_run = |task: &&Task| {
        task.is_for_worker()
            && task.spec.owner == root.spec.owner
            && task.retry_blocker().is_none()
            && unmet_dependency(db, task).is_none()
    };
    failed.filter(can_run).filter(needs_root).map(Task::id).collect()
}

/// Returns the tasks in `retried` that have a cancelled dependent that could now be restored. `order` is the
/// lowest [`Task::dependents_from`] among them.
pub fn with_cancelled_dependents(db: &Database, retried: &BTreeSet<TaskId>, order: u64) -> BTreeSet<TaskId> {
    let cancelled = db.in_state_from(TaskState::Cancelled, order).take(VISITS_MAX);
    cancelled
        .filter(|task| task.was_cancelled_by_dependency() && unmet_dependency(db, task).is_none())
        .flat_map(|task| &task.spec.rules().after)
        .map(|dependency| dependency.task)
        .filter(|id| retried.contains(id))
        .collect()
}
