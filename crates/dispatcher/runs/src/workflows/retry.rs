//! Manual retries of workflows: the steps that they repeat, and the conditions under which they have to be forced.

use std::collections::BTreeSet;

use proto::TaskId;
use proto::api::{ApiError, ApiErrorKind};
use proto::job::{PlannedStep, Resume, ResumePlan, StepAction};
use proto::level::Feature;
use proto::task::TaskState;
use proto::workflow::{Continuation, STEPS_MAX};
use task_engine::{Annotation, Control, Engine, Now, Unmet, invalid};
use task_store::RunRecord;

use super::ending::failed_step;
use super::history::{History, Step};
use super::plan::required_cleanups;
use super::races::Reopened;
use super::rewind;
use crate::Runs;

/// Returns the reason why a workflow that finishes unsuccessfully can be retried only by force, if there is one.
pub(super) fn blocker(history: &History<'_>, has_pending_cleanups: bool) -> Option<String> {
    if only_cleans_up(history) {
        return (!has_pending_cleanups).then(|| "its cleanups have run".to_owned());
    }
    blocker_of_steps(history)
}

/// Returns true if a retry only completes cleanups: one has started, or repeating the steps would not reach
/// every child whose cleanup has failed.
fn only_cleans_up(history: &History<'_>) -> bool {
    let count = with_failed_cleanups(history.steps()).count();
    let can_reach_all = || {
        !history.is_parent_cleaning_up()
            && blocker_of_steps(history).is_none()
            && with_failed_cleanups(affected_steps(history)).count() == count
    };
    history.has_begun_cleanups() || count > 0 && !can_reach_all()
}

fn with_failed_cleanups<'a>(steps: impl Iterator<Item = Step<'a>>) -> impl Iterator<Item = Step<'a>> {
    steps.filter(|step| step.failed_cleanups().is_some())
}

/// Returns the steps that a retry repeats unless it is forced.
fn retried_steps<'a>(history: &History<'a>) -> Vec<Step<'a>> {
    if only_cleans_up(history) {
        with_failed_cleanups(history.steps()).collect()
    } else {
        affected_steps(history).collect()
    }
}

/// Returns the reason why the steps can be repeated only by force, if there is one.
fn blocker_of_steps(history: &History<'_>) -> Option<String> {
    if let Some(step) = failed_step(history).filter(|step| may_be_handled(history, step)) {
        return Some(format!(
            "steps have started since step {} failed, and may have compensated for it",
            step.name
        ));
    }
    let of_child =
        |step: Step<'_>| Some(format!("in its child {}, {}", step.name, step.task.retry_blocker()?));
    affected_steps(history)
        .find_map(of_child)
        .or_else(|| excess(history.record, affected_steps(history).count()))
}

/// Describes the limit if a retry cannot repeat `count` more steps. The workflow's record lists them.
fn excess(record: &RunRecord, count: usize) -> Option<String> {
    (record.replaced.len() + record.revived.len() + count > STEPS_MAX)
        .then(|| format!("its retries would repeat more than {STEPS_MAX} steps in total"))
}

/// Returns true if the workflow may have reacted to the outcome of a step. Only the worker knows when its code received it.
fn may_be_handled(history: &History<'_>, step: &Step<'_>) -> bool {
    let is_unhandled = history.decision.iter().flat_map(|it| &it.unhandled).any(|name| name == step.name);
    !is_unhandled && history.has_successor(step)
}

/// Returns the failures that a retry repeats. An outage fails concurrent steps together, although the outcome names only one of them.
fn repeated_failures<'a>(history: &History<'a>) -> BTreeSet<&'a str> {
    let (Some(cause), Some(decision)) = (failed_step(history), &history.decision) else {
        return BTreeSet::new();
    };
    // The worker omits the failures that it has seen if they lost a race, so that the winner's effect stays the only one.
    let unseen = history.finished_steps().skip(decision.seen.unwrap_or(0) as usize);
    let unhandled = decision.unhandled.iter().filter_map(|name| history.step(name));
    let candidates = unseen.chain(unhandled).chain([cause]);
    candidates.filter(|step| !may_be_handled(history, step)).map(|step| step.name).collect()
}

/// Returns the steps that a retry repeats.
fn affected_steps<'a>(history: &History<'a>) -> impl Iterator<Item = Step<'a>> {
    let failures = repeated_failures(history);
    history.steps().filter(move |step| match step.outcome {
        Some(TaskState::Succeeded) => step.has_lost_result(),
        Some(TaskState::Cancelled) => !may_be_handled(history, step),
        Some(_) => failures.contains(step.name),
        // The workflow was stopped before it could resume this child.
        None => step.task.can_be_retried(),
    })
}

/// Returns the record of a round that repeats `steps`. They leave the history, so that the next decision adds them again. A child
/// continues from its own history instead, if it can.
fn next_record(last: &RunRecord, steps: &[Step<'_>]) -> RunRecord {
    let mut next = RunRecord {
        round: last.round + 1,
        replaced: last.replaced.clone(),
        revived: last.revived.clone(),
        forced_round: last.forced_round,
        restarted: last.restarted,
        began_ms: last.began_ms,
        failed_cleanups: last.failed_cleanups.clone(),
        ..RunRecord::default()
    };
    for Step { task, outcome, .. } in steps {
        let list = match task.state() {
            TaskState::Succeeded if *outcome == Some(TaskState::Succeeded) || task.has_lost_result() => {
                &mut next.replaced
            }
            TaskState::Succeeded => &mut next.revived,
            _ if task.run.as_deref().is_some_and(|child| excess(child, 0).is_none()) => &mut next.resumed,
            _ => &mut next.replaced,
        };
        list.push(task.order());
    }
    next.replaced.sort_unstable();
    next
}

pub(super) fn forced_record(last: &RunRecord, steps: &[Step<'_>]) -> RunRecord {
    RunRecord { forced_round: Some(last.round + 1), ..next_record(last, steps) }
}

/// Returns the names of the steps that a forced retry repeats by default.
fn forced_names<'a>(history: &History<'a>) -> BTreeSet<&'a str> {
    affected_steps(history).chain(failed_step(history)).map(|step| step.name).collect()
}

/// Begins the next round of a retried workflow. Once a cleanup has started, a round only completes the cleanups.
pub(crate) fn next_round(engine: &mut Control<'_>, id: TaskId) {
    let Some(history) = engine.db().get(id).and_then(|run| History::load(engine, run)) else { return };
    let last = history.record;
    // Only the forced retry of a parent reopens a workflow that has a blocker.
    let next = if last.retry_refusal.is_some() {
        let names = forced_names(&history);
        forced_record(last, &Vec::from_iter(history.steps().filter(|step| names.contains(step.name))))
    } else {
        let cleans_up = only_cleans_up(&history).then(|| last.cleans_up.unwrap_or(last.round));
        RunRecord { cleans_up, ..next_record(last, &retried_steps(&history)) }
    };
    super::send_or_start::remove_resent(engine, id);
    engine.annotate(id, Annotation::Error(None));
    engine.annotate(id, Annotation::Round(Box::new(next)));
}

impl Runs {
    /// Retries a workflow with options, or only returns the plan for doing so.
    pub(crate) fn resume_workflow(
        &mut self,
        engine: &mut Control<'_>,
        now: Now,
        id: TaskId,
        options: &Resume,
    ) -> Result<ResumePlan, ApiError> {
        let history = engine.db().get(id).and_then(|run| History::load(engine, run));
        let history = history.ok_or_else(|| proto::message::task_not_found(id))?;
        if options.current_definition || options.start_over || options.skip_cleanup {
            return Err(invalid(format!(
                "task {id} is a workflow, not a run of a job; use taskd task retry {id}"
            )));
        }
        if options.force && !options.from.is_empty() && history.run.state() == TaskState::Running {
            let (plan, record, races) = rewind::next_round(engine, &history, &options.from)?;
            if !options.dry_run {
                self.due.insert((history.run.order(), id));
                races.store(engine, id);
                engine.annotate(id, Annotation::Round(Box::new(record)));
            }
            return Ok(plan);
        }
        let steps = repeated_steps(engine, &history, options)?;
        let plan = describe(&history, &steps, options.force);
        if options.dry_run {
            return Ok(plan);
        }
        let unblocked = RunRecord { retry_refusal: None, ..history.record.clone() };
        let next = forced_record(&unblocked, &steps);
        let races = Reopened::new(&history, &steps, &options.from);
        engine.annotate(id, Annotation::Round(Box::new(unblocked)));
        engine.retry(now, id)?;
        races.store(engine, id);
        self.observe(engine);
        if options.force {
            engine.annotate(id, Annotation::Round(Box::new(next)));
        }
        Ok(plan)
    }
}

/// Checks a retry, and returns the steps that it repeats.
fn repeated_steps<'a>(
    engine: &Engine,
    history: &History<'a>,
    options: &Resume,
) -> Result<Vec<Step<'a>>, ApiError> {
    let id = history.run.id();
    if !options.force {
        if !options.from.is_empty() {
            return Err(invalid(format!(
                "repeating a chosen step of a workflow requires taskd task retry --force {id}"
            )));
        }
        engine.check_retry(history.run, Unmet::Reject)?;
        return Ok(retried_steps(history));
    }
    engine.require(Feature::ForcedRetries)?;
    let mut unblocked = history.run.clone();
    unblocked.run.iter_mut().for_each(|record| record.retry_refusal = None);
    engine.check_retry(&unblocked, Unmet::Reject)?;
    forced_steps(history, forced_names(history), &options.from)
}

/// Returns the steps that a forced retry repeats: `names`, and those that follow from the steps in `from`.
///
/// # Errors
/// A step in `from` does not exist, or the workflow's retries would repeat too many steps.
pub(super) fn forced_steps<'a>(
    history: &History<'a>,
    mut names: BTreeSet<&'a str>,
    from: &[String],
) -> Result<Vec<Step<'a>>, ApiError> {
    let id = history.run.id();
    for name in from {
        names.extend(steps_from(history, name).ok_or_else(|| {
            ApiError::new(
                ApiErrorKind::NotFound,
                format!(
                    "workflow {id} has no step {:?}; see taskd job status {id}",
                    text::excerpt(name, 128)
                ),
            )
        })?);
    }
    if let Some(reason) = excess(history.record, names.len()) {
        return Err(ApiError::new(ApiErrorKind::Conflict, format!("cannot retry workflow {id}: {reason}")));
    }
    let cleanups =
        history.cleanups.iter().map(|(name, task)| Step { name, task, outcome: Some(task.state()) });
    Ok(history.steps().chain(cleanups).filter(|step| names.contains(step.name)).collect())
}

/// Returns a step and those that may have followed from it, or a cleanup that has run. Signals and messages stay received, because
/// nobody would send them again.
fn steps_from<'a>(history: &History<'a>, name: &str) -> Option<Vec<&'a str>> {
    if let Some((name, _)) = history.cleanups.get_key_value(name) {
        return Some(vec![name]);
    }
    let first = history.step(name)?;
    let has_event = |step: &Step<'_>| step.task.gate().is_some_and(|gate| gate.received.is_some());
    let later = history.steps().filter(|step| first.precedes(step.task) && !has_event(step));
    Some(later.chain([first]).map(|step| step.name).collect())
}

/// Describes a retry that repeats `repeated`.
pub(super) fn describe(history: &History<'_>, repeated: &[Step<'_>], is_forced: bool) -> ResumePlan {
    let has_run =
        |name: &str| history.cleanups.get(name).is_some_and(|task| task.state() == TaskState::Succeeded);
    let only_cleans_up = only_cleans_up(history) && !is_forced;
    let has_succeeded =
        matches!(history.continuation(), Some(Continuation::Succeed(_))) || history.successor().is_some();
    let pending = required_cleanups(history, has_succeeded).filter(|it| only_cleans_up && !has_run(&it.name));
    let repeated: BTreeSet<_> = repeated.iter().map(|step| step.name).collect();
    let steps = history.steps().map(|step| match repeated.contains(step.name) {
        true => (step.name, StepAction::Run),
        false => (step.name, StepAction::Keep),
    });
    let cleanups = history.registered_cleanups().map(|it| {
        match has_run(&it.name) && !repeated.contains(it.name.as_str()) || only_cleans_up {
            true => (it.name.as_str(), StepAction::Keep),
            false => (it.name.as_str(), StepAction::Conditional),
        }
    });
    let planned = |(name, action): (&str, _)| PlannedStep { name: name.to_owned(), action, changed: false };
    let cleaned_up =
        || (is_forced && history.has_begun_cleanups()).then(|| "its cleanups have started".to_owned());
    ResumePlan {
        run: history.run.id(),
        cleanups: pending.map(|it| it.name.clone()).collect(),
        steps: steps.map(planned).chain(cleanups.map(planned)).collect(),
        nodes: Vec::new(),
        outdated: false,
        risk: history.run.retry_blocker().map(str::to_owned).or_else(cleaned_up),
        kept_before_rollback: Vec::new(),
    }
}
