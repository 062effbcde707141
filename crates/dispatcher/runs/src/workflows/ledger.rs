//! An index of a workflow's steps and registrations. It follows the stored records at a cost that depends only on their changes.
//!
//! **Invariant:** an updated ledger equals a new one. Within a [`Generation`], steps and registrations are only added, and outcomes
//! never change.

use std::collections::BTreeMap;

use proto::TaskId;
use proto::task::TaskState;
use proto::workflow::Registration;
use task_engine::Engine;
use task_store::{Owner, REGISTERED_ENTRIES, Returned, RunRecord, Task};

/// Size of a step, value or cleanup in the history without its name and content, in bytes.
pub(super) const ITEM_BYTES: usize = 100;

/// Size of an error in the history, in bytes. It is fixed, so that a late success cannot shrink the history.
const ERROR_BYTES: usize = 750;

/// The identity of a history. It changes whenever steps are removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Generation {
    pub(super) order: u64,
    pub(super) round: u32,
    pub(super) replaced: usize,
}

/// The meaning of a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// A step, with its position in [`Ledger::steps`].
    Step(usize),
    Value,
    Cleanup,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Ledger {
    pub(super) generation: Generation,
    /// The position in the order of submission from which tasks have not been examined.
    next_order: u64,
    /// The steps that no retry has replaced, oldest first, with the outcomes that decisions see.
    pub(super) steps: Vec<(TaskId, Option<TaskState>)>,
    /// The positions of the finished steps, in the order of their outcomes.
    pub(super) finished: Vec<usize>,
    /// The positions of the other steps, ascending.
    pub(super) open: Vec<usize>,
    /// The position of the first finished step whose result was discarded.
    pub(super) lost: Option<usize>,
    /// The tasks of the decisions and cleanups, oldest first.
    pub(super) others: Vec<TaskId>,
    /// The tasks that a retry has removed from the history, and that may still be running.
    pub(super) removed: Vec<TaskId>,
    pub(super) registrations: Vec<Registration>,
    pub(super) roles: BTreeMap<Box<str>, Role>,
    pub(super) cleanup_count: usize,
    /// The size of the history, and the part of it that the registrations have, in bytes.
    pub(super) bytes: usize,
    registered_bytes: usize,
}

impl Ledger {
    /// Adds the changes since the last call.
    pub(super) fn update(&mut self, engine: &Engine, run: &Task, record: &RunRecord) {
        let generation =
            Generation { order: run.history_order(), round: record.round, replaced: record.replaced.len() };
        if self.generation != generation {
            *self = Self { generation, ..Self::default() };
        }
        self.others.retain(|id| engine.db().get(*id).is_some());
        for task in engine.db().steps_from(run, self.next_order) {
            self.add_task(record, task);
        }
        self.removed.retain(|id| engine.db().get(*id).is_some_and(may_run));
        self.add_outcomes(engine, record);
        while let Some(registration) = engine.db().entry(Owner::Task(run.id()), &self.next_entry_name(record))
        {
            self.register(registration);
        }
    }

    /// Returns the name of the entry for the next registration.
    pub(super) fn next_entry_name(&self, record: &RunRecord) -> String {
        entry_name(record, self.registrations.len())
    }

    /// Returns the approximate size of the ledger in memory, in bytes.
    pub(super) const fn memory_bytes(&self) -> usize {
        2 * (self.steps.len() * ITEM_BYTES + self.registered_bytes)
    }

    fn add_task(&mut self, record: &RunRecord, task: &Task) {
        self.next_order = task.order() + 1;
        if record.replaced.binary_search(&task.order()).is_ok() {
            self.removed.push(task.id());
            return;
        }
        if task.is_cleanup() || task.is_decision() {
            self.others.push(task.id());
        } else if let Some(of) = task.step_of() {
            self.bytes += ITEM_BYTES + of.step.len() + task.spec.kind.len();
            self.roles.insert(of.step.as_str().into(), Role::Step(self.steps.len()));
            self.open.push(self.steps.len());
            self.steps.push((task.id(), None));
        }
    }

    fn add_outcomes(&mut self, engine: &Engine, record: &RunRecord) {
        let mut finished = Vec::new();
        self.open.retain(|position| {
            let task = self.steps.get(*position).and_then(|(id, _)| engine.db().get(*id));
            let end = task.and_then(|task| Some((task, outcome(record, task)?, *position)));
            finished.extend(end);
            end.is_none()
        });
        finished.sort_by_key(|(task, ..)| task.outcome_order());
        for (task, state, position) in finished {
            self.bytes += match (state, task.returned.as_deref()) {
                (TaskState::Succeeded, Some(Returned::Entry)) => {
                    engine.step_result(task.id()).ok().flatten().map_or(0, |result| result.len())
                }
                (TaskState::Succeeded, returned) => returned.map_or(0, Returned::bytes),
                _ => ERROR_BYTES,
            };
            self.lost =
                self.lost.or((state == TaskState::Succeeded && task.has_lost_result()).then_some(position));
            self.steps[position].1 = Some(state);
            self.finished.push(position);
        }
    }

    fn register(&mut self, new: Registration) {
        let values = new.values.iter().map(|(name, value)| (name, Role::Value, value.len()));
        let cleanups = new.cleanups.iter().map(|it| (&it.name, Role::Cleanup, it.task.payload.len()));
        for (name, role, content_bytes) in values.chain(cleanups) {
            self.roles.insert(name.as_str().into(), role);
            self.bytes += ITEM_BYTES + name.len() + content_bytes;
            self.registered_bytes += ITEM_BYTES + name.len() + content_bytes;
        }
        self.cleanup_count += new.cleanups.len();
        self.registrations.push(new);
    }
}

/// Returns the name of the entry for the registration with this number. A new leader may find the entries from before a restart.
pub(super) fn entry_name(record: &RunRecord, number: usize) -> String {
    match record.restarts() {
        0 => format!("{REGISTERED_ENTRIES}{number:06}"),
        restarts => format!("{REGISTERED_ENTRIES}{restarts}/{number:06}"),
    }
}

/// Returns true if a task is unfinished, or has an attempt that has not terminated.
fn may_run(task: &Task) -> bool {
    !task.state().is_final() || task.attempts.iter().any(|attempt| attempt.end.is_none())
}

/// Returns the outcome of a step that decisions see, if it has one.
fn outcome(record: &RunRecord, task: &Task) -> Option<TaskState> {
    let is_outdated = task.step_of().is_some_and(|of| of.round < record.round);
    if is_outdated && record.resumed.contains(&task.order()) {
        return None;
    }
    let is_latest = task.run.is_some() || record.revived.contains(&task.order());
    Some(if is_latest { task.state() } else { task.first_outcome() }).filter(|state| state.is_final())
}
