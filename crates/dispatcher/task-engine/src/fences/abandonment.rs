//! Abandonment of attempts whose node or worker is unresponsive. Only this module decides to release an
//! attempt because time has passed.
//!
//! An attempt is abandoned after its fence and then its disconnect tolerance have expired
//! ([`attempts::Fence`]), and only if this node's ledger permits it. `requeue-now` tasks may overlap, so they
//! wait only while there is evidence that their node is running.

use std::time::Duration;

use attempts::{Attempts, Open};
use clock::Instant;
use placement::{Fleet, Now};
use promises::Blocked;
use proto::task::{LostPolicy, TaskState};
use proto::{AttemptId, Incarnation, NodeId};
use task_store::{Task, unique_key};

use super::Fences;

/// Number of heartbeat intervals for which a node that is not a member counts as running. A crashed node has
/// usually been silent for longer when its session expires, so its `requeue-now` tasks are not delayed.
const RUNNING_HEARTBEATS: u32 = 2;

/// Number of expired attempts at which further holders are left to the next tick, so that a turn stays short.
const EXPIRED_MAX: usize = 4_096;

/// Attempts of one silent incarnation that have certainly terminated.
#[derive(Debug)]
pub(crate) struct Expired {
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
    pub(crate) attempts: Vec<AttemptId>,
}

impl Fences {
    /// Returns the attempts whose holders have been silent for so long that they must have terminated them.
    /// The ledger has recorded their abandonment, so the caller must finish them.
    #[must_use]
    pub(crate) fn expire(&mut self, now: Now, attempts: &Attempts) -> Vec<Expired> {
        let mut expired = Vec::new();
        let mut count = 0;
        for (node, incarnation, held) in attempts.by_incarnation() {
            if count >= EXPIRED_MAX {
                break;
            }
            let Some(elapsed) = self.fence.elapsed(node, incarnation, now.at) else { continue };
            if self.may_abandon(now, node, incarnation).is_err() {
                continue;
            }
            // Processes that the node could not kill continue after the fence.
            let left = |attempt| attempts.get(attempt).is_some_and(|open| open.left.is_some());
            let gone: Vec<AttemptId> = held.expired(elapsed).filter(|attempt| !left(*attempt)).collect();
            if !gone.is_empty() && self.record_abandonment(now, node, incarnation, &gone) {
                count += gone.len();
                expired.push(Expired { node: node.clone(), incarnation, attempts: gone });
            }
        }
        expired
    }

    /// Handles an operator's confirmation that the processes that a node could not kill have exited. Returns
    /// true if the ledger has recorded the abandonment, and false while the attempt may still be permitted to
    /// run.
    #[must_use]
    pub(crate) fn confirm_exit(&mut self, now: Now, attempt: AttemptId, open: &Open) -> bool {
        open.left.is_some()
            && self.is_over(now, open)
            && self.record_abandonment(now, &open.node, open.incarnation, &[attempt])
    }

    /// Returns the end of an attempt's fence and disconnect tolerance.
    pub fn tolerated_until(&self, open: &Open) -> Instant {
        self.fence.tolerated_until(&open.node, open.incarnation, open.tolerance)
    }

    /// Returns true if the attempt's node has been silent for so long that it must have terminated the
    /// attempt.
    pub fn is_over(&self, now: Now, open: &Open) -> bool {
        self.tolerated_until(open) <= now.at && self.may_abandon(now, &open.node, open.incarnation).is_ok()
    }

    /// Checks whether the ledger currently permits abandoning attempts. A promise can be made at any time, so
    /// only `record_abandonment` authorizes an abandonment.
    pub fn may_abandon(&self, now: Now, holder: &NodeId, incarnation: Incarnation) -> Result<(), Blocked> {
        self.ledger.as_ref().map_or(Ok(()), |it| it.lock().may_give_up(holder, incarnation, now.at))
    }

    /// Makes this node deny further promises for `attempts`. Returns false if they must not be abandoned.
    fn record_abandonment(
        &mut self,
        now: Now,
        holder: &NodeId,
        incarnation: Incarnation,
        attempts: &[AttemptId],
    ) -> bool {
        self.ledger.as_ref().is_none_or(|it| it.lock().give_up(holder, incarnation, attempts, now.at).is_ok())
    }

    /// Permits promises to a holder again, because this leader has compared the holder's attempts with its
    /// own records.
    pub(crate) fn reconciled(&mut self, holder: &NodeId) {
        if let Some(ledger) = &self.ledger {
            ledger.lock().reconciled(holder);
        }
    }

    /// Returns the end of this node's promise to a holder, if one is in force. A node that is alone on the
    /// roster can promise itself more time at any moment.
    pub fn promised_until(&self, now: Now, holder: &NodeId) -> Option<Instant> {
        let ledger = self.ledger.as_ref()?.lock();
        let is_alone = ledger.is_alone() && ledger.settings().node == *holder;
        ledger.attempts_promise(holder, now.at).or(is_alone.then(|| now.at + ledger.settings().fence))
    }

    /// Returns true if the `requeue-now` tasks of a silent worker may start elsewhere. They wait while a node
    /// has obtained a promise for the worker.
    pub(crate) fn may_requeue_from_worker(&self, now: Now, worker: &NodeId) -> bool {
        self.promised_until(now, worker).is_none()
    }

    /// Returns the attempts on nodes that have left the cluster and no longer count as running. Examines the
    /// attempts only if the members have changed, or if [`running_until`](Self::running_until) has passed for
    /// a node.
    pub(crate) fn departed(
        &mut self,
        now: Now,
        members_changed: bool,
        attempts: &Attempts,
        fleet: &Fleet,
    ) -> Vec<AttemptId> {
        if !members_changed && self.requeue_due.is_none_or(|due| now.at < due) {
            return Vec::new();
        }
        let gone = attempts.by_incarnation().filter(|(node, incarnation, held)| {
            !attempts.are_on_worker(held)
                && fleet.get(node).is_none_or(|runner| runner.member != Some(*incarnation))
                && !self.may_return(now, node, fleet)
        });
        let mut lost = Vec::new();
        let mut deferred = Vec::new();
        for (node, incarnation, held) in gone {
            match self.running_until(now, node, incarnation) {
                Some(until) => deferred.push(until),
                None => lost.extend(held.iter()),
            }
        }
        self.requeue_due = deferred.into_iter().min();
        lost
    }

    /// Returns until when a node that is not a member counts as running, because it has a promise or sends
    /// heartbeats. Both happen only in failsafe mode.
    fn running_until(&self, now: Now, node: &NodeId, incarnation: Incarnation) -> Option<Instant> {
        self.ledger.as_ref()?;
        let silence = self.fence.silence(node, incarnation, now.at).unwrap_or(Duration::MAX);
        let left = (self.heartbeat_interval() * RUNNING_HEARTBEATS).saturating_sub(silence);
        self.promised_until(now, node).max((!left.is_zero()).then(|| now.at + left))
    }
}

/// Returns true if a running task has the policy `requeue-now` and holds no locks or limits.
pub fn may_overlap(task: &Task) -> bool {
    task.state() == TaskState::Running
        && task.spec.on_lost == LostPolicy::RequeueNow
        // Locks are released only after the attempt has certainly terminated.
        && task.spec.rules().limits.is_empty()
        && unique_key(&task.spec).is_none()
}
