//! Commands of operators, and the view of their effects.

use std::collections::BTreeMap;

use ordered::CollectMap as _;
use placement::Runner;
use proto::NodeId;
use proto::api::ApiError;
use proto::operate::{Annotation, NodeState, NodeView, OperateDone, OperateOrder, Operations, QuotaView};
use task_engine::Now;
use task_store::Used;

use super::Core;

/// The number of runs that the view of a node lists.
const RUNS_SHOWN: usize = 10;

impl Core {
    /// Applies an operator's command.
    pub(crate) fn operate(&mut self, now: Now, order: OperateOrder) -> Result<OperateDone, ApiError> {
        let changed = self.engine.operate(now, order)?;
        Ok(OperateDone { changed, now: self.operations(now) })
    }

    /// Pauses a kind, or resumes it if `pause` is `None`.
    ///
    /// # Errors
    /// The kind or the reason is invalid, or there are too many quotas.
    pub(crate) fn pause_kind(
        &mut self,
        now: Now,
        kind: &str,
        pause: Option<Annotation>,
    ) -> Result<OperateDone, ApiError> {
        let changed = self.engine.set_kind_pause(now, kind, pause)?;
        Ok(OperateDone { changed, now: self.operations(now) })
    }

    /// Returns the operator settings (drains, the pause and quotas) and the state of every known node.
    pub(crate) fn operations(&self, now: Now) -> Operations {
        let settings = self.db().settings();
        let absent = settings.drains().filter(|(node, _)| self.engine.fleet().get(node).is_none());
        let absent = absent.map(|(node, _)| (node, None));
        let known = self.engine.fleet().iter().map(|(node, runner)| (node, Some(runner)));
        let all: BTreeMap<&NodeId, Option<&Runner>> = known.chain(absent).collect_map();
        let quotas = settings.quotas().map(|(kind, quota)| {
            let Used { queued, bytes } = self.db().used(kind);
            let running = self.engine.fleet().of_kind(kind).map_or(0, |(running, _)| u64::from(running));
            QuotaView { kind: kind.to_owned(), quota, running, queued, bytes }
        });
        let paused_kinds =
            settings.quotas().filter_map(|(kind, _)| Some((kind.to_owned(), settings.kind_pause(kind)?)));
        Operations {
            paused: settings.paused().cloned(),
            paused_kinds: paused_kinds.collect(),
            quotas: quotas.collect(),
            nodes: all.into_iter().map(|(node, runner)| self.node_view(now, node, runner)).collect(),
            schedules_ahead: self.schedules.schedules_ahead(&self.engine, now),
            stalled_work: self.stalled_work(now),
        }
    }

    /// Returns the state of a node. Its drain is not complete while a run still has steps or cleanups for it.
    pub(super) fn node_state(&self, now: Now, node: &NodeId, runner: Option<&Runner>) -> NodeState {
        match self.engine.node_state(now, node, runner) {
            NodeState::Drained if self.runs.at_node(&self.engine, node).next().is_some() => {
                NodeState::Draining
            }
            state => state,
        }
    }

    fn node_view(&self, now: Now, node: &NodeId, runner: Option<&Runner>) -> NodeView {
        let drain = self.db().settings().drain(node);
        let attempts = self.engine.attempts_in(node) as u64;
        let last_seen = runner.and_then(|runner| runner.acknowledged).map(|at| now.at.since(at));
        let fresh = last_seen.is_some_and(|last_seen| last_seen <= self.engine.fleet().fresh);
        let state = self.node_state(now, node, runner);
        NodeView {
            node: node.clone(),
            state,
            drain: drain.cloned(),
            slots: runner.map_or(0, |runner| runner.capacity.slots),
            used: runner.map_or(0, Runner::regular_slots_used),
            attempts,
            labels: runner.map(|runner| runner.capacity.labels.clone()).unwrap_or_default(),
            kinds: runner.map(|runner| runner.capacity.kinds.clone()).unwrap_or_default(),
            address: runner.map(|runner| runner.address.clone()).unwrap_or_default(),
            heard_ms: last_seen.map(|last_seen| u64::try_from(last_seen.as_millis()).unwrap_or(u64::MAX)),
            fault: runner.and_then(|runner| runner.fault().cloned()).filter(|_| fresh),
            runs: drain
                .map(|_| self.runs.at_node(&self.engine, node).take(RUNS_SHOWN).collect())
                .unwrap_or_default(),
        }
    }
}
