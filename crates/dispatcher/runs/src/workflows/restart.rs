//! Restarts, and the state that a successor inherits.

use proto::TaskId;
use proto::level::Feature;
use proto::workflow::{Cleanup, Successor};
use task_engine::Control;
use task_store::{INHERITED_ENTRY, Owner, REGISTERED_ENTRIES};

use super::history::History;
use super::signals;

/// A restart whose steps and cleanups have finished.
#[derive(Debug)]
pub(super) struct Restart {
    successor: Successor,
    /// The number of restarts, including this one.
    count: u32,
    version: Option<u32>,
    /// The cleanups for failures, in the order in which they run.
    cleanups: Vec<Cleanup>,
}

impl Restart {
    pub(super) fn new(history: &History<'_>, successor: Successor) -> Self {
        Self {
            successor,
            count: history.record.restarts().saturating_add(1),
            version: history.version_min(),
            cleanups: history.registered_cleanups().filter(|it| it.only_on_failure).cloned().collect(),
        }
    }

    /// Replaces the history of a workflow with that of its successor.
    pub(super) fn apply(self, engine: &mut Control<'_>, id: TaskId) {
        signals::carry_over(engine, id, &self.successor.read_signals);
        let names = engine.db().entry_suffixes(Owner::Task(id), REGISTERED_ENTRIES);
        for name in Vec::from_iter(names.map(|suffix| format!("{REGISTERED_ENTRIES}{suffix}"))) {
            engine.remove_entry(Owner::Task(id), &name);
        }
        if !self.cleanups.is_empty() && engine.has_feature(Feature::InheritedCleanups) {
            engine.put_entry(Owner::Task(id), &inherited_entry(self.count), &self.cleanups);
        }
        engine.restart_workflow(id, &self.successor.payload, self.version);
    }
}

/// Returns the name of the entry with the predecessor's cleanups, after this number of restarts.
pub(super) fn inherited_entry(restarts: u32) -> String {
    format!("{REGISTERED_ENTRIES}{restarts}{INHERITED_ENTRY}")
}
