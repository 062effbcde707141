//! The references in the outcomes that workers report.

use proto::value::Reference;
use proto::worker::{TaskError, WorkerEnd, WorkerOutcome};
use task_store::{Database, Task, references_in};

use super::Values;

/// Returns true if storing an outcome of `task` would store a reference that is not accepted. `values` is
/// `None` if the leader has no storage.
pub(crate) fn is_stale(values: Option<&Values>, db: &Database, task: &Task, end: &WorkerEnd) -> bool {
    let is_stale = |reference: Reference| !values.is_some_and(|values| values.accepts(db, &reference));
    if end.outcome != WorkerOutcome::Succeeded || task.has_succeeded() {
        return false;
    }
    match end.decided.as_deref() {
        Some(Ok(decision)) if task.is_decision() => references_in(decision).any(is_stale),
        _ => end.result.as_ref().and_then(Reference::parse).is_some_and(is_stale),
    }
}

/// Turns an outcome with a stale reference into a failure, for a worker that cannot upload the value.
pub(crate) fn fail(task: &Task, end: &mut WorkerEnd) {
    let mut error = TaskError::default();
    "the worker returned a reference to an unknown large value, and has not declared that it transfers values"
        .clone_into(&mut error.message);
    end.outcome = WorkerOutcome::Failed;
    end.error = Some(error);
    end.snoozed = false;
    // A failed decision suspends its workflow.
    end.permanent = !task.is_decision();
}
