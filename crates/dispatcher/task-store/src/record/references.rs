//! The positions in records and entries at which a text is a reference to a large value.
//!
//! **Invariant:** the leader verifies every reference before it stores one at these positions. Anywhere else,
//! such as in the result of a command or in a signal, a text of that form is plain text.

use proto::task::TaskSpec;
use proto::value::{self, MARKER, Reference};
use proto::workflow::{Cleanup, Continuation, Decision, Registration};

use super::{Returned, Task};

/// The name of a decision's entry that contains its result, if that is too large for the record.
pub const DECISION_ENTRY: &str = "decision";

/// The name prefix of the entries with a step's large payload, and with the payload of a restart.
pub const PAYLOAD_ENTRIES: &str = "payload/";

/// The name prefix of a workflow's entries that each contain the [`Registration`] of one decision.
pub const REGISTERED_ENTRIES: &str = "registered/";

/// The name suffix of the one of the [`REGISTERED_ENTRIES`] that has the cleanups of a workflow's
/// predecessor.
pub const INHERITED_ENTRY: &str = "/inherited";

impl Task {
    /// Returns the reference that replaces the submitted payload.
    pub fn payload_reference(&self) -> Option<Reference> {
        value::of_payload(&self.spec, &self.spec.payload)
    }

    /// Returns the reference that replaces the result.
    pub fn result_reference(&self) -> Option<Reference> {
        let Returned::Result(text) = self.returned.as_deref()? else { return None };
        Reference::parse(text.as_bytes()).filter(|_| self.is_for_worker())
    }

    /// Returns the size of the payload that counts toward a quota, in bytes.
    pub fn quota_bytes(&self) -> u64 {
        self.payload_reference().map_or_else(|| self.payload_bytes(), |reference| reference.bytes)
    }

    /// Prepares the payload or result for an SDK. Plain text that has the form of a reference becomes a JSON
    /// string.
    pub fn text_for_sdk(&self, text: String) -> String {
        // A reference has no character that needs escaping.
        if !self.is_for_worker() && Reference::parse(&text).is_some() { format!("\"{text}\"") } else { text }
    }

    /// Returns all references in the task's record.
    pub(crate) fn references(&self) -> Vec<Reference> {
        let mut found = match self.returned.as_deref() {
            Some(Returned::Decision(decision)) => references_in(decision).collect(),
            _ => Vec::from_iter(self.result_reference()),
        };
        found.extend(self.payload_reference());
        found
    }
}

/// Returns the size of a new task's payload that counts toward a quota, in bytes.
pub fn quota_bytes(spec: &TaskSpec) -> u64 {
    value::of_payload(spec, &spec.payload).map_or(spec.payload.len() as u64, |reference| reference.bytes)
}

/// Returns the references in the steps, the cleanups, the result and the restart of a decision.
pub fn references_in(decision: &Decision) -> impl Iterator<Item = Reference> {
    let result = match &decision.then {
        Continuation::Succeed(result) => result.as_ref(),
        Continuation::Any(_) | Continuation::All(_) | Continuation::Fail(..) => None,
    };
    let texts = result.into_iter().chain(decision.restart.iter().map(|successor| &successor.payload));
    let payloads = decision.tasks().filter_map(|(_, task)| value::of_payload(task, &task.payload));
    payloads.chain(texts.filter_map(Reference::parse))
}

/// Returns true if a task's entry with this name can contain references.
pub(crate) fn may_have_references(name: &str) -> bool {
    name == DECISION_ENTRY || name.starts_with(PAYLOAD_ENTRIES) || name.starts_with(REGISTERED_ENTRIES)
}

/// Returns the references in an encoded entry that [may have some](may_have_references).
pub(crate) fn references_in_entry(name: &str, encoded: &[u8]) -> Vec<Reference> {
    let of_cleanups = |cleanups: Vec<Cleanup>| {
        cleanups.iter().filter_map(|it| value::of_payload(&it.task, &it.task.payload)).collect()
    };
    let found = if name.starts_with(PAYLOAD_ENTRIES) {
        msgpack::from_slice::<String>(encoded).map(|text| Vec::from_iter(Reference::parse(text)))
    } else if !has_marker(encoded) {
        return Vec::new();
    } else if name == DECISION_ENTRY {
        msgpack::from_slice::<Decision>(encoded).map(|decision| references_in(&decision).collect())
    } else if name.ends_with(INHERITED_ENTRY) {
        msgpack::from_slice(encoded).map(of_cleanups)
    } else {
        msgpack::from_slice::<Registration>(encoded).map(|registration| of_cleanups(registration.cleanups))
    };
    // No task can receive the content of an entry that cannot be decoded.
    found.unwrap_or_default()
}

fn has_marker(bytes: &[u8]) -> bool {
    bytes.windows(MARKER.len()).any(|window| window == MARKER.as_bytes())
}
