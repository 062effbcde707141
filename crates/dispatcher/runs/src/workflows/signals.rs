//! Signals that arrive while no gate of their workflow is open. Each is an entry of the workflow until a gate consumes it.
//!
//! A restart releases the names of the signals that were read. Their keys remain, so that a retried request is not a new signal.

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

/// The name prefix of the keys of signals that were read before a restart. `SEQUENCE/KEY`, a line break and the name follow.
const READ_PREFIX: &str = "read-signal/";

/// The number of such keys that a workflow retains.
const READ_KEYS_MAX: usize = 1_000;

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
    engine.log_space().check_event_space(engine.db(), run, Database::entry_bytes(&signal.value))?;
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

/// Returns the stored signal if `signal` has the name and the key of one that the workflow has read before a restart.
pub(crate) fn read_before_restart(db: &Database, id: TaskId, signal: &Signal) -> Option<Received> {
    let owner = Owner::Task(id);
    let identity = identity(signal.key.as_deref()?, &signal.name);
    let is_same = |suffix: &&str| suffix.split_once('/').is_some_and(|(_, rest)| rest == identity);
    let suffix = db.entry_suffixes(owner, READ_PREFIX).find(is_same)?;
    db.entry(owner, &format!("{READ_PREFIX}{suffix}"))
}

fn identity(key: &str, signal: &str) -> String {
    format!("{key}\n{signal}")
}

/// Makes the signals that gates have received unconsumed again before a restart. Of those that the code has `read`, only the keys
/// remain.
pub(super) fn carry_over(engine: &mut Control<'_>, id: TaskId, read: &[String]) {
    let Some(run) = engine.db().get(id) else { return };
    let gates = engine.db().steps_of(run).filter(|task| !is_replaced(run, task));
    let signals = gates.filter_map(|task| {
        let name = task.gate()?.signal.clone()?;
        Some((name, sequence(task), stored_signal(engine, task)?))
    });
    let owner = Owner::Task(id);
    for (name, sequence, (mut received, value)) in signals.collect::<Vec<_>>() {
        if !read.contains(&name) {
            received.sequence = Some(sequence);
            engine.put_entry(owner, &entry_name(&name), &(received, value));
        } else if let Some(key) = received.key.take() {
            let entry = format!("{READ_PREFIX}{sequence:020}/{}", identity(&key, &name));
            engine.put_entry(owner, &entry, &received);
        }
    }
    let keys = || engine.db().entry_suffixes(owner, READ_PREFIX);
    let oldest = keys().take(keys().count().saturating_sub(READ_KEYS_MAX));
    for name in Vec::from_iter(oldest.map(|suffix| format!("{READ_PREFIX}{suffix}"))) {
        engine.remove_entry(owner, &name);
    }
}
