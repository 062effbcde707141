//! Entries: named values of any size, each stored as a series of records.
//!
//! New parts are written before the tasks of the same turn, and replaced parts are deleted after them. Any surviving prefix thus
//! has every entry that its tasks refer to. [Summaries](super::last_results) depend on tasks instead, and so
//! follow them. A new leader deletes incomplete entries, and those whose tasks do not exist.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Included, Unbounded};
use std::ops::Range;

use coord::log::Change;
use proto::Epoch;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Database;
use crate::record::{self, Owner, Part, part_key};

/// Size of a part's data, in bytes. It equals the largest payload that a task's record contains.
const PART_BYTES: usize = 4_096;

/// Approximate size of a part's record without its name and data, in bytes.
const PART_OVERHEAD: usize = 128;

#[derive(Debug, Default)]
pub(super) struct Entries {
    parts: BTreeMap<u64, Part>,
    /// The part numbers of each entry. The index is built when a term begins, so a standby has only `parts`.
    index: BTreeMap<Owner, BTreeMap<String, Range<u64>>>,
    /// The size of each owner's indexed entries in the log, in bytes.
    sizes: BTreeMap<Owner, u64>,
    next: u64,
    unwritten: BTreeSet<u64>,
    /// The numbers and revisions of tombstones that have yet to be written.
    deleted: Vec<(u64, u64)>,
}

impl Entries {
    pub(super) fn load(&mut self, number: u64, part: Part) {
        self.parts.insert(number, part);
    }

    pub(super) fn unload(&mut self, number: u64) {
        self.parts.remove(&number);
    }

    pub(super) fn is_dirty(&self) -> bool {
        !self.unwritten.is_empty() || !self.deleted.is_empty()
    }

    /// Appends the new parts to `changes`, except those of summaries, which it returns.
    pub(super) fn take_new(&mut self, changes: &mut Vec<Change>) -> Vec<Change> {
        let mut summaries = Vec::new();
        for number in std::mem::take(&mut self.unwritten) {
            let Some(part) = self.parts.get_mut(&number) else { continue };
            let body = record::encode_kind(record::ENTRY, part);
            part.share_data(&body);
            let change =
                Change { key: part_key(number), revision: part.revision, body: Some(body), urgent: true };
            match part.owner {
                Owner::JobResults | Owner::ScheduleResults => summaries.push(change),
                _ => changes.push(change),
            }
        }
        summaries
    }

    pub(super) fn take_deleted(&mut self) -> impl Iterator<Item = Change> {
        let tombstone =
            |(number, revision)| Change { key: part_key(number), revision, body: None, urgent: true };
        self.deleted.drain(..).map(tombstone)
    }

    /// Returns the number of bytes that the entries of `owner` occupy in the log.
    pub(super) fn bytes(&self, owner: Owner) -> u64 {
        self.sizes.get(&owner).copied().unwrap_or(0)
    }

    /// Returns the size of an entry's encoded value in bytes, or zero if it does not exist.
    pub(super) fn data_bytes(&self, owner: Owner, name: &str) -> usize {
        let numbers = self.index.get(&owner).and_then(|names| names.get(name));
        numbers.map_or(0, |numbers| self.parts.range(numbers.clone()).map(|(_, part)| part.data.len()).sum())
    }

    /// Returns the encoded value that consists of these parts.
    fn joined(&self, numbers: Range<u64>) -> Vec<u8> {
        self.parts.range(numbers).map(|(_, part)| &part.data[..]).collect::<Vec<_>>().concat()
    }

    fn bytes_of(&self, numbers: Range<u64>) -> u64 {
        self.parts
            .range(numbers)
            .map(|(_, part)| (PART_OVERHEAD + part.name.len() + part.data.len()) as u64)
            .sum()
    }

    pub(super) fn remove_all(&mut self, owner: Owner) {
        self.sizes.remove(&owner);
        for numbers in self.index.remove(&owner).unwrap_or_default().into_values() {
            self.delete(numbers);
        }
    }

    fn delete(&mut self, numbers: impl IntoIterator<Item = u64>) {
        for number in numbers {
            if let Some(part) = self.parts.remove(&number)
                && !self.unwritten.remove(&number)
            {
                self.deleted.push((number, part.revision + 1));
            }
        }
    }
}

impl Database {
    /// Indexes the complete entries, and deletes all other parts.
    pub(super) fn begin_entries(&mut self, term: Epoch) {
        let (entries, tasks) = (&mut *self.entries, &self.tasks);
        let last =
            entries.parts.last_key_value().map_or(0, |(_, part)| part.first.saturating_add(part.count));
        entries.next = entries.next.max(last).max(term.0 << 32);
        entries.index.clear();
        // A later version of an entry has higher numbers, and so replaces an earlier one.
        for (number, part) in entries.parts.iter().filter(|(number, part)| **number == part.first) {
            let numbers = *number..number.saturating_add(part.count);
            let is_orphan = matches!(part.owner, Owner::Task(id) if tasks.get(id.as_u128()).is_none());
            if !is_orphan && entries.parts.range(numbers.clone()).count() as u64 == part.count {
                entries.index.entry(part.owner).or_default().insert(part.name.clone(), numbers);
            }
        }
        let is_indexed = |number: &u64, part: &Part| {
            let numbers = entries.index.get(&part.owner).and_then(|names| names.get(&part.name));
            numbers.is_some_and(|numbers| numbers.contains(number))
        };
        let unused: Vec<u64> = entries
            .parts
            .iter()
            .filter(|(number, part)| !is_indexed(number, part))
            .map(|(number, _)| *number)
            .collect();
        entries.delete(unused);
        let size =
            |names: &BTreeMap<_, Range<u64>>| names.values().map(|it| entries.bytes_of(it.clone())).sum();
        entries.sizes = entries.index.iter().map(|(owner, names)| (*owner, size(names))).collect();
        for owner in self.entries.index.keys() {
            if let Owner::Task(id) = *owner
                && let Some(at) = self.tasks.get(id.as_u128()).and_then(|task| task.finished_ms)
            {
                self.finished.add_bytes((at, id), self.entries.bytes(*owner));
            }
        }
        let index = std::mem::take(&mut self.entries.index);
        for (owner, names) in &index {
            for (name, numbers) in names.iter().filter(|(name, _)| record::may_have_references(name)) {
                let encoded = self.entries.joined(numbers.clone());
                self.index_entry(*owner, name, Some(&encoded));
            }
        }
        self.entries.index = index;
    }

    /// Returns a number that is higher than any that this or an earlier leader has returned.
    pub const fn next_number(&mut self) -> u64 {
        self.entries.next += 1;
        self.entries.next - 1
    }

    /// Stores an entry, and replaces the one that has the same owner and name. The caller is responsible for room in the log.
    pub fn put_entry<T: Serialize + ?Sized>(&mut self, owner: Owner, name: &str, value: &T) {
        self.remove_entry(owner, name);
        let (bytes, revision) = (record::encode_value(value), self.revision_first.max(1));
        self.index_entry(owner, name, Some(&bytes));
        let (first, count) = (self.entries.next, bytes.len().div_ceil(PART_BYTES) as u64);
        for data in bytes.chunks(PART_BYTES) {
            let number = self.next_number();
            let part =
                Part { revision, owner, name: name.to_owned(), first, count, data: data.to_vec().into() };
            self.entries.parts.insert(number, part);
            self.entries.unwritten.insert(number);
        }
        self.entries.index.entry(owner).or_default().insert(name.to_owned(), first..first + count);
        let bytes = self.entries.bytes_of(first..first + count);
        *self.entries.sizes.entry(owner).or_default() += bytes;
    }

    /// Returns the number of bytes that an entry with this value would occupy in the log.
    pub fn entry_bytes<T: Serialize + ?Sized>(value: &T) -> u64 {
        let bytes = record::encode_value(value).len();
        (bytes + bytes.div_ceil(PART_BYTES) * 2 * PART_OVERHEAD) as u64
    }

    /// Returns the value of an entry. Returns `None` if it does not exist or has another type.
    pub fn entry<T: DeserializeOwned>(&self, owner: Owner, name: &str) -> Option<T> {
        let numbers = self.entries.index.get(&owner)?.get(name)?.clone();
        msgpack::from_slice(&self.entries.joined(numbers)).ok()
    }

    /// Returns the names of an owner's entries, in order.
    pub fn entry_names(&self, owner: Owner) -> impl Iterator<Item = &str> {
        self.entries.index.get(&owner).into_iter().flat_map(BTreeMap::keys).map(String::as_str)
    }

    /// Returns the names of an owner's entries that begin with `prefix`, in order and without the prefix.
    pub fn entry_suffixes<'a>(&'a self, owner: Owner, prefix: &'a str) -> impl Iterator<Item = &'a str> {
        let from = move |names: &'a BTreeMap<String, _>| names.range::<str, _>((Included(prefix), Unbounded));
        self.entries
            .index
            .get(&owner)
            .into_iter()
            .flat_map(from)
            .map_while(move |(name, _)| name.strip_prefix(prefix))
    }

    /// Returns the names and values of an owner's entries, in the order of the names.
    pub fn entries<T: DeserializeOwned>(&self, owner: Owner) -> impl Iterator<Item = (&str, T)> {
        self.entry_names(owner).filter_map(move |name| Some((name, self.entry(owner, name)?)))
    }

    /// Returns true if an entry exists.
    pub fn has_entry(&self, owner: Owner, name: &str) -> bool {
        self.entries.index.get(&owner).is_some_and(|names| names.contains_key(name))
    }

    /// Deletes an entry. Returns false if it did not exist.
    pub fn remove_entry(&mut self, owner: Owner, name: &str) -> bool {
        let Some(names) = self.entries.index.get_mut(&owner) else { return false };
        let Some(numbers) = names.remove(name) else { return false };
        if names.is_empty() {
            self.entries.remove_all(owner);
        }
        let bytes = self.entries.bytes_of(numbers.clone());
        self.entries.sizes.entry(owner).and_modify(|size| *size = size.saturating_sub(bytes));
        self.entries.delete(numbers);
        self.index_entry(owner, name, None);
        true
    }
}

#[cfg(test)]
mod tests {
    use coord::log::Live;
    use proto::TaskId;
    use proto::task::TaskState;

    use super::*;
    use crate::database::tests::task;

    fn recovered(changes: &[Change]) -> Database {
        let latest: BTreeMap<_, _> = changes.iter().map(|change| (change.key, change.clone())).collect();
        let live = latest
            .into_values()
            .filter_map(|it| Some(Live { key: it.key, revision: it.revision, body: it.body? }));
        let mut db = Database::replay(live).unwrap();
        db.begin(Epoch(2));
        db
    }

    #[test]
    fn every_prefix_has_the_old_or_the_new_value_and_leaves_no_stray_parts() {
        let (old, new, id) = ("o".repeat(10_000), "n".repeat(9_000), TaskId::from_u128(1));
        let mut db = Database::default();
        db.begin(Epoch(1));
        db.put_entry(Owner::Jobs, "job", &old);
        let mut changes = db.take_changes();
        let committed = changes.len();
        db.put_entry(Owner::Jobs, "job", &new);
        db.insert(task(1, TaskState::Queued, None));
        db.put_entry(Owner::Task(id), "result", "r");
        changes.extend(db.take_changes());

        for count in committed..=changes.len() {
            let db = recovered(&changes[..count]);
            let expected = if count >= committed + 3 { &new } else { &old };
            assert_eq!(db.entry::<String>(Owner::Jobs, "job").as_ref(), Some(expected), "{count}");
            assert_eq!(db.has_entry(Owner::Task(id), "result"), db.get(id).is_some(), "{count}");
            assert_eq!(db.entries.parts.len(), 3 + usize::from(db.get(id).is_some()), "{count}");
        }
    }
}
