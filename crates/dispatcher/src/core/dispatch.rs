//! Assignment of free slots to waiting tasks, in their order.
//!
//! A pass over the queue looks at new tasks, and at those that wait for a node or a limit with possibly room again.
//! [`Queue`](crate::queue::Queue) says which task is next.

use std::ops::Bound::{Excluded, Unbounded};

use proto::NodeId;
use rand::seq::IteratorRandom;
use task_store::{Account, Task};

use super::Core;
use crate::effect::Now;
use crate::queue::{Head, Next};
use crate::rates::queue_limit;

/// Number of steps after which the assignment of waiting tasks pauses, so that other requests do not wait for long.
const STEPS_MAX: usize = 4_096;

impl Core {
    /// Handles everything that is due, then gives free slots to waiting tasks. Call this only while this node is certainly the
    /// leader. Returns true if work is left, so that the next call should follow at once.
    pub(crate) fn dispatch(&mut self, now: Now) -> bool {
        let more = self.catch_up(now);
        // Hooks get regular slots only after they have taken all hook slots that they can get.
        while self.assign_hooks(now) {}
        self.assign_waiting(now) || more
    }

    /// Handles due timers, passes the ends of tasks on to the tasks that wait for them, and looks for nodes that have left the
    /// cluster. Returns true if some of this is left for the next call.
    pub(super) fn catch_up(&mut self, now: Now) -> bool {
        self.fire_timers(now);
        self.deliver_completions(now);
        self.requeue_gone_members(now);
        self.has_pending_completions() || self.waiting.is_due(now.at)
    }

    /// Gives free slots to waiting tasks, in the order of the queue. Returns true if it stopped early to let other work run.
    pub(super) fn assign_waiting(&mut self, now: Now) -> bool {
        let due = self.dispatch_due || self.fleet.has_opened();
        if !due || !self.fleet.any_free() || self.db.settings().paused().is_some() {
            return false;
        }
        self.dispatch_due = false;
        let reserved = self.begin_pass();
        for _ in 0..STEPS_MAX + reserved {
            if !self.fleet.any_free() {
                return false;
            }
            match self.queue.next() {
                Some(Next::Task(head)) => self.try_head(now, head),
                Some(Next::Limit(limit)) => self.queue.admit(limit),
                Some(Next::Node(node)) => self.offer(&node),
                None => return false,
            }
        }
        self.dispatch_due = true;
        true
    }

    /// Tells the queue which nodes have gained room or changed their offers since tasks were last assigned. Returns how many
    /// steps more than usual the assignment may take because of reserved nodes.
    fn begin_pass(&mut self) -> usize {
        let Self { queue, fleet, .. } = self;
        for node in fleet.take_renewed() {
            if let Some(runner) = fleet.get(&node) {
                queue.reconsider(runner.labels(), |need| runner.suits(need));
            }
        }
        // Nodes are reserved anew in each pass. Tasks behind the ones that a node was reserved for are only looked at if
        // something has changed for these.
        let reserved = fleet.take_reserved();
        let steps = 2 * reserved.len();
        for (node, (place, class)) in reserved {
            queue.due(class);
            if let Some(runner) = fleet.get(&node) {
                queue.open(&node, runner.labels(), Excluded(place));
            }
        }
        for node in fleet.take_opened() {
            if let Some(runner) = fleet.get(&node) {
                queue.open(&node, runner.labels(), Unbounded);
            }
        }
        steps
    }

    fn offer(&mut self, node: &NodeId) {
        let Self { queue, fleet, .. } = self;
        match fleet.get(node).filter(|_| fleet.is_open(node)) {
            Some(runner) => queue.offer(node, runner.labels(), |need| fleet.can_use(node, need)),
            None => queue.close(node),
        }
    }

    /// Assigns the first task of a class to a node, or records what the class waits for. A class is a group of tasks with the
    /// same requirements to their node.
    fn try_head(&mut self, now: Now, head: Head) {
        let Head { class, need, place, task } = head;
        if self.db.get(task).is_some_and(|task| self.is_released_by_old_result(task)) {
            return self.check_dependencies_again(now, task);
        }
        let free = self.fleet.best(&need, None).cloned();
        let gathers = if free.is_none() { self.fleet.nearest(&need).cloned() } else { None };
        if free.is_none() && gathers.is_none() {
            return self.queue.park(class, self.fleet.parking(&need));
        }
        if let Some(limit) = self.kind_exhausted(&need.kind) {
            return self.queue.hold(place, limit);
        }
        if let Some(limit) = self.hold_for_space(task) {
            return self.queue.set_aside(place, limit);
        }
        if self.await_repeated_input(now, task) {
            return;
        }
        let stored = self.db.get(task);
        let rules = stored.map(|task| task.spec.rules());
        if let Some(limit) = rules.and_then(|rules| self.exhausted(&rules.limits)) {
            return self.queue.set_aside(place, limit.clone());
        }
        if let Some(lock) = stored.and_then(|it| self.overlap_lock(it).or_else(|| self.unique_lock(it))) {
            return self.queue.set_aside(place, lock);
        }
        let rate = stored.and_then(Task::rate);
        if let Some(limit) =
            rate.and_then(|(key, rate)| self.rates.wait(Account::of(stored?), key, rate, now.at))
        {
            return self.queue.set_aside(place, limit);
        }
        let limits = rules.into_iter().flat_map(|rules| rules.limits.iter().cloned());
        let limits = limits.chain(rate.map(|(key, rate)| queue_limit(key, rate)));
        if self.queue.follow_older(place, limits) || self.queue.defer(place, now.wall_ms) {
            return;
        }
        if let Some(node) = gathers {
            self.fleet.reserve(&node, place, class);
            return self.queue.gather(class);
        }
        let placing = rules.and_then(|rules| rules.placing.as_deref());
        let wishes = placing.filter(|placing| placing.spread.is_some() || !placing.prefer.is_empty());
        let declined = stored.filter(|it| it.is_for_worker() && it.never_started(it.attempt_count));
        let node = if let Some(last) = declined.and_then(|task| task.attempts.last()) {
            // Several workers may decline the task, so a fixed order might never reach the one that can run it.
            let others = self.fleet.with_place(&need).filter(|node| **node != last.node);
            others.choose(&mut self.rng).cloned().or(free)
        } else if wishes.is_some() {
            self.fleet.best(&need, wishes).cloned()
        } else {
            free
        };
        if let Some(node) = node
            && let Some(id) = self.queue.start(place, now.wall_ms)
        {
            self.assign(now, id, node);
            // The task may have taken the last place under a key that a task with a reserved node needs.
            self.dispatch_due |= self.fleet.is_gathering();
        }
    }
}
