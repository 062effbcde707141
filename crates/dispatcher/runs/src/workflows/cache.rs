//! The ledgers of long histories, and the parts of these histories that workers have retained. Losing either costs only time.

use std::borrow::Cow;
use std::collections::BTreeMap;

use proto::{Incarnation, TaskId};
use task_engine::Engine;
use task_store::Task;

use super::history::History;
use super::ledger::Ledger;

/// Size of a history below which it is cheap to read and to send in full, in bytes.
const HISTORY_BYTES_MIN: usize = 4_096;

/// Upper bound on the size of all ledgers, in bytes.
const MEMORY_BYTES_MAX: usize = 32 << 20;

/// Number of sessions whose cursors are known for one workflow.
const SESSIONS_MAX: usize = 32;

#[derive(Debug, Default)]
pub(super) struct Cache {
    entries: BTreeMap<TaskId, Box<Entry>>,
    memory_bytes: usize,
    uses: u64,
}

#[derive(Debug, Default)]
struct Entry {
    ledger: Ledger,
    cursors: BTreeMap<Incarnation, String>,
    last_use: u64,
}

impl Cache {
    /// Returns the current history of a workflow, or `None` if the task is not a run.
    pub(super) fn history<'a>(&'a mut self, engine: &'a Engine, id: TaskId) -> Option<History<'a>> {
        let run = engine.db().get(id)?;
        let record = run.run.as_deref()?;
        Some(History::new(engine, run, record, self.ledger(engine, run)?))
    }

    /// Returns the current ledger of a workflow, without decoding its latest decision.
    pub(super) fn ledger(&mut self, engine: &Engine, run: &Task) -> Option<Cow<'_, Ledger>> {
        let (id, record) = (run.id(), run.run.as_deref()?);
        let mut entry = self.take(id).unwrap_or_default();
        entry.ledger.update(engine, run, record);
        if entry.ledger.bytes < HISTORY_BYTES_MIN {
            return Some(Cow::Owned(entry.ledger));
        }
        self.evict();
        self.uses += 1;
        self.memory_bytes += entry.ledger.memory_bytes();
        entry.last_use = self.uses;
        let entry = self.entries.entry(id).or_insert(entry);
        Some(Cow::Borrowed(&entry.ledger))
    }

    /// Returns true if a history is so long that workers should retain it.
    pub(super) fn is_long(history: &History<'_>) -> bool {
        history.ledger.bytes >= HISTORY_BYTES_MIN
    }

    /// Records the state of a history that a session has retained.
    pub(super) fn set_cursor(&mut self, id: TaskId, session: Incarnation, cursor: String) {
        let Some(entry) = self.entries.get_mut(&id) else { return };
        if entry.cursors.len() >= SESSIONS_MAX {
            entry.cursors.pop_first();
        }
        entry.cursors.insert(session, cursor);
    }

    /// Returns the cursor of a session once, so that an attempt that fails is followed by the whole history.
    pub(super) fn take_cursor(&mut self, id: TaskId, session: Incarnation) -> Option<String> {
        self.entries.get_mut(&id)?.cursors.remove(&session)
    }

    pub(super) fn remove(&mut self, id: TaskId) {
        self.take(id);
    }

    fn take(&mut self, id: TaskId) -> Option<Box<Entry>> {
        let entry = self.entries.remove(&id)?;
        self.memory_bytes = self.memory_bytes.saturating_sub(entry.ledger.memory_bytes());
        Some(entry)
    }

    /// Removes the less recently used half of the entries if they exceed the limit.
    fn evict(&mut self) {
        if self.memory_bytes > MEMORY_BYTES_MAX {
            let mut uses: Vec<_> = self.entries.iter().map(|(id, entry)| (entry.last_use, *id)).collect();
            uses.sort_unstable();
            uses.iter().take(uses.len().div_ceil(2)).for_each(|(_, id)| self.remove(*id));
        }
    }
}
