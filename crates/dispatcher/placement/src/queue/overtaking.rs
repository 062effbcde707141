//! The bound on consecutive starts that overtake a higher priority.
//!
//! Aging lets a whole backlog rank before an urgent task. Before the first task by rank starts, the caller
//! therefore looks for its *rival*: the task of the highest priority above its own that could use the same
//! node, lock, limit or rate now. Once the rival has been overtaken often enough, it starts instead.
//!
//! The count belongs to the rival's lane. A count for the whole queue would let unrelated workers use up the
//! rival's turn, and one for each node would make the bound grow with the number of nodes.
//!
//! **Invariant:** a lane yields at most once before its first task starts. Every start out of order is thus
//! paid for by a start in order, and no task starves, because only finitely many tasks rank before it.
//!
//! Nothing here is stored, so a new leader counts from zero.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::ranked::{ByPriority, Ranked};
use super::{ClassState, Head, Label, Lane, LaneId, Place, Queue, Turn};

/// Maximum number of entries of one index that a search for a rival examines. It bounds the cost of a start.
const ENTRIES_MAX: usize = 256;

/// Maximum number of lanes that a search examines for one class or limit, for the same reason.
const LANES_MAX: usize = 16;

/// A lane's part in overtaking.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Overtaking {
    /// The number of starts that have overtaken the lane since it last started its highest priority.
    overtaken: u32,
    /// True if a rival has started in place of the lane's first task.
    has_yielded: bool,
}

/// The range of the priorities that have been queued since the queue was last empty.
#[derive(Clone, Copy, Debug)]
pub(super) struct Priorities {
    lowest: i32,
    highest: i32,
}

impl Queue {
    /// Returns true if a task may have a higher priority than the one at `place`.
    #[inline]
    pub fn may_have_rival(&self, place: Place) -> bool {
        self.priorities.is_some_and(|it| it.highest > place.priority())
    }

    /// Returns the task of the highest priority above that of `place` for which `is_rival` holds. `labels`
    /// are those of the node that the task at `place` would get. The second argument of `is_rival` is true
    /// if the candidate is known to lack a slot.
    ///
    /// The caller has to examine the result like a task from [`peek`](Self::peek).
    pub fn rival(
        &mut self,
        place: Place,
        labels: &[Label],
        is_rival: impl Fn(&Head, bool) -> bool,
    ) -> Option<Head> {
        let mut best: Option<Head> = None;
        let is_better = |candidate: Place, best: &Option<Head>| {
            candidate.priority() > place.priority()
                && best.as_ref().is_none_or(|best| ByPriority(candidate) < ByPriority(best.place))
        };
        let search = |places: &mut dyn Iterator<Item = Place>, is_parked, best: &mut Option<Head>| {
            let candidates = places.take_while(|it| is_better(*it, best)).filter_map(|it| self.head_at(it));
            if let Some(found) = { candidates }.find(|head| is_rival(head, is_parked)) {
                *best = Some(found);
            }
        };
        for label in labels {
            search(&mut self.parked.tops(label).take(ENTRIES_MAX), true, &mut best);
        }
        for (top, turn) in self.order.by_priority().take(ENTRIES_MAX) {
            if !is_better(top, &best) {
                break;
            }
            if let Some(lanes) = self.lanes_of(turn).filter(|it| it.front().is_some_and(|it| it.top == top)) {
                search(&mut lanes.by_priority().map(|(place, _)| place).take(LANES_MAX), false, &mut best);
            }
        }
        let rival = best?;
        let (_, lane) = *self.tasks.get(&rival.place)?;
        if self.lanes.get(&lane)?.waits_for.is_some() {
            self.admit_lane(lane);
            // The next search has to find the lane, even if it is for a task on another node.
            if matches!(self.classes.get(&rival.class)?.state, ClassState::Parked(_)) {
                self.due(rival.class);
            }
        }
        Some(rival)
    }

    /// Decides between the task at `place` and its rival, which can both start. Returns true if the task
    /// may start, and counts that against the rival.
    pub fn overtake(&mut self, place: Place, rival: Place, overtakes_max: u32) -> bool {
        let has_yielded = self.lane_at(place).is_some_and(|lane| lane.overtaking.has_yielded);
        let Some(Overtaking { overtaken, .. }) = self.lane_at_mut(rival).map(|it| &mut it.overtaking) else {
            return true;
        };
        let may_overtake = has_yielded || *overtaken < overtakes_max;
        *overtaken = overtaken.saturating_add(may_overtake.into());
        may_overtake
    }

    /// Records that the turn at `used` is about to be used for a start. `first` is the position that
    /// [`peek`](Self::peek) has returned, and differs from `used` if that task yields to a rival.
    #[inline]
    pub fn use_turn(&mut self, first: Place, used: Place) {
        if !self.has_several_priorities() {
            return;
        }
        if let Some(lane) = self.lane_at_mut(used)
            && let Some(front) = lane.tasks.front()
        {
            if used == front.top || used != first {
                lane.overtaking.overtaken = 0;
            }
            if used == front.first {
                lane.overtaking.has_yielded = false;
            }
        }
        if used != first
            && let Some(lane) = self.lane_at_mut(first)
        {
            lane.overtaking.has_yielded = true;
        }
    }

    /// Carries the count of a lane over to the lane `to`, if the task at `place`, which moves there, is the one
    /// that has been overtaken.
    pub(super) fn carry_overtakes(&mut self, place: Place, to: LaneId) {
        let from = self.lane_at(place).filter(|lane| lane.tasks.front().is_some_and(|it| it.top == place));
        let overtaken = from.map_or(0, |lane| lane.overtaking.overtaken);
        if let Some(lane) = self.lanes.get_mut(&to) {
            lane.overtaking.overtaken = lane.overtaking.overtaken.max(overtaken);
        }
    }

    /// Returns the number of positions that start before `turn` if all tasks compete for the same slots, but
    /// at most `limit`.
    pub(super) fn turns_ahead(&self, turn: Place, overtakes_max: u32, limit: usize) -> usize {
        let by_rank = self.tasks.range(..turn).map(|(place, _)| *place).take(limit);
        if overtakes_max == 0 || !self.has_several_priorities() {
            return by_rank.count();
        }
        let by_priority = self.lanes.values().take(limit).flat_map(|lane| {
            let places = lane.tasks.by_priority().map(|(place, ())| ByPriority(place));
            places.take_while(|place| *place < ByPriority(turn))
        });
        let mut urgent: BTreeSet<ByPriority> = by_priority.take(limit).chain([ByPriority(turn)]).collect();
        let state = |place| self.lane_at(place).map(|lane| lane.overtaking).unwrap_or_default();
        let mut overtaken = urgent.first().map_or(0, |top| state(top.0).overtaken);
        let mut started = BTreeSet::new();
        for first in by_rank.chain([turn]) {
            if started.contains(&first) {
                continue;
            }
            let rival = |urgent: &BTreeSet<ByPriority>| {
                urgent.first().map(|top| top.0).filter(|top| top.priority() > first.priority())
            };
            let has_yielded = started.is_empty() && state(first).has_yielded;
            if let Some(top) = rival(&urgent).filter(|_| overtaken >= overtakes_max && !has_yielded) {
                if top == turn {
                    break;
                }
                urgent.pop_first();
                started.insert(top);
                overtaken = 0;
            }
            if first == turn {
                break;
            }
            overtaken = if rival(&urgent).is_some() { overtaken.saturating_add(1) } else { 0 };
            urgent.remove(&ByPriority(first));
            started.insert(first);
        }
        started.len().min(limit)
    }

    /// Records the priority of a task that is about to be queued. Parked classes are indexed by priority
    /// only once there are several, so that a queue with one priority does not pay for that.
    #[inline]
    pub(super) fn observe_priority(&mut self, priority: i32) {
        let had_several = self.has_several_priorities();
        let range = self.priorities.get_or_insert(Priorities { lowest: priority, highest: priority });
        range.lowest = range.lowest.min(priority);
        range.highest = range.highest.max(priority);
        if had_several || !self.has_several_priorities() {
            return;
        }
        for class in self.classes.values() {
            if let (Some(front), ClassState::Parked(parked)) = (class.ready.front(), &class.state) {
                self.parked.insert_top(parked, front.top);
            }
        }
    }

    #[inline]
    pub(super) fn has_several_priorities(&self) -> bool {
        self.priorities.is_some_and(|it| it.lowest < it.highest)
    }

    fn lanes_of(&self, turn: &Turn) -> Option<&Ranked<LaneId>> {
        match turn {
            Turn::Class(id) => self.classes.get(id).map(|class| &class.ready),
            Turn::Limit(limit) => self.limits.get(limit).map(|waiting| &waiting.lanes),
        }
    }

    fn head_at(&self, place: Place) -> Option<Head> {
        let (task, lane) = self.tasks.get(&place)?;
        let class = self.lanes.get(lane)?.class;
        Some(Head { class, need: Arc::clone(&self.classes.get(&class)?.need), place, task: *task })
    }

    fn lane_at(&self, place: Place) -> Option<&Lane> {
        self.lanes.get(&self.tasks.get(&place)?.1)
    }

    fn lane_at_mut(&mut self, place: Place) -> Option<&mut Lane> {
        self.lanes.get_mut(&self.tasks.get(&place)?.1)
    }
}
