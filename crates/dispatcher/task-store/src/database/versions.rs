//! The version of the code that has submitted a workflow.
//!
//! The SDKs put it at the beginning of the payload, which older nodes, relays and workers accept unchanged.

use proto::task::TaskSpec;
use proto::value::Reference;
use proto::{TaskId, arguments};

use super::Database;
use crate::{Owner, Task};

/// The name of the entry with the version of a payload that is stored outside the task's record.
const ENTRY: &str = "version";

impl Database {
    /// Retains the version of a workflow before its payload is moved out of `spec`.
    pub fn retain_version(&mut self, id: TaskId, spec: &TaskSpec) {
        match version_of(spec) {
            Some(version) => self.put_entry(Owner::Task(id), ENTRY, &version),
            None => _ = self.remove_entry(Owner::Task(id), ENTRY),
        }
    }

    /// Returns the lowest version of a workflow's code that understands its original arguments.
    pub fn submitted_version(&self, run: &Task) -> Option<u32> {
        if run.has_large_payload() { self.entry(Owner::Task(run.id()), ENTRY) } else { version_of(&run.spec) }
    }
}

fn version_of(spec: &TaskSpec) -> Option<u32> {
    stated_version(&spec.payload).filter(|_| spec.rules().workflow)
}

/// Returns the version that the payload of a workflow states, or that its reference repeats.
pub(super) fn stated_version(payload: &[u8]) -> Option<u32> {
    Reference::parse(payload)
        .map_or_else(|| arguments::stated_version(payload), |reference| reference.version)
}
