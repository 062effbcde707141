//! Requests that finish the gates of runs, and descriptions of open gates.

use std::time::Duration;

use proto::TaskId;
use proto::api::{ApiError, ApiErrorKind};
use proto::gate::{self, Received, Signal, SignalReceipt, accepts_approval};
use proto::hint::Hint;
use proto::level::Feature;
use proto::progress::Progress;
use proto::task::TaskState;
use task_engine::{Control, Engine, Explanation, Now, invalid, span};
use task_store::Task;

use crate::Active;
use crate::workflows::{is_replaced, read_before_restart, signal_without_gate};

/// Stores a signal. `prefix` selects a run, or one of its gates.
///
/// # Errors
/// The signal is invalid or differs from a stored one, no gate waits for it, or the gate excludes the caller.
pub fn signal(
    engine: &mut Control<'_>,
    now: Now,
    prefix: &str,
    signal: &Signal,
) -> Result<SignalReceipt, ApiError> {
    engine.require(Feature::Gates)?;
    signal.check().map_err(invalid)?;
    let target = engine.db().find(prefix)?;
    let (target, parent) = (target.id(), target.step_of().filter(|_| target.run.is_none()).map(|of| of.run));
    engine.expire_gates(now, parent.unwrap_or(target));
    let target = engine.db().get(target).ok_or_else(|| proto::message::task_not_found(target))?;
    let is_awaited =
        |task: &&Task| task.gate().is_some_and(|gate| gate.signal.as_ref() == Some(&signal.name));
    let (run, gates): (_, Vec<_>) = match engine.db().run_of(target) {
        Some(run) if is_awaited(&target) => (run, vec![target]),
        _ if target.run.is_some() => (target, engine.db().steps_of(target).filter(is_awaited).collect()),
        _ => {
            let (id, name) = (target.id(), &signal.name);
            return Err(invalid(format!(
                "task {id} is not a workflow, a run of a job, or a step that waits for signal {name}"
            )));
        }
    };
    let id = run.id();
    if let Some(received) = read_before_restart(engine.db(), id, signal) {
        return Ok(receipt(id, signal, received));
    }
    // A gate that the retry of a suspended workflow has removed is about to be cancelled.
    let open: Vec<_> =
        gates.iter().filter(|gate| !gate.state().is_final() && !is_replaced(run, gate)).collect();
    if let Some(gate) = open.first() {
        check_unambiguous(gate, &gates, signal)?;
    }
    let received = match open.first().and_then(|task| task.gate()) {
        Some(gate)
            if !signal.reject && !accepts_approval(gate, run.spec.owner.as_deref(), signal.by.as_deref()) =>
        {
            return Err(ApiError::forbidden(format!(
                "permission denied: signal {} must come from an identified caller other than the run's owner",
                signal.name
            )));
        }
        Some(_) => {
            let received = signal.received(now.wall_ms);
            for gate in Vec::from_iter(open.iter().map(|gate| gate.id())) {
                engine.signal_gate(now, gate, received.clone(), &signal.value);
            }
            received
        }
        None if run.spec.rules().workflow => {
            let gate = gates.last().filter(|gate| !is_replaced(run, gate)).map(|gate| gate.id());
            if target.id() != id && gate.is_none() {
                return Err(not_waiting(run, signal));
            }
            signal_without_gate(engine, now, (id, gate), signal)?
        }
        None => {
            // A resumed run may be about to repeat the gate, and then needs a new signal.
            let round = run.run.as_ref().map(|record| record.round);
            let counts = |gate: &&&Task| run.state().is_final() || gate.step_of().map(|of| of.round) == round;
            let stored = gates.last().filter(counts).and_then(|gate| stored_signal(engine, gate));
            let (received, value) = stored.ok_or_else(|| not_waiting(run, signal))?;
            check_repetition(id, signal, received, &value)?
        }
    };
    Ok(receipt(id, signal, received))
}

fn receipt(run: TaskId, signal: &Signal, received: Received) -> SignalReceipt {
    let Received { by, at_ms, rejected, .. } = received;
    SignalReceipt { run, name: signal.name.clone(), by, at_ms, rejected }
}

/// Ends a sleep early, and returns its task. `prefix` selects the sleep or its run, and `step` one of the run's sleeps.
///
/// # Errors
/// No such sleep is in progress, or several are.
pub fn wake(
    engine: &mut Control<'_>,
    now: Now,
    prefix: &str,
    step: Option<&str>,
) -> Result<TaskId, ApiError> {
    let (db, target) = (engine.db(), engine.db().find(prefix)?);
    let id = target.id();
    let tasks = db.unfinished_steps(id).filter_map(|id| db.get(id)).chain([target]);
    let is_sleeping =
        |task: &&Task| !task.state().is_final() && task.gate().is_some_and(|it| gate::event(it).is_none());
    let sleeps =
        tasks.filter(is_sleeping).filter_map(|task| Some((task.id(), task.step_of()?.step.as_str())));
    let sleeps: Vec<_> = sleeps.filter(|(_, name)| step.is_none_or(|step| step == *name)).collect();
    let is_named = |task: &&Task| step.is_none() || step == task.step_of().map(|of| of.step.as_str());
    let steps = db.unfinished_steps(id).filter_map(|id| db.get(id));
    let child = steps.filter(|task| task.is_child_workflow()).find(is_named).map(Task::id);
    let message = match (&sleeps[..], step) {
        (&[(sleep, _)], _) => {
            engine.abort(now, sleep, TaskState::Succeeded, "an operator ended the sleep early");
            return Ok(sleep);
        }
        ([], _) if let Some(child) = child => {
            format!("workflow {id} is not sleeping, but its child may be; try taskd task wake {child}")
        }
        ([], Some(step)) => format!(
            "task {id} is not sleeping in step {:?}; see taskd task why {id}",
            text::excerpt(step, 128)
        ),
        ([], None) => format!("task {id} is not sleeping; see taskd task why {id}"),
        ([(_, first), ..], _) => {
            format!(
                "run {id} has {} sleeps; name one of them, such as {first:?}, or see taskd job status {id}",
                sleeps.len()
            )
        }
    };
    Err(ApiError::new(ApiErrorKind::Conflict, message))
}

/// Rejects a signal that may repeat the one for an earlier node of a node-by-node run. `selected` has all gates that it could mean.
fn check_unambiguous(open: &Task, selected: &[&Task], signal: &Signal) -> Result<(), ApiError> {
    let Some(node) = open.step_of().and_then(|of| of.for_node.as_ref()) else { return Ok(()) };
    if selected.iter().filter_map(|gate| gate.step_of()).all(|of| of.for_node.as_ref() == Some(node)) {
        return Ok(());
    }
    let (id, name) = (open.id(), &signal.name);
    let message = format!(
        "the run has moved on to node {node}; to signal that node, use taskd task signal {id} {name}"
    );
    Err(ApiError::new(ApiErrorKind::Conflict, message))
}

/// Returns the signal that has finished a gate, with its value.
pub(crate) fn stored_signal(engine: &Engine, gate: &Task) -> Option<(Received, String)> {
    gate.gate()?.received.clone().zip(engine.step_result(gate.id()).ok()?)
}

/// Returns the stored signal if `signal` repeats it.
pub(crate) fn check_repetition(
    run: TaskId,
    signal: &Signal,
    stored: Received,
    value: &str,
) -> Result<Received, ApiError> {
    if signal.repeats(&stored, value) {
        return Ok(stored);
    }
    let what = match (stored.rejected, signal.reject) {
        (true, false) => "rejected",
        (false, true) => "approved",
        _ => "sent with another value",
    };
    let by = stored.by.map(|by| format!(" by {by}")).unwrap_or_default();
    Err(ApiError::new(
        ApiErrorKind::Conflict,
        format!("signal {} of run {run} was already {what}{by}", signal.name),
    ))
}

pub(crate) fn not_waiting(run: &Task, signal: &Signal) -> ApiError {
    let (id, state) = (run.id(), run.state());
    let message = if state.is_final() {
        format!("run {id} has already finished (state: {state})")
    } else {
        format!("run {id} is not waiting for signal {}; see taskd job status {id}", signal.name)
    };
    ApiError::new(ApiErrorKind::Conflict, message)
}

/// Explains what an open gate waits for. Returns `None` for other tasks.
pub fn why_gate(now: Now, task: &Task) -> Option<Explanation> {
    let gate = task.gate()?;
    let left = gate::remaining_ms(gate, task.submitted_ms, now.wall_ms).map(|ms| {
        let left = span(Duration::from_millis(ms));
        let preposition = if gate::event(gate).is_some() { "at" } else { "until" };
        match gate.until_ms {
            Some(until_ms) => format!("{left} ({preposition} {})", text::date_in_seconds(until_ms)),
            None => left,
        }
    });
    let timeout = left.as_ref().map(|left| format!(", which times out in {left}")).unwrap_or_default();
    let Some(name) = &gate.signal else {
        return Some(Explanation::without_hint(match gate::event(gate) {
            Some(message) => format!("waiting for {message}{timeout}"),
            None => format!("sleeping for another {}", left?),
        }));
    };
    let from = if gate.excludes_owner { " from a caller other than the run's owner" } else { "" };
    // The name of a workflow's signal is not safe in a shell command.
    let safe_name = jobs::is_step_name(name).then(|| name.clone());
    let hint = match task.is_in_workflow() {
        true => Hint::SignalWithValue { gate: task.id(), name: safe_name },
        false => Hint::Signal { gate: task.id(), name: safe_name },
    };
    Some(Explanation::new(format!("waiting for signal {name}{from}{timeout}"), hint))
}

/// Adds the first signal that a run waits for to its progress, so that approvers find the run in lists.
pub(crate) fn with_open_gate(active: &Active, progress: Progress) -> Progress {
    let steps = &active.job().steps;
    let has_open_tasks =
        |step: &usize| steps[*step].gate.is_some() && active.runs().any(|run| run.counts(*step).running > 0);
    let mut open = (0..steps.len()).filter(has_open_tasks);
    match open.find_map(|step| steps[step].gate.as_ref()?.signal.as_ref()) {
        Some(name) => {
            let message = format!("{}; waiting for signal {name}", progress.message.unwrap_or_default());
            Progress::new(progress.percent, Some(&message))
        }
        None => progress,
    }
}
