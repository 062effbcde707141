//! Queued tasks that take turns by fairness key.
//!
//! The tasks of one [`Share`] in one lane form a *flow*. A flow occupies a single position in its lane, its *turn*, which
//! represents the flow's oldest task. When that task starts, the flow moves to the next round. A task that has to wait for a lock
//! or a rate moves to its key's flow in the lane for that lock or rate, so it neither blocks the key's other tasks nor adds a turn
//! for each task that waits there.
//!
//! A key with several flows could still start one task from each in the same round. [`Queue::defer`] prevents that by moving the
//! surplus flows to successive later rounds. A flow is deferred at most once per start, which bounds both the cost and its delay.

mod fifo;
mod twins;

use std::collections::BTreeMap;
use std::sync::Arc;

use proto::TaskId;
use proto::task::Limit;

use super::need::TaskPlace;
use super::rounds::{Rounds, Share};
use super::{LaneId, Need, Place, Queue, SPACE_KEY_PREFIX};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct FlowId(u64);

#[derive(Debug)]
struct Flow {
    share: Arc<Share>,
    lane: LaneId,
    turn: Place,
    is_deferred: bool,
    /// True if the flow has fifo tasks that have not waited for a lock, a limit or a rate.
    is_ordered: bool,
    /// The flow's tasks, by the positions that they would have without fairness.
    tasks: BTreeMap<TaskPlace, TaskId>,
}

/// All flows, with their indices.
#[derive(Debug, Default)]
pub(super) struct Flows {
    flows: BTreeMap<FlowId, Flow>,
    by_share: BTreeMap<Arc<Share>, BTreeMap<LaneId, FlowId>>,
    by_turn: BTreeMap<Place, FlowId>,
    by_task: BTreeMap<TaskPlace, FlowId>,
    heads: fifo::Heads,
    rounds: Rounds,
}

impl Flows {
    /// Returns the number of tasks that are not the first of their flow.
    pub(super) fn behind(&self) -> usize {
        self.by_task.len() - self.flows.len()
    }

    /// Returns the position that represents the task at `place`: its flow's turn, or `place` itself if it is in no flow.
    pub(super) fn turn_of(&self, place: Place) -> Place {
        self.of_task(place).map_or(place, |flow| flow.turn)
    }

    fn of_task(&self, place: Place) -> Option<&Flow> {
        self.flows.get(self.by_task.get(&place.of_task()?)?)
    }

    fn at_turn(&mut self, turn: Place) -> Option<(FlowId, &mut Flow)> {
        let id = *self.by_turn.get(&turn)?;
        Some((id, self.flows.get_mut(&id)?))
    }
}

impl Queue {
    /// Adds a task that takes turns with other keys. `place` orders it within its key, and identifies it in later calls.
    pub fn insert_fair(&mut self, need: Need, place: Place, task: TaskId, share: Share, now_ms: u64) {
        if let Some(place) = place.of_task().filter(|place| !self.flows.by_task.contains_key(place)) {
            let lane = self.first_lane(need);
            self.join_flow(Arc::new(share), lane, place, task, |rounds, share| rounds.next(share, now_ms));
        }
    }

    /// Removes the task that `peek` returned at `turn`, because it starts.
    pub fn start(&mut self, turn: Place, now_ms: u64) -> Option<TaskId> {
        let Some((id, flow)) = self.flows.at_turn(turn) else { return self.remove(turn) };
        let (share, first) = (Arc::clone(&flow.share), *flow.tasks.first_key_value()?.0);
        let has_more = flow.tasks.len() > 1;
        flow.is_deferred = false;
        self.flows.rounds.served(&share, turn);
        if has_more {
            let next = self.flows.rounds.next(&share, now_ms);
            self.move_turn(id, next);
        }
        self.flows.by_task.remove(&first);
        self.take_from_flow(id, first)
    }

    /// Moves the flow at `turn` to a later round if its key has already had its turn, or behind an older fifo
    /// task or [twin](twins). Returns false if the task may start now.
    pub fn defer(&mut self, turn: Place, now_ms: u64) -> bool {
        let Some(&id) = self.flows.by_turn.get(&turn) else { return false };
        if self.yield_to_twin(id) {
            return true;
        }
        let Flows { flows, rounds, .. } = &mut *self.flows;
        let Some(flow) = flows.get_mut(&id).filter(|flow| !flow.is_deferred) else { return false };
        if flow.is_ordered {
            return self.yield_turn(id);
        }
        let Some(later) = rounds.defer(&flow.share, turn, now_ms) else { return false };
        flow.is_deferred = true;
        self.move_turn(id, later);
        true
    }

    /// Moves the first task of the flow at `turn` behind an older task of its key that has waited for one of `limits`. Returns
    /// false if there is no such task. Otherwise the younger task could take a free lock while the older one is deferred.
    pub fn follow_older(&mut self, turn: Place, mut limits: impl Iterator<Item = Limit>) -> bool {
        let Flows { flows, by_share, by_turn, .. } = &*self.flows;
        let first = |flow: &Flow| flow.tasks.keys().next().copied();
        let Some(flow) = by_turn.get(&turn).and_then(|id| flows.get(id)) else { return false };
        let lane_of_older = |limit| {
            let lane = self.lanes.get(&flow.lane)?;
            let mut keys = [&lane.keys[..], &[limit]].concat();
            keys.sort_unstable();
            let to = *self.classes.get(&lane.class)?.lanes.get(&keys)?;
            let other = flows.get(by_share.get(&flow.share)?.get(&to)?)?;
            (first(other) < first(flow)).then_some(to)
        };
        let to = limits.find_map(lane_of_older);
        to.and_then(|to| self.switch_lane(turn, to)).is_some()
    }

    /// Returns the number of tasks that are ahead of the task at `place` in its flow, but at most `limit`.
    pub fn ahead_in_flow(&self, place: Place, limit: usize) -> usize {
        let found = self.flows.of_task(place).zip(place.of_task());
        found.map_or(0, |(flow, place)| flow.tasks.range(..place).take(limit).count())
    }

    /// Moves the first task of the flow at `turn` to another lane, without using up the turn. Returns the position that represents
    /// the task there, or `None` if no flow is at `turn`.
    pub(super) fn switch_lane(&mut self, turn: Place, to: LaneId) -> Option<Place> {
        let (id, flow) = self.flows.at_turn(turn)?;
        let (share, (&place, &task)) = (Arc::clone(&flow.share), flow.tasks.first_key_value()?);
        // Joining first keeps the class and the key's round alive.
        self.join_flow(share, to, place, task, |rounds, _| rounds.beside(turn));
        self.take_from_flow(id, place);
        self.flows.flows.get(self.flows.by_task.get(&place)?).map(|flow| flow.turn)
    }

    /// Removes the task at `place` from its flow, which keeps its turn. Returns `None` if the task is in no flow.
    pub(super) fn leave_flow(&mut self, place: Place) -> Option<TaskId> {
        let place = place.of_task()?;
        let id = self.flows.by_task.remove(&place)?;
        self.take_from_flow(id, place)
    }

    /// Adds a task to the flow of `share` in `lane`. `new_turn` positions the flow if it is new.
    fn join_flow(
        &mut self,
        share: Arc<Share>,
        lane: LaneId,
        place: TaskPlace,
        task: TaskId,
        new_turn: impl FnOnce(&mut Rounds, &Share) -> Place,
    ) {
        let new = FlowId(self.new_id());
        let Flows { flows, by_share, by_turn, by_task, heads, rounds } = &mut *self.flows;
        let id = *by_share.entry(Arc::clone(&share)).or_default().entry(lane).or_insert(new);
        by_task.insert(place, id);
        if let Some(flow) = flows.get_mut(&id) {
            heads.change(id, flow, |tasks| tasks.insert(place, task));
            return self.flow_resized(id, 1);
        }
        let turn = new_turn(rounds, &share);
        let is_space = |limit: &Limit| limit.key.starts_with(SPACE_KEY_PREFIX);
        let is_ordered =
            share.is_fifo() && self.lanes.get(&lane).is_some_and(|lane| lane.keys.iter().all(is_space));
        let mut flow = Flow { share, lane, turn, is_deferred: false, is_ordered, tasks: BTreeMap::new() };
        heads.change(id, &mut flow, |tasks| tasks.insert(place, task));
        flows.insert(id, flow);
        by_turn.insert(turn, id);
        self.join(lane, turn, task);
    }

    fn take_from_flow(&mut self, id: FlowId, place: TaskPlace) -> Option<TaskId> {
        let flow = self.flows.flows.get_mut(&id)?;
        let task = self.flows.heads.change(id, flow, |tasks| tasks.remove(&place))?;
        if !flow.tasks.is_empty() {
            self.flow_resized(id, -1);
            return Some(task);
        }
        let Flow { share, lane, turn, .. } = self.flows.flows.remove(&id)?;
        self.flows.by_turn.remove(&turn);
        let lanes = self.flows.by_share.get_mut(&share)?;
        lanes.remove(&lane);
        if lanes.is_empty() {
            self.flows.by_share.remove(&share);
            self.flows.rounds.remove(&share);
        }
        self.tasks.remove(&turn);
        self.leave(lane, turn);
        Some(task)
    }

    /// Updates the task that a flow's turn represents, and the sizes of its lane and class, after the flow has gained or lost a task.
    fn flow_resized(&mut self, id: FlowId, by: isize) {
        let Some(flow) = self.flows.flows.get(&id) else { return };
        if let Some((_, first)) = flow.tasks.first_key_value() {
            self.tasks.insert(flow.turn, (*first, flow.lane));
        }
        let Some(lane) = self.lanes.get_mut(&flow.lane) else { return };
        lane.len = lane.len.saturating_add_signed(by);
        if let Some(class) = self.classes.get_mut(&lane.class) {
            class.len = class.len.saturating_add_signed(by);
        }
    }

    fn exchange_turns(&mut self, one: FlowId, other: FlowId) {
        let turn_of = |id| self.flows.flows.get(&id).map(|flow| flow.turn);
        let Some((turn, later)) = turn_of(one).zip(turn_of(other)) else { return };
        let unused = self.flows.rounds.beside(turn);
        self.move_turn(one, unused);
        self.move_turn(other, turn);
        self.move_turn(one, later);
    }

    fn move_turn(&mut self, id: FlowId, to: Place) {
        let Some(flow) = self.flows.flows.get_mut(&id) else { return };
        let from = std::mem::replace(&mut flow.turn, to);
        self.flows.by_turn.remove(&from);
        self.flows.by_turn.insert(to, id);
        if let Some((task, lane)) = self.tasks.remove(&from) {
            self.tasks.insert(to, (task, lane));
            self.change_lane(lane, |tasks| {
                tasks.remove(from);
                tasks.insert(to, ());
            });
        }
    }

    /// Checks that the indices of the flows agree with each other and with the queue.
    #[cfg(any(test, feature = "testing"))]
    pub(super) fn check_flows(&self) {
        let Flows { flows, by_share, by_turn, by_task, heads, rounds } = &*self.flows;
        heads.check(flows);
        for (id, flow) in flows {
            let first = *flow.tasks.values().next().expect("no flow is empty");
            assert_eq!(self.tasks[&flow.turn], (first, flow.lane));
            assert_eq!((by_turn[&flow.turn], by_share[&flow.share][&flow.lane]), (*id, *id));
            assert!(flow.tasks.keys().all(|place| by_task[place] == *id));
        }
        assert_eq!(by_task.len(), flows.values().map(|flow| flow.tasks.len()).sum::<usize>());
        assert_eq!([by_turn.len(), by_share.values().map(BTreeMap::len).sum()], [flows.len(); 2]);
        assert_eq!(rounds.keys(), by_share.len());
        assert_eq!(self.classes.values().map(|class| class.len).sum::<usize>(), self.len());
        assert_eq!(self.lanes.values().map(|lane| lane.len).sum::<usize>(), self.len());
    }
}
