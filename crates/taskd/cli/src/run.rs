//! Runs of jobs and tasks on all nodes: reading their steps, for `taskd job` and `taskd task`.

pub(super) mod describe;
pub(super) mod logs;
pub(super) mod wait;

use std::time::Duration;

use client::{CallError, Client, JobCalls as _};
use ordered::OrderByKey as _;
use proto::job::{RunQuery, RunView, StepState, StepTask, StepView};
use proto::task::TaskView;

use super::failure::Failure;
use super::outage::retrying;
use crate::exit::Exit;

/// Interval at which a waiting command reads a run.
const POLL: Duration = Duration::from_millis(500);
/// Additional interval for each step. It bounds the leader's work per second for a large job.
const POLL_PER_STEP: Duration = Duration::from_millis(5);

/// Returns a run with all nodes of its all-nodes steps. If `only` names a step, returns just that step, with all of its tasks.
pub(super) async fn read(client: &Client, id: &str, only: Option<&str>) -> Result<RunView, CallError> {
    let mut run = client.run(id, RunQuery::default()).await?;
    let id = run.task.id.to_string();
    run.steps.retain(|step| only.is_none_or(|name| name == step.step.name));
    for step in run.steps.iter_mut().filter(|step| only.is_some() || step.step.all_nodes) {
        step.tasks = tasks(client, &id, step).await?;
    }
    Ok(run)
}

/// Returns all tasks of a step, in the order of their items.
async fn tasks(client: &Client, run: &str, step: &StepView) -> Result<Vec<StepTask>, CallError> {
    if step.tasks.len() >= created(step) as usize {
        let mut tasks = step.tasks.clone();
        tasks.order_by_key(|task| task.index);
        return Ok(tasks);
    }
    let (mut tasks, mut offset) = (Vec::new(), 0);
    // The items of a cleanup are those of its setup that have started, so their indices can exceed their number.
    while tasks.len() < step.total as usize {
        let page = client
            .run(run, RunQuery { step: Some(step.step.name.clone()), offset, omits_steps: false })
            .await?;
        let page = page.steps.into_iter().find(|other| other.step.name == step.step.name);
        let page = page.map(|step| step.tasks).unwrap_or_default();
        let Some(last) = page.last().filter(|last| last.index >= offset) else { break };
        offset = last.index.saturating_add(1);
        tasks.extend(page);
    }
    Ok(tasks)
}

/// Waits until a run should be read again: until it finishes, or for the polling interval. This also protects it from retention.
async fn pause(client: &Client, run: &RunView) -> Result<(), CallError> {
    let interval = POLL + POLL_PER_STEP * u32::try_from(run.steps.len()).unwrap_or(0);
    retrying(|| client.watch(vec![(run.task.id, u64::MAX)], interval)).await.map(drop)
}

/// Checks that the run has a step with this name.
///
/// # Errors
/// The step does not exist. The message suggests existing ones.
pub(super) fn check_step(run: &RunView, name: &str) -> Result<(), Failure> {
    const NAMES_CHARS_MAX: usize = 200;
    let names: Vec<_> = run.steps.iter().map(|step| step.step.name.as_str()).collect();
    if names.contains(&name) {
        return Ok(());
    }
    let names = super::output::shorten(&super::output::clean(&names.join(", ")), NAMES_CHARS_MAX);
    Err(Failure::new(Exit::NotFound, format!("run {} has no step {name:?}; its steps: {names}", run.task.id)))
}

/// Returns true for a task that runs on all nodes, and false for a run of a job.
pub(super) fn is_all_nodes(task: &TaskView) -> bool {
    task.spec.rules().fan_out.is_some_and(|fan_out| fan_out.all_nodes) && proto::job::is_run(&task.spec)
}

/// Returns the number of tasks that a step has created.
fn created(step: &StepView) -> u32 {
    step.running.saturating_add(step.succeeded).saturating_add(step.failed)
}

fn is_finished(step: &StepView) -> bool {
    !matches!(step.state, StepState::Pending | StepState::Running)
}

fn fans_out(step: &StepView) -> bool {
    step.step.for_each || step.step.all_nodes
}

/// Returns the name of a step's task within its run: `copy`, `copy[3]` or `copy@n1`, or only `n1` for a task on all nodes.
fn label(run: &RunView, step: &StepView, task: &StepTask) -> String {
    match &task.node {
        Some(node) if step.step.all_nodes => node_label(run, step, node),
        _ if fans_out(step) => format!("{}[{}]", step.step.name, task.index),
        _ => step.step.name.clone(),
    }
}

fn node_label(run: &RunView, step: &StepView, node: &proto::NodeId) -> String {
    if is_all_nodes(&run.task) { node.to_string() } else { format!("{}@{node}", step.step.name) }
}
