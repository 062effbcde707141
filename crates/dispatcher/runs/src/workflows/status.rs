//! The status of a workflow in task lists. Its cost depends on the workflow's open gates, and not on its history.

use placement::Need;
use proto::task::TaskState;
use proto::workflow::{WorkflowState, WorkflowStatus};
use serde::Deserialize;
use task_engine::Engine;
use task_store::{Database, Owner, Task};

use super::Obstacle;
use super::ledger::entry_name;
use crate::Runs;

/// The part of the first [`Registration`](proto::workflow::Registration) that a list needs.
#[derive(Deserialize)]
struct Versioned {
    version: Option<u32>,
}

/// The events that a workflow waits for.
struct Wait {
    description: String,
    until_ms: Option<u64>,
}

/// Returns the status of a task, or `None` if it is not a workflow.
pub fn workflow_status(runs: &Runs, engine: &Engine, run: &Task) -> Option<WorkflowStatus> {
    let (db, record) = (engine.db(), run.run.as_deref().filter(|_| run.spec.rules().workflow)?);
    let mut status = WorkflowStatus::default();
    let first: Option<Versioned> = db.entry(Owner::Task(run.id()), &entry_name(record, 0));
    status.version = first.and_then(|registration| registration.version);
    if !matches!(run.state(), TaskState::Running | TaskState::Cancelling) {
        return Some(status);
    }
    if db.is_suspended(run.id()) {
        status.state = Some(WorkflowState::Suspended);
    } else if let Some(wait) = current_wait(runs, db, run).or_else(|| version_wait(engine, run)) {
        status.state = Some(WorkflowState::Waiting);
        status.waiting_for = Some(wait.description);
        status.until_ms = wait.until_ms;
    } else {
        status.state = Some(WorkflowState::Running);
    }
    Some(status)
}

/// Returns the events that a workflow waits for, or `None` if it has a task that needs a worker.
fn current_wait(runs: &Runs, db: &Database, run: &Task) -> Option<Wait> {
    let is_passive = |task: &Task| task.gate().is_some() || task.is_child_workflow();
    let open: Option<Vec<_>> =
        db.unfinished_steps(run.id()).map(|id| db.peek(id).filter(|task| is_passive(task))).collect();
    let open = open?;
    if let Some((obstacle, _)) = runs.workflows.active.get(&run.id()).and_then(|it| it.parked.as_ref()) {
        let description = match obstacle {
            Obstacle::Quota(kind, _) => format!("the quota of kind {kind}"),
            Obstacle::Space(_) => "space in the task log".to_owned(),
        };
        return Some(Wait { description, until_ms: None });
    }
    // A signal or a message is named first, because an operator may have to send it.
    let event = |task: &Task| task.gate().and_then(proto::gate::event);
    let first = open.iter().min_by_key(|task| (event(task).is_none(), task.order()))?;
    let step = &first.step_of()?.step;
    let mut description = event(first).unwrap_or_else(|| match first.gate() {
        Some(_) => format!("sleep {step}"),
        None => format!("child workflow {step}"),
    });
    if open.len() > 1 {
        description.push_str(&format!(" and {} more", open.len() - 1));
    }
    let until_ms = first.gate().and_then(|gate| proto::gate::deadline_ms(gate, first.submitted_ms));
    Some(Wait { description, until_ms })
}

/// Returns the wait of a workflow whose workers are too old. Only one of its tasks is examined.
fn version_wait(engine: &Engine, run: &Task) -> Option<Wait> {
    let mut open = engine.db().unfinished_steps(run.id()).filter_map(|id| engine.db().peek(id));
    let task = open.find(|task| task.gate().is_none() && task.run.is_none())?;
    let need = (task.state() == TaskState::Queued && !task.is_cleanup()).then(|| Need::of(&task.spec))?;
    let (_, version) = engine.fleet().missing_version(&need)?;
    Some(Wait { description: format!("a worker with version {version}"), until_ms: None })
}
