//! Runs that wait for a free slot or poll for a condition. Unlike a stall, such a wait is reported at once,
//! and does not affect the cluster's health.

use std::time::Duration;

use proto::hint::Hint;
use proto::schedule::ScheduleName;
use proto::task::TaskState;
use task_engine::{Engine, Now, need_of};
use task_store::Task;

/// Number of a schedule's oldest unfinished runs that are examined, besides the newest. It bounds the cost of
/// a list.
const RUNS_MAX: usize = 4;

/// Number of a run's unfinished steps that are examined.
const STEPS_MAX: usize = 16;

/// Describes the oldest run of a schedule that waits for a slot, or else polls, as one sentence with a hint.
pub(crate) fn wait_message(engine: &Engine, now: Now, name: &ScheduleName) -> Option<String> {
    let db = engine.db();
    if db.settings().paused().is_some() {
        return None;
    }
    let mut runs = db.unfinished_runs(name);
    let newest = runs.next_back();
    let tasks = Vec::from_iter(runs.take(RUNS_MAX).chain(newest).flat_map(|run| {
        let steps = db.unfinished_steps(run.id()).take(STEPS_MAX).filter_map(|id| db.get(id));
        std::iter::once(run).chain(steps)
    }));
    let Some(task) = tasks.iter().find(|task| lacks_only_a_slot(engine, now, task)) else {
        return tasks.into_iter().find_map(poll_message);
    };
    let subject = subject(task);
    let elapsed = task_engine::span(Duration::from_millis(now.wall_ms.saturating_sub(task.waits_since_ms())));
    let hint = if task.spec.rules().worker { Hint::AddWorkers } else { Hint::AddNodes };
    Some(format!("{subject} has been waiting for a free slot for {elapsed}; hint: {hint}"))
}

fn poll_message(task: &Task) -> Option<String> {
    let deadline = cron::rfc3339(task.poll_deadline_ms()?);
    let hint = Hint::Explain(task.id());
    Some(format!("{} is polling for a condition until {deadline}; hint: {hint}", subject(task)))
}

fn subject(task: &Task) -> String {
    match task.step_of() {
        Some(of) => format!("a step of run {}", of.run),
        None => format!("task {}", task.id()),
    }
}

/// Returns true if the task would start now if one of its nodes or workers had enough free slots.
fn lacks_only_a_slot(engine: &Engine, now: Now, task: &Task) -> bool {
    let is_due = matches!(task.state(), TaskState::Queued | TaskState::Retrying)
        && task.run.is_none()
        && engine.waiting().delayed_until(task.id()).is_none();
    if !is_due {
        return false;
    }
    let need = need_of(engine.db(), task);
    let mut eligible = engine.fleet().available(&need, now.at).peekable();
    eligible.peek().is_some()
        && eligible.all(|(_, runner)| runner.free_for(&need) < need.slots)
        && engine.why_held(now, &need, task).is_none()
}
