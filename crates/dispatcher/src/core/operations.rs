//! Orders of operators: drained nodes, the pause, and quotas.
//!
//! Settings are records beside the tasks', so they outlive the leader. A drained node gets no task. Attempts that still run there
//! at its deadline are ended, and their tasks are queued again once the runner says that they are gone.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proto::api::{ApiError, ApiErrorKind};
use proto::operate::{
    DEADLINE_MS_MAX, Drain, NodeState, NodeView, OperateDone, OperateOrder, Operations, Quota, QuotaView,
    REASON_BYTES_MAX, SETTINGS_MAX, Said, check_kind,
};
use proto::task::{AttemptEnd, Limit};
use proto::{AttemptId, NodeId};
use task_store::{Settings, Used, node_key};

use super::Core;
use super::feed::by;
use crate::attempt::{Open, Sent};
use crate::changes::News;
use crate::effect::{Effect, Now};
use crate::fleet::Runner;

fn invalid(error: impl ToString) -> ApiError {
    ApiError::new(ApiErrorKind::Invalid, error.to_string())
}

impl Core {
    /// Carries out an operator's order. An order that was carried out before changes nothing.
    pub(crate) fn operate(&mut self, now: Now, order: OperateOrder) -> Result<OperateDone, ApiError> {
        let changed = match order {
            OperateOrder::Drain { node, deadline_in_ms, absent, said } => {
                self.drain(now, &node, deadline_in_ms, absent, said)?
            }
            OperateOrder::Undrain { node } => self.undrain(now, &node),
            OperateOrder::Pause { said } => {
                let said = stamp(now, said)?;
                let changed = self.db.settings().paused().is_none();
                if changed {
                    self.news.push(News::Cluster(format!("the cluster was paused{}", by(&said))));
                }
                self.db.change_settings(|settings| settings.set_pause(Some(said)));
                changed
            }
            OperateOrder::Resume => {
                let changed = self.db.settings().paused().is_some();
                if changed {
                    self.news.push(News::Cluster("the cluster was resumed".to_owned()));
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
        Ok(OperateDone { changed, now: self.operations(now) })
    }

    fn drain(
        &mut self,
        now: Now,
        node: &NodeId,
        deadline_in_ms: Option<u64>,
        absent: bool,
        said: Said,
    ) -> Result<bool, ApiError> {
        let said = stamp(now, said)?;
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
                format!("the limit of {SETTINGS_MAX} drained nodes has been reached"),
            ));
        }
        let deadline_ms = deadline_in_ms.map(|ms| now.wall_ms.saturating_add(ms));
        let changed = self.db.settings().drain(node).is_none();
        let drain = Drain { said, deadline_ms };
        self.db.change_settings(|settings| settings.set_drain(node, Some(drain)));
        self.fleet.set_drained(node, true, now.at);
        // Attempts that are still in the outbox go back to the queue.
        self.fleet.check_outbox(node);
        self.await_deadline(now, node);
        Ok(changed)
    }

    fn undrain(&mut self, now: Now, node: &NodeId) -> bool {
        if self.db.settings().drain(node).is_none() {
            return false;
        }
        self.db.change_settings(|settings| settings.set_drain(node, None));
        self.await_deadline(now, node);
        self.fleet.set_drained(node, false, now.at);
        self.dispatch_due = true;
        true
    }

    /// Sets the timer for the deadline at which attempts on a drained node are ended, or clears it if there is no deadline.
    fn await_deadline(&mut self, now: Now, node: &NodeId) {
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

    /// Ends the attempts that still run on a drained node at its deadline, so that their tasks run on other nodes. `key` is the
    /// key of the node's record.
    pub(super) fn deadline_passed(&mut self, key: u128) {
        let Some(node) = self.db.settings().node_at(key).cloned() else { return };
        let attempts: Vec<AttemptId> = self.attempts.on_node(&node).collect();
        if !attempts.is_empty() {
            tracing::info!(target: "dispatcher::operations", %node, attempts = attempts.len(), "drain deadline reached; terminating the attempts on the node");
        }
        for attempt in attempts {
            self.attempts.set_evicted(attempt);
            self.effects.push(Effect::Cancel(attempt));
        }
    }

    /// Returns true if the attempt was ended because its node was drained.
    pub(super) fn is_moved(&self, open: &Open, end: &AttemptEnd) -> bool {
        match end {
            _ if open.overdue => false,
            AttemptEnd::Lost { .. } => open.evicted,
            // An earlier leader may have asked for it, with a clock that was fast.
            AttemptEnd::Cancelled => {
                let drain = self.db.settings().drain(&open.node);
                open.evicted || drain.is_some_and(|drain| drain.deadline_ms.is_some())
            }
            _ => false,
        }
    }

    /// Changes the limits that `quota` sets. A limit of zero running tasks pauses the kind, and any other one resumes it.
    fn set_quota(&mut self, now: Now, kind: &str, mut quota: Quota) -> Result<bool, ApiError> {
        check_kind(kind).map_err(invalid)?;
        if quota.per_node == Some(0) {
            return Err(invalid(format!(
                "a quota must allow at least 1 running task per node; to stop tasks from starting, run taskd \
                 kind pause {kind}"
            )));
        }
        self.check_quota_count(kind)?;
        let mut changed = false;
        if quota.running.is_some() {
            let pause = quota.running.take_if(|max| *max == 0).map(|_| Said::default());
            changed = self.set_kind_pause(now, kind, pause)?;
        }
        let before = self.db.settings().unpaused_quota(kind).unwrap_or_default();
        let quota = before.with(quota);
        if before == quota && self.db.settings().quota(kind).is_some() {
            return Ok(changed);
        }
        self.change_quotas(&[kind], |settings| settings.set_quota(kind, Some(quota)));
        Ok(true)
    }

    /// Checks that the kind has a quota, or that another quota can be added.
    pub(super) fn check_quota_count(&self, kind: &str) -> Result<(), ApiError> {
        if self.db.settings().quota(kind).is_none() && self.db.settings().quotas().len() >= SETTINGS_MAX {
            return Err(ApiError::new(
                ApiErrorKind::Full,
                format!("the limit of {SETTINGS_MAX} quotas has been reached"),
            ));
        }
        Ok(())
    }

    /// Changes the quotas of these kinds, and lets tasks start that waited for them.
    pub(super) fn change_quotas(&mut self, kinds: &[&str], change: impl FnOnce(&mut Settings)) {
        self.db.change_settings(change);
        self.quotas_changed();
        for kind in kinds {
            self.queue.give_back(&kind_key(kind));
        }
        self.dispatch_due = true;
    }

    /// Applies changed quotas, and counts anew how much of each quota is used.
    fn quotas_changed(&mut self) {
        self.db.recount_usage();
        let quotas = self.db.settings().quotas().map(|(kind, quota)| (kind.to_owned(), quota)).collect();
        self.fleet.set_quotas(quotas);
        for (attempt, open) in self.attempts.iter() {
            if let Some(task) = self.db.get(attempt.task) {
                self.fleet.began(&task.spec.kind, None, &open.node);
            }
        }
    }

    /// Checks whether the quota of a kind allows another waiting task with a payload of this size.
    ///
    /// # Errors
    /// The quota is used up.
    pub(super) fn check_quota(&self, kind: &str, payload_bytes: u64) -> Result<(), ApiError> {
        let queued = self.db.settings().quota(kind).and_then(|quota| quota.queued);
        self.check_usage(kind, queued, payload_bytes)
    }

    /// Checks whether the quota of a kind allows the payload of a waiting task to grow by `bytes`.
    ///
    /// # Errors
    /// The quota is used up.
    pub(super) fn check_payload_quota(&self, kind: &str, bytes: u64) -> Result<(), ApiError> {
        self.check_usage(kind, None, bytes)
    }

    fn check_usage(&self, kind: &str, queued: Option<u64>, payload_bytes: u64) -> Result<(), ApiError> {
        let Some(Quota { bytes, .. }) = self.db.settings().quota(kind) else { return Ok(()) };
        let used = self.db.used(kind);
        let full = |what: String, more: &str| {
            let message = format!(
                "{what}; nothing was queued. Try again later, or raise the quota (see taskd quota \
                 list): taskd quota set {kind} {more}"
            );
            Err(ApiError::new(ApiErrorKind::Full, message))
        };
        if let Some(max) = queued.filter(|max| used.queued >= *max) {
            return full(
                format!("quota exceeded: {} tasks of kind {kind:?} are waiting (limit {max})", used.queued),
                "--queued N",
            );
        }
        if let Some(max) = bytes.filter(|max| used.bytes.saturating_add(payload_bytes) > *max) {
            return full(
                format!(
                    "quota exceeded: payloads of kind {kind:?} use {} of {max} bytes, and this \
                     payload needs {payload_bytes}",
                    used.bytes
                ),
                "--bytes N",
            );
        }
        Ok(())
    }

    /// Returns the limit for running tasks of a kind if no further task of this kind may start.
    pub(super) fn kind_exhausted(&self, kind: &str) -> Option<Limit> {
        let (running, quota) = self.fleet.of_kind(kind)?;
        let max = quota.running.filter(|max| running >= *max)?;
        Some(Limit { key: kind_key(kind), max })
    }

    /// Counts a new attempt, for the quota of its kind and for the spreading of tasks over nodes.
    pub(super) fn count(&mut self, attempt: AttemptId, node: &NodeId) {
        if let Some(task) = self.db.get(attempt.task) {
            self.fleet.began(&task.spec.kind, task.spread(), node);
        }
    }

    /// Stops counting an attempt that has ended, and lets tasks start that waited for the quota of its kind.
    pub(super) fn uncount(&mut self, attempt: AttemptId, node: &NodeId) {
        if let Some(task) = self.db.get(attempt.task) {
            let limited = self.fleet.ended(&task.spec.kind, task.spread(), node);
            if limited {
                let key = kind_key(&task.spec.kind);
                self.dispatch_due |= self.queue.give_back(&key);
            }
        }
    }

    /// Returns what operators have set (drained nodes, a pause, quotas) and the state of every known node.
    pub(crate) fn operations(&self, now: Now) -> Operations {
        let settings = self.db.settings();
        let absent = settings.drains().filter(|(node, _)| self.fleet.get(node).is_none());
        let absent = absent.map(|(node, _)| (node, None));
        let known = self.fleet.iter().map(|(node, runner)| (node, Some(runner)));
        let all: BTreeMap<&NodeId, Option<&Runner>> = known.chain(absent).collect();
        let quotas = settings.quotas().map(|(kind, quota)| {
            let Used { queued, bytes } = self.db.used(kind);
            let running = self.fleet.of_kind(kind).map_or(0, |(running, _)| u64::from(running));
            QuotaView { kind: kind.to_owned(), quota, running, queued, bytes }
        });
        let paused_kinds =
            settings.quotas().filter_map(|(kind, _)| Some((kind.to_owned(), settings.kind_pause(kind)?)));
        Operations {
            paused: settings.paused().cloned(),
            paused_kinds: paused_kinds.collect(),
            quotas: quotas.collect(),
            nodes: all.into_iter().map(|(node, runner)| self.node_view(now, node, runner)).collect(),
            schedules_ahead: self.schedules_ahead(now),
            stalled_work: self.stalled_work(now),
        }
    }

    /// Returns the state of a node, whose runner is given if the leader knows of one.
    pub(super) fn node_state(&self, now: Now, node: &NodeId, runner: Option<&Runner>) -> NodeState {
        let Some(runner) = runner.filter(|runner| runner.member.is_some()) else { return NodeState::Gone };
        if self.db.settings().drain(node).is_some() {
            let busy = self.attempts.on_node(node).next().is_some();
            return if busy { NodeState::Draining } else { NodeState::Drained };
        }
        if runner.answered.is_none_or(|at| now.at.since(at) > self.fleet.fresh) {
            NodeState::Silent
        } else if runner.capacity.draining || runner.fault().is_some() {
            NodeState::Stopping
        } else {
            NodeState::Ready
        }
    }

    fn node_view(&self, now: Now, node: &NodeId, runner: Option<&Runner>) -> NodeView {
        let drain = self.db.settings().drain(node);
        let attempts = self.attempts.on_node(node).count() as u64;
        let heard = runner.and_then(|runner| runner.answered).map(|at| now.at.since(at));
        let fresh = heard.is_some_and(|heard| heard <= self.fleet.fresh);
        let state = self.node_state(now, node, runner);
        NodeView {
            node: node.clone(),
            state,
            drain: drain.cloned(),
            slots: runner.map_or(0, |runner| runner.capacity.slots),
            used: runner.map_or(0, |runner| runner.used.saturating_sub(runner.hook_slots_used)),
            attempts,
            labels: runner.map(|runner| runner.capacity.labels.clone()).unwrap_or_default(),
            kinds: runner.map(|runner| runner.capacity.kinds.clone()).unwrap_or_default(),
            address: runner.map(|runner| runner.address.clone()).unwrap_or_default(),
            heard_ms: heard.map(|heard| u64::try_from(heard.as_millis()).unwrap_or(u64::MAX)),
            fault: runner.and_then(|runner| runner.fault().cloned()).filter(|_| fresh),
        }
    }

    /// Explains what happens to an attempt because its node is drained. The first text is the end of a sentence, the second is
    /// the command that ends the drain. None if the node is not drained.
    pub(super) fn drain_of(&self, now: Now, open: &Open) -> Option<(String, String)> {
        let drain = self.db.settings().drain(&open.node)?;
        let node = &open.node;
        let then = match drain.deadline_ms {
            _ if open.evicted && open.sent != Sent::Unsent => {
                "the attempt is being terminated and will be rescheduled".to_owned()
            }
            None => "the attempt may run to completion".to_owned(),
            Some(ms) => {
                let left = Duration::from_millis(ms.saturating_sub(now.wall_ms)).as_secs_f64();
                format!("the attempt will be terminated and rescheduled in {left:.1} s")
            }
        };
        let words = format!("; {node} was drained {}: {then}", words(now, &drain.said));
        Some((words, format!("taskd node undrain {node}")))
    }
}

/// Describes who gave an order, when and why, as part of a sentence.
pub(super) fn words(now: Now, said: &Said) -> String {
    let by = said.by.as_deref().map_or_else(String::new, |by| format!("by {by} "));
    let seconds = Duration::from_millis(now.wall_ms.saturating_sub(said.at_ms)).as_secs();
    let ago = match seconds {
        0..120 => format!("{seconds} s"),
        120..7_200 => format!("{} min", seconds / 60),
        _ => format!("{} h", seconds / 3_600),
    };
    let reason = said.reason.as_deref().map_or_else(String::new, |reason| format!(" ({reason})"));
    format!("{by}{ago} ago{reason}")
}

/// Returns the key under which tasks wait for the quota of their kind. It contains a control character, so that it never equals
/// the key of a lock.
pub(super) fn kind_key(kind: &str) -> String {
    format!("\u{1}kind {kind}")
}

pub(super) fn stamp(now: Now, said: Said) -> Result<Said, ApiError> {
    for (what, text) in [("reason", &said.reason), ("name", &said.by)] {
        if text.as_ref().is_some_and(|text| text.len() > REASON_BYTES_MAX) {
            return Err(invalid(format!("the {what} exceeds {REASON_BYTES_MAX} bytes")));
        }
    }
    Ok(Said { at_ms: now.wall_ms, ..said })
}

/// Returns the names of the nodes as a list for messages.
pub(super) fn names<'a>(nodes: impl Iterator<Item = &'a NodeId>) -> String {
    let names: BTreeSet<&str> = nodes.map(NodeId::as_str).collect();
    names.into_iter().collect::<Vec<_>>().join(", ")
}
