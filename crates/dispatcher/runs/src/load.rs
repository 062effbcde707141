//! Rebuilds the state of a run from its definition and from the tasks that it has created.

use std::collections::BTreeSet;

use jobs::{Mode, Outcome, Run, StepId};
use proto::api::{ApiError, ApiErrorKind};
use proto::job::Job;
use proto::task::{AttemptEnd, TaskState};
use proto::{NodeId, TaskId};
use task_engine::{Definition, Engine};
use task_store::{Owner, RunRecord, Task};

use crate::active::NodeRun;
use crate::inputs::job_result;
use crate::nodes::nodes_entry;

/// The stored list of nodes of each step, if it has one.
pub(crate) type NodeLists = Vec<Option<Vec<NodeId>>>;

/// Returns the steps that a run may start in its current state. `record` is the [part](RunRecord::split) for one node.
pub(crate) fn mode(task: &Task, record: &RunRecord) -> Mode {
    if task.state().is_final() || record.skips_cleanup {
        Mode::Abandoned
    } else if task.state() == TaskState::Cancelling || record.cleans_up.is_some() || record.rolls_back {
        Mode::Cleanup
    } else {
        Mode::Normal
    }
}

pub(crate) fn record_of(task: &Task) -> RunRecord {
    task.run.as_deref().cloned().unwrap_or_default()
}

/// Returns the current state of a run for each of its [nodes](RunRecord::nodes).
pub(crate) fn load_runs(engine: &Engine, task: &Task) -> Vec<Run> {
    record_of(task).split().iter().map(|part| load_as(engine, task, part, mode(task, part))).collect()
}

/// Like [`load_runs`], with the state that only an active run needs.
pub(crate) fn load_nodes(engine: &Engine, task: &Task) -> Vec<NodeRun> {
    load_runs(engine, task).into_iter().map(|run| NodeRun::new(engine, run)).collect()
}

/// Returns the state of a run for the only node of `record`.
pub(crate) fn load_as(engine: &Engine, task: &Task, record: &RunRecord, mode: Mode) -> Run {
    let run = if task.spec.rules().job.is_some() {
        // A run has no definition only if it has failed for that reason.
        let Definition { job, params } = Definition::of(engine.db(), task.id()).unwrap_or_default();
        Run::new(job, params)
    } else {
        Run::on_all_nodes(&task.spec)
    };
    let lists = node_lists(engine, task.id(), record, run.job().steps.len());
    restore(engine, engine.db().steps_of(task), run, (record, &lists), mode)
}

pub(crate) fn node_lists(engine: &Engine, run: TaskId, record: &RunRecord, steps: usize) -> NodeLists {
    (0..steps).map(|step| engine.db().entry(Owner::Task(run), &nodes_entry(record, step))).collect()
}

/// Adds the tasks among `children` that still count to a new `run`.
pub(crate) fn restore<'a>(
    engine: &Engine,
    children: impl IntoIterator<Item = &'a Task>,
    run: Run,
    (record, lists): (&RunRecord, &NodeLists),
    mode: Mode,
) -> Run {
    let mut run = run.on_node(record.node.clone()).rolling_back(record.rolls_back);
    let steps = &run.job().steps;
    let consumers = steps.iter().filter(|step| step.undoes.is_none());
    let needed: BTreeSet<_> = consumers.flat_map(|step| &step.after).map(|it| &it.step).collect();
    let tasks = children.into_iter().filter_map(|child| {
        let of = child.step_of()?;
        let step = run.step_of(of).filter(|step| of.round >= record.valid_from(*step))?;
        let is_cleanup = run.is_cleanup(step);
        let is_current = of.round == record.cleans_up.filter(|_| !is_cleanup).unwrap_or(record.round);
        let first = first_outcome(child);
        let outcome = if is_current || run.allows(step, first) {
            first
        } else {
            let is_usable = is_cleanup || !(child.has_lost_result() && needed.contains(&of.step));
            (child.state() == TaskState::Succeeded && is_usable).then(|| outcome(child, child.state()))?
        };
        // Nodes may have been removed from the list since an earlier round. A cleanup uses the list of its setup.
        let index = match of.index {
            Some(_) if is_on_all_nodes(&run, step) => {
                let owner = steps[step].undoes.as_deref().map_or(Some(step), |setup| run.step_id(setup))?;
                Some(lists[owner].as_ref()?.iter().position(|it| Some(it) == of.node.as_ref())? as u32)
            }
            index => index,
        };
        Some((step, index, child.id(), outcome))
    });
    run.restore(mode, tasks.collect::<Vec<_>>());
    // A step that cannot be prepared from the log remains ready.
    let (mut tried, mut from) = (BTreeSet::new(), 0);
    while let Some(step) = run.next_ready(from) {
        from = step + 1;
        if tried.insert(step) && prepare_stored(engine, &mut run, step, lists[step].clone()) {
            from = 0;
        }
    }
    run.forget_results();
    run
}

/// Prepares a ready step without selecting nodes, or finishes it if that fails and it may not start. Returns false if the step
/// remains ready.
pub(crate) fn prepare_stored(
    engine: &Engine,
    run: &mut Run,
    step: StepId,
    nodes: Option<Vec<NodeId>>,
) -> bool {
    if run.is_cleanup(step) {
        run.prepare_cleanup(step, &|id| place_of_start(engine.db().get(id)?));
        return true;
    }
    let results = |id| job_result(engine, id);
    let is_prepared = run.select(step, &results).is_ok_and(|is_selected| {
        !is_selected
            || nodes.is_some() == is_on_all_nodes(run, step) && run.prepare(step, nodes, &results).is_ok()
    });
    if !is_prepared && !run.may_start(step) {
        run.give_up(step);
        return true;
    }
    is_prepared
}

pub(crate) fn is_on_all_nodes(run: &Run, step: StepId) -> bool {
    run.job().steps[step].task.rules().fan_out.is_some_and(|it| it.all_nodes)
}

/// Returns `None` if the task has certainly never started. Otherwise returns its node, unless it has run on a worker.
pub(crate) fn place_of_start(task: &Task) -> Option<Option<NodeId>> {
    // A full log trims the attempts, but not the counters.
    (task.starts().next().is_some() || task.failed > 0 || task.lost > 0).then(|| {
        let started =
            task.attempts.iter().rfind(|it| !task.never_started(it.number)).map(|it| it.node.clone());
        task.step_of().and_then(|of| of.node.clone()).or(started).filter(|_| !task.is_for_worker())
    })
}

/// Returns the outcome on which a run acts; see [`Task::first_outcome`].
pub(crate) fn first_outcome(task: &Task) -> Outcome {
    outcome(task, task.first_outcome())
}

fn outcome(task: &Task, state: TaskState) -> Outcome {
    let is_prevented = task.note.is_some()
        || task.attempts.last().is_some_and(|attempt| match attempt.end {
            Some(AttemptEnd::Lost { .. }) => true,
            Some(AttemptEnd::Refused { .. }) => attempt.started_ms.is_none(),
            _ => false,
        });
    Outcome { state, exit_code: task.exit_code(state), is_prevented }
}

/// Returns the step with this name, or an error that suggests another.
pub(crate) fn find_step(run: &Run, id: TaskId, name: &str) -> Result<StepId, ApiError> {
    run.step_id(name).ok_or_else(|| {
        let near = text::nearest(name, run.job().steps.iter().map(|step| step.name.as_str()));
        let hint = near.map_or_else(String::new, |near| format!("; did you mean {near}?"));
        ApiError::new(
            ApiErrorKind::NotFound,
            format!("run {id} has no step {:?}{hint}", text::excerpt(name, 64)),
        )
    })
}

/// Returns the timeout of a whole run, in milliseconds. The timeout of a task on all nodes applies to each node instead.
pub(crate) fn timeout_ms(task: &Task, job: &Job) -> Option<u64> {
    let own = task.spec.run_timeout_ms.filter(|_| task.spec.rules().job.is_some());
    own.into_iter().chain(job.timeout_ms).min()
}
