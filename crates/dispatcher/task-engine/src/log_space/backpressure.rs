//! Delays the attempts that would make a full log grow.
//!
//! **Invariant:** a task is held only for other tasks of its own account: those that wait for a retry, and
//! those whose results are expected or still needed. A step is also held for the results of its run's
//! account. If the consumers of these results wait for held tasks themselves, a few of the held tasks are
//! [exempted](super::exemptions) at a time, so the hold cannot deadlock.
//!
//! Workflows have [rules of their own](super::workflows).

use std::collections::BTreeSet;

use proto::TaskId;
use proto::finding::{Finding, finding};
use proto::hint::Hint;
use proto::task::{Limit, TaskState};
use task_store::{Account, Database, Task};

use super::exemptions::VISITS_MAX;
use super::{LogSpace, account_of_needed_run};
use crate::describe::Explanation;

/// Number of holds up to which they are checked after each write, and not only at each tick.
const EAGER_HOLDS_MAX: usize = 16;

/// The tasks that a held task waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    Retries,
    Results,
    /// The workflows that have filled the log up to its ceiling.
    Ceiling,
}

impl LogSpace {
    /// Returns the limit under which a queued task has to wait for space in the log, if it has to.
    pub(crate) fn hold(&mut self, db: &Database, id: TaskId) -> Option<Limit> {
        let (cause, account) = self.hold_of(db, db.get(id)?)?;
        let key = format!("{}{cause:?} {account:?}", placement::SPACE_KEY_PREFIX);
        self.holds.insert(key.clone());
        Some(Limit { key, max: 1 })
    }

    /// Returns true if a queued task has to wait for space in the log.
    pub(crate) fn is_held(&self, db: &Database, task: &Task) -> bool {
        self.hold_of(db, task).is_some()
    }

    /// Lifts all holds, so that the held tasks are checked again. Returns the keys under which they wait.
    #[must_use = "the keys must be released in the queue"]
    pub(crate) fn lift_holds(&mut self) -> BTreeSet<String> {
        std::mem::take(&mut self.holds)
    }

    /// Like [`lift_holds`](Self::lift_holds), but only if checking the held tasks again is cheap.
    #[must_use = "the keys must be released in the queue"]
    pub(crate) fn lift_few_holds(&mut self) -> BTreeSet<String> {
        if self.holds.len() <= EAGER_HOLDS_MAX { self.lift_holds() } else { BTreeSet::new() }
    }

    /// Returns the reason for holding a task, and the account of the tasks that it waits for.
    fn hold_of(&self, db: &Database, task: &Task) -> Option<(Cause, Account)> {
        if self.is_step_held(db, task) {
            return Some((Cause::Ceiling, Account::in_log(&task.spec)));
        }
        self.hold_cause(db, task).filter(|_| !self.is_exempt(task.id()))
    }

    /// Like [`hold_of`](Self::hold_of), for the holds that an exemption lifts.
    pub(super) fn hold_cause(&self, db: &Database, task: &Task) -> Option<(Cause, Account)> {
        // A cleanup must not wait for other work. Its run frees space once it has finished.
        let space = self.space(db).filter(|_| !task.is_cleanup() && !task.is_in_workflow())?;
        let own = || Account::in_log(&task.spec);
        if space.used > space.budget
            && task.attempt_count == 0
            && space.is_exceeded_by(db.balance(own()).retrying_bytes)
        {
            return Some((Cause::Retries, own()));
        }
        // A failure is retained for its callback, as a result is for its consumer.
        if task.spec.rules().on_failure_kind.is_none() {
            db.expected_result_bytes(task)?;
        }
        let mut accounts = account_of_needed_run(db, task).into_iter().chain([own()]);
        accounts
            .find(|account| self.has_excess_results(db, *account))
            .map(|account| (Cause::Results, account))
    }

    pub(super) fn has_excess_results(&self, db: &Database, id: Account) -> bool {
        let (account, expected) = (db.balance(id), db.total_balance().expected_bytes);
        self.space(db)
            .is_some_and(|it| it.plus(expected).is_exceeded_by(account.pinned_bytes + account.expected_bytes))
    }

    /// Explains that a queued task waits for space in the log. Returns `None` if it does not.
    pub(crate) fn why_no_space(&self, db: &Database, task: &Task) -> Option<Explanation> {
        let (cause, account) = self.hold_of(db, task)?;
        let largest = db.pinned_results().find(|(id, _)| *id == account).and_then(|(_, mut it)| it.next());
        let consumer = largest.and_then(|(_, id)| db.consumer_of(db.get(id)?));
        let (reason, hint) = match (cause, consumer) {
            (Cause::Ceiling, _) => (
                "the task log has reached its ceiling, and has no room for the step's result",
                Hint::ClusterStatus,
            ),
            (Cause::Retries, _) => (
                "the task log is full, so the task waits until fewer similar tasks are retrying",
                Hint::ListRetrying(retrying_task(db, account).unwrap_or(task).spec.kind.clone()),
            ),
            (Cause::Results, Some(consumer)) => (
                "the task log has no room for the task's result until earlier results have been consumed",
                Hint::Explain(consumer),
            ),
            (Cause::Results, None) => (
                "the free space in the task log is reserved for the results of running tasks",
                Hint::RaiseLogBudget,
            ),
        };
        Some(Explanation::new(reason, hint))
    }
}

/// Returns a retrying task of an account. The steps of one job share an account, so its tasks can have
/// different kinds.
fn retrying_task(db: &Database, account: Account) -> Option<&Task> {
    let mut retrying = db.in_state_from(TaskState::Retrying, 0).take(VISITS_MAX as usize);
    retrying.find(|task| Account::in_log(&task.spec) == account)
}

/// Reports the results that were discarded despite the backpressure.
pub fn lost_results(db: &Database) -> Option<Finding> {
    let mut lost = db.lost_results();
    let first = lost.next()?;
    let (id, retried) = (first.id(), db.run_of(first).unwrap_or(first));
    let problem = match lost.count() {
        0 => format!("task {id} succeeded, but the task log had no room for its result"),
        more => {
            format!("task {id} and {more} more succeeded, but the task log had no room for their results")
        }
    };
    let repeat = if retried.can_be_retried() {
        format!("repeat it with taskd task retry --with-dependents {}, or ", retried.id())
    } else {
        String::new()
    };
    let hint = format!("{repeat}accept the loss with taskd task ack {id}");
    Some(finding(problem, Some(hint), None))
}
