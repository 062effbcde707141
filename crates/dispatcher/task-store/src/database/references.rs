//! The index of the large values that records and entries name.
//!
//! The index follows the state in memory, so it is ahead of the log. A standby indexes only records, and the
//! entries follow when its term begins.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};

use proto::TaskId;
use proto::value::{Reference, ValueId};

use super::Database;
use super::finished::End;
use crate::record::{self, Account, Owner, Task};
use crate::shares::Shares;
use crate::volume::Volume;

#[derive(Debug, Default)]
pub(super) struct References {
    values: BTreeMap<ValueId, Named>,
    volume: Volume,
    /// The tasks that name a value.
    holders: BTreeMap<TaskId, Holder>,
    /// The finished ones among the holders.
    finished: BTreeSet<End>,
    /// The sizes of the values that unfinished tasks name, by kind.
    unfinished: Shares,
    /// Pairs of a run and the position of a step whose result is a reference.
    step_results: BTreeSet<(TaskId, u64)>,
    /// The sizes of the values that have gained their first name or lost their last. `None` on a standby.
    changed: Option<BTreeMap<ValueId, u64>>,
}

#[derive(Debug)]
struct Named {
    reference: Reference,
    /// The number of positions that have the reference.
    uses: usize,
}

#[derive(Debug, Default)]
struct Holder {
    record: Vec<ValueId>,
    entries: BTreeMap<String, Vec<ValueId>>,
    /// The values of the record and of the entries, including repetitions.
    volume: Volume,
    account: Account,
    finished_ms: Option<u64>,
    /// The task's item in [`References::step_results`].
    step_result: Option<(TaskId, u64)>,
}

impl References {
    /// Begins to record changes. Every named value counts as changed.
    pub(super) fn begin(&mut self) {
        self.changed = Some(self.values.iter().map(|(id, named)| (*id, named.reference.bytes)).collect());
    }

    /// Updates the index for a new or changed record.
    pub(super) fn update(&mut self, task: &Task) {
        let references = task.references();
        if references.is_empty() && !self.holders.contains_key(&task.id) {
            return;
        }
        let mut holder = self.take(task.id).unwrap_or_default();
        let new = self.name(&mut holder.volume, references);
        self.release(&mut holder.volume, std::mem::replace(&mut holder.record, new));
        self.put(task, holder);
    }

    /// Updates the index for an entry of a task. A deleted entry has no references.
    fn update_entry(&mut self, task: &Task, name: &str, references: Vec<Reference>) {
        let mut holder = self.take(task.id).unwrap_or_default();
        let new = self.name(&mut holder.volume, references);
        self.release(&mut holder.volume, holder.entries.remove(name).unwrap_or_default());
        if !new.is_empty() {
            holder.entries.insert(name.to_owned(), new);
        }
        self.put(task, holder);
    }

    /// Removes the record and all entries of a task.
    pub(super) fn remove(&mut self, id: TaskId) {
        if let Some(Holder { record, entries, mut volume, .. }) = self.take(id) {
            entries.into_values().chain([record]).for_each(|ids| self.release(&mut volume, ids));
        }
    }

    /// Returns the finished task with references that follows `after`.
    pub(super) fn next_finished(&self, after: Option<End>) -> Option<End> {
        self.finished.range((after.map_or(Unbounded, Excluded), Unbounded)).next().copied()
    }

    /// Returns the values of one task, including repetitions.
    pub(super) fn volume_of(&self, id: TaskId) -> Volume {
        self.holders.get(&id).map(|holder| holder.volume).unwrap_or_default()
    }

    fn name(&mut self, held: &mut Volume, references: Vec<Reference>) -> Vec<ValueId> {
        let mut ids = Vec::with_capacity(references.len());
        for reference in references {
            let id = reference.id;
            let named = self.values.entry(id).or_insert(Named { reference, uses: 0 });
            let bytes = named.reference.bytes;
            named.uses += 1;
            if named.uses == 1 {
                self.volume += Volume::one(bytes);
                self.changed.iter_mut().for_each(|changed| _ = changed.insert(id, bytes));
            }
            *held += Volume::one(bytes);
            ids.push(id);
        }
        ids
    }

    fn release(&mut self, held: &mut Volume, ids: Vec<ValueId>) {
        for id in ids {
            let Entry::Occupied(mut named) = self.values.entry(id) else { continue };
            let bytes = named.get().reference.bytes;
            named.get_mut().uses -= 1;
            if named.get().uses == 0 {
                named.remove();
                self.volume -= Volume::one(bytes);
                self.changed.iter_mut().for_each(|changed| _ = changed.insert(id, bytes));
            }
            *held -= Volume::one(bytes);
        }
    }

    fn take(&mut self, id: TaskId) -> Option<Holder> {
        let holder = self.holders.remove(&id)?;
        match holder.finished_ms {
            Some(at) => _ = self.finished.remove(&(at, id)),
            None => self.unfinished.remove(holder.account, holder.volume.bytes as usize),
        }
        if let Some(step) = &holder.step_result {
            self.step_results.remove(step);
        }
        Some(holder)
    }

    fn put(&mut self, task: &Task, mut holder: Holder) {
        if holder.volume.count == 0 {
            return;
        }
        holder.account = Account::named(&task.spec.kind);
        holder.finished_ms = task.finished_ms;
        match holder.finished_ms {
            Some(at) => _ = self.finished.insert((at, task.id)),
            None => self.unfinished.add(holder.account, holder.volume.bytes as usize),
        }
        let step = task.step_of().filter(|_| task.result_reference().is_some());
        holder.step_result = step.map(|of| (of.run, task.order));
        self.step_results.extend(holder.step_result);
        self.holders.insert(task.id, holder);
    }
}

impl Database {
    /// Returns the reference to a value, if a retained task names that value.
    pub fn named_value(&self, id: ValueId) -> Option<&Reference> {
        self.references.values.get(&id).map(|named| &named.reference)
    }

    /// Returns the number and the size of the values that retained tasks name.
    pub fn named_volume(&self) -> Volume {
        self.references.volume
    }

    /// Returns the sizes of the values that unfinished tasks name, by the [name](Account::named) of their
    /// kind.
    pub fn unfinished_values(&self) -> &Shares {
        &self.references.unfinished
    }

    /// Returns the IDs and sizes of the values that have become named or unnamed since the last call.
    pub fn take_changed_values(&mut self) -> BTreeMap<ValueId, u64> {
        self.references.changed.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Returns true if the record or an entry of the task names a value.
    pub fn names_values(&self, id: TaskId) -> bool {
        self.references.holders.contains_key(&id)
    }

    /// Returns true if the result of a step is a reference, since the latest restart of the workflow `run`.
    pub fn has_large_step_result(&self, run: &Task) -> bool {
        let steps = (run.id, run.history_order())..=(run.id, u64::MAX);
        self.references.step_results.range(steps).next().is_some()
    }

    /// Returns the tasks after `after` that name values, in the order of their IDs and each with these
    /// values.
    pub fn value_holders(
        &self,
        after: Option<TaskId>,
    ) -> impl Iterator<Item = (TaskId, impl Iterator<Item = ValueId>)> {
        let holders = self.references.holders.range((after.map_or(Unbounded, Excluded), Unbounded));
        holders.map(|(id, it)| (*id, it.record.iter().chain(it.entries.values().flatten()).copied()))
    }

    /// Returns true if a task that names values is unfinished.
    pub fn is_unfinished_holder(&self, id: TaskId) -> bool {
        self.references.holders.get(&id).is_some_and(|holder| holder.finished_ms.is_none())
    }

    /// Returns the result of a finished task, if it is a large value that an unfinished dependent or workflow
    /// may still read.
    pub fn needed_result(&self, id: TaskId) -> Option<ValueId> {
        let is_replayed = |(run, order): (TaskId, u64)| {
            self.peek(run).is_some_and(|run| !run.state().is_final() && order >= run.history_order())
        };
        let is_needed = self.worker_tasks.consumer(id).is_some()
            || self.references.holders.get(&id)?.step_result.is_some_and(is_replayed);
        is_needed.then(|| Some(self.peek(id)?.result_reference()?.id)).flatten()
    }

    /// Indexes the references in an entry. `None` is an entry that has been deleted.
    pub(super) fn index_entry(&mut self, owner: Owner, name: &str, encoded: Option<&[u8]>) {
        let Owner::Task(id) = owner else { return };
        if !record::may_have_references(name) {
            return;
        }
        let references = encoded.map(|bytes| record::references_in_entry(name, bytes)).unwrap_or_default();
        if references.is_empty() && !self.names_values(id) {
            return;
        }
        // Only a large payload is stored before its task, and that is too long to be a reference.
        if let Some(task) = self.tasks.get(id.as_u128()) {
            self.references.update_entry(task, name, references);
        }
    }
}
