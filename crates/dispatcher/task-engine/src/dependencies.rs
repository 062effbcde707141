//! Queries on the dependencies between tasks. They read only the records in the database.

pub(crate) mod cancelled;

use proto::TaskId;
use proto::api::{ApiError, ApiErrorCode, ApiErrorKind};
use proto::task::{Condition, Dependency, TaskState};
use task_store::{Database, Task};

/// Returns the first dependency that does not exist, or `None` if all exist.
pub(crate) fn unknown_dependency(db: &Database, after: &[Dependency]) -> Option<TaskId> {
    after.iter().map(|dependency| dependency.task).find(|id| db.state_of(*id).is_none())
}

/// Returns the unfinished dependencies among `after`.
///
/// # Errors
/// A finished dependency does not meet its condition. The error is the note for the cancelled task.
pub(crate) fn pending_dependencies(db: &Database, after: &[Dependency]) -> Result<Vec<Dependency>, String> {
    let pending = after.iter().filter_map(|dependency| match db.state_of(dependency.task) {
        Some(state) if !state.is_final() => Some(Ok(*dependency)),
        end => (!is_met(*dependency, end)).then(|| Err(unmet(*dependency, end))),
    });
    pending.collect()
}

/// Returns true if a queued task was released by the failure of a dependency that has been retried since, and
/// has not failed again. A task that has started before, or that was itself retried, is examined only if it
/// is a callback.
pub(crate) fn is_released_by_old_result(db: &Database, task: &Task) -> bool {
    let outdated = |dependency: &Dependency| {
        dependency.on != Condition::Success
            && db.state_of(dependency.task).is_some_and(|state| !dependency.on.is_met_by(state))
    };
    task.spec.rules().after.iter().any(outdated)
        && (task.attempt_count == 0 && !task.was_retried() || failed_task_of(db, task).is_some())
}

/// Returns the failed task for which `task` is the callback.
pub fn failed_task_of<'a>(db: &'a Database, task: &Task) -> Option<&'a Task> {
    let [Dependency { task: failed, on: Condition::Failure }] = task.spec.rules().after[..] else {
        return None;
    };
    db.get(failed).filter(|failed| {
        failed.spec.rules().on_failure_kind.as_deref() == Some(&task.spec.kind)
            && failed.spec.owner == task.spec.owner
            && task.spec.payload.is_empty()
            && task.body.is_none()
    })
}

pub(crate) fn unfinished_dependencies(db: &Database, task: &Task) -> Vec<Dependency> {
    let open = |it: &&Dependency| db.get(it.task).is_some_and(|task| !task.state().is_final());
    task.spec.rules().after.iter().filter(open).copied().collect()
}

/// Returns the first dependency whose result does not allow the finished `task` to run again.
pub fn unmet_dependency(db: &Database, task: &Task) -> Option<Dependency> {
    task.spec.rules().after.iter().copied().find(|dependency| is_unmet(db, task, *dependency))
}

fn is_unmet(db: &Database, task: &Task, dependency: Dependency) -> bool {
    match db.state_of(dependency.task) {
        Some(state) => state.is_final() && !dependency.on.is_met_by(state),
        // Not even the final state is retained.
        None => match dependency.on {
            Condition::Always => false,
            // A success is permanent, so the condition still holds unless the task finished while it was
            // blocked.
            Condition::Success => task.ended_while_blocked(),
            // A failure may have been retried with success since.
            Condition::Failure => true,
        },
    }
}

/// Returns the error for a retry that `dependency` does not allow.
pub(crate) fn rejection(db: &Database, task: &Task, dependency: Dependency) -> ApiError {
    let Dependency { task: other, on } = dependency;
    let known = db.get(other);
    let name = known.and_then(|it| it.spec.name.as_ref()).map(|name| format!(" ({name})"));
    let result = match db.state_of(other) {
        Some(state) => format!("that task's state is {state}"),
        None => "that task's result is no longer retained".to_owned(),
    };
    let advice = match known.filter(|_| on == Condition::Success) {
        Some(known) => format!(
            "Retry the dependency first (taskd task retry --with-dependents {}), or use",
            db.root_cause(known).unwrap_or(known).id()
        ),
        None => "Use".to_owned(),
    };
    let message = format!(
        "task {} may run only if task {other}{} {on}, but {result}. {advice} \
         --ignore-dependencies to run it anyway",
        task.id(),
        name.unwrap_or_default(),
    );
    ApiError { code: Some(ApiErrorCode::UnmetDependency), ..ApiError::new(ApiErrorKind::Conflict, message) }
}

/// Returns a purged input of a task that has lost its result. Repeating the task would turn its success into
/// a failure.
pub(crate) fn purged_input(db: &Database, task: &Task) -> Option<TaskId> {
    let inputs = task.has_lost_result().then(|| db.inputs(task))??;
    inputs.into_iter().find(|input| db.get(*input).is_none())
}

/// Returns a purged dependency that is not known to have succeeded, which a later page of the archive may
/// therefore restore.
pub fn restorable_dependency(db: &Database, task: &Task) -> Option<TaskId> {
    let mut purged = task.spec.rules().after.iter().filter(|it| db.get(it.task).is_none());
    let found = purged.find(|it| match db.state_of(it.task) {
        Some(state) => state != TaskState::Succeeded,
        None => it.on != Condition::Success || task.ended_while_blocked(),
    });
    found.map(|it| it.task)
}

pub(crate) fn is_met(dependency: Dependency, end: Option<TaskState>) -> bool {
    match end {
        Some(end) => dependency.on.is_met_by(end),
        // The task has finished and been purged, so its result is not known.
        None => dependency.on == Condition::Always,
    }
}

pub(crate) fn unmet(dependency: Dependency, end: Option<TaskState>) -> String {
    let Dependency { task, on } = dependency;
    let result = match end {
        Some(TaskState::Succeeded) => "succeeded".to_owned(),
        Some(TaskState::Failed) => "failed".to_owned(),
        Some(end) => format!("finished in state {end}"),
        None => "was purged and its result is unknown".to_owned(),
    };
    if on == Condition::Success {
        format!("dependency {task} {result}")
    } else {
        format!("dependency {task} {result}; this task runs only if the dependency {on}")
    }
}
