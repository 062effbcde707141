//! Queries for the nodes that could run a task, regardless of their free slots; and the use of hook slots.

use clock::Instant;
use proto::{NodeId, hook};

use super::{Fleet, Runner};
use crate::queue::Need;

impl Runner {
    /// Returns true if the runner accepts hooks in addition to its slots.
    pub fn has_hook_slots(&self) -> bool {
        self.lacks(hook::CAPABILITY).is_none()
    }
}

impl Fleet {
    /// Returns the nodes that accept work and meet the requirements, whether or not they have a free slot.
    pub fn available(&self, need: &Need, now: Instant) -> impl Iterator<Item = (&NodeId, &Runner)> {
        let carriers = self.rarest(need).1.into_iter().flatten();
        carriers.filter_map(|node| self.list.get_key_value(node)).filter(move |(_, runner)| {
            runner.ready(now, self.fresh) && runner.slots_for(need) > 0 && self.may_run(runner, need)
        })
    }

    /// Sets the number of a node's attempts that occupy hook slots instead of regular slots.
    pub fn set_hook_slots_used(&mut self, node: &NodeId, count: u32, now: Instant) {
        if self.get(node).is_some_and(|runner| runner.hook_slots_used != count) {
            self.change(node, now, |runner| runner.hook_slots_used = count);
        }
    }
}
