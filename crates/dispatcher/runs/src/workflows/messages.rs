//! Messages. Each is an entry of its workflow until a gate receives it, and then leaves an entry with its key.
//!
//! **Invariant:** a gate receives a message only while the workflow waits for that gate, so the next decision sees it.

use proto::TaskId;
use proto::api::{ApiError, ApiErrorKind};
use proto::level::Feature;
use proto::task::{TaskSpec, TaskState};
use proto::workflow::{Continuation, MESSAGES_MAX, Message, MessageReceipt};
use task_engine::{Control, Engine, Now, invalid};
use task_store::{Database, Envelope, Owner};

use super::ending::{Ending, ending};
use super::events;
use super::history::{History, Step};
use super::plan::{Action, plan};
use super::tasks;
use crate::Runs;

/// The sender, the time and the value of an unread message.
pub(super) type Content = (Option<String>, u64, String);

/// A message that a gate has to receive.
#[derive(Debug)]
pub(super) struct Delivery {
    gate: TaskId,
    sequence: u64,
    unread_name: String,
    start_name: String,
    read_name: String,
}

impl Runs {
    /// Stores a message for a workflow, unless it repeats an earlier one.
    ///
    /// # Errors
    /// The message is invalid, the workflow has an outcome, or there is no room for a further unread message.
    pub fn send_message(
        &mut self,
        engine: &mut Control<'_>,
        now: Now,
        prefix: &str,
        message: Message,
    ) -> Result<MessageReceipt, ApiError> {
        engine.require(Feature::Messages)?;
        message.check().map_err(invalid)?;
        let run = engine.db().find(prefix)?;
        let id = run.id();
        if !run.spec.rules().workflow {
            return Err(invalid(format!("task {id} is not a workflow, so it cannot receive messages")));
        }
        let db = engine.db();
        if let Some(earlier) =
            db.unread_messages(id).chain(db.read_messages(id)).find(|it| it.key == message.key)
        {
            return Ok(MessageReceipt { run: id, sequence: earlier.sequence });
        }
        if let Some(state) = db.state_of(id).filter(|state| state.is_final()) {
            let message = format!("workflow {id} has already finished (state: {state})");
            return Err(ApiError::new(ApiErrorKind::Conflict, message));
        }
        engine.expire_gates(now, id);
        let history =
            self.workflows.cache.history(engine, id).ok_or_else(|| proto::message::task_not_found(id))?;
        if is_finishing(engine, &history) {
            let message = format!("workflow {id} is finishing, and receives no further messages");
            return Err(ApiError::new(ApiErrorKind::Conflict, message));
        }
        let unread = engine.db().unread_messages(id).count();
        check_room(engine, &history, &message.topic, unread, Database::entry_bytes(&message.value))?;
        let receipt = MessageReceipt { run: id, sequence: events::next_sequence(engine, id) };
        self.store_message(engine, now, receipt, message, None);
        Ok(receipt)
    }

    /// Stores an accepted message, and delivers it if it is awaited. `start` is the workflow that it can start.
    pub(super) fn store_message(
        &mut self,
        engine: &mut Control<'_>,
        now: Now,
        MessageReceipt { run: id, sequence }: MessageReceipt,
        Message { topic, value, key, by }: Message,
        start: Option<&TaskSpec>,
    ) {
        let envelope = Envelope { sequence, key: &key, topic: &topic };
        let content: Content = (by, now.wall_ms, value);
        // No surviving prefix of the log has the message without its start.
        start.into_iter().for_each(|spec| engine.put_entry(Owner::Task(id), &envelope.start_name(), spec));
        engine.put_entry(Owner::Task(id), &envelope.unread_name(), &content);
        // A timeout must not overtake the message.
        let history =
            self.workflows.cache.history(engine, id).filter(|it| it.run.state() == TaskState::Running);
        if let Some(Action::Deliver(deliveries)) = history.map(|history| plan(engine, &history)) {
            deliver(engine, now, id, deliveries);
        }
    }
}

/// Returns true if an unfinished workflow will read no further message.
pub(super) fn is_finishing(engine: &Engine, history: &History<'_>) -> bool {
    let has_started = matches!(history.run.state(), TaskState::Running | TaskState::Cancelling);
    (has_started || history.record.cleans_up.is_some())
        && ending(engine, history).is_some_and(|ending| !matches!(ending, Ending::Restart(_)))
}

/// Checks that a workflow awaits a topic, or has room for a message of `bytes` besides the `unread` ones.
pub(super) fn check_room(
    engine: &Engine,
    history: &History<'_>,
    topic: &str,
    unread: usize,
    bytes: u64,
) -> Result<(), ApiError> {
    let id = history.run.id();
    let has_topic =
        |id: &TaskId| engine.db().get(*id).and_then(|it| it.gate()?.topic.as_deref()) == Some(topic);
    if matches!(plan(engine, history), Action::Wait(awaited) if awaited.tasks.iter().any(has_topic)) {
        return Ok(());
    }
    if unread >= MESSAGES_MAX {
        let message =
            format!("workflow {id} has {MESSAGES_MAX} unread messages; nothing was stored. Try again later");
        return Err(ApiError::new(ApiErrorKind::Full, message));
    }
    engine.log_space().check_event_space(engine.db(), history.run, bytes)
}

/// Assigns the oldest unread messages to the awaited steps. Unless the workflow needs all of them, only one receives a message.
pub(super) fn deliveries(history: &History<'_>, awaited: &[Step<'_>], needs_all: bool) -> Vec<Delivery> {
    let mut gates: Vec<_> = awaited.iter().filter(|step| step.topic().is_some()).collect();
    gates.sort_by_key(|step| step.task.order());
    gates.dedup_by_key(|step| step.task.order());
    let mut deliveries = Vec::new();
    for message in history.db.unread_messages(history.run.id()) {
        if gates.is_empty() || !needs_all && !deliveries.is_empty() {
            break;
        }
        if let Some(position) = gates.iter().position(|step| step.topic() == Some(message.topic)) {
            let (gate, sequence) = (gates.remove(position).task.id(), message.sequence);
            deliveries.push(Delivery {
                gate,
                sequence,
                unread_name: message.unread_name(),
                start_name: message.start_name(),
                read_name: message.read_name(),
            });
        }
    }
    deliveries
}

/// Finishes gates with their messages.
pub(super) fn deliver(engine: &mut Control<'_>, now: Now, id: TaskId, deliveries: Vec<Delivery>) {
    let owner = Owner::Task(id);
    for Delivery { gate, sequence, unread_name, start_name, read_name } in deliveries {
        let (by, at_ms, value): Content = engine.db().entry(owner, &unread_name).unwrap_or_default();
        engine.signal_gate(now, gate, proto::gate::received(by, at_ms, sequence), &value);
        // Otherwise a surviving prefix could have a later message at a later gate, but not this one.
        engine.annotate(gate, task_engine::Annotation::WriteFirst);
        engine.put_entry(owner, &read_name, &());
        engine.remove_entry(owner, &unread_name);
        engine.remove_entry(owner, &start_name);
    }
    let surplus = engine.db().read_messages(id).count().saturating_sub(MESSAGES_MAX);
    for name in Vec::from_iter(engine.db().read_messages(id).take(surplus).map(|message| message.read_name()))
    {
        engine.remove_entry(owner, &name);
    }
}

/// Returns a step whose timeout has to be withdrawn: the latest decision would finish the workflow, although a message for the step
/// has arrived and nothing has followed from the timeout.
pub(super) fn overtaken<'a>(history: &History<'a>) -> Option<Step<'a>> {
    let is_finishing = matches!(history.continuation()?, Continuation::Succeed(_) | Continuation::Fail(..));
    if !is_finishing || history.run.state() != TaskState::Running || history.has_begun_cleanups() {
        return None;
    }
    let has_message =
        |topic| history.db.unread_messages(history.run.id()).any(|message| message.topic == topic);
    // A decision that has seen the timeout and has not finished the workflow may have registered a cleanup because of it.
    let seen = history
        .decider
        .and_then(tasks::seen_before)
        .filter(|_| history.ledger.cleanup_count > 0)
        .unwrap_or(0);
    let unseen =
        history.finished_steps().rev().take(history.ledger.finished.len().saturating_sub(seen as usize));
    unseen
        .take_while(|step| !history.has_successor(step))
        .find(|step| step.outcome == Some(TaskState::TimedOut) && step.topic().is_some_and(has_message))
}
