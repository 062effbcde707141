//! The final state of a run, and its explanation.

use std::collections::BTreeSet;
use std::time::Duration;

use jobs::{Run, StepId};
use proto::TaskId;
use proto::level::names;
use proto::progress::Progress;
use proto::task::TaskState;
use task_engine::{Annotation, Control, Engine, Now, why_finished};
use task_store::Task;

use crate::Active;
use crate::load::timeout_ms;

/// Number of pending cleanups that a run's note names.
const CLEANUPS_NAMED: usize = 3;

/// Finishes a run without unfinished tasks. `is_complete` tells that it has succeeded.
pub(crate) fn finish_run(engine: &mut Control<'_>, now: Now, id: TaskId, active: Active, is_complete: bool) {
    let Some(task) = engine.db().get(id) else { return };
    let (run, record) = (&active.run, task.run.as_deref().cloned().unwrap_or_default());
    let failure =
        first_failure(engine, run, (0..run.job().steps.len()).filter(|step| !run.is_cleanup(*step)));
    let obstacle = record.obstacle.as_ref().or(active.obstacle.as_ref().map(|(obstacle, _)| obstacle));
    let (mut state, mut note) = match task.state() {
        _ if is_complete => (TaskState::Succeeded, None),
        TaskState::Cancelling if record.is_timed_out => {
            let timeout = Duration::from_millis(timeout_ms(task, run.job()).unwrap_or(0));
            let step = failure
                .and_then(Task::step_of)
                .map_or_else(String::new, |of| format!(" at step {}", of.step));
            (
                TaskState::TimedOut,
                Some(format!("the run exceeded its timeout of {}{step}", text::seconds(timeout))),
            )
        }
        _ if let Some(obstacle) = obstacle => {
            (TaskState::Failed, Some(format!("cannot create the next step: {obstacle}")))
        }
        TaskState::Cancelling => (TaskState::Cancelled, None),
        _ => (TaskState::Failed, failure.map(|failure| failure_note(run, failure))),
    };
    let cleanup_failure = first_failure(engine, run, run.pending_cleanups());
    if let Some(pending) = cleanup_note(engine, run) {
        let was_requested =
            record.skips_cleanup && cleanup_failure.is_none_or(|it| !it.first_outcome().is_failure());
        if state == TaskState::Cancelled && !was_requested {
            // Only failures are notified, and listed as needing attention.
            (state, note) = (TaskState::Failed, Some("the run had been cancelled".to_owned()));
        }
        note = Some(note.map_or_else(|| pending.clone(), |note| format!("{pending}; {note}")));
    }
    let tail =
        cleanup_failure.into_iter().chain(failure).find_map(|failure| engine.output_tail(failure.id()));
    if let Some(tail) = tail.filter(|_| state.is_failure()) {
        engine.annotate(id, Annotation::Output(tail));
    }
    if state == TaskState::Succeeded {
        let result = run.final_result(&|id| engine.step_result(id));
        engine.annotate(id, Annotation::Result(result.ok()));
    }
    engine.annotate(id, Annotation::Progress(Progress::default()));
    engine.finish_run(now, active.claim, state, note.as_deref());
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
    failed.sort_by_key(|task| (!task.first_outcome().is_failure(), task.finished_ms, task.order()));
    let (first, step) = (*failed.first()?, |task: &'a Task| task.step_of().map(|of| &of.step));
    let ran = |task: &&'a Task| {
        step(task) == step(first) && task.first_outcome().is_failure() && !task.has_not_run()
    };
    Some(failed.into_iter().find(ran).unwrap_or(first))
}

/// Describes why the task of a step counts as unsuccessful.
pub(crate) fn step_failure(task: &Task) -> String {
    if task.state() == TaskState::Succeeded {
        format!(
            "the task reported success only after it had become {}; retry the run to continue",
            task.first_outcome()
        )
    } else {
        why_finished(task).0
    }
}

fn failure_note(run: &Run, failure: &Task) -> String {
    let Some(of) = failure.step_of() else { return step_failure(failure) };
    let counts = run.step_id(&of.step).map(|step| (run.counts(step).succeeded, run.total(step).unwrap_or(0)));
    let (succeeded, total) = counts.unwrap_or_default();
    let what = if of.job.is_some() { format!("step {}", of.step) } else { "the task".to_owned() };
    let has_items = run.step_id(&of.step).is_some_and(|step| run.job().steps[step].for_each.is_some());
    let place = match (&of.node, of.index) {
        (Some(node), None) => format!(" on {node}"),
        (Some(node), Some(_)) if !has_items => format!(" on {node} ({succeeded} of {total} nodes succeeded)"),
        (_, Some(index)) => format!(" for item {index} ({succeeded} of {total} items succeeded)"),
        (None, None) => String::new(),
    };
    format!("{what} failed{place}: {}", step_failure(failure))
}

/// Names the setups that remain in effect, and the reasons. Returns `None` if there are none.
fn cleanup_note(engine: &Engine, run: &Run) -> Option<String> {
    let describe = |id: StepId| {
        let step = &run.job().steps[id];
        let nodes: BTreeSet<_> = run.not_undone(id).flatten().collect();
        let place = match (step.for_each.is_some(), nodes.is_empty()) {
            (true, _) => format!(" for {}", text::plural(run.not_undone(id).count(), "item")),
            (false, false) => format!(" on {}", names(nodes)),
            (false, true) => String::new(),
        };
        let cause = match first_failure(engine, run, [id]) {
            Some(task) if task.first_outcome().is_failure() => format!("failed: {}", step_failure(task)),
            Some(_) => "was cancelled".to_owned(),
            None => "was skipped".to_owned(),
        };
        let setup = step.undoes.as_deref().unwrap_or_default();
        format!("step {setup} was not undone{place}, because cleanup {} {cause}", step.name)
    };
    let mut parts: Vec<_> = run.pending_cleanups().take(CLEANUPS_NAMED).map(describe).collect();
    let more = run.pending_cleanups().count() - parts.len();
    parts.extend((more > 0).then(|| format!("{more} more cleanups are pending")));
    (!parts.is_empty()).then(|| parts.join("; "))
}
