//! Messages that are addressed to a unique key instead of a workflow's ID.
//!
//! A unique key has at most one running and one waiting workflow. Each unread message is stored with the
//! workflow that its sender would have started, so that it can move on when its recipient finishes.
//!
//! **Invariant:** a workflow holds the lock of its key until its messages have moved. The next one therefore
//! reads none before it has all, and a new leader can repeat a partly committed move.

use proto::TaskId;
use proto::api::ApiError;
use proto::job::PAYLOAD_BYTES_MAX;
use proto::level::Feature;
use proto::task::{TaskSpec, TaskState};
use proto::workflow::{Message, MessageReceipt};
use task_engine::{Control, Engine, Now, invalid};
use task_store::{Database, Envelope, Owner, Task};

use super::ending::ending;
use super::events;
use super::history::History;
use super::messages::{Content, check_room, is_finishing};
use crate::Runs;
use crate::steps::create_task;

/// Size of the values and payloads from which no further message moves in the same turn, in bytes.
const FORWARDED_BYTES_MAX: u64 = 256 * 1024;

impl Runs {
    /// Stores a message for the open workflow with the unique key of `spec`, or else for a new one, unless it
    /// repeats an earlier message. Returns that workflow. A new workflow takes its space from `room`.
    ///
    /// # Errors
    /// The message or the workflow is invalid, or there is no room for it.
    pub fn send_or_start(
        &mut self,
        engine: &mut Control<'_>,
        now: Now,
        spec: &TaskSpec,
        message: Message,
        room: &mut u64,
    ) -> Result<TaskId, ApiError> {
        engine.require(Feature::SendOrStart)?;
        message.check().map_err(invalid)?;
        check_workflow(engine, spec)?;
        if let Some(id) = recipients(engine, spec, &message.key).next() {
            return Ok(id);
        }
        let bytes = Database::entry_bytes(&message.value) + Database::entry_bytes(spec);
        let receipt = if let Some(id) = self.open_recipient(engine, now, spec) {
            let db = engine.db();
            let unread = db.open_workflows(spec).flat_map(|id| db.unread_messages(id)).count();
            let history =
                self.workflows.cache.history(engine, id).ok_or_else(|| proto::message::task_not_found(id))?;
            check_room(engine, &history, &message.topic, unread, bytes)?;
            MessageReceipt { run: id, sequence: events::next_sequence(engine, id) }
        } else {
            let mut left = room.saturating_sub(bytes);
            engine.admit_request(&mut left, spec)?;
            *room = left;
            // The message precedes its workflow, which identifies it as the cause of the start.
            let sequence = engine.next_order(0);
            MessageReceipt { run: start_recipient(engine, now, spec.clone()), sequence }
        };
        mark_recipient(engine, receipt.run);
        self.store_message(engine, now, receipt, message, Some(spec));
        Ok(receipt.run)
    }

    /// Returns the workflow that receives the next message, or `None` if that message has to start one.
    fn open_recipient(&mut self, engine: &mut Control<'_>, now: Now, spec: &TaskSpec) -> Option<TaskId> {
        let Some(id) = engine.db().open_workflows(spec).find(|id| self.workflows.is_active(*id)) else {
            return engine.db().waiting_duplicate(spec).map(Task::id);
        };
        engine.expire_gates(now, id);
        let history = self.workflows.cache.history(engine, id)?;
        if !is_finishing(engine, &history) {
            return Some(id);
        }
        let forwards = ending(engine, &history).is_some_and(|ending| ending.forwards_messages(&history));
        let next = if forwards { next_workflow(engine, now, id) } else { None };
        next.or_else(|| engine.db().waiting_duplicate(spec).map(Task::id))
    }
}

fn check_workflow(engine: &Engine, spec: &TaskSpec) -> Result<(), ApiError> {
    let rules = spec.rules();
    let keys = rules.keys.as_deref().filter(|keys| rules.workflow && keys.unique.is_some());
    let keys = keys.ok_or_else(|| invalid("a message can start only a workflow that has a unique key"))?;
    let options = [
        (spec.idempotency_key.is_some(), "an idempotency key"),
        (keys.debounce_ms.is_some(), "debounce"),
        (!rules.after.is_empty(), "after"),
        (rules.job.is_some(), "job"),
        (spec.origin.is_some(), "origin"),
        (spec.nominal.is_some(), "nominal"),
    ];
    if let Some((_, option)) = options.iter().find(|(is_set, _)| *is_set) {
        return Err(invalid(format!("cannot use {option} in a workflow that a message starts")));
    }
    task_engine::reject_reference(spec, "a workflow that a message starts")?;
    let bytes = spec.payload.len();
    if bytes > PAYLOAD_BYTES_MAX {
        return Err(invalid(format!(
            "the payload of a workflow that a message starts is too large ({bytes} bytes, maximum \
             {PAYLOAD_BYTES_MAX}): store the data and pass its location"
        )));
    }
    spec.check().map_err(invalid)?;
    engine.check_runnable(spec).and_then(|()| engine.check_hook(spec))
}

/// Returns a task whose idempotency key represents the key of a message for the unique key of `spec`.
fn alias_of(spec: &TaskSpec, key: &str) -> TaskSpec {
    let mut alias = TaskSpec::new(&spec.kind, Vec::new());
    alias.owner.clone_from(&spec.owner);
    alias.idempotency_key = task_store::unique_key(spec).map(|unique| format!("\u{1}{unique:032x} {key}"));
    alias
}

/// Creates a workflow because of a message.
fn start_recipient(engine: &mut Control<'_>, now: Now, spec: TaskSpec) -> TaskId {
    let id = create_task(engine, now, spec);
    engine.put_entry(Owner::Task(id), Database::RECIPIENT_ENTRY, &true);
    id
}

fn mark_recipient(engine: &mut Control<'_>, id: TaskId) {
    if !engine.db().is_recipient(id) {
        engine.put_entry(Owner::Task(id), Database::RECIPIENT_ENTRY, &false);
    }
}

/// Returns the open or finished workflows that have accepted a message with this key.
fn recipients(engine: &Engine, spec: &TaskSpec, key: &str) -> impl Iterator<Item = TaskId> {
    let db = engine.db();
    let finished = db.by_merged_key(&alias_of(spec, key), &engine.settings().retention).map(|(id, _)| id);
    let has_key = move |id: &TaskId| {
        db.read_messages(*id).any(|message| message.key == key)
            || db.unread_messages(*id).any(|message| message.key == key) && !is_cancelled(engine, *id)
    };
    db.open_workflows(spec).filter(has_key).chain(finished)
}

/// Removes the unread messages of a retried workflow that were sent again after its cancellation.
pub(super) fn remove_resent(engine: &mut Control<'_>, id: TaskId) {
    let db = engine.db();
    let Some(run) = db.get(id).filter(|_| db.is_recipient(id)) else { return };
    let resent = db.unread_messages(id).filter(|it| {
        db.has_entry(Owner::Task(id), &it.start_name())
            && recipients(engine, &run.spec, it.key).any(|other| other != id)
    });
    for name in Vec::from_iter(resent.flat_map(|it| [it.unread_name(), it.start_name()])) {
        engine.remove_entry(Owner::Task(id), &name);
    }
}

/// Returns true if a workflow is being cancelled, so that its unread messages will stay with it.
fn is_cancelled(engine: &Engine, id: TaskId) -> bool {
    let run = engine.db().get(id).filter(|run| run.state() == TaskState::Cancelling);
    let Some(history) = run.and_then(|run| History::load(engine, run)) else { return false };
    ending(engine, &history).is_some_and(|ending| !ending.forwards_messages(&history))
}

/// Retains the keys of a finishing workflow's messages as aliases, so that a repetition starts no workflow.
/// A message that was unread at a cancellation can be sent again.
pub(super) fn retain_keys(engine: &mut Control<'_>, now: Now, id: TaskId, is_cancelled: bool) {
    let db = engine.db();
    let Some(run) = db.get(id).filter(|_| db.is_recipient(id)) else { return };
    let messages = db.unread_messages(id).filter(|_| !is_cancelled).chain(db.read_messages(id));
    for alias in Vec::from_iter(messages.map(|message| alias_of(&run.spec, message.key))) {
        engine.add_merged_key(now, &alias, id);
    }
}

/// Returns the messages that have to move on when a workflow finishes, oldest first.
pub(super) fn unforwarded<'a>(db: &'a Database, run: &'a Task) -> impl Iterator<Item = Envelope<'a>> {
    let id = run.id();
    let mut messages =
        db.unread_messages(id).filter(move |it| db.has_entry(Owner::Task(id), &it.start_name())).peekable();
    // A message that no workflow reads must not start one after another.
    messages.next_if(|first| {
        first.sequence < run.order()
            && db.entry(Owner::Task(id), Database::RECIPIENT_ENTRY) == Some(true)
            && db.read_messages(id).next().is_none()
    });
    messages
}

/// Returns the workflow to which the messages of a finishing one move, and creates it if necessary. It needs no
/// admission, because it replaces that one. Returns `None` if there are no such messages.
fn next_workflow(engine: &mut Control<'_>, now: Now, id: TaskId) -> Option<TaskId> {
    let db = engine.db();
    let oldest = unforwarded(db, db.get(id)?).next()?;
    let spec: TaskSpec = db.entry(Owner::Task(id), &oldest.start_name())?;
    let waiting = db.waiting_duplicate(&spec).map(Task::id);
    Some(waiting.unwrap_or_else(|| start_recipient(engine, now, spec)))
}

/// Moves the oldest messages of a finishing workflow to the next one. Returns their number.
pub(super) fn forward(engine: &mut Control<'_>, now: Now, id: TaskId) -> usize {
    let Some(next) = next_workflow(engine, now, id) else { return 0 };
    mark_recipient(engine, next);
    let messages = engine.db().get(id).into_iter().flat_map(|run| unforwarded(engine.db(), run));
    let names: Vec<_> = messages.map(|message| (message.start_name(), message.unread_name())).collect();
    let mut bytes = 0;
    for (count, (start_name, unread_name)) in names.iter().enumerate() {
        if bytes >= FORWARDED_BYTES_MAX {
            return count;
        }
        let spec: Option<TaskSpec> = engine.db().entry(Owner::Task(id), start_name);
        let content: Option<Content> = engine.db().entry(Owner::Task(id), unread_name);
        if let Some((spec, content)) = spec.zip(content) {
            bytes += (spec.payload.len() + content.2.len()) as u64 + task_store::record_bytes(&spec);
            engine.put_entry(Owner::Task(next), start_name, &spec);
            engine.put_entry(Owner::Task(next), unread_name, &content);
        }
        engine.remove_entry(Owner::Task(id), unread_name);
        engine.remove_entry(Owner::Task(id), start_name);
    }
    names.len()
}
