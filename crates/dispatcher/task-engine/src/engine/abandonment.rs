//! Abandonment of attempts whose node or worker is unresponsive. Only this module releases an attempt because time has passed.
//!
//! An attempt is abandoned after its fence and then its disconnect tolerance have expired ([`attempts::Fence`]), and only if this
//! node's ledger permits it. `requeue-now` tasks may overlap, so they wait only while there is evidence that their node is
//! running.

use std::time::Duration;

use attempts::Open;
use clock::Instant;
use placement::Now;
use promises::Blocked;
use proto::task::{LostPolicy, TaskState};
use proto::{AttemptId, Incarnation, NodeId};
use task_store::unique_key;

use super::Engine;

/// Number of heartbeat intervals for which a node that is not a member counts as running. A crashed node has usually been silent
/// for longer when its session expires, so its `requeue-now` tasks are not delayed.
const RUNNING_HEARTBEATS: u32 = 2;

impl Engine {
    /// Abandons the attempts of runners that have been silent for so long that they must have terminated these attempts.
    pub(super) fn fence_silent(&mut self, now: Now) {
        let mut over = Vec::new();
        for (node, incarnation, attempts) in self.attempts.by_incarnation() {
            let Some(elapsed) = self.attempts.fence().elapsed(node, incarnation, now.at) else { continue };
            if self.may_abandon(now, node, incarnation).is_err() {
                continue;
            }
            // Processes that the node could not kill continue after the fence.
            let left = |attempt| self.attempts.get(attempt).is_some_and(|open| open.left.is_some());
            let gone: Vec<AttemptId> = attempts.expired(elapsed).filter(|attempt| !left(*attempt)).collect();
            if !gone.is_empty() && self.record_abandonment(now, node, incarnation, &gone) {
                over.push((node.clone(), incarnation, gone));
            }
        }
        for (node, incarnation, attempts) in over {
            let first = attempts.first().and_then(|attempt| self.attempts.get(*attempt));
            let reason = if first.is_some_and(|open| open.is_on_worker) {
                tracing::warn!(target: "dispatcher::ends", worker = %node, attempts = attempts.len(), "worker lost: its lease has expired");
                format!("worker {node} stopped responding and its lease expired")
            } else {
                tracing::warn!(target: "dispatcher::ends", %node, attempts = attempts.len(), "node lost: its fence has expired");
                self.fleet.revoke(&node, incarnation, now.at);
                format!("node {node} stopped sending heartbeats and its fence expired")
            };
            for attempt in attempts {
                let is_tolerant = self.attempts.get(attempt).is_some_and(|open| !open.tolerance.is_zero());
                let tolerance = if is_tolerant { ", as did the task's disconnect tolerance" } else { "" };
                self.abandon(now, attempt, format!("{reason}{tolerance}"));
            }
        }
    }

    /// Abandons an attempt with processes that its node could not kill, because an operator has confirmed that they have exited.
    /// Has no effect while the attempt may still be permitted to run.
    pub(super) fn abandon_confirmed(&mut self, now: Now, attempt: AttemptId) {
        let open = self.attempts.get(attempt).filter(|open| open.left.is_some() && self.is_over(now, open));
        if open.is_some_and(|open| self.record_abandonment(now, &open.node, open.incarnation, &[attempt])) {
            self.abandon(now, attempt, "an operator confirmed that the attempt is not running".to_owned());
        }
    }

    /// Returns true if the attempt's node has been silent for so long that it must have terminated the attempt.
    pub fn is_over(&self, now: Now, open: &Open) -> bool {
        self.attempts.fence().tolerated_until(&open.node, open.incarnation, open.tolerance) <= now.at
            && self.may_abandon(now, &open.node, open.incarnation).is_ok()
    }

    /// Checks whether the ledger currently permits abandoning attempts. A promise can be made at any time, so only
    /// [`record_abandonment`](Self::record_abandonment) authorizes an abandonment.
    pub fn may_abandon(&self, now: Now, holder: &NodeId, incarnation: Incarnation) -> Result<(), Blocked> {
        self.settings.ledger.as_ref().map_or(Ok(()), |it| it.lock().may_give_up(holder, incarnation, now.at))
    }

    /// Makes this node deny further promises for `attempts`. Returns false if they must not be abandoned.
    fn record_abandonment(
        &self,
        now: Now,
        holder: &NodeId,
        incarnation: Incarnation,
        attempts: &[AttemptId],
    ) -> bool {
        self.settings
            .ledger
            .as_ref()
            .is_none_or(|it| it.lock().give_up(holder, incarnation, attempts, now.at).is_ok())
    }

    /// Permits promises to a holder again, because this leader has compared the holder's attempts with its own records.
    pub(super) fn reconciled(&self, holder: &NodeId) {
        if let Some(ledger) = &self.settings.ledger {
            ledger.lock().reconciled(holder);
        }
    }

    /// Returns the end of this node's promise to a holder, if one is in force. A node that is alone on the roster can promise
    /// itself more time at any moment.
    pub fn promised_until(&self, now: Now, holder: &NodeId) -> Option<Instant> {
        let ledger = self.settings.ledger.as_ref()?.lock();
        let is_alone = ledger.is_alone() && ledger.settings().node == *holder;
        ledger.attempts_promise(holder, now.at).or(is_alone.then(|| now.at + ledger.settings().fence))
    }

    /// Requeues the `requeue-now` tasks of nodes that have left the cluster, if the members have changed or
    /// [`running_until`](Self::running_until) has passed for a node.
    pub(super) fn requeue_gone_members(&mut self, now: Now) {
        if !self.fleet.take_gone(now.at) && self.requeue_due.is_none_or(|due| now.at < due) {
            return;
        }
        let gone = self.attempts.by_incarnation().filter(|(node, incarnation, attempts)| {
            !self.attempts.are_on_worker(attempts)
                && self.fleet.get(node).is_none_or(|runner| runner.member != Some(*incarnation))
                && !self.may_return(now, node)
        });
        let (mut lost, mut deferred) = (Vec::new(), Vec::new());
        for (node, incarnation, attempts) in gone {
            match self.running_until(now, node, incarnation) {
                Some(until) => deferred.push(until),
                None => lost.extend(attempts.iter()),
            }
        }
        self.requeue_due = deferred.into_iter().min();
        self.requeue_now(now, lost, "the node is no longer a cluster member");
    }

    /// Returns until when a node that is not a member counts as running, because it has a promise or sends heartbeats. Both happen
    /// only in failsafe mode.
    fn running_until(&self, now: Now, node: &NodeId, incarnation: Incarnation) -> Option<Instant> {
        self.settings.ledger.as_ref()?;
        let silence = self.attempts.fence().silence(node, incarnation, now.at).unwrap_or(Duration::MAX);
        let left = (self.heartbeat_interval() * RUNNING_HEARTBEATS).saturating_sub(silence);
        self.promised_until(now, node).max((!left.is_zero()).then(|| now.at + left))
    }

    /// Requeues the `requeue-now` tasks of a silent worker, unless a node has obtained a promise for it.
    pub(super) fn requeue_silent_worker(&mut self, now: Now, worker: &NodeId) {
        if self.promised_until(now, worker).is_none() {
            let attempts = self.attempts.on_node(worker).collect();
            self.requeue_now(now, attempts, "the worker stopped responding");
        }
    }

    /// Abandons those of `attempts` whose tasks may overlap.
    pub(crate) fn requeue_now(&mut self, now: Now, attempts: Vec<AttemptId>, reason: &str) {
        for attempt in attempts {
            if self.may_overlap(attempt) {
                self.abandon(now, attempt, reason.to_owned());
            }
        }
    }

    /// Returns true if the attempt's task has the policy `requeue-now` and holds no locks or limits.
    pub fn may_overlap(&self, attempt: AttemptId) -> bool {
        self.db.get(attempt.task).is_some_and(|task| {
            task.state() == TaskState::Running
                && task.spec.on_lost == LostPolicy::RequeueNow
                // Locks are released only after the attempt has certainly terminated.
                && task.spec.rules().limits.is_empty()
                && unique_key(&task.spec).is_none()
        })
    }
}
