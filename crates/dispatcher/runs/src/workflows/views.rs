//! Client views of workflows.

use std::collections::BTreeMap;

use proto::api::{ApiError, ApiErrorKind};
use proto::finding::{Finding, finding};
use proto::hint::Hint;
use proto::job::{RunView, StepDependency, StepOutline, StepState, StepView};
use proto::message::{SUSPENDED, is_suspended};
use proto::progress::Progress;
use proto::task::{Condition, TaskState};
use proto::workflow::WorkflowView;
use task_engine::{Engine, Explanation, Now, lacks_value, last_end};
use task_store::Task;

use super::ending::{Ending, ending, failed_step};
use super::history::{History, Step};
use super::lanes::Lane;
use super::plan::cleanup_outcome;
use super::signals::unconsumed;
use super::{Obstacle, Workflows, published};
use crate::Runs;
use crate::gates::why_gate;
use crate::views::{step_task, why_open_step};

/// Number of dependencies in one view, which keeps it within a frame.
const DEPENDENCIES_MAX: usize = 10_000;

/// Number of kinds that the status names for each type of problem.
const KINDS_MAX: usize = 8;

/// Number of unconsumed signals and topics that an explanation names.
const SIGNALS_MAX: usize = 5;

/// Returns the number of finished steps, and the condition that needs attention. It contains no data of the workflow.
pub(super) fn progress(history: &History<'_>) -> Progress {
    let mut message =
        format!("{} of {}", history.ledger.finished.len(), text::plural(history.ledger.steps.len(), "step"));
    message.extend(history.warning().map(|warning| format!(", {warning}")));
    if suspending(history).is_some() {
        message.push_str(SUSPENDED);
    } else if let Some(event) = history.open_steps().find_map(|step| proto::gate::event(step.task.gate()?)) {
        message.push_str(&format!("; waiting for {event}"));
    }
    Progress::new(None, Some(&message))
}

pub(super) fn shows_suspension(run: &Task) -> bool {
    run.progress().and_then(|it| it.message.as_deref()).is_some_and(is_suspended)
}

fn suspending<'a>(history: &History<'a>) -> Option<&'a Task> {
    history.decider.filter(|task| task.suspends_workflow())
}

const fn is_declined(decider: &Task) -> bool {
    decider.failed == 0 && decider.lost <= 1
}

fn suspension(decider: &Task) -> String {
    let attempts = text::plural(decider.wasted_attempts() as usize, "attempt");
    let cause = if lacks_value(decider) {
        ", because a large value is missing or corrupt; it continues automatically once the archive's files \
         are restored"
    } else {
        ""
    };
    format!(
        "the workflow is suspended after {attempts} to decide its next step{cause}; last result: {}",
        last_end(decider)
    )
}

/// Explains the state of a workflow. Returns `None` if the task is not a workflow that has started.
pub(crate) fn why(
    workflows: &Workflows,
    engine: &Engine,
    now: Now,
    run: &Task,
    why_step: impl FnOnce(&Task) -> String,
) -> Option<Explanation> {
    let (workflow, history) = (workflows.active.get(&run.id())?, History::load(engine, run)?);
    if let Some(decider) = suspending(&history) {
        let hint = if is_declined(decider) {
            Hint::UpgradeWorkers(decider.id())
        } else if lacks_value(decider) {
            Hint::ClusterStatus
        } else {
            Hint::FixWorkflow(decider.id())
        };
        return Some(Explanation::new(suspension(decider), hint));
    }
    let lead = match ending(engine, &history) {
        Some(Ending::Stopped) if history.record.is_timed_out => {
            "the workflow exceeded its timeout and is being stopped".to_owned()
        }
        Some(Ending::Stopped) if run.state() == TaskState::Cancelling => {
            "the workflow is being cancelled".to_owned()
        }
        Some(Ending::Restart(_)) => "the workflow is restarting".to_owned(),
        Some(_) => "the workflow is finishing".to_owned(),
        None => {
            let warning = history.warning().map(|warning| format!(" ({warning})")).unwrap_or_default();
            format!("{} finished{warning}", text::plural(history.ledger.finished.len(), "step"))
        }
    };
    let open = engine.db().unfinished_steps(run.id()).filter_map(|id| engine.db().get(id));
    let rank = |task: &&Task| {
        let needs_signal = task.gate().and_then(proto::gate::event).is_some();
        (!workflow.awaited.tasks.contains(&task.id()), !needs_signal, task.order())
    };
    let (why, hint) = match (&workflow.parked, open.min_by_key(rank)) {
        (Some((Obstacle::Quota(kind, true), _)), _) => oversized_step(kind),
        (Some((Obstacle::Quota(kind, false), _)), _) => {
            (format!("the next step waits for the quota of kind {kind:?}"), Hint::ListQuotas)
        }
        (Some((Obstacle::Space(shortage), _)), _) => (shortage.to_string(), Hint::ClusterStatus),
        (None, Some(task)) => {
            let name = task.step_of().map_or("", |of| &of.step);
            let subject = match task {
                _ if task.is_decision() => "deciding the next step".to_owned(),
                _ if task.is_cleanup() => format!("cleanup {name}"),
                _ => format!("step {name}"),
            };
            let is_queued = task.state() == TaskState::Queued && task.run.is_none();
            let cause = if is_queued { engine.why_outdated(&task.spec) } else { why_gate(now, task) };
            let hint = cause.and_then(|cause| cause.hint);
            let mut why = why_open_step(task, why_step);
            if task.gate().and_then(proto::gate::event).is_some() {
                why.extend(other_events(engine, run));
            }
            (format!("{subject}: {why}"), hint.unwrap_or(Hint::Explain(task.id())))
        }
        (None, None) => return Some(Explanation::without_hint(lead)),
    };
    Some(Explanation::new(format!("{lead}; {why}"), hint))
}

/// Lists the signals and messages that a workflow has not consumed, because one of them may have a misspelled name or topic.
fn other_events(engine: &Engine, run: &Task) -> Option<String> {
    let topics = unread_messages(engine, run).into_keys().map(|topic| format!("messages on topic {topic}"));
    let mut names = unconsumed(engine.db(), run.id()).map(str::to_owned).chain(topics);
    let mut listed: Vec<_> = names.by_ref().take(SIGNALS_MAX).collect();
    listed.extend(Some(names.count()).filter(|rest| *rest > 0).map(|rest| format!("{rest} more")));
    (!listed.is_empty()).then(|| format!("; received, but not awaited: {}", text::and(&listed)))
}

/// Returns the number of a workflow's unread messages, by topic.
fn unread_messages(engine: &Engine, run: &Task) -> BTreeMap<String, u32> {
    let mut counts = BTreeMap::new();
    engine.db().unread_messages(run.id()).for_each(|it| *counts.entry(it.topic.to_owned()).or_default() += 1);
    counts
}

/// Returns the reason and the hint for a step that can never fit into the quota of its kind.
fn oversized_step(kind: &str) -> (String, Hint) {
    (
        format!("the payload of the next step exceeds the whole quota of kind {kind:?}"),
        Hint::RaiseBytesQuota(kind.to_owned()),
    )
}

/// Reports suspended workflows, steps that exceed a whole quota, and a log at its ceiling. The errors of workflows are
/// omitted, because every reader sees the status.
pub fn workflow_problems(runs: &Runs, engine: &Engine) -> impl Iterator<Item = Finding> {
    let suspended = engine.db().suspended_workflows().take(KINDS_MAX).filter_map(|(kind, count, decider)| {
        let subject = if count == 1 { "workflow" } else { "workflows" };
        let verb = if count == 1 { "is suspended because its" } else { "are suspended because their" };
        let why = format!("see taskd task why {}", decider.step_of()?.run);
        let (cause, hint) = if is_declined(decider) {
            ("workers decline the next decision", why)
        } else if lacks_value(decider) {
            let hint = "restore the archive's files, after which workflows continue automatically; see taskd \
                        archive check";
            ("large values are missing or corrupt", hint.to_owned())
        } else {
            ("code fails", why)
        };
        Some(finding(format!("{count} {subject} of kind {kind:?} {verb} {cause}"), Some(hint), None))
    });
    let oversized = runs.workflows.lanes.heads().filter_map(|(lane, (_, id))| {
        let Lane::Quota(kind, true) = lane else { return None };
        let (reason, hint) = oversized_step(kind);
        Some(finding(format!("workflow {id} cannot continue: {reason}"), Some(hint.to_string()), None))
    });
    suspended.chain(oversized.take(KINDS_MAX)).chain(engine.log_space().stopped_workflows(engine.db()))
}

/// Returns a workflow without its steps and its version, at a cost that does not depend on its history.
pub(crate) fn workflow_summary(engine: &Engine, run: &Task) -> RunView {
    let (db, record) = (engine.db(), run.run.as_deref());
    let workflow = WorkflowView {
        version: None,
        restarts: record.map_or(0, |record| record.restarts()),
        unread_signals: unconsumed(db, run.id()).map(str::to_owned).collect(),
        unread_messages: unread_messages(engine, run),
        published: published::load(db, run.id()),
        is_hidden: false,
    };
    RunView {
        task: run.view(false),
        params: BTreeMap::new(),
        round: record.map_or(0, |record| record.round),
        steps: Vec::new(),
        workflow: Some(Box::new(workflow)),
    }
}

/// Returns a workflow with its steps and cleanups. If a step is `selected`, the others list no tasks.
pub(crate) fn workflow_view(
    engine: &Engine,
    run: &Task,
    selected: Option<&str>,
) -> Result<RunView, ApiError> {
    let missing = |name: &str| {
        ApiError::new(
            ApiErrorKind::NotFound,
            format!("run {} has no step {:?}", run.id(), text::excerpt(name, 128)),
        )
    };
    let history = History::load(engine, run).ok_or_else(|| missing(""))?;
    let finished: Vec<_> = history.finished_steps().chain(history.open_steps()).collect();
    let edges_max = DEPENDENCIES_MAX / history.count().max(1);
    let failed = failed_step(&history).map(|step| step.name);
    let mut steps = Vec::new();
    for step in history.steps() {
        let known = finished.partition_point(|it| it.precedes(step.task));
        let mut view = step_view(engine, step.name, &step.task.spec.kind, Some((step.task, step.outcome)));
        view.step.after = dependencies(&finished[..known], edges_max, false);
        view.failure_allowed = view.state == StepState::Failed
            && Some(step.name) != failed
            && (run.state() == TaskState::Succeeded || history.has_successor(&step));
        steps.push(view);
    }
    let mut after = dependencies(&finished, edges_max, true);
    let has_succeeded = ending(engine, &history).is_some_and(|ending| ending.is_success());
    for cleanup in history.registered_cleanups() {
        let task = history
            .cleanups
            .get(cleanup.name.as_str())
            .map(|task| (*task, Some(cleanup_outcome(&history, task)).filter(|state| state.is_final())));
        let mut view = step_view(engine, &cleanup.name, &cleanup.task.kind, task);
        if task.is_none() && cleanup.only_on_failure && has_succeeded {
            view.state = StepState::Skipped;
        } else if task.is_none() && run.state().is_final() {
            view.state = StepState::Cancelled;
        }
        let previous =
            StepDependency { step: cleanup.name.clone(), on: Condition::Always, or_skipped: false };
        (view.step.after, view.step.undoes) =
            (std::mem::replace(&mut after, vec![previous]), Some(run.spec.kind.clone()));
        steps.push(view);
    }
    if let Some(name) = selected {
        steps.iter().find(|view| view.step.name == name).ok_or_else(|| missing(name))?;
        steps.iter_mut().filter(|view| view.step.name != name).for_each(|view| view.tasks.clear());
    }
    let mut view = RunView { steps, ..workflow_summary(engine, run) };
    view.task.note = view.task.note.or_else(|| suspending(&history).map(suspension));
    view.workflow.iter_mut().for_each(|workflow| workflow.version = history.version());
    Ok(view)
}

/// Returns up to `max` of the `earlier` steps that no other one of them has followed. The code of a workflow declares no
/// dependencies, so these are the ones that its timing suggests.
fn dependencies(earlier: &[Step<'_>], max: usize, is_for_cleanup: bool) -> Vec<StepDependency> {
    let Some(newest) = earlier.iter().map(|step| step.task).max_by_key(|task| task.order()) else {
        return Vec::new();
    };
    let direct = &earlier[earlier.partition_point(|step| step.precedes(newest))..];
    let dependency = |step: &Step<'_>| {
        let has_succeeded = step.outcome == Some(TaskState::Succeeded) && !is_for_cleanup;
        let on = if has_succeeded { Condition::Success } else { Condition::Always };
        StepDependency { step: step.name.to_owned(), on, or_skipped: false }
    };
    direct.iter().take(max.max(1)).map(dependency).collect()
}

/// Describes a step without its dependencies. `task` is its task and outcome, if it has been created.
fn step_view(engine: &Engine, name: &str, kind: &str, task: Option<(&Task, Option<TaskState>)>) -> StepView {
    let state = match task.map(|(_, outcome)| outcome) {
        None => StepState::Pending,
        Some(None) => StepState::Running,
        Some(Some(TaskState::Succeeded)) => StepState::Succeeded,
        Some(Some(TaskState::Cancelled)) => StepState::Cancelled,
        Some(Some(_)) => StepState::Failed,
    };
    let task = task.map(|(task, outcome)| step_task(engine, task, outcome));
    StepView {
        step: StepOutline {
            rollback: false,
            name: name.to_owned(),
            kind: kind.to_owned(),
            after: Vec::new(),
            for_each: false,
            all_nodes: false,
            undoes: None,
            conditional: false,
            allow_failure: false,
            poll: None,
        },
        state,
        total: task.is_some().into(),
        running: (state == StepState::Running).into(),
        succeeded: (state == StepState::Succeeded).into(),
        failed: matches!(state, StepState::Failed | StepState::Cancelled).into(),
        failure_allowed: false,
        started_ms: task.as_ref().and_then(|task| task.started_ms),
        finished_ms: task.as_ref().and_then(|task| task.finished_ms),
        tasks: task.into_iter().collect(),
        remaining_nodes: Vec::new(),
    }
}
