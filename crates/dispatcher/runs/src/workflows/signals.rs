//! Signals that arrive while no gate of their workflow is open. Each is an entry of the workflow until a gate consumes it.

use proto::TaskId;
use proto::api::{ApiError, ApiErrorKind};
use proto::gate::{Received, Signal};
use proto::workflow::STEPS_MAX;
use task_engine::{Control, Engine, Now};
use task_store::{Database, Owner, Task};

use super::events;
use super::history::{History, sequence};
use crate::gates::{check_repetition, not_waiting, stored_signal};

/// The name prefix of the signal entries.
const PREFIX: &str = "signal/";

pub(super) fn entry_name(signal: &str) -> String {
    format!("{PREFIX}{signal}")
}

/// Returns true if a retry of the workflow `run` has removed the step from its history.
pub(crate) fn is_replaced(run: &Task, step: &Task) -> bool {
    run.run.as_ref().is_some_and(|record| record.replaced.contains(&step.order()))
}

/// Returns the names of the signals that a workflow has received, but has not waited for.
pub(super) fn unconsumed(db: &Database, id: TaskId) -> impl Iterator<Item = &str> {
    db.entry_suffixes(Owner::Task(id), PREFIX)
}

/// Like [`unconsumed`], with the sequence numbers. It omits the signals that release 0.4 has stored without one.
pub(super) fn arrivals(db: &Database, id: TaskId) -> impl Iterator<Item = (&str, u64)> {
    unconsumed(db, id).filter_map(move |name| {
        let (received, _): (Received, String) = db.entry(Owner::Task(id), &entry_name(name))?;
        Some((name, received.sequence?))
    })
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
    let name = entry_name(&signal.name);
    let consumed = gate.and_then(|gate| stored_signal(engine, engine.db().get(gate)?));
    if let Some((received, value)) =
        consumed.or_else(|| engine.db().entry::<(Received, String)>(owner, &name))
    {
        return check_repetition(id, signal, received, &value);
    }
    if run.state().is_final() {
        return Err(not_waiting(run, signal));
    }
    if let Some(state) =
        gate.and_then(|gate| engine.db().state_of(gate)).filter(|_| !is_restarting(engine, run))
    {
        let message = format!("workflow {id} no longer waits for signal {} (state: {state})", signal.name);
        return Err(ApiError::new(ApiErrorKind::Conflict, message));
    }
    let pending = unconsumed(engine.db(), id).count();
    let consumed = engine.db().steps_of(run).filter(|it| it.gate().is_some_and(|it| it.received.is_some()));
    if pending + consumed.count() >= STEPS_MAX {
        let message = format!("workflow {id} has reached the limit of {STEPS_MAX} signals");
        return Err(ApiError::new(ApiErrorKind::Conflict, message));
    }
    engine.check_event_space(run, Database::entry_bytes(&signal.value))?;
    let mut received = signal.received(now.wall_ms);
    received.sequence = Some(events::next_sequence(engine, id));
    engine.put_entry(owner, &name, &(&received, &signal.value));
    Ok(received)
}

/// Finishes a new gate if its signal has already arrived. Has no effect on other tasks.
pub(super) fn deliver_early_signal(engine: &mut Control<'_>, now: Now, id: TaskId) {
    let task = engine.db().get(id);
    let Some((of, name)) = task.and_then(|task| task.step_of().zip(task.gate()?.signal.as_ref())) else {
        return;
    };
    let (owner, name) = (Owner::Task(of.run), entry_name(name));
    if let Some((received, value)) = engine.db().entry::<(Received, String)>(owner, &name) {
        engine.signal_gate(now, id, received, &value);
        engine.remove_entry(owner, &name);
    }
}

/// Returns true if the latest decision of a workflow restarts it.
fn is_restarting(engine: &Engine, run: &Task) -> bool {
    History::load(engine, run).is_some_and(|history| history.successor().is_some())
}

/// Makes the signals that gates have received unconsumed again before a restart, except for those that the code has `read`.
pub(super) fn carry_over(engine: &mut Control<'_>, id: TaskId, read: &[String]) {
    let Some(run) = engine.db().get(id) else { return };
    let gates = engine.db().steps_of(run).filter(|task| !is_replaced(run, task));
    let unread = gates.filter_map(|task| {
        let name = task.gate()?.signal.as_ref().filter(|name| !read.contains(name))?;
        let (mut received, value) = stored_signal(engine, task)?;
        received.sequence = Some(sequence(task));
        Some((entry_name(name), (received, value)))
    });
    for (name, signal) in unread.collect::<Vec<_>>() {
        engine.put_entry(Owner::Task(id), &name, &signal);
    }
}
