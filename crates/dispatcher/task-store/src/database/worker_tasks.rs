//! Indices of unfinished worker tasks: their number per kind, and the tasks whose results they will receive.

use std::collections::{BTreeMap, BTreeSet};

use proto::TaskId;
use proto::task::TaskState;
use proto::worker::is_join;

use super::Database;
use crate::record::{Account, Task};
use crate::shares::Shares;

/// Upper bound on the dependencies of one task, including those of its joins. It also bounds the joins
/// themselves.
pub const INPUTS_MAX: usize = 10_000;

/// [Shared](Shares) limit on the dependencies of unfinished worker tasks, which bounds the memory of their index.
const RETAINED_MAX: usize = 1_000_000;

/// Numbers of unfinished worker tasks of one kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    /// Tasks that are ready to start or waiting for a retry.
    pub queued: u64,
    /// Tasks that are assigned to a worker.
    pub running: u64,
    /// The slots that the running tasks occupy.
    pub running_slots: u64,
    /// Tasks that are waiting for their start time or a dependency.
    pub deferred: u64,
}

impl Backlog {
    /// Returns the number of the tasks that are not running.
    pub const fn waiting(self) -> u64 {
        self.queued + self.deferred
    }

    const fn counter(&mut self, state: TaskState) -> Option<&mut u64> {
        match state {
            TaskState::Queued | TaskState::Retrying => Some(&mut self.queued),
            TaskState::Running | TaskState::Cancelling => Some(&mut self.running),
            TaskState::Scheduled | TaskState::Blocked => Some(&mut self.deferred),
            _ => None,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct WorkerTasks {
    backlog: BTreeMap<String, Backlog>,
    /// For each unfinished task, the tasks that are retained for it.
    inputs: BTreeMap<TaskId, Vec<TaskId>>,
    /// Pairs of a retained task and an unfinished task that needs it.
    consumers: BTreeSet<(TaskId, TaskId)>,
    /// The lengths of `inputs`, by the kind of the unfinished task.
    retained: Shares,
}

impl WorkerTasks {
    /// Updates the indices after a task has moved between two states. `None` means that the task is not in the database.
    pub(super) fn moved(&mut self, task: &Task, from: Option<TaskState>, to: Option<TaskState>) {
        if !task.is_for_worker() {
            return;
        }
        let kind = &task.spec.kind;
        let mut backlog = self.backlog.get(kind).copied().unwrap_or_default();
        // A workflow that has started needs a worker only through its decisions.
        let counts = |state: &TaskState| {
            task.run.is_none() || !matches!(state, TaskState::Running | TaskState::Cancelling)
        };
        let slots = |state: Option<TaskState>| match state.filter(counts) {
            Some(TaskState::Running | TaskState::Cancelling) => u64::from(task.slots()),
            _ => 0,
        };
        backlog.running_slots = (backlog.running_slots + slots(to)).saturating_sub(slots(from));
        if let Some(count) = from.filter(counts).and_then(|state| backlog.counter(state)) {
            *count = count.saturating_sub(1);
        }
        if let Some(count) = to.filter(counts).and_then(|state| backlog.counter(state)) {
            *count += 1;
        }
        match self.backlog.get_mut(kind) {
            _ if backlog == Backlog::default() => _ = self.backlog.remove(kind),
            Some(known) => *known = backlog,
            None => _ = self.backlog.insert(kind.clone(), backlog),
        }
        if to.is_none_or(TaskState::is_final) {
            for input in self.inputs.remove(&task.id).unwrap_or_default() {
                self.retained.remove(Account::named(kind), 1);
                self.consumers.remove(&(input, task.id));
            }
        }
    }

    /// Returns the unfinished tasks that need the result of `input`.
    pub(super) fn consumers_of(&self, input: TaskId) -> impl Iterator<Item = TaskId> {
        let all = self.consumers.range((input, TaskId::from_u128(0))..=(input, TaskId::from_u128(u128::MAX)));
        all.map(|(_, consumer)| *consumer)
    }

    /// Returns an unfinished task that needs the result of `input`.
    pub(super) fn consumer(&self, input: TaskId) -> Option<TaskId> {
        let (found, consumer) = self.consumers.range((input, TaskId::from_u128(0))..).next()?;
        (*found == input).then_some(*consumer)
    }
}

impl Database {
    /// Returns the numbers of unfinished worker tasks, in the order of their kinds.
    pub fn backlog(&self) -> impl Iterator<Item = (&str, Backlog)> {
        self.worker_tasks.backlog.iter().map(|(kind, backlog)| (kind.as_str(), *backlog))
    }

    /// Returns the numbers of unfinished worker tasks of one kind.
    pub fn backlog_of(&self, kind: &str) -> Backlog {
        self.worker_tasks.backlog.get(kind).copied().unwrap_or_default()
    }

    /// Returns the time at which the oldest retained worker task finished, in milliseconds since 1970. Failures and tasks with a
    /// hold are not considered.
    pub fn oldest_result_ms(&self) -> Option<u64> {
        self.finished.oldest_result().map(|(at, _)| at)
    }

    /// Returns true if an unfinished task will receive this task's result, which therefore cannot be purged.
    pub fn is_input(&self, id: TaskId) -> bool {
        self.worker_tasks.consumer(id).is_some()
    }

    /// Returns the unfinished worker tasks that will receive this task's result.
    pub fn consumers(&self, id: TaskId) -> impl Iterator<Item = &Task> {
        self.worker_tasks.consumers_of(id).filter_map(|consumer| self.get(consumer))
    }

    /// Returns the number of these [consumers](Self::consumers).
    pub fn count_consumers(&self, id: TaskId) -> usize {
        self.worker_tasks.consumers_of(id).count()
    }

    /// Returns the tasks whose results a task receives: its dependencies in order, with each join replaced by the join's
    /// dependencies. `None` if there are more than [`INPUTS_MAX`].
    pub fn inputs(&self, task: &Task) -> Option<Vec<TaskId>> {
        let all = self.with_joins(task)?.into_iter();
        Some(all.filter(|id| !self.get(*id).is_some_and(|task| is_join(&task.spec))).collect())
    }

    /// The value of [`inputs_len`](Self::inputs_len) up to which no task is rejected.
    pub const INPUTS_LIMIT: usize = RETAINED_MAX;

    /// Returns the number of dependencies of all unfinished worker tasks.
    pub const fn inputs_len(&self) -> usize {
        self.worker_tasks.retained.total()
    }

    /// Returns true if another worker task of this kind with dependencies can be accepted.
    pub fn has_room_for_inputs(&self, kind: &str) -> bool {
        self.worker_tasks.retained.admits(Account::named(kind), 1, RETAINED_MAX)
    }

    /// Returns true if the worker tasks among `ids` have more dependencies than could ever be accepted
    /// together.
    pub fn exceed_inputs_limit(&self, ids: &[TaskId]) -> bool {
        let mut inputs = Shares::default();
        for task in ids.iter().filter_map(|id| self.get(*id)).filter(|task| task.is_for_worker()) {
            let account = Account::named(&task.spec.kind);
            if !inputs.admits(account, 1, RETAINED_MAX) {
                return true;
            }
            inputs.add(account, self.with_joins(task).map_or(INPUTS_MAX, |all| all.len()));
        }
        false
    }

    /// Retains the inputs of an unfinished worker task until it finishes. Has no effect on other tasks.
    pub fn retain_inputs(&mut self, id: TaskId) {
        let task = self.get(id).filter(|task| task.is_for_worker() && !task.state().is_final());
        let Some(inputs) = task.and_then(|task| self.with_joins(task)).filter(|it| !it.is_empty()) else {
            return;
        };
        let account = task.map(|task| Account::named(&task.spec.kind)).unwrap_or_default();
        self.measure_inputs(id, &inputs);
        self.worker_tasks.consumers.extend(inputs.iter().map(|input| (*input, id)));
        self.worker_tasks.retained.add(account, inputs.len());
        let replaced = self.worker_tasks.inputs.insert(id, inputs).map_or(0, |old| old.len());
        self.worker_tasks.retained.remove(account, replaced);
    }

    /// Returns the dependencies of a task in order, each join followed by its own dependencies.
    pub(super) fn with_joins(&self, task: &Task) -> Option<Vec<TaskId>> {
        let push = |stack: &mut Vec<TaskId>, task: &Task| {
            stack.extend(task.spec.rules().after.iter().rev().map(|dependency| dependency.task));
        };
        let (mut found, mut stack) = (Vec::new(), Vec::new());
        let mut joins = 0;
        push(&mut stack, task);
        while let Some(id) = stack.pop() {
            found.push(id);
            if let Some(join) = self.get(id).filter(|task| is_join(&task.spec)) {
                push(&mut stack, join);
                joins += 1;
            }
            if joins.max(found.len() - joins) > INPUTS_MAX {
                return None;
            }
        }
        Some(found)
    }
}
