//! Collects the database's pending changes for the log.

use coord::log::Change;
use proto::TaskId;

use super::Database;
use super::accounts::narrow;
use crate::record::{self, META_KEY, TaskEncoder};

impl Database {
    /// Returns true if there are changes that have yet to be written to the log.
    pub fn is_dirty(&self) -> bool {
        !self.dirty.is_empty()
            || !self.buried.is_empty()
            || !self.keys_dirty.is_empty()
            || !self.keys_buried.is_empty()
            || self.purged.is_dirty()
            || self.aliases.is_dirty()
            || self.entries.is_dirty()
            || self.meta_dirty
            || !self.schedules_dirty.is_empty()
            || !self.schedules_buried.is_empty()
            || self.settings.is_dirty()
    }

    /// Returns the tasks that have changed since the last [`take_changes`](Self::take_changes).
    pub fn changed(&self) -> impl Iterator<Item = TaskId> {
        self.dirty.iter().copied().chain(self.buried.iter().map(|(id, _)| *id))
    }

    /// Makes the next [`take_changes`](Self::take_changes) return the change of this task before all other changes, in the
    /// order of these calls.
    pub fn write_first(&mut self, id: TaskId) {
        self.first.push(id);
    }

    /// Returns the changes that have yet to be written to the log, and treats them as written. If the leader fails, only a prefix
    /// may survive. A task therefore precedes the record that marks its cause as handled: failure hooks come before other tasks,
    /// schedules follow all tasks, and the reconciled configuration revision comes last.
    pub fn take_changes(&mut self) -> Vec<Change> {
        // Admission was decided earlier. These changes must be written even to a full log, or tasks could not finish.
        let change = |key, revision, body| Change { key, revision, body, urgent: true };
        let mut changes = Vec::with_capacity(self.dirty.len() + self.buried.len() + 1);
        if std::mem::take(&mut self.meta_dirty) {
            changes.push(change(META_KEY, self.meta.revision, Some(record::encode(&self.meta))));
        }
        changes.extend(self.settings.take_changes());
        self.save_aliases();
        let summaries = self.entries.take_new(&mut changes);
        let mut encoder = TaskEncoder::default();
        let packs = self.has_large_backlog();
        let (mut first, mut others) = (std::mem::take(&mut self.first), std::mem::take(&mut self.dirty));
        first.retain(|id| others.remove(id));
        for id in first.into_iter().chain(others) {
            if let Some(task) = self.tasks.get_mut(id.as_u128()) {
                if self.accounts.trims(task) || self.suspended.trims(task) {
                    task.trim();
                }
                let body = encoder.encode(task);
                let (bytes, is_final) = (body.len() as u64, task.finished_ms.is_some());
                let revision = task.revision;
                let is_for_worker = task.is_for_worker();
                task.charge.record_bytes = narrow(bytes);
                self.charge(id);
                if is_final {
                    self.weigh(id, bytes);
                }
                if self.retains_record(id) {
                    self.tasks.retain_record(id.as_u128(), &body, |it| {
                        if is_final {
                            // These tasks have no count limit, and a burst would fragment the heap.
                            is_for_worker && !it.needs_recovery()
                        } else {
                            // A workflow is usually read again in the next turn.
                            packs && !it.is_run()
                        }
                    });
                }
                changes.push(change(id.as_u128(), revision, Some(body)));
            }
        }
        // Summaries, final states and keys precede the tombstones of their tasks. Otherwise a surviving
        // prefix could lack both.
        changes.extend(summaries);
        changes.extend(self.purged.take_changes());
        for key in std::mem::take(&mut self.keys_dirty) {
            if let Some(kept) = self.kept_keys.get(&key) {
                changes.push(change(key, kept.revision, Some(record::encode_kind(record::KEY, kept))));
            }
        }
        // A task and an idempotency key can succeed each other under one log key.
        for (key, revision) in self.keys_buried.drain(..) {
            if !self.kept_keys.contains_key(&key) && self.tasks.get(key).is_none() {
                changes.push(change(key, revision, None));
            }
        }
        for (id, revision) in self.buried.drain(..) {
            if !self.kept_keys.contains_key(&id.as_u128()) {
                changes.push(change(id.as_u128(), revision, None));
            }
        }
        // A removed schedule may have been added again since.
        for (key, revision) in self.schedules_buried.drain(..) {
            if !self.schedules.contains_key(&key) {
                changes.push(change(key, revision, None));
            }
        }
        for key in std::mem::take(&mut self.schedules_dirty) {
            if let Some(schedule) = self.schedules.get(&key) {
                let body = record::encode_schedule(schedule);
                changes.push(change(key, schedule.revision, Some(body)));
            }
        }
        changes.extend(self.entries.take_deleted());
        changes.extend(self.settings.take_last_change());
        changes
    }
}
