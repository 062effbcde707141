//! Operator commands: drains and the pause.
//!
//! Settings are stored in the task log, so they outlive the leader. A drained node receives no tasks. Attempts that still run
//! there at its deadline are terminated, and their tasks are queued again once the runner reports their termination.

use std::time::Duration;

use attempts::Open;
use placement::{Now, Runner};
use proto::api::{ApiError, ApiErrorKind};
use proto::config::ConfigRevision;
use proto::operate::{
    Annotation, DEADLINE_MS_MAX, Drain, NodeState, OperateOrder, REASON_BYTES_MAX, SETTINGS_MAX,
};
use proto::task::AttemptEnd;
use proto::{AttemptId, NodeId};
use task_store::node_key;

use super::Engine;
use crate::describe::by_clause;
use crate::effect::Effect;
use crate::errors::invalid;
use crate::workers::hosted_worker;

impl Engine {
    /// Applies an operator's command. Returns false if it was already in effect.
    pub fn operate(&mut self, now: Now, order: OperateOrder) -> Result<bool, ApiError> {
        let changed = match order {
            OperateOrder::Drain { node, deadline_in_ms, absent, said: annotation } => {
                self.drain(now, &node, deadline_in_ms, absent, annotation)?
            }
            OperateOrder::Undrain { node } => self.undrain(now, &node),
            OperateOrder::Pause { said: annotation } => {
                let annotation = stamp(now, annotation)?;
                let changed = self.db.settings().paused().is_none();
                if changed {
                    self.announcements.push(format!("the cluster was paused{}", by_clause(&annotation)));
                }
                self.db.change_settings(|settings| settings.set_pause(Some(annotation)));
                changed
            }
            OperateOrder::Resume => {
                let changed = self.db.settings().paused().is_some();
                if changed {
                    self.announcements.push("the cluster was resumed".to_owned());
                    self.db.change_settings(|settings| settings.set_pause(None));
                    self.dispatch_due = true;
                }
                changed
            }
            OperateOrder::SetQuota { kind, quota } => self.set_quota(now, &kind, quota)?,
            OperateOrder::RemoveQuota { kind } => {
                let changed = self.db.settings().unpaused_quota(&kind).is_some();
                if changed {
                    self.change_quotas(&[&kind], |settings| settings.set_quota(&kind, None));
                }
                changed
            }
        };
        Ok(changed)
    }

    /// Records the revision of the cluster configuration that has been applied completely.
    pub fn set_configured(&mut self, revision: ConfigRevision) {
        self.db.change_settings(|settings| settings.set_configured(revision));
    }

    pub(super) fn drain(
        &mut self,
        now: Now,
        node: &NodeId,
        deadline_in_ms: Option<u64>,
        absent: bool,
        annotation: Annotation,
    ) -> Result<bool, ApiError> {
        let annotation = stamp(now, annotation)?;
        if deadline_in_ms.is_some_and(|ms| ms > DEADLINE_MS_MAX) {
            return Err(invalid(
                "the deadline is more than a year away; omit it to drain without a deadline",
            ));
        }
        if self.fleet.get(node).is_none_or(|runner| runner.member.is_none())
            && self.db.settings().drain(node).is_none()
            && !absent
        {
            let members = self.fleet.iter().filter(|(_, runner)| runner.member.is_some());
            let members: Vec<_> = members.map(|(node, _)| node.as_str()).collect();
            return Err(ApiError::new(
                ApiErrorKind::NotFound,
                format!(
                    "{node} is not a member of this cluster (members: {}); to drain it before it \
                     joins, add --absent",
                    members.join(", ")
                ),
            ));
        }
        if self.db.settings().drains().len() >= SETTINGS_MAX && self.db.settings().drain(node).is_none() {
            return Err(ApiError::new(
                ApiErrorKind::Full,
                format!(
                    "the limit of {SETTINGS_MAX} drained nodes has been reached; run taskd node undrain \
                     NODE for those that will not return"
                ),
            ));
        }
        self.db.check_storage_key(node_key(node))?;
        let deadline_ms = deadline_in_ms.map(|ms| now.wall_ms.saturating_add(ms));
        let changed = self.db.settings().drain(node).is_none();
        let drain = Drain { said: annotation, deadline_ms };
        self.db.change_settings(|settings| settings.set_drain(node, Some(drain)));
        self.set_drained(now, node, true);
        // Attempts that are still in the outbox go back to the queue.
        self.fleet.check_outbox(node);
        self.await_deadline(now, node);
        Ok(changed)
    }

    pub(super) fn undrain(&mut self, now: Now, node: &NodeId) -> bool {
        self.forget_maintenance(node);
        if self.db.settings().drain(node).is_none() {
            return false;
        }
        self.db.change_settings(|settings| settings.set_drain(node, None));
        self.await_deadline(now, node);
        self.set_drained(now, node, false);
        self.dispatch_due = true;
        true
    }

    fn set_drained(&mut self, now: Now, node: &NodeId, is_drained: bool) {
        self.fleet.set_drained(node, is_drained, now.at);
        if let Some(worker) = hosted_worker(&self.fleet, node) {
            self.share_drain(now, node, &worker);
        }
    }

    /// Sets the timer for the deadline at which attempts on a drained node are terminated, or clears it if there is no deadline.
    pub(super) fn await_deadline(&mut self, now: Now, node: &NodeId) {
        let key = node_key(node);
        let deadline_ms = self.db.settings().drain(node).and_then(|drain| drain.deadline_ms);
        let at = deadline_ms.map(|ms| now.at + Duration::from_millis(ms.saturating_sub(now.wall_ms)));
        self.waiting.set_drain_deadline(key, at);
    }

    /// Applies the drained nodes and quotas that were read from the log.
    pub(super) fn recover_operations(&mut self, now: Now) {
        let drained: Vec<NodeId> = self.db.settings().drains().map(|(node, _)| node.clone()).collect();
        for node in drained {
            self.fleet.set_drained(&node, true, now.at);
            self.await_deadline(now, &node);
        }
        self.quotas_changed();
    }

    /// Terminates the attempts that still run on a drained node at its deadline, so that their tasks run on other nodes. `key` is the
    /// key of the node's record.
    pub(super) fn deadline_passed(&mut self, key: u128) {
        let Some(node) = self.db.settings().node_at(key).cloned() else { return };
        let is_exempt =
            |attempt: &AttemptId| self.db.get(attempt.task).is_some_and(|task| task.ignores_drain());
        let attempts: Vec<AttemptId> = self.attempts.on_node(&node).filter(|it| !is_exempt(it)).collect();
        if !attempts.is_empty() {
            tracing::info!(target: "dispatcher::operations", %node, attempts = attempts.len(), "drain deadline reached; terminating the attempts on the node");
        }
        for attempt in attempts {
            self.attempts.set_evicted(attempt);
            self.effects.push(Effect::Cancel(attempt));
        }
    }

    /// Returns true if the attempt was terminated because its node was drained.
    pub(super) fn is_moved(&self, open: &Open, end: &AttemptEnd) -> bool {
        match end {
            _ if open.overdue => false,
            AttemptEnd::Lost { .. } => open.evicted,
            // An earlier leader whose clock was ahead may have requested the cancellation.
            AttemptEnd::Cancelled => {
                let drain = self.db.settings().drain(&open.node);
                open.evicted || drain.is_some_and(|drain| drain.deadline_ms.is_some())
            }
            _ => false,
        }
    }

    /// Returns the state of a node. `runner` is the leader's record of the node, if there is one.
    pub fn node_state(&self, now: Now, node: &NodeId, runner: Option<&Runner>) -> NodeState {
        let Some(runner) = runner.filter(|runner| runner.member.is_some()) else { return NodeState::Gone };
        if self.db.settings().drain(node).is_some() {
            let busy = self.attempts_in(node) > 0;
            return if busy { NodeState::Draining } else { NodeState::Drained };
        }
        if runner.acknowledged.is_none_or(|at| now.at.since(at) > self.fleet.fresh) {
            NodeState::Silent
        } else if runner.capacity.draining || runner.fault().is_some() {
            NodeState::Stopping
        } else {
            NodeState::Ready
        }
    }
}

/// Checks the lengths of an operator's name and reason, and adds the current time.
pub fn stamp(now: Now, annotation: Annotation) -> Result<Annotation, ApiError> {
    for (what, text) in [("reason", &annotation.reason), ("name", &annotation.by)] {
        if text.as_ref().is_some_and(|text| text.len() > REASON_BYTES_MAX) {
            return Err(invalid(format!("the {what} exceeds {REASON_BYTES_MAX} bytes")));
        }
    }
    Ok(Annotation { at_ms: now.wall_ms, ..annotation })
}
