//! Forced retries of suspended workflows, which remove recorded steps that the code cannot replay.
//!
//! The workflow keeps running, so no cleanup starts. Such a retry stores the record of the next round. That
//! makes the pending decision obsolete and invalidates all cursors, and [`plan`](super::plan::plan) then stops
//! the obsolete tasks under any leader.

use std::collections::BTreeSet;

use proto::api::{ApiError, ApiErrorKind};
use proto::job::ResumePlan;
use proto::level::Feature;
use task_engine::Engine;
use task_store::{RunRecord, Task};

use super::ending::ending;
use super::history::History;
use super::races::Reopened;
use super::retry::{describe, forced_record, forced_steps};

/// Returns the plan, the record and the races of a round in which a running workflow repeats the steps in
/// `from`, and those that started after them.
///
/// # Errors
/// The workflow is not suspended, the cluster's level is too low, or a step cannot be repeated.
pub(super) fn next_round(
    engine: &Engine,
    history: &History<'_>,
    from: &[String],
) -> Result<(ResumePlan, RunRecord, Reopened), ApiError> {
    let id = history.run.id();
    let conflict =
        |reason| ApiError::new(ApiErrorKind::Conflict, format!("cannot retry workflow {id}: {reason}"));
    if !history.decider.is_some_and(Task::suspends_workflow) || ending(engine, history).is_some() {
        return Err(conflict(format!(
            "it is running and not suspended. Wait until it has finished or cancel it first; see taskd task \
             why {id}"
        )));
    }
    engine.require(Feature::SuspendedRetries)?;
    let steps = forced_steps(history, BTreeSet::new(), from)?;
    // A cancellation would run the child's cleanups, and their failures would reach no parent.
    if let Some(child) = steps.iter().find(|step| step.task.run.is_some() && step.outcome.is_none()) {
        return Err(conflict(format!(
            "the retry would repeat its child {}, which has not finished. Wait for the child, or cancel it with \
             taskd task cancel {}",
            child.name,
            child.task.id()
        )));
    }
    // The workflow's timeout keeps counting from its start.
    let mut record =
        RunRecord { started_ms: history.record.started_ms, ..forced_record(history.record, &steps) };
    // The arguments of a later child may derive from a repeated result, so it starts anew instead of resuming.
    for step in &steps {
        let order = step.task.order();
        let must_resume = from.iter().any(|name| name == step.name) || step.failed_cleanups().is_some();
        if !must_resume && record.resumed.contains(&order) {
            record.resumed.retain(|resumed| *resumed != order);
            record.replaced.push(order);
        }
    }
    record.replaced.sort_unstable();
    Ok((describe(history, &steps, true), record, Reopened::new(history, &steps, from)))
}
