//! Validates the decisions that workers report. A stored decision is therefore always valid.

use std::collections::BTreeMap;

use proto::gate::{Gate, check_name};
use proto::job::PAYLOAD_BYTES_MAX;
use proto::level::Feature;
use proto::task::{Rules, TaskSpec};
use proto::worker::{TaskError, WorkerEnd, WorkerOutcome};
use proto::workflow::{
    Continuation, DEPTH_MAX, Decision, PUBLISHED_BYTES_MAX, PUBLISHED_MAX, STEPS_MAX, VALUE_BYTES_MAX, Work,
};
use task_engine::{Control, Engine, WorkerSync, check_record_size};
use task_store::{Owner, Task};

use super::history::History;
use super::ledger::Role;
use super::published;
use super::replay::FIRST_ERROR;
use super::tasks::BACKOFF_MS_MAX;
use crate::Runs;

/// Maximum length of the cursor that a worker returns, in bytes.
const CURSOR_BYTES_MAX: usize = 128;

/// The delay after the decision of a worker with older code, in milliseconds. It grows every five attempts.
const OUTDATED_DELAY_MS: u64 = 1_000;

impl Runs {
    /// Turns the invalid decisions in a worker's request into failed attempts. Call this before the engine handles the request.
    pub fn review_decisions(&mut self, engine: &mut Control<'_>, sync: &mut WorkerSync) {
        for end in &mut sync.request.ends {
            let is_in_workflow = engine.db().get(end.attempt.task).is_some_and(Task::is_in_workflow);
            let Some(task) = is_in_workflow.then(|| engine.task_of_end(&sync.id, end)).flatten() else {
                continue;
            };
            if task.is_decision() {
                let (run, cache) = (engine.db().run_of(task).map(Task::id), &mut self.workflows.cache);
                let cursor =
                    end.decided.as_deref_mut().and_then(|decided| decided.as_mut().ok()?.cached.take());
                review(engine, run.and_then(|id| cache.history(engine, id)), task, end);
                if let Some((id, cursor)) = run.zip(cursor.filter(|cursor| cursor.len() <= CURSOR_BYTES_MAX))
                    && end.outcome == WorkerOutcome::Succeeded
                {
                    cache.set_cursor(id, sync.id.incarnation, cursor);
                }
            } else if end.outcome == WorkerOutcome::Succeeded
                && task.state().is_final()
                && !task.has_succeeded()
            {
                // The late result replaces the error, which decisions may have seen.
                let (id, error) = (task.id(), engine.error_of_step(task.id()).unwrap_or_default());
                engine.put_entry(Owner::Task(id), FIRST_ERROR, &error);
            }
        }
    }
}

fn review(engine: &Engine, history: Option<History<'_>>, task: &Task, end: &mut WorkerEnd) {
    (end.result, end.snoozed, end.checkpoint) = (None, false, None);
    end.retry_after_ms = end.retry_after_ms.map(|ms| ms.min(BACKOFF_MS_MAX));
    if end.outcome != WorkerOutcome::Succeeded {
        return;
    }
    if let Some(Ok(decision)) = end.decided.as_deref_mut() {
        decision.discards_payloads &= engine.has_feature(Feature::DiscardedArguments);
        if let Some(error) = history.as_ref().and_then(|history| version_error(history, decision)) {
            end.outcome = WorkerOutcome::Declined;
            end.error = Some(error);
            end.retry_after_ms =
                Some(BACKOFF_MS_MAX.min(OUTDATED_DELAY_MS * u64::from(1 + end.attempt.number / 5)));
            return;
        }
    }
    let checked = match (end.decided.as_deref(), history) {
        (Some(Ok(decision)), Some(history)) => check(engine, &history, task, decision),
        (Some(Err(problem)), _) => Err(problem.clone()),
        _ => Err(format!(
            "the worker returned no decision; define {} as a workflow in its code",
            task.spec.kind
        )),
    };
    if let Err(problem) = checked {
        let mut error = TaskError::default();
        error.message = format!("invalid decision: {problem}");
        (end.outcome, end.error, end.decided) = (WorkerOutcome::Failed, Some(error), None);
        (end.permanent, end.retry_after_ms) = (false, None);
    }
}

/// Describes a first decision whose version is below the required one. Only a worker that advertises no
/// versions can have made it.
fn version_error(history: &History<'_>, decision: &Decision) -> Option<TaskError> {
    let version = decision.registers.version.filter(|_| history.version().is_none())?;
    let required = history.version_min().filter(|required| version < *required)?;
    let mut error = TaskError::default();
    error.message =
        format!("{} needs version {required}, but this worker has {version}", history.run.spec.kind);
    Some(error)
}

fn check(engine: &Engine, history: &History<'_>, decider: &Task, decision: &Decision) -> Result<(), String> {
    if decision.registers.cleanups.len() > STEPS_MAX {
        return Err(proto::workflow::too_many_steps());
    }
    check_features(engine, decision)?;
    check_published(history, decision)?;
    let added = check_names(history, decision)?;
    if let Some(cleanup) = decision.registers.cleanups.iter().find(|it| it.task.rules().workflow) {
        return Err(format!("cleanup {} cannot be a workflow", cleanup.name));
    }
    if let Some((name, value)) = decision.registers.values.iter().find(|(_, it)| it.len() > VALUE_BYTES_MAX) {
        return Err(format!("value {name} is too large ({} bytes, maximum {VALUE_BYTES_MAX})", value.len()));
    }
    for (name, task) in decision.tasks() {
        check_task(engine, history.run, task).map_err(|problem| format!("step {name}: {problem}"))?;
    }
    for step in &decision.steps {
        let Work::Gate(gate) = &step.work else { continue };
        check_gate(gate, engine.db().wall_ms())
            .map_err(|problem| format!("step {}: {problem}", step.name))?;
    }
    if let Some(successor) = &decision.restart {
        return check_payload(successor.payload.len()).map_err(|problem| format!("restart: {problem}"));
    }
    let (Continuation::Any(names) | Continuation::All(names)) = &decision.then else { return Ok(()) };
    let is_step = |name: &String| history.step(name).is_some() || added.get(name.as_str()) == Some(&STEP);
    if let Some(name) = names.iter().find(|name| !is_step(name)) {
        return Err(format!("it waits for {:?}, which is not a step", text::excerpt(name, 128)));
    }
    let was_known = |name: &String| history.step(name).is_some_and(|step| step.precedes(decider));
    let was_satisfied = match &decision.then {
        Continuation::Any(_) => names.is_empty() || names.iter().any(was_known),
        _ => names.iter().all(was_known),
    };
    if was_satisfied && added.is_empty() && !decision.is_history_missing {
        return Err(
            "it adds nothing and waits for no unfinished step, so the workflow would not advance".to_owned()
        );
    }
    Ok(())
}

fn check_gate(gate: &Gate, now_ms: u64) -> Result<(), String> {
    let needs_duration = gate.until_ms.is_none() && proto::gate::event(gate).is_none();
    if gate.wait_ms.map_or(needs_duration, |ms| ms > Rules::DELAY_MS_MAX) {
        return Err("the duration is out of range: expected up to 10 years".to_owned());
    }
    if let Some(ms) = gate.until_ms.filter(|ms| ms.saturating_sub(now_ms) > Rules::DELAY_MS_MAX) {
        return Err(format!(
            "until_ms {ms} is out of range: expected Unix milliseconds up to 10 years from now"
        ));
    }
    gate.topic.as_deref().map_or(Ok(()), check_name).map_err(|error| format!("topic: {error}"))
}

/// Checks that every member that may become the leader can continue from the decision.
fn check_features(engine: &Engine, decision: &Decision) -> Result<(), String> {
    let has_gate = |applies: fn(&Gate) -> bool| {
        decision.steps.iter().any(|step| matches!(&step.work, Work::Gate(gate) if applies(gate)))
    };
    let features = [
        (has_gate(|gate| gate.until_ms.is_some()), Feature::AbsoluteDeadlines),
        (has_gate(|gate| gate.topic.is_some()), Feature::Messages),
        (!decision.published.is_empty(), Feature::PublishedValues),
        (decision.restart.is_some(), Feature::Restarts),
        (decision.is_history_missing, Feature::IncrementalHistories),
        (decision.tasks().any(|(_, task)| task.rules().workflow), Feature::ChildWorkflows),
        (
            decision.tasks().any(|(_, task)| task.payload.len() > PAYLOAD_BYTES_MAX),
            Feature::LargeWorkflowPayloads,
        ),
    ];
    let mut used = features.into_iter().filter(|(is_used, _)| *is_used);
    used.try_for_each(|(_, feature)| engine.require(feature)).map_err(|error| error.message)
}

fn check_published(history: &History<'_>, decision: &Decision) -> Result<(), String> {
    let Some(values) = published::merged(history.db, history.run.id(), &decision.published) else {
        return Ok(());
    };
    values.keys().try_for_each(|name| check_name(name)).map_err(|error| error.to_string())?;
    let (count, bytes) = (values.len(), values.values().map(String::len).sum::<usize>());
    if count > PUBLISHED_MAX || bytes > PUBLISHED_BYTES_MAX {
        return Err(format!(
            "the workflow publishes too much ({count} values with {bytes} bytes, maximum {PUBLISHED_MAX} values with \
             {PUBLISHED_BYTES_MAX} bytes)"
        ));
    }
    Ok(())
}

fn check_payload(bytes: usize) -> Result<(), String> {
    let max = proto::PAYLOAD_BYTES_MAX;
    if bytes > max {
        return Err(format!(
            "the payload is too large ({bytes} bytes, maximum {max}): store the data and pass its location"
        ));
    }
    Ok(())
}

const STEP: &str = "step";
const VALUE: &str = "value";
const CLEANUP: &str = "cleanup";

/// Checks that each name has one role. Returns the new names with their roles.
fn check_names<'a>(
    history: &History<'_>,
    decision: &'a Decision,
) -> Result<BTreeMap<&'a str, &'static str>, String> {
    let role_of = |name: &str| {
        history.ledger.roles.get(name).map(|role| match role {
            Role::Step(_) => STEP,
            Role::Value => VALUE,
            Role::Cleanup => CLEANUP,
        })
    };
    let steps = decision.steps.iter().map(|step| (&step.name, STEP));
    let values = decision.registers.values.keys().map(|name| (name, VALUE));
    let mut added = BTreeMap::new();
    for (name, role) in
        steps.chain(values).chain(decision.registers.cleanups.iter().map(|it| (&it.name, CLEANUP)))
    {
        check_name(name).map_err(|error| error.to_string())?;
        match role_of(name) {
            Some(known) if known == role => {}
            Some(known) => return Err(format!("{role} {name} has the name of an earlier {known}")),
            None if added.insert(name.as_str(), role).is_some() => {
                return Err(format!("the name {name} is used twice"));
            }
            None => {}
        }
    }
    Ok(added)
}

fn check_task(engine: &Engine, run: &Task, spec: &TaskSpec) -> Result<(), String> {
    let rules = spec.rules();
    if !rules.worker {
        return Err("a step must be a worker task".to_owned());
    }
    let options = [
        (spec.idempotency_key.is_some(), "an idempotency key"),
        (
            rules.keys.as_ref().is_some_and(|it| it.unique.is_some() || it.debounce_ms.is_some()),
            "unique or debounce",
        ),
        (!rules.after.is_empty(), "after"),
        (rules.job.is_some() || rules.fan_out.is_some(), "job or all_nodes"),
        (spec.origin.is_some(), "origin"),
        (spec.nominal.is_some(), "nominal"),
    ];
    if let Some((_, option)) = options.iter().find(|(is_set, _)| *is_set) {
        return Err(format!("cannot use {option} in a step"));
    }
    check_payload(spec.payload.len())?;
    let ancestors = || std::iter::successors(Some(run), |run| engine.db().run_of(run));
    if rules.workflow && ancestors().count() > DEPTH_MAX {
        return Err(format!("child workflows are nested too deeply (maximum {DEPTH_MAX} levels)"));
    }
    let is_held =
        |key: &str| ancestors().flat_map(|run| &run.spec.rules().limits).any(|limit| limit.key == key);
    if let Some(limit) = rules.limits.iter().find(|limit| is_held(&limit.key)) {
        return Err(format!(
            "it would wait forever for the lock or limit {:?}, which its workflow holds",
            limit.key
        ));
    }
    spec.check().map_err(|error| error.to_string())?;
    engine
        .check_runnable(spec)
        .and_then(|()| check_record_size(spec, spec.payload.len().min(PAYLOAD_BYTES_MAX)))
        .and_then(|()| engine.check_hook(spec))
        .map_err(|error| error.message)
}
