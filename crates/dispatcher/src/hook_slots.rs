//! Hooks that wait and hooks that run, indexed for the assignment of hook slots.
//!
//! **Invariant:** the number of occupied hook slots of a node is a function of the hooks that run there. It is not stored, and
//! every leader computes the same number. Any further hook on the node occupies a regular slot.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use proto::task::ExecPayload;
use proto::{AttemptId, NodeId, TaskId, hook};
use task_store::{Task, hook_of};

/// Number of a node's hook slots that hooks with the same command may occupy. The rest stays free if that command hangs.
const SAME_COMMAND_MAX: u32 = 2;

/// Hash of a hook's command line and user. It is never stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Command(u64);

impl Command {
    /// Returns the command of a hook; `None` for any other task.
    pub(crate) fn of(task: &Task) -> Option<Self> {
        // Leaders before 0.3.0 accept tasks that imitate a hook, and these can ask for several slots.
        hook_of(task).filter(|_| task.slots() == 1)?;
        let payload: ExecPayload = serde_json::from_slice(&task.spec.payload).ok()?;
        let mut hasher = DefaultHasher::new();
        (payload.argv, payload.user).hash(&mut hasher);
        Some(Self(hasher.finish()))
    }
}

/// Position of a waiting hook: first attempts precede retries, and older hooks precede newer ones.
type Rank = (bool, u64);

/// The hooks of the cluster that wait for a slot or run.
#[derive(Debug, Default)]
pub(crate) struct HookSlots {
    ranks: BTreeMap<TaskId, (Command, Rank)>,
    waiting: BTreeMap<Command, BTreeMap<Rank, TaskId>>,
    /// The commands in `waiting`, by the rank of their first hook.
    heads: BTreeSet<(Rank, Command)>,
    running: BTreeMap<NodeId, BTreeMap<AttemptId, Command>>,
    /// Number of attempts in `running` for each command.
    counts: BTreeMap<Command, u32>,
    /// True if a waiting hook may be able to start.
    due: bool,
}

impl HookSlots {
    /// Returns the number of hooks that wait for a slot.
    pub(crate) fn waiting(&self) -> usize {
        self.ranks.len()
    }

    /// Adds a task that has entered the queue, if it is a hook.
    pub(crate) fn enqueue(&mut self, task: &Task) {
        let Some(command) = Command::of(task) else { return };
        let rank = (!task.has_not_run(), task.order());
        self.dequeue(task.id());
        self.ranks.insert(task.id(), (command, rank));
        self.change_waiting(command, |hooks| hooks.insert(rank, task.id()));
        self.due = true;
    }

    /// Removes a task that has left the queue.
    pub(crate) fn dequeue(&mut self, id: TaskId) {
        if let Some((command, rank)) = self.ranks.remove(&id) {
            self.change_waiting(command, |hooks| hooks.remove(&rank));
        }
    }

    fn change_waiting<R>(&mut self, command: Command, change: impl FnOnce(&mut BTreeMap<Rank, TaskId>) -> R) {
        let hooks = self.waiting.entry(command).or_default();
        if let Some(rank) = hooks.keys().next() {
            self.heads.remove(&(*rank, command));
        }
        change(hooks);
        match hooks.keys().next() {
            Some(rank) => _ = self.heads.insert((*rank, command)),
            None => _ = self.waiting.remove(&command),
        }
    }

    /// Returns the first waiting hook of each command, in the order in which they should start.
    pub(crate) fn heads(&self) -> impl Iterator<Item = (Command, TaskId)> {
        let first =
            |(rank, command): &(Rank, Command)| Some((*command, *self.waiting.get(command)?.get(rank)?));
        self.heads.iter().filter_map(first)
    }

    /// Requests another attempt to start the waiting hooks.
    pub(crate) fn recheck(&mut self) {
        self.due = true;
    }

    /// Returns true if hooks wait and something has changed since the last call.
    pub(crate) fn take_due(&mut self) -> bool {
        std::mem::take(&mut self.due) && !self.heads.is_empty()
    }

    /// Records an attempt of a hook on a node.
    pub(crate) fn began(&mut self, attempt: AttemptId, node: &NodeId, command: Command) {
        self.dequeue(attempt.task);
        self.running.entry(node.clone()).or_default().insert(attempt, command);
        *self.counts.entry(command).or_default() += 1;
    }

    /// Records the end of an attempt. Returns true if it belonged to a hook.
    pub(crate) fn ended(&mut self, attempt: AttemptId, node: &NodeId) -> bool {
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
    pub(crate) fn running(&self, command: Command) -> u32 {
        self.counts.get(&command).copied().unwrap_or(0)
    }

    /// Returns the attempts of hooks on a node.
    pub(crate) fn on(&self, node: &NodeId) -> impl Iterator<Item = (AttemptId, Command)> {
        self.running.get(node).into_iter().flatten().map(|(attempt, command)| (*attempt, *command))
    }
}

/// Returns the number of hook slots that hooks with these commands occupy on one node.
pub(crate) fn occupied(commands: impl Iterator<Item = Command>) -> u32 {
    let mut counts: BTreeMap<Command, u32> = BTreeMap::new();
    for command in commands {
        *counts.entry(command).or_default() += 1;
    }
    counts.into_values().map(|count| count.min(SAME_COMMAND_MAX)).sum::<u32>().min(hook::SLOTS)
}
