//! The failures that have cancelled chains of dependents.

use std::collections::{BTreeMap, BTreeSet};

use lifecycle::Mutex;
use proto::TaskId;
use proto::task::{Condition, TaskState};

use super::Database;
use crate::record::Task;

/// The results of earlier searches. Without them, the causes of a whole chain would cost quadratic time.
#[derive(Debug, Default)]
pub(super) struct RootCauses(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    /// The root cause of each task that a search has visited.
    roots: BTreeMap<TaskId, TaskId>,
    /// The dependencies that a search has passed over, and that may still fail.
    unfinished: BTreeSet<TaskId>,
}

impl RootCauses {
    /// Discards the causes if `task` has been restored and can extend a chain.
    pub(super) fn insert(&self, task: &Task) {
        if is_unsuccessful(task.state()) {
            *self.0.lock() = Known::default();
        }
    }

    /// Discards the causes if one depends on `task`, which has been purged or has changed its state.
    pub(super) fn invalidate(&self, task: &Task) {
        let mut known = self.0.lock();
        if known.roots.contains_key(&task.id) || known.unfinished.contains(&task.id) {
            *known = Known::default();
        }
    }
}

fn is_unsuccessful(state: TaskState) -> bool {
    state.is_final() && state != TaskState::Succeeded
}

impl Database {
    /// Returns the task whose failure prevented `task` from starting, directly or through other tasks, if
    /// there is one. If reused IDs form a cycle, the result is a member of it.
    pub fn root_cause(&self, task: &Task) -> Option<&Task> {
        let mut cause = self.direct_cause(task, &mut BTreeSet::new())?;
        let Known { roots, unfinished } = &mut *self.root_causes.0.lock();
        let mut visited = Vec::new();
        let root = loop {
            if let Some(root) = roots.get(&cause.id) {
                break *root;
            }
            // This provisional entry ends a cycle.
            roots.insert(cause.id, cause.id);
            visited.push(cause.id);
            cause = self.direct_cause(cause, unfinished).unwrap_or(cause);
        };
        roots.extend(visited.into_iter().map(|id| (id, root)));
        self.get(root)
    }

    /// Returns the first dependency that has cancelled `task`, and adds the `unfinished` ones before it.
    fn direct_cause(&self, task: &Task, unfinished: &mut BTreeSet<TaskId>) -> Option<&Task> {
        let after = task.was_cancelled_by_dependency().then(|| &task.spec.rules().after)?;
        let required = after.iter().filter(|it| it.on == Condition::Success);
        for dependency in required.filter_map(|it| self.get(it.task)) {
            if is_unsuccessful(dependency.state()) {
                return Some(dependency);
            }
            unfinished.extend((!dependency.state().is_final()).then_some(dependency.id));
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use proto::task::{Dependency, TaskSpec};

    use super::*;

    const LENGTH: u128 = 3_000;

    fn id(number: u128) -> TaskId {
        TaskId::from_u128(number)
    }

    /// Adds a task that was cancelled because of the task `after`.
    fn cancelled(db: &mut Database, number: u128, after: u128) {
        let mut spec = TaskSpec::new("step", Vec::new());
        spec.rules.get_or_insert_default().after =
            vec![Dependency { task: id(after), on: Condition::Success }];
        db.insert(Task::new(id(number), spec, None, 1));
        db.change(id(number), |task| {
            task.finish(TaskState::Cancelled, 2);
            task.note = Some("a dependency failed".into());
        });
    }

    fn cause_of(db: &Database, number: u128) -> Option<u128> {
        db.root_cause(db.get(id(number)).unwrap()).map(|cause| cause.id.as_u128())
    }

    fn chain() -> Database {
        let mut db = Database::default();
        (1..=LENGTH).for_each(|number| cancelled(&mut db, number, number - 1));
        db
    }

    #[test]
    fn the_causes_of_a_whole_chain_cost_linear_time() {
        for order in [Vec::from_iter(2..=LENGTH), Vec::from_iter((2..=LENGTH).rev())] {
            let (mut db, lookups) = (chain(), lifecycle::Progress::default());
            db.report_to(lookups.clone());
            assert!(order.into_iter().all(|number| cause_of(&db, number) == Some(1)));
            assert!(u128::from(lookups.steps()) <= 4 * LENGTH, "{}", lookups.steps());
            assert_eq!(cause_of(&db, 1), None);
        }
    }

    #[test]
    fn a_cause_follows_retries_purges_and_restorations() {
        let mut db = chain();
        assert_eq!(cause_of(&db, LENGTH), Some(1));
        db.change(id(10), |task| task.transition(crate::Transition::Reopen));
        assert_eq!((cause_of(&db, LENGTH), cause_of(&db, 11)), (Some(11), None));
        let purged = db.take_out(id(20)).unwrap();
        assert_eq!(cause_of(&db, LENGTH), Some(21));
        db.index(purged);
        assert_eq!(cause_of(&db, LENGTH), Some(11));
        db.change(id(10), |task| {
            task.finish(TaskState::Failed, 3);
        });
        assert_eq!(cause_of(&db, LENGTH), Some(10));
    }

    #[test]
    fn a_cycle_ends_the_search() {
        let mut db = Database::default();
        [(1, 2), (2, 1), (3, 2)].into_iter().for_each(|(number, after)| cancelled(&mut db, number, after));
        assert_eq!([3, 2, 1].map(|number| cause_of(&db, number)), [Some(2); 3]);
    }
}
