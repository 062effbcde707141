//! Choice of a node for a task.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

use proto::NodeId;
use proto::placement::Placing;

use super::Fleet;
use crate::queue::{ANY, ClassId, Label, Need, Parked, Place};

impl Fleet {
    /// Returns true if a node has a free slot.
    #[inline]
    pub fn any_free(&self) -> bool {
        !(self.free.is_empty() && self.free_for_decisions.is_empty())
    }

    /// Returns true if a node has gained capacity since tasks were last assigned.
    #[inline]
    pub fn has_opened(&self) -> bool {
        !self.opened.is_empty()
    }

    /// Returns the nodes that have gained capacity since the last call.
    pub fn take_opened(&mut self) -> BTreeSet<NodeId> {
        take(&mut self.opened)
    }

    /// Returns the nodes whose labels, slots, kinds, users or capabilities have changed since the last call.
    pub fn take_renewed(&mut self) -> BTreeSet<NodeId> {
        take(&mut self.renewed)
    }

    /// Makes all reserved nodes available again. Returns each node with the position and class of the task for which it was
    /// reserved.
    pub fn take_reserved(&mut self) -> BTreeMap<NodeId, (Place, ClassId)> {
        take(&mut self.reserved)
    }

    /// Returns true if any node is reserved for a multi-slot task.
    #[inline]
    pub fn is_gathering(&self) -> bool {
        !self.reserved.is_empty()
    }

    /// Returns true if the slots that the task could use on the node are reserved for a multi-slot task.
    pub fn is_reserved(&self, node: &NodeId, need: &Need) -> bool {
        self.reserved.contains_key(node) && self.get(node).is_some_and(|it| !it.uses_decision_slot(need))
    }

    /// Returns true if the node has room for a task with these requirements now.
    fn has_place(&self, node: &NodeId, need: &Need) -> bool {
        #[cfg(any(test, feature = "testing"))]
        self.examined.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        let Some(runner) = self.list.get(node) else { return false };
        runner.room_for(need) >= need.slots
            && self.may_run(runner, need)
            && self.keeps_suspects_apart(node, need)
            && (runner.uses_decision_slot(need) || !self.reserved.contains_key(node))
            && self.kinds.get(&need.kind).is_none_or(|kind| kind.has_room_on(node))
    }

    /// Returns true if the node could be reserved for this task until enough slots are free.
    fn may_gather(&self, node: &NodeId, need: &Need) -> bool {
        need.slots > 1
            && self.list.get(node).is_some_and(|runner| runner.room() > 0 && self.may_run(runner, need))
            && !self.reserved.contains_key(node)
            && self.keeps_suspects_apart(node, need)
    }

    /// Returns true if the node has room for such a task, or could be reserved for it until enough slots are free.
    pub fn can_use(&self, node: &NodeId, need: &Need) -> bool {
        self.has_place(node, need) || self.may_gather(node, need)
    }

    /// Returns true if the node has a free slot that is not reserved for a multi-slot task.
    pub fn is_open(&self, node: &NodeId) -> bool {
        self.list.get(node).is_some_and(|runner| {
            runner.listed_for_decisions.is_some() || runner.room() > 0 && !self.reserved.contains_key(node)
        })
    }

    /// Returns the required label that the fewest nodes have, together with these nodes. This keeps the search for a node short.
    pub(super) fn rarest<'n>(&self, need: &'n Need) -> (&'n Label, Option<&BTreeSet<NodeId>>) {
        let carried = |label| (label, self.carriers.get(label));
        let rarest = need
            .worker
            .iter()
            .chain(&need.labels)
            .map(carried)
            .min_by_key(|(_, nodes)| nodes.map_or(0, BTreeSet::len));
        rarest.unwrap_or_else(|| carried(&ANY))
    }

    /// Returns the index key for tasks that no node has room for: a label that they require, and whether any node could ever run
    /// them.
    pub fn parking(&self, need: &Need) -> Parked {
        let (label, nodes) = self.rarest(need);
        let suits = |node| self.list.get(node).is_some_and(|runner| runner.suits(need));
        Parked { label: label.clone(), possible: nodes.into_iter().flatten().any(suits) }
    }

    /// Returns the best node for a task, or `None` if no node has room. Without `preferences`, this is the node with the most
    /// free slots. Otherwise, the task's spread key and preferred labels take precedence.
    pub fn best(&self, need: &Need, preferences: Option<&Placing>) -> Option<&NodeId> {
        let rank = |node: &&NodeId| {
            let room = self.list.get(*node).map_or(0, |runner| runner.room_for(need));
            (self.preference_rank(node, preferences), Reverse(room))
        };
        let has_place = |node: &&NodeId| self.has_place(node, need);
        let carriers = self.rarest(need).1;
        let few = carriers.map_or(0, BTreeSet::len);
        let for_decisions = need.is_decision.then_some(&self.free_for_decisions);
        // Scanning all nodes with the label is cheaper than searching all free nodes.
        if few.saturating_mul(few) <= self.free.len() + for_decisions.map_or(0, BTreeSet::len) {
            return carriers.into_iter().flatten().filter(has_place).min_by_key(rank);
        }
        let best_of_each = for_decisions.into_iter().chain([&self.free]).filter_map(|index| {
            let free =
                index.iter().take_while(|(Reverse(free), _)| *free >= need.slots).map(|(_, node)| node);
            let mut free = free.filter(has_place);
            if preferences.is_some() { free.min_by_key(rank) } else { free.next() }
        });
        best_of_each.reduce(|first, second| std::cmp::min_by_key(first, second, rank))
    }

    /// Returns true if a node has room for a task, and no node with room meets its `preferences` better.
    pub fn is_among_best(&self, node: &NodeId, need: &Need, preferences: Option<&Placing>) -> bool {
        let rank = |node: &NodeId| self.preference_rank(node, preferences);
        self.has_place(node, need)
            && (preferences.is_none()
                || self.best(need, preferences).is_none_or(|best| rank(node) <= rank(best)))
    }

    /// Returns a key that is lowest for the nodes that best meet a task's spread key and preferred labels.
    fn preference_rank(&self, node: &NodeId, preferences: Option<&Placing>) -> (u32, Reverse<usize>) {
        let Some(placement) = preferences else { return (0, Reverse(0)) };
        let spread = placement.spread.as_ref().and_then(|key| self.spread.get(key));
        let beside = spread.and_then(|on| on.get(node)).copied().unwrap_or(0);
        let met = self.list.get(node).map_or(0, |runner| {
            placement.prefer.iter().filter(|term| term.is_met_by(&runner.capacity.labels)).count()
        });
        (beside, Reverse(met))
    }

    /// Returns all nodes that have room for a task.
    pub fn with_place(&self, need: &Need) -> impl Iterator<Item = &NodeId> {
        self.rarest(need).1.into_iter().flatten().filter(move |node| self.has_place(node, need))
    }

    /// Returns the node with the most free slots that could be reserved for a multi-slot task.
    pub fn nearest(&self, need: &Need) -> Option<&NodeId> {
        if need.slots <= 1 {
            return None;
        }
        self.free.iter().map(|(_, node)| node).find(|node| self.may_gather(node, need))
    }

    /// Reserves a node for a task that needs more slots than the node has free. `place` is the task's queue position. Without
    /// this, smaller tasks behind it would take every slot that becomes free. The reservation is renewed whenever tasks are
    /// assigned.
    pub fn reserve(&mut self, node: &NodeId, place: Place, class: ClassId) {
        self.reserved.insert(node.clone(), (place, class));
    }

    /// Returns true if every node that could run the task already runs as many tasks of this kind as the quota allows on one
    /// node.
    pub fn kind_is_full_on_all(&self, need: &Need) -> bool {
        let Some(kind) = self.kinds.get(&need.kind) else { return false };
        let mut suiting = self.list.iter().filter(|(_, runner)| runner.suits(need) && !runner.drained);
        suiting.all(|(node, _)| !kind.has_room_on(node))
    }
}
