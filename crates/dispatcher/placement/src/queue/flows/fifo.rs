//! Submission order across the kinds of one [`Share`].
//!
//! Each kind has its own flow and turn. Before a flow starts a task, it exchanges turns with the flow that has
//! the oldest task among those behind it. The flows ahead of it have been examined and cannot start, so a
//! paused kind or a kind without workers blocks nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use proto::TaskId;

use super::{Flow, FlowId, Queue, Share, TaskPlace};

/// Maximum number of blocked flows that a search for an older task skips. It bounds the cost of a start.
const SKIPPED_MAX: usize = 1_024;

/// The ordered flows, by their shares and their oldest tasks.
#[derive(Debug, Default)]
pub(super) struct Heads(BTreeMap<(Arc<Share>, TaskPlace), FlowId>);

impl Heads {
    /// Changes the tasks of a flow, and updates the index.
    pub(super) fn change<T>(
        &mut self,
        id: FlowId,
        flow: &mut Flow,
        change: impl FnOnce(&mut BTreeMap<TaskPlace, TaskId>) -> T,
    ) -> T {
        // A task that changes lanes has already joined its new flow.
        if let Some(key) = key(flow).filter(|key| self.0.get(key) == Some(&id)) {
            self.0.remove(&key);
        }
        let result = change(&mut flow.tasks);
        self.0.extend(key(flow).map(|key| (key, id)));
        result
    }

    /// Returns the flows of the same share that have an older task, oldest first.
    fn older_than(&self, flow: &Flow) -> impl Iterator<Item = FlowId> {
        let range = key(flow).map(|end| (Arc::clone(&flow.share), TaskPlace::MIN)..end);
        range.into_iter().flat_map(|range| self.0.range(range)).map(|(_, id)| *id)
    }

    #[cfg(any(test, feature = "testing"))]
    pub(super) fn check(&self, flows: &BTreeMap<FlowId, Flow>) {
        assert_eq!(self.0, flows.iter().filter_map(|(id, flow)| Some((key(flow)?, *id))).collect());
    }
}

fn key(flow: &Flow) -> Option<(Arc<Share>, TaskPlace)> {
    let first = flow.is_ordered.then(|| flow.tasks.keys().next()).flatten()?;
    Some((Arc::clone(&flow.share), *first))
}

impl Queue {
    /// Exchanges the turn of a flow with a later one that has an older task. Returns false if there is none.
    pub(super) fn yield_turn(&mut self, id: FlowId) -> bool {
        let Some(flow) = self.flows.flows.get(&id) else { return false };
        let turn = flow.turn;
        let is_later = |other: &FlowId| self.flows.flows.get(other).is_some_and(|other| other.turn > turn);
        let found = self.flows.heads.older_than(flow).take(SKIPPED_MAX).find(is_later);
        let Some(older) = found else { return false };
        self.exchange_turns(id, older);
        true
    }
}
