//! The final state of a run, and its explanation.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jobs::{Mode, Run, StepId};
use ordered::OrderByKey as _;
use proto::level::names;
use proto::message::item_clause;
use proto::progress::Progress;
use proto::task::TaskState;
use proto::worker::INPUTS_BYTES_MAX;
use proto::{NodeId, TaskId};
use task_engine::{Annotation, Control, Engine, Now, cause_of};
use task_store::{RunRecord, Task};

use crate::duration::busy_ms;
use crate::inputs::job_result;
use crate::load::{record_of, restore, timeout_ms};
use crate::{Active, Runs};

/// Number of pending cleanups that a run's note names.
const CLEANUPS_NAMED: usize = 3;

/// The reason why a run finishes.
pub(crate) enum End {
    /// All steps have succeeded or were not needed.
    Complete,
    /// A step has failed, or the run was stopped.
    Incomplete,
    /// The run lacks nodes, for this reason.
    Rejected(String),
}

impl Runs {
    /// Finishes a run without unfinished tasks.
    pub(crate) fn finish_run(
        &mut self,
        engine: &mut Control<'_>,
        now: Now,
        id: TaskId,
        active: Active,
        end: End,
    ) {
        let Some(task) = engine.db().get(id) else { return };
        let record = record_of(task);
        // Steps can be purged before their run, so the duration has to be stored.
        let busy_ms = task.spec.origin.as_ref().and_then(|_| busy_ms(engine.db(), task));
        let left_in_effect = left_in_effect(active.runs());
        if left_in_effect.is_some() {
            self.leftovers.insert(id);
        }
        if record.left_in_effect != left_in_effect || record.busy_ms != busy_ms {
            engine.annotate(id, Annotation::Round(Box::new(RunRecord { busy_ms, left_in_effect, ..record })));
        }
        conclude(engine, now, id, active, end);
    }
}

/// Determines the final state and the note of a run, and applies them.
fn conclude(engine: &mut Control<'_>, now: Now, id: TaskId, active: Active, end: End) {
    let Some(task) = engine.db().get(id) else { return };
    let record = record_of(task);
    let ordinary_steps =
        |run: &Run| (0..run.job().steps.len()).filter(|step| !run.is_cleanup(*step)).collect();
    let (run, failure) = match earliest_failure(engine, &active, ordinary_steps) {
        Some((run, failure)) => (run, Some(failure)),
        None => (active.first(), None),
    };
    let obstacle = record.obstacle.as_ref().or(active.obstacle.as_ref().map(|(obstacle, _)| obstacle));
    let (mut state, mut note) = match task.state() {
        _ if matches!(end, End::Complete) => (TaskState::Succeeded, None),
        _ if let End::Rejected(reason) = end => (TaskState::Failed, Some(reason)),
        _ if let Some(reason) = &record.interruption => (TaskState::Failed, Some(reason.clone())),
        TaskState::Cancelling if record.is_timed_out => {
            let timeout = Duration::from_millis(timeout_ms(task, run.job()).unwrap_or(0));
            let step = failure
                .and_then(Task::step_of)
                .map_or_else(String::new, |of| format!(" at step {}", of.step));
            (
                TaskState::TimedOut,
                Some(format!("the run exceeded its timeout of {}{step}", text::span(timeout))),
            )
        }
        _ if let Some(obstacle) = obstacle => {
            (TaskState::Failed, Some(format!("cannot create the next step: {obstacle}")))
        }
        TaskState::Cancelling => (TaskState::Cancelled, None),
        _ => (TaskState::Failed, failure.map(|failure| failure_note(run, failure))),
    };
    let cleanup_failure = earliest_failure(engine, &active, |run| run.pending_cleanups().collect());
    let cleanup_failure = cleanup_failure.map(|(_, failure)| failure);
    if let Some(pending) = cleanup_note(engine, &active) {
        let was_requested =
            record.skips_cleanup && cleanup_failure.is_none_or(|it| !it.first_outcome().is_failure());
        if state == TaskState::Cancelled && !was_requested {
            // Only failures trigger notifications and are listed as needing attention.
            (state, note) = (TaskState::Failed, Some("the run had been cancelled".to_owned()));
        }
        note = Some(note.map_or_else(|| pending.clone(), |note| format!("{pending}; {note}")));
    }
    let note = note
        .into_iter()
        .chain(node_notes(engine, now, &active, &record, state))
        .reduce(|all, next| format!("{all}; {next}"));
    let result = (state == TaskState::Succeeded).then(|| final_result(engine, task, &active, &record));
    let tail =
        cleanup_failure.into_iter().chain(failure).find_map(|failure| engine.output_tail(failure.id()));
    let line = cleanup_failure.into_iter().chain(failure).find_map(|task| {
        let line = task.output_line()?;
        // After a failed cleanup, the note describes several steps.
        let step = task.step_of().filter(|_| cleanup_failure.is_some());
        Some(step.map_or_else(|| line.to_owned(), |of| format!("[{}] {line}", of.step)))
    });
    if let Some(line) = line.filter(|_| state.is_failure()) {
        engine.annotate(id, Annotation::OutputLine(line));
    }
    if let Some(tail) = tail.filter(|_| state.is_failure()) {
        engine.annotate(id, Annotation::Output(tail));
    }
    if let Some(result) = result {
        engine.annotate(id, Annotation::Result(result));
    }
    engine.annotate(id, Annotation::Progress(Progress::default()));
    engine.finish_run(now, active.claim, state, note.as_deref());
}

/// Describes the progress of a run that has stopped between its nodes, its skipped nodes, and the loss of its workspace's node.
fn node_notes(
    engine: &Engine,
    now: Now,
    active: &Active,
    record: &RunRecord,
    state: TaskState,
) -> impl Iterator<Item = String> + use<> {
    let (job, (succeeded, _, all)) = (active.job(), active.visits.counts());
    let progress =
        (all > 0 && state != TaskState::Succeeded).then(|| format!("{succeeded} of {all} nodes succeeded"));
    let failed: Vec<_> = active.runs().filter(|run| run.has_failed()).filter_map(Run::for_node).collect();
    let failed =
        (failed.len() > 1 && state == TaskState::Failed).then(|| format!("{} have failed", names(failed)));
    let is_lost = |node: &&NodeId| engine.node_problem(now, node, &[], false).is_some();
    let lost = record.node.as_ref().filter(|_| !job.node_by_node && state.is_failure()).filter(is_lost).map(|node| {
        format!("the workspace is on {node}: resume the run when that node is available, or use taskd job resume --start-over")
    });
    [progress, failed, active.visits.skip_note(record), lost].into_iter().flatten()
}

/// Returns the result of a successful run, or `None` if a part of it is not available or it is too large.
fn final_result(engine: &Engine, task: &Task, active: &Active, record: &RunRecord) -> Option<String> {
    let (run, visits) = (active.first(), &active.visits);
    let results = |id| job_result(engine, id);
    let result = if run.job().node_by_node {
        let mut children: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for child in engine.db().steps_of(task) {
            children.entry(child.step_of().and_then(|of| of.for_node.as_ref())).or_default().push(child);
        }
        let (lists, mut all, mut bytes) = (vec![None; run.job().steps.len()], Vec::new(), 0);
        for node in visits.nodes().iter().filter(|node| visits.has_succeeded(node)) {
            // In a later round, the last success of each step counts.
            let later = RunRecord {
                round: u32::MAX,
                start_round: record.start_round,
                node: Some(node.clone()),
                ..RunRecord::default()
            };
            let (own, new) = (
                children.remove(&Some(node)).unwrap_or_default(),
                Run::new(run.job().clone(), run.params().clone()),
            );
            let result =
                restore(engine, own, new, (&later, &lists), Mode::Normal).final_result(&results).ok()?;
            bytes += result.len();
            all.push((node, Some(result).filter(|_| bytes <= INPUTS_BYTES_MAX)?));
        }
        jobs::result_by_node(all)
    } else {
        run.final_result(&results).ok()?
    };
    Some(jobs::with_skipped_nodes(result, &visits.skipped(record)))
}

/// Returns the earliest [`first_failure`] among the `steps` of all nodes, with the steps of its node.
fn earliest_failure<'a>(
    engine: &'a Engine,
    active: &'a Active,
    steps: impl Fn(&Run) -> Vec<StepId>,
) -> Option<(&'a Run, &'a Task)> {
    let failures = active.runs().filter_map(|run| Some((run, first_failure(engine, run, steps(run))?)));
    failures.min_by_key(|(_, task)| (!task.first_outcome().is_failure(), task.finished_ms))
}

/// Returns the task whose failure came first, or else the first cancelled one. Within its step, a task that ran takes
/// precedence, so that an absent node does not hide the error and the output of another.
fn first_failure<'a>(
    engine: &'a Engine,
    run: &Run,
    steps: impl IntoIterator<Item = StepId>,
) -> Option<&'a Task> {
    let failed =
        steps.into_iter().filter(|step| run.failures(*step) > 0).flat_map(|step| run.failed_tasks(step));
    let failed = failed.filter_map(|id| engine.db().get(id));
    let mut failed: Vec<_> = failed.collect();
    failed.order_by_key(|task| (!task.first_outcome().is_failure(), task.finished_ms, task.order()));
    let (first, step) = (*failed.first()?, |task: &'a Task| task.step_of().map(|of| &of.step));
    let ran = |task: &&'a Task| {
        step(task) == step(first) && task.first_outcome().is_failure() && !task.has_not_run()
    };
    Some(failed.into_iter().find(ran).unwrap_or(first))
}

/// Describes why the task of a step counts as unsuccessful.
pub(crate) fn step_failure(task: &Task) -> String {
    if task.state() == TaskState::Succeeded && task.first_outcome() != TaskState::Succeeded {
        format!(
            "the task reported success only after it had become {}; retry the run to continue",
            task.first_outcome()
        )
    } else {
        cause_of(task)
    }
}

fn failure_note(run: &Run, failure: &Task) -> String {
    let Some(of) = failure.step_of() else { return step_failure(failure) };
    let counts = run.step_id(&of.step).map(|step| (run.counts(step).succeeded, run.total(step).unwrap_or(0)));
    let (succeeded, total) = counts.unwrap_or_default();
    let what = if of.job.is_some() { format!("step {}", of.step) } else { "the task".to_owned() };
    let has_items = run.step_id(&of.step).is_some_and(|step| run.job().steps[step].for_each.is_some());
    let item =
        |index| item_clause(index, run.step_id(&of.step).and_then(|step| run.item(step, index)).as_deref());
    let place = match (of.for_node.as_ref().or(of.node.as_ref()), of.index) {
        (Some(node), None) => format!(" on {node}"),
        (Some(node), Some(_)) if !has_items => format!(" on {node} ({succeeded} of {total} nodes succeeded)"),
        (Some(node), Some(index)) if of.for_node.is_some() => format!(" on {node}{}", item(index)),
        (_, Some(index)) => format!("{} ({succeeded} of {total} items succeeded)", item(index)),
        (None, None) => String::new(),
    };
    format!("{what} failed{place}: {}", step_failure(failure))
}

/// Names the setups that remain in effect, and the reasons. Returns `None` if there are none.
fn cleanup_note(engine: &Engine, active: &Active) -> Option<String> {
    describe_pending(active.runs(), |run, id, setup, place| {
        let cause = match first_failure(engine, run, [id]) {
            Some(task) if task.first_outcome().is_failure() => format!("failed: {}", step_failure(task)),
            Some(_) => "was cancelled".to_owned(),
            None => "was skipped".to_owned(),
        };
        format!("step {setup} was not undone{place}, because cleanup {} {cause}", run.job().steps[id].name)
    })
}

/// Like [`cleanup_note`], without the reasons, which not every reader of the status may see.
pub(crate) fn left_in_effect<'a>(runs: impl Iterator<Item = &'a Run>) -> Option<String> {
    describe_pending(runs, |_, _, setup, place| format!("step {setup} in effect{place}"))
}

/// Joins the descriptions of the pending cleanups. `describe` receives each with the name and the place of its setup.
fn describe_pending<'a>(
    runs: impl Iterator<Item = &'a Run>,
    describe: impl Fn(&Run, StepId, &str, &str) -> String,
) -> Option<String> {
    let mut pending = runs.flat_map(|run| run.pending_cleanups().map(move |id| (run, id)));
    let named = pending.by_ref().take(CLEANUPS_NAMED).map(|(run, id)| {
        let step = &run.job().steps[id];
        let nodes: BTreeSet<_> = run.not_undone(id).flatten().collect();
        let place = match (step.for_each.is_some(), nodes.is_empty()) {
            (true, _) => format!(" for {}", text::plural(run.not_undone(id).count(), "item")),
            (false, false) => format!(" on {}", names(nodes)),
            (false, true) => String::new(),
        };
        describe(run, id, step.undoes.as_deref().unwrap_or_default(), &place)
    });
    let mut parts: Vec<_> = named.collect();
    let more = pending.count();
    parts.extend((more > 0).then(|| format!("{more} more cleanups are pending")));
    (!parts.is_empty()).then(|| parts.join("; "))
}
