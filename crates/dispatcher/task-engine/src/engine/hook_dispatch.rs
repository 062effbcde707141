//! Assignment of hook slots, which let a hook start while all regular slots are occupied.
//!
//! A waiting hook is also in the regular queue, where it can get a regular slot like any task. Only this lets it run on a runner
//! without hook slots. Hook slots ignore the reservations of nodes and the quotas of running tasks, because hung tasks can
//! exhaust those too. Drains and the pause apply.

use placement::{Command, Need, Now, hook_account, occupied};
use proto::api::ApiError;
use proto::task::TaskSpec;
use proto::{AttemptId, NodeId, TaskId, hook};

use super::Engine;

/// Upper bound on the commands that one pass examines, so that other requests do not wait for long.
const COMMANDS_MAX: usize = 256;

/// The key and the maximum of the concurrency limit for failure hooks. With this limit, even 10,000 simultaneous failures leave
/// room for other tasks.
pub const HOOK_LIMIT: (&str, u32) = ("taskd/on-failure", 8);

/// [Shared](task_store::Shares) limit on the waiting hooks that are exempt from the limits of the queue. Hung tasks can fill the
/// queue, and the failures that follow must still be reported.
const WAITING_EXEMPT: usize = 64;

impl Engine {
    /// Checks whether another hook may wait in the queue.
    ///
    /// # Errors
    /// The queue or the quota is full, and the hook is not exempt from their limits.
    pub fn check_room_for_hook(&self, spec: &TaskSpec) -> Result<(), ApiError> {
        let is_exempt = self.hook_slots.waiting().admits(hook_account(spec), 1, WAITING_EXEMPT);
        if is_exempt { Ok(()) } else { self.check_room(spec) }
    }

    /// Assigns free hook slots, to at most one hook of each command. Returns true if another pass should follow immediately.
    pub(super) fn assign_hooks(&mut self, now: Now) -> bool {
        if !self.hook_slots.take_due() || self.db.settings().paused().is_some() {
            return false;
        }
        let heads: Vec<_> = self.hook_slots.heads().take(COMMANDS_MAX).collect();
        let mut assigned = false;
        for (command, id) in heads {
            let Some(node) = self.hook_slot_for(now, command, id) else { continue };
            let Some(place) = self.db.get(id).map(|task| self.place(task)) else { continue };
            if self.queue.remove(place).is_some() {
                self.assign(now, id, node);
                self.hook_slots.recheck();
                assigned = true;
            }
        }
        assigned
    }

    /// Returns the node with the most free hook slots among those that can give one to this hook.
    fn hook_slot_for(&self, now: Now, command: Command, id: TaskId) -> Option<NodeId> {
        if self.hook_slots.running(command) >= HOOK_LIMIT.1 {
            return None;
        }
        let need = Need::of(&self.db.get(id)?.spec);
        let nodes = self.fleet.available(&need, now.at).filter(|(node, runner)| {
            runner.hook_slots_used < hook::SLOTS
                && runner.hold_until.is_none()
                && runner.has_hook_slots()
                && occupied(self.hooks_on(node).chain([command])) > runner.hook_slots_used
        });
        nodes.min_by_key(|(_, runner)| runner.hook_slots_used).map(|(node, _)| node.clone())
    }

    /// Returns the commands of the hooks that the current incarnation of a node runs.
    fn hooks_on(&self, node: &NodeId) -> impl Iterator<Item = Command> {
        let present = self.fleet.get(node).and_then(|runner| runner.incarnation);
        self.hook_slots.on(node).filter_map(move |(attempt, command)| {
            (Some(self.attempts.get(attempt)?.incarnation) == present).then_some(command)
        })
    }

    /// Records a new open attempt, if it belongs to a hook.
    pub(super) fn hook_opened(&mut self, now: Now, attempt: AttemptId) {
        let Some(command) = self.db.get(attempt.task).and_then(Command::of) else { return };
        let Some(node) = self.attempts.get(attempt).map(|open| open.node.clone()) else { return };
        self.hook_slots.began(attempt, &node, command);
        self.count_hook_slots(now, &node);
    }

    /// Records that an attempt has finished, if it belonged to a hook.
    pub(super) fn hook_closed(&mut self, now: Now, attempt: AttemptId, node: &NodeId) {
        if self.hook_slots.ended(attempt, node) {
            self.count_hook_slots(now, node);
        }
    }

    /// Recomputes the occupied hook slots of a node, after its hooks, its incarnation or its release may have changed.
    pub(super) fn count_hook_slots(&mut self, now: Now, node: &NodeId) {
        let has_slots = self.fleet.get(node).is_some_and(|runner| runner.has_hook_slots());
        let count = if has_slots { occupied(self.hooks_on(node)) } else { 0 };
        self.fleet.set_hook_slots_used(node, count, now.at);
    }
}
