//! The sequence that the signals and messages of a workflow share with the outcomes of its steps.

use std::collections::BTreeSet;

use proto::TaskId;
use proto::task::TaskState;
use task_engine::Control;
use task_store::{Database, Owner};

use super::history::sequence;
use super::signals;

/// Returns the sequence number for a signal or message that arrives now.
pub(super) fn next_sequence(engine: &mut Control<'_>, id: TaskId) -> u64 {
    let is_recovered = matches!(engine.db().state_of(id), Some(TaskState::Running | TaskState::Cancelling));
    let latest = if is_recovered { None } else { latest_arrival(engine.db(), id) };
    engine.next_order(latest.unwrap_or(0))
}

/// Continues the sequence of a workflow that becomes active, and repairs a delivery of which only a part was committed.
pub(crate) fn recover(engine: &mut Control<'_>, id: TaskId) {
    let db = engine.db();
    let Some((run, latest)) = db.get(id).zip(latest_arrival(db, id)) else { return };
    let gates = db.steps_of(run).filter(|task| task.gate().is_some_and(|gate| gate.received.is_some()));
    let received: BTreeSet<_> = gates.map(sequence).collect();
    let signals = signals::arrivals(db, id).filter(|(_, arrival)| received.contains(arrival));
    let delivered = db.unread_messages(id).filter(|message| received.contains(&message.sequence));
    // The key of a lost message would make its repetition succeed without an effect.
    let undelivered = db
        .read_messages(id)
        .filter(|it| it.sequence > run.history_order() && !received.contains(&it.sequence));
    let names = signals
        .map(|(name, _)| signals::entry_name(name))
        .chain(delivered.flat_map(|message| [message.unread_name(), message.start_name()]))
        .chain(undelivered.map(|message| message.read_name()));
    for name in names.collect::<Vec<_>>() {
        engine.remove_entry(Owner::Task(id), &name);
    }
    engine.next_order(latest);
}

/// Returns the highest sequence number in a workflow's entries. A new leader continues from the numbers in task records only.
fn latest_arrival(db: &Database, id: TaskId) -> Option<u64> {
    let messages = db.unread_messages(id).chain(db.read_messages(id)).map(|message| message.sequence);
    messages.chain(signals::arrivals(db, id).map(|(_, arrival)| arrival)).max()
}
