//! All rules for the space that workflows occupy in the log. ADR 28 has the rationale.
//!
//! Only finishing frees the space of a workflow. An account that has outgrown the budget therefore works in
//! this order:
//!
//! 1. The steps that exist run.
//! 2. Workflows that have begun continue, [`STEPS_AT_ONCE`] steps at a time, until the log reaches its *ceiling*.
//! 3. Other workflows begin once there is room in the budget again.
//!
//! No rule applies to a small account, to a cleanup, to an awaited signal or message, or to the decision that
//! follows a step.

use proto::api::{ApiError, ApiErrorKind};
use proto::finding::{Finding, finding};
use proto::worker::RESULT_BYTES_MAX;
use task_store::{Account, Database, Task};

use super::{LogSpace, Space};

/// Number of an account's queued and running steps from which its workflows add no further ones to a full log
/// or queue.
const STEPS_AT_ONCE: u64 = 64;

/// Size of a result up to which its step runs even at the ceiling, in bytes.
const SMALL_RESULT_BYTES: u32 = 4_096;

/// A workflow that has to add a decision, or the steps of a decision.
#[derive(Clone, Copy, Debug)]
pub struct Applicant {
    /// The account of its steps and decisions.
    pub account: Account,
    /// True if it has had a step, or is the child of another workflow.
    pub has_begun: bool,
    /// True if it has had to wait.
    pub has_waited: bool,
    /// The size of its stored decision, in bytes. It does not count, so that a workflow that may decide may
    /// also add the steps.
    pub decision_bytes: u64,
}

/// The reason why a workflow has to wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Shortage {
    /// The workflow has not begun, and the budget has no room.
    #[error("the workflow begins once the task log has room for it and for the results of earlier steps")]
    Budget,
    /// The account has enough steps to run.
    #[error("the task log or the queue is full, so the workflow waits for the steps of others of its kind")]
    Steps,
    /// The log has reached its ceiling.
    #[error("the task log has reached its ceiling, so the workflow waits until space is freed")]
    Ceiling,
}

impl LogSpace {
    /// Checks whether a workflow may add tasks. `is_queue_full` is true if the limit on unfinished tasks
    /// allows none of them.
    ///
    /// # Errors
    /// The workflow has to wait.
    pub fn check_workflow_space(
        &self,
        db: &Database,
        applicant: Applicant,
        is_queue_full: bool,
    ) -> Result<(), Shortage> {
        let Applicant { account, has_begun, has_waited, decision_bytes } = applicant;
        let balance = db.balance(account);
        // The waiting workflows would otherwise all decide at once, and take the place of those that are
        // further.
        let (steps, steps_max) = match has_waited {
            true => (balance.producers + balance.decisions, STEPS_AT_ONCE / 2),
            false => (balance.producers, STEPS_AT_ONCE),
        };
        let mut is_full = is_queue_full;
        if let Some(space) = self.space(db) {
            let space = Space { used: space.used.saturating_sub(decision_bytes), ..space };
            let expected =
                steps * u64::from(db.largest_result_bytes(account).unwrap_or(RESULT_BYTES_MAX as u32));
            let own = (balance.open_bytes + balance.pinned_bytes).saturating_sub(decision_bytes) + expected;
            if space.used + expected > space.budget && !self.is_small(space, own) {
                if space.used > self.ceiling(space) {
                    return Err(Shortage::Ceiling);
                } else if !has_begun {
                    return Err(Shortage::Budget);
                }
                is_full = true;
            }
        }
        if is_full && steps >= steps_max { Err(Shortage::Steps) } else { Ok(()) }
    }

    /// Checks whether the log has room for a signal or message of `bytes` that the workflow `run` does not
    /// wait for.
    ///
    /// # Errors
    /// The workflow's account has no room.
    pub fn check_event_space(&self, db: &Database, run: &Task, bytes: u64) -> Result<(), ApiError> {
        let account = db.balance(Account::in_log(&run.spec));
        if !self.space(db).is_some_and(|space| space.plus(bytes).is_exceeded_by(account.open_bytes + bytes)) {
            return Ok(());
        }
        let message = format!(
            "the task log budget is exhausted, and workflow {} is not waiting for this event; \
             nothing was stored. Try again later",
            run.id()
        );
        Err(ApiError::new(ApiErrorKind::Full, message))
    }

    /// Returns true if a queued step of a workflow has to wait. Without this exception, unexpectedly large
    /// results would have no bound.
    pub(super) fn is_step_held(&self, db: &Database, task: &Task) -> bool {
        task.is_in_workflow()
            && !task.is_cleanup()
            && self.is_stopped(db, Account::in_log(&task.spec))
            && db.known_growth_bytes(task) > SMALL_RESULT_BYTES
    }

    /// Reports that workflows have reached the ceiling, and names the kind that occupies the most space.
    pub fn stopped_workflows(&self, db: &Database) -> Option<Finding> {
        self.space(db).filter(|space| space.used > self.ceiling(*space))?;
        let stopped = db.pinned_results().filter(|(account, _)| self.is_stopped(db, *account));
        let kinds = stopped.filter_map(|(account, mut results)| {
            let kind = db.get(results.next()?.1)?.step_of()?.workflow.as_deref()?;
            Some((account_bytes(db, account), kind))
        });
        let (_, kind) = kinds.max()?;
        let problem = format!(
            "the task log has reached its ceiling, so workflows of kind {kind:?} add no further steps"
        );
        let hint = "cancel workflows that will not finish, or raise tasks.log_bytes_budget";
        Some(finding(problem, Some(hint.to_owned()), None))
    }

    fn is_stopped(&self, db: &Database, account: Account) -> bool {
        self.space(db).is_some_and(|space| {
            space.used > self.ceiling(space) && !self.is_small(space, account_bytes(db, account))
        })
    }

    /// Returns the size of the log at which workflows stop growing, in bytes. A quota or a small disk leaves
    /// only the reserve.
    fn ceiling(&self, space: Space) -> u64 {
        let is_limited = self.measured.is_some_and(|(log, _)| log.limit.is_some());
        space.budget + if is_limited { space.reserve / 2 } else { space.reserve.max(space.budget / 2) }
    }

    /// Returns true if an account of `bytes` is within its allowance of a further reserve above the ceiling.
    fn is_small(&self, space: Space, bytes: u64) -> bool {
        bytes <= Space { budget: self.ceiling(space), ..space }.allowance()
    }
}

fn account_bytes(db: &Database, account: Account) -> u64 {
    let balance = db.balance(account);
    balance.open_bytes + balance.pinned_bytes
}
