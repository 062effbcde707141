//! Submission order among tasks that differ only in whether they have large values.
//!
//! Such tasks are in two classes, because not every worker can run both. Their flows are *twins*. Like
//! [fifo](super::fifo) flows, a flow exchanges turns with a later twin that has an older task. A twin that is
//! ahead has been examined and cannot start, so it blocks nothing.

use std::ops::Bound::{Excluded, Unbounded};

use super::{Flow, FlowId, Need, Queue};

impl Queue {
    /// Exchanges the turn of a flow with a later twin that has an older task. Returns false if there is none.
    pub(super) fn yield_to_twin(&mut self, id: FlowId) -> bool {
        let flows = &self.flows.flows;
        let Some(flow) = flows.get(&id) else { return false };
        let Some((twin_id, twin)) = self.twin_of(flow).and_then(|id| Some((id, flows.get(&id)?))) else {
            return false;
        };
        if twin.turn < flow.turn || twin.tasks.keys().next() > flow.tasks.keys().next() {
            return false;
        }
        // A deferral belongs to the turn. Otherwise the key could start two tasks in one round.
        for (id, is_deferred) in [(id, twin.is_deferred), (twin_id, flow.is_deferred)] {
            self.flows.flows.entry(id).and_modify(|flow| flow.is_deferred = is_deferred);
        }
        self.exchange_turns(id, twin_id);
        true
    }

    fn twin_of(&self, flow: &Flow) -> Option<FlowId> {
        let flows_of_share = self.flows.by_share.get(&flow.share).filter(|flows| flows.len() > 1)?;
        let lane = self.lanes.get(&flow.lane)?;
        let need: &Need = &self.classes.get(&lane.class)?.need;
        // The flag is the last field of a need, so the two classes are neighbors.
        let (other, class) = if need.has_references {
            self.by_need.range::<Need, _>((Unbounded, Excluded(need))).next_back()?
        } else {
            self.by_need.range::<Need, _>((Excluded(need), Unbounded)).next()?
        };
        let is_twin = other.has_references != need.has_references
            && **other == Need { has_references: other.has_references, ..need.clone() };
        let twin_lane = self.classes.get(class).filter(|_| is_twin)?.lanes.get(&lane.keys)?;
        flows_of_share.get(twin_lane).copied()
    }
}
