//! The next action of a workflow, as a function of its history.

use proto::TaskId;
use proto::task::{TaskSpec, TaskState};
use proto::workflow::{Cleanup, Continuation};
use task_engine::Engine;
use task_store::{RunRecord, Task};

use super::Awaited;
use super::ending::{Conclusion, Ending, conclude, ending};
use super::history::History;
use super::messages::{self, Delivery};
use super::restart::Restart;
use super::{send_or_start, tasks};

#[derive(Debug)]
pub(super) enum Action {
    Wait(Awaited),
    /// Creates the task of the next decision.
    Decide(Box<TaskSpec>),
    /// Creates the task of a decision that replaces a finishing one, and stores this record, which withdraws a timeout.
    Reconsider(Box<TaskSpec>, Box<RunRecord>),
    /// Passes unread messages to the awaited steps.
    Deliver(Vec<Delivery>),
    /// Retries these children in this round.
    Resume(Vec<TaskId>, u32),
    /// Creates the missing steps of the latest decision.
    Create(Vec<TaskSpec>),
    /// Cancels the workflow, because its decision was cancelled.
    CancelRun,
    /// Cancels these tasks, and waits for them.
    Stop(Vec<TaskId>),
    /// Waits until the attempts of finished steps have terminated, which a late success can leave behind.
    AwaitAttempts,
    CleanUp(Box<TaskSpec>),
    Restart(Box<Restart>),
    /// Moves unread messages to the next workflow with the same unique key.
    Forward,
    Finish(Box<Conclusion>),
}

pub(super) fn plan(engine: &Engine, history: &History<'_>) -> Action {
    if let Some(ending) = ending(engine, history) {
        return wind_down(history, ending);
    }
    if let Some(action) = stop_obsolete(history) {
        return action;
    }
    let decide = |seen| Action::Decide(Box::new(tasks::decision(history, seen)));
    let Some(decider) = history.decider else {
        return resume_children(history).unwrap_or_else(|| decide(None));
    };
    if let Some(step) = messages::overtaken(history) {
        let mut record = Box::new(history.record.clone());
        record.replaced.push(step.task.order());
        record.replaced.sort_unstable();
        return Action::Reconsider(Box::new(tasks::decision(history, tasks::seen_before(decider))), record);
    }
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
        _ => (&[][..], true),
    };
    let open = names.iter().filter_map(|name| history.step(name)).filter(|step| step.outcome.is_none());
    let open: Vec<_> = open.collect();
    if open.is_empty() || !needs_all && open.len() < names.len() {
        return decide(decision.seen);
    }
    match messages::deliveries(history, &open, needs_all) {
        deliveries if deliveries.is_empty() => {
            Action::Wait(Awaited { tasks: open.iter().map(|step| step.task.id()).collect(), needs_all })
        }
        deliveries => Action::Deliver(deliveries),
    }
}

/// Returns the action that stops the obsolete tasks of the previous round, if there are any. A round advances only
/// after them, so that no step overlaps with its repetition, and no decision with the next one.
fn stop_obsolete(history: &History<'_>) -> Option<Action> {
    history.obsolete_tasks().next()?;
    let open: Vec<_> =
        history.obsolete_tasks().filter(|task| !task.state().is_final()).map(Task::id).collect();
    Some(if open.is_empty() { Action::AwaitAttempts } else { Action::Stop(open) })
}

/// Returns the action that retries the children of a new round, if there are any.
fn resume_children(history: &History<'_>) -> Option<Action> {
    // No other finished task lacks an outcome.
    let children = history.open_steps().map(|step| step.task).filter(|task| task.state().is_final());
    let children: Vec<_> = children.map(Task::id).collect();
    (!children.is_empty()).then_some(Action::Resume(children, history.record.round))
}

fn wind_down(history: &History<'_>, ending: Ending) -> Action {
    if history.record.cleans_up.is_some()
        && history.run.state() == TaskState::Running
        && let Some(child) = history.open_steps().next()
    {
        return resume_children(history).unwrap_or_else(|| wait_for(child.task));
    }
    let open: Vec<_> = history.tasks().filter(|task| !task.state().is_final()).map(Task::id).collect();
    if !open.is_empty() {
        return Action::Stop(open);
    }
    let mut pending = Vec::new();
    for cleanup in required_cleanups(history, ending.is_success()) {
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
    let is_clean = || pending.is_empty() && history.steps().all(|step| step.failed_cleanups().is_none());
    let has_messages = || send_or_start::unforwarded(history.db, history.run).next().is_some();
    match ending {
        Ending::Restart(successor) if is_clean() => {
            Action::Restart(Box::new(Restart::new(history, successor)))
        }
        ending if ending.forwards_messages(history) && has_messages() => Action::Forward,
        ending => Action::Finish(Box::new(conclude(history, ending, &pending))),
    }
}

/// Returns the cleanups that the outcome of a workflow requires, in the order in which they run.
pub(super) fn required_cleanups<'a>(
    history: &'a History<'_>,
    has_succeeded: bool,
) -> impl Iterator<Item = &'a Cleanup> {
    history.registered_cleanups().filter(move |it| !(it.only_on_failure && has_succeeded))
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
