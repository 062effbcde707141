//! The attempts that a response starts and stops.

use std::collections::BTreeSet;

use attempts::{Attempts, Sent, WorkerId};
use placement::Fleet;
use proto::task::TaskState;
use proto::{AttemptId, NodeId};
use task_store::{Database, Task};

use super::Workers;
use crate::values::starts::has_references;

/// The treatment of an attempt that is assigned to a worker, and that the worker does not hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Delivery {
    /// The response starts the attempt.
    Start,
    /// The worker cannot run decisions, so the task is queued again after this delay.
    Decline { delay_ms: u64 },
    /// The start contains references, which the worker does not understand, so the task is queued again.
    DeclineReferences,
    /// The attempt is no longer needed, and no response has contained it.
    Withdraw,
    /// The attempt is no longer needed, but an earlier response may have started it.
    Cancel,
}

impl Workers {
    /// Decides what the response does with an attempt of `task` that the worker does not hold.
    pub(crate) fn delivery(
        &self,
        id: &WorkerId,
        attempt: AttemptId,
        task: &Task,
        db: &Database,
        attempts: &Attempts,
        fleet: &Fleet,
    ) -> Delivery {
        // The node has authorized the kinds of this request, not those of earlier ones.
        let runs_kind = fleet.get(&id.name).is_some_and(|it| it.capacity.kinds.contains(&task.spec.kind));
        let is_unsent = attempts.get(attempt).is_some_and(|open| open.sent == Sent::Unsent);
        // An older SDK would run a plain task of the same kind instead of the decision.
        if task.is_decision() && !self.sessions.get(&id.name).is_some_and(|it| it.runs_workflows) {
            Delivery::Decline { delay_ms: 1_000 * u64::from(1 + attempt.number / 5).min(60) }
        } else if runs_kind && may_continue(id, attempt, attempts) && task.state() == TaskState::Running {
            if self.has_references(&id.name) || !has_references(db, task) {
                Delivery::Start
            } else if is_unsent || task.is_decision() {
                // A step can finish after the next decision was queued. Repeating a decision is harmless.
                Delivery::DeclineReferences
            } else {
                Delivery::Cancel
            }
        } else if is_unsent {
            Delivery::Withdraw
        } else {
            Delivery::Cancel
        }
    }

    /// Returns true if the worker holds an unwanted attempt that the latest response has not cancelled.
    pub(crate) fn has_new_cancellations(
        &self,
        id: &WorkerId,
        holding: &BTreeSet<AttemptId>,
        db: &Database,
        attempts: &Attempts,
    ) -> bool {
        let was_notified =
            |attempt| self.sessions.get(&id.name).is_some_and(|it| it.cancelling.contains(attempt));
        holding.iter().any(|attempt| !is_wanted(id, *attempt, db, attempts) && !was_notified(attempt))
    }

    /// Records the cancellations in a response to a worker that holds `holding`.
    pub(crate) fn cancelled(&mut self, name: &NodeId, holding: &BTreeSet<AttemptId>, cancel: &[AttemptId]) {
        if let Some(worker) = self.sessions.get_mut(name) {
            worker.cancelling = cancel.iter().copied().collect();
            worker.deferred.retain(|attempt, _| holding.contains(attempt));
        }
    }

    /// Records that a session gets a response. Returns true if it is the first one from this leader.
    pub(crate) fn responded(&mut self, name: &NodeId) -> bool {
        let Some(worker) = self.sessions.get_mut(name) else { return false };
        !std::mem::replace(&mut worker.is_registered, true)
    }
}

/// Returns true if the attempt is assigned to this session and should run to completion.
pub(crate) fn is_wanted(id: &WorkerId, attempt: AttemptId, db: &Database, attempts: &Attempts) -> bool {
    may_continue(id, attempt, attempts)
        && db.get(attempt.task).is_some_and(|task| task.state() == TaskState::Running)
}

fn may_continue(id: &WorkerId, attempt: AttemptId, attempts: &Attempts) -> bool {
    let open = attempts.get(attempt).filter(|open| open.incarnation == id.incarnation);
    open.is_some_and(|open| !(open.overdue || open.ending || open.evicted))
}
