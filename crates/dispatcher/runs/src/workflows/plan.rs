//! The next action of a workflow, as a function of its history.

use proto::TaskId;
use proto::task::{TaskSpec, TaskState};
use proto::workflow::{Cleanup, Continuation};
use task_engine::Engine;
use task_store::Task;

use super::Awaited;
use super::ending::{Conclusion, Ending, conclude, ending};
use super::history::History;
use super::tasks;

#[derive(Debug)]
pub(super) enum Action {
    Wait(Awaited),
    /// Creates the task of the next decision.
    Decide(Box<TaskSpec>),
    /// Creates the missing steps of the latest decision.
    Create(Vec<TaskSpec>),
    /// Cancels the workflow, because its decision was cancelled.
    CancelRun,
    /// Cancels these tasks, and waits for them.
    Stop(Vec<TaskId>),
    /// Waits until the attempts of finished steps have terminated, which a late success can leave behind.
    AwaitAttempts,
    CleanUp(Box<TaskSpec>),
    Finish(Box<Conclusion>),
}

pub(super) fn plan(engine: &Engine, history: &History<'_>) -> Action {
    if let Some(ending) = ending(engine, history) {
        return wind_down(history, ending);
    }
    let decide = || Action::Decide(Box::new(tasks::decision(history)));
    let Some(decider) = history.decider else { return decide() };
    let Some(decision) = &history.decision else {
        return if decider.first_outcome().is_final() { Action::CancelRun } else { wait_for(decider) };
    };
    let missing = decision.steps.iter().filter(|step| history.step(&step.name).is_none());
    let missing: Vec<_> = missing.map(|step| tasks::step(history, step)).collect();
    if !missing.is_empty() {
        return Action::Create(missing);
    }
    let (names, needs_all) = match &decision.then {
        Continuation::All(names) => (&names[..], true),
        Continuation::Any(names) => (&names[..], false),
        Continuation::Succeed(_) | Continuation::Fail(..) => (&[][..], true),
    };
    let open = names.iter().filter_map(|name| history.step(name)).filter(|step| step.outcome.is_none());
    let tasks: Vec<_> = open.map(|step| step.task.id()).collect();
    let is_satisfied = tasks.is_empty() || !needs_all && tasks.len() < names.len();
    if is_satisfied { decide() } else { Action::Wait(Awaited { tasks, needs_all }) }
}

fn wind_down(history: &History<'_>, ending: Ending) -> Action {
    let open: Vec<_> = history.tasks().filter(|task| !task.state().is_final()).map(Task::id).collect();
    if !open.is_empty() {
        return Action::Stop(open);
    }
    let mut pending = Vec::new();
    for cleanup in required_cleanups(history, matches!(ending, Ending::Succeeded(_))) {
        let task = cleanup_task(history, cleanup);
        match task.map(|task| (task, cleanup_outcome(history, task))) {
            Some((_, TaskState::Succeeded)) => {}
            Some((task, outcome)) if !outcome.is_final() => return wait_for(task),
            None if !history.record.skips_cleanup => {
                let mut attempts =
                    history.tasks().chain(history.cleanups.values().copied()).flat_map(|task| &task.attempts);
                if attempts.any(|attempt| attempt.end.is_none()) {
                    return Action::AwaitAttempts;
                }
                return Action::CleanUp(Box::new(tasks::cleanup(history, cleanup)));
            }
            _ => pending.push((cleanup.name.as_str(), task)),
        }
    }
    Action::Finish(Box::new(conclude(history, ending, &pending)))
}

/// Returns the cleanups that the outcome of a workflow requires, in the order in which they run.
fn required_cleanups<'a>(history: &'a History<'_>, has_succeeded: bool) -> impl Iterator<Item = &'a Cleanup> {
    history.registered.cleanups.iter().rev().filter(move |it| !(it.only_on_failure && has_succeeded))
}

/// Returns the task of a cleanup, unless it is an unsuccessful one that a retry of the workflow repeats.
fn cleanup_task<'a>(history: &History<'a>, cleanup: &Cleanup) -> Option<&'a Task> {
    let task = *history.cleanups.get(cleanup.name.as_str())?;
    (is_current(history, task) || task.state() == TaskState::Succeeded).then_some(task)
}

pub(super) fn cleanup_outcome(history: &History<'_>, task: &Task) -> TaskState {
    if is_current(history, task) { task.first_outcome() } else { task.state() }
}

fn is_current(history: &History<'_>, task: &Task) -> bool {
    task.step_of().is_some_and(|of| of.round == history.record.round)
}

fn wait_for(task: &Task) -> Action {
    Action::Wait(Awaited { tasks: vec![task.id()], needs_all: true })
}
