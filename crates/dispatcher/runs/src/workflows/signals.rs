//! Signals that arrive while no gate of their workflow is open. Each is an entry of the workflow until a gate consumes it.

use proto::TaskId;
use proto::api::{ApiError, ApiErrorKind};
use proto::gate::{Received, Signal};
use proto::workflow::STEPS_MAX;
use task_engine::{Control, Engine, Now};
use task_store::{Owner, Task};

use crate::gates::{check_repetition, not_waiting, stored_signal};

/// The name prefix of the signal entries.
const PREFIX: &str = "signal/";

/// Number of unconsumed signals that one workflow accepts even if the log is full.
const RESERVED_MAX: usize = 16;

/// Returns true if a retry of the workflow `run` has removed the step from its history.
pub(crate) fn is_replaced(run: &Task, step: &Task) -> bool {
    run.run.as_ref().is_some_and(|record| record.replaced.contains(&step.order()))
}

/// Returns the names of the signals that a workflow has received, but has not waited for.
pub(super) fn unconsumed(engine: &Engine, id: TaskId) -> impl Iterator<Item = &str> {
    engine.db().entry_names(Owner::Task(id)).filter_map(|name| name.strip_prefix(PREFIX))
}

/// Stores a signal for a workflow, or compares it with the earlier one. `gate` is the finished gate with its name, if any.
pub(crate) fn signal_without_gate(
    engine: &mut Control<'_>,
    now: Now,
    (id, gate): (TaskId, Option<TaskId>),
    signal: &Signal,
) -> Result<Received, ApiError> {
    let run = engine.db().get(id).ok_or_else(|| proto::message::task_not_found(id))?;
    let owner = Owner::Task(id);
    let name = format!("{PREFIX}{}", signal.name);
    let consumed = gate.and_then(|gate| stored_signal(engine, engine.db().get(gate)?));
    if let Some((received, value)) =
        consumed.or_else(|| engine.db().entry::<(Received, String)>(owner, &name))
    {
        return check_repetition(id, signal, received, &value);
    }
    if run.state().is_final() {
        return Err(not_waiting(run, signal));
    }
    if let Some(state) = gate.and_then(|gate| engine.db().state_of(gate)) {
        let message = format!("workflow {id} no longer waits for signal {} (state: {state})", signal.name);
        return Err(ApiError::new(ApiErrorKind::Conflict, message));
    }
    let pending = unconsumed(engine, id).count();
    let consumed = engine.db().steps_of(run).filter(|it| it.gate().is_some_and(|it| it.received.is_some()));
    if pending + consumed.count() >= STEPS_MAX {
        let message = format!("workflow {id} has reached the limit of {STEPS_MAX} signals");
        return Err(ApiError::new(ApiErrorKind::Conflict, message));
    }
    if pending >= RESERVED_MAX && engine.is_over_budget() {
        let message = format!(
            "the task log budget is exhausted, and workflow {id} has {pending} unconsumed signals; try again later"
        );
        return Err(ApiError::new(ApiErrorKind::Full, message));
    }
    let received = signal.received(now.wall_ms);
    engine.put_entry(owner, &name, &(&received, &signal.value));
    Ok(received)
}

/// Finishes a new gate if its signal has already arrived. Has no effect on other tasks.
pub(super) fn deliver_early_signal(engine: &mut Control<'_>, now: Now, id: TaskId) {
    let task = engine.db().get(id);
    let Some((of, name)) = task.and_then(|task| task.step_of().zip(task.gate()?.signal.as_ref())) else {
        return;
    };
    let (owner, name) = (Owner::Task(of.run), format!("{PREFIX}{name}"));
    if let Some((received, value)) = engine.db().entry::<(Received, String)>(owner, &name) {
        engine.signal_gate(now, id, received, &value);
        engine.remove_entry(owner, &name);
    }
}
