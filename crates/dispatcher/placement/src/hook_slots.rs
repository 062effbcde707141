//! Hooks that wait and hooks that run, indexed for the assignment of hook slots.
//!
//! **Invariant:** the number of occupied hook slots of a node is a function of the hooks that run there. It is not stored, and
//! every leader computes the same number. Any further hook on the node occupies a regular slot.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use proto::task::{ExecPayload, TaskSpec};
use proto::{AttemptId, NodeId, TaskId, hook};
use task_store::{Account, Shares, Task, hook_of};

/// Number of a node's hook slots that hooks with the same command may occupy. The rest stays free if that command hangs.
const SAME_COMMAND_MAX: u32 = 2;

/// Hash of a hook's command line and user. It is never stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Command(u64);

impl Command {
    /// Returns the command of a hook; `None` for any other task.
    pub fn of(task: &Task) -> Option<Self> {
        // Leaders before 0.3.0 accept tasks that imitate a hook, and these can request several slots.
        hook_of(task).filter(|_| task.slots() == 1)?;
        let payload: ExecPayload = serde_json::from_slice(&task.spec.payload).ok()?;
        let mut hasher = DefaultHasher::new();
        (payload.argv, payload.user).hash(&mut hasher);
        Some(Self(hasher.finish()))
    }
}

/// Position of a waiting hook: first attempts precede retries, and older hooks precede newer ones.
type Rank = (bool, u64);

/// The command and the fairness key of hooks. Lanes take turns, so that one kind's failures do not delay the hooks of another.
type LaneId = (Command, Account);

#[derive(Debug, Default)]
struct Lane {
    /// The lane's position in the rotation.
    turn: u64,
    hooks: BTreeMap<Rank, TaskId>,
}

impl Lane {
    /// Returns the lane's position among all lanes, and its first hook.
    fn head(&self) -> Option<((bool, u64), TaskId)> {
        self.hooks.first_key_value().map(|((is_retry, _), id)| ((*is_retry, self.turn), *id))
    }
}

/// Returns the account of a hook's fairness key.
pub fn hook_account(hook: &TaskSpec) -> Account {
    hook.rules().keys.as_ref().and_then(|keys| keys.fair.as_deref()).map(Account::named).unwrap_or_default()
}

/// The hooks of the cluster that wait for a slot or run.
#[derive(Debug, Default)]
pub struct HookSlots {
    ranks: BTreeMap<TaskId, (LaneId, Rank)>,
    waiting: Shares,
    lanes: BTreeMap<LaneId, Lane>,
    /// The first hook of each lane, by the lane's position.
    heads: BTreeMap<(bool, u64), (Command, TaskId)>,
    turns: u64,
    running: BTreeMap<NodeId, BTreeMap<AttemptId, Command>>,
    /// Number of attempts in `running` for each command.
    counts: BTreeMap<Command, u32>,
    /// True if a waiting hook may be able to start.
    due: bool,
}

impl HookSlots {
    /// Returns the numbers of hooks that wait for a slot, by [`hook_account`].
    pub const fn waiting(&self) -> &Shares {
        &self.waiting
    }

    /// Adds a task that has entered the queue, if it is a hook.
    pub fn enqueue(&mut self, task: &Task) {
        let Some(command) = Command::of(task) else { return };
        let rank = (!task.has_not_run(), task.order());
        self.dequeue(task.id());
        let lane = (command, hook_account(&task.spec));
        self.ranks.insert(task.id(), (lane, rank));
        self.waiting.add(lane.1, 1);
        self.change_lane(lane, |hooks| hooks.insert(rank, task.id()));
        self.due = true;
    }

    /// Removes a task that has left the queue.
    #[inline]
    pub fn dequeue(&mut self, id: TaskId) {
        if let Some((lane, rank)) = self.ranks.remove(&id) {
            self.waiting.remove(lane.1, 1);
            self.change_lane(lane, |hooks| hooks.remove(&rank));
        }
    }

    /// Changes the hooks of a lane. A lane with a new first hook moves to the end of the rotation.
    fn change_lane<R>(&mut self, id: LaneId, change: impl FnOnce(&mut BTreeMap<Rank, TaskId>) -> R) {
        let lane = self.lanes.entry(id).or_default();
        let before = lane.head();
        change(&mut lane.hooks);
        if lane.head() == before {
            return;
        }
        if let Some((position, _)) = before {
            self.heads.remove(&position);
        }
        self.turns += 1;
        lane.turn = self.turns;
        match lane.head() {
            Some((position, hook)) => _ = self.heads.insert(position, (id.0, hook)),
            None => _ = self.lanes.remove(&id),
        }
    }

    /// Returns the next waiting hook of each command, in the order in which they should start.
    pub fn heads(&self) -> impl Iterator<Item = (Command, TaskId)> {
        let mut seen = BTreeSet::new();
        self.heads.values().copied().filter(move |(command, _)| seen.insert(*command))
    }

    /// Requests another attempt to start the waiting hooks.
    pub fn recheck(&mut self) {
        self.due = true;
    }

    /// Returns true if hooks wait and something has changed since the last call.
    #[inline]
    pub fn take_due(&mut self) -> bool {
        std::mem::take(&mut self.due) && !self.heads.is_empty()
    }

    /// Records an attempt of a hook on a node.
    pub fn began(&mut self, attempt: AttemptId, node: &NodeId, command: Command) {
        self.dequeue(attempt.task);
        self.running.entry(node.clone()).or_default().insert(attempt, command);
        *self.counts.entry(command).or_default() += 1;
    }

    /// Records that an attempt has finished. Returns true if it belonged to a hook.
    pub fn ended(&mut self, attempt: AttemptId, node: &NodeId) -> bool {
        let Some(hooks) = self.running.get_mut(node) else { return false };
        let Some(command) = hooks.remove(&attempt) else { return false };
        if hooks.is_empty() {
            self.running.remove(node);
        }
        match self.counts.get_mut(&command) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = self.counts.remove(&command),
        }
        self.due = true;
        true
    }

    /// Returns the number of hooks with this command that run in the cluster.
    pub fn running(&self, command: Command) -> u32 {
        self.counts.get(&command).copied().unwrap_or(0)
    }

    /// Returns the attempts of hooks on a node.
    pub fn on(&self, node: &NodeId) -> impl Iterator<Item = (AttemptId, Command)> {
        self.running.get(node).into_iter().flatten().map(|(attempt, command)| (*attempt, *command))
    }
}

/// Returns the number of hook slots that hooks with these commands occupy on one node.
pub fn occupied(commands: impl Iterator<Item = Command>) -> u32 {
    let mut counts: BTreeMap<Command, u32> = BTreeMap::new();
    for command in commands {
        *counts.entry(command).or_default() += 1;
    }
    counts.into_values().map(|count| count.min(SAME_COMMAND_MAX)).sum::<u32>().min(hook::SLOTS)
}
