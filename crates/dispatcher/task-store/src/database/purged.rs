//! Final states of purged tasks, which repeated submissions, waiting clients and dependent tasks still need.
//!
//! States are collected in pages, each of which is one record of the log and belongs to one account. An expired page shrinks to
//! the states that retained tasks name as prerequisites, and is deleted with the last of them.
//!
//! Below level 3 the log cannot hold such records. Pages are then *local*: they exist only in memory.

use std::collections::{BTreeMap, BTreeSet};

use coord::log::{Change, KeyMap};
use proto::task::TaskState;
use proto::{Epoch, TaskId};

use crate::record::{self, Account, FinalStates, Task, final_states_key};
use crate::shares::EvictionQueue;

/// Number of tasks in a full page. The newest page is rewritten until it is full, so it has to be small.
const PAGE_TASKS: usize = 32;

/// Number of partly filled pages from which further accounts share one, because such pages exceed [`STATE_BYTES`].
const OPEN_PAGES_MAX: usize = 1_024;

/// Bytes that one final state occupies in the log, including its share of the page.
pub(super) const STATE_BYTES: u64 = 22;

/// Lowest number of a page that is stored in the log. Local pages have lower numbers.
const STORED_FIRST: u64 = 1 << 32;

/// Number of local pages that a standby retains, because it applies no configured limits: 131,072 tasks.
const STANDBY_PAGES_MAX: u64 = 4_096;

#[derive(Debug, Default)]
struct Page {
    revision: u64,
    /// Time at which the last of the tasks finished, in milliseconds since 1970.
    finished_ms: u64,
    tasks: Vec<TaskId>,
    account: Account,
}

/// IDs and final states of purged tasks, and the changes that have yet to be written to the log.
#[derive(Debug, Default)]
pub(super) struct Purged {
    /// For each task, the number of its page and its final state.
    states: KeyMap<(u64, TaskState)>,
    pages: BTreeMap<u64, Page>,
    /// Pages that have not expired.
    current: BTreeSet<u64>,
    /// The same pages by their time and number, weighted by their tasks.
    by_age: EvictionQueue<(u64, u64)>,
    /// The page to which this node adds the tasks of each account. It is neither full nor expired.
    open: BTreeMap<Account, u64>,
    local_pages: u64,
    stored_next: u64,
    /// True if new pages are written to the log.
    durable: bool,
    /// For each prerequisite, the number of retained tasks that name it and may still run or be retried.
    needed: KeyMap<u32>,
    /// Tasks in expired pages that may no longer be needed.
    released: Vec<TaskId>,
    /// The states that have occurred in any page, including expired ones.
    seen: BTreeSet<TaskState>,
    /// Changed or deleted pages, with their revisions.
    dirty: BTreeMap<u64, u64>,
    /// The latest finish time of the tasks whose IDs were recently discarded, in Unix milliseconds.
    pub(super) discarded_ms: u64,
}

impl Purged {
    /// Prepares for a new term of leadership, whose pages get higher numbers than all earlier ones.
    pub(super) fn begin(&mut self, term: Epoch) {
        self.stored_next = self.stored_next.max(term.0 << 32);
    }

    /// Returns the number of states that count against the limit.
    pub(super) const fn counted_len(&self) -> usize {
        self.by_age.weight() as usize
    }

    pub(super) fn set_durable(&mut self, durable: bool) {
        if self.durable != durable {
            (self.durable, self.open) = (durable, BTreeMap::new());
        }
    }

    pub(super) fn has_seen(&self, state: TaskState) -> bool {
        self.seen.contains(&state)
    }

    pub(super) fn get(&self, id: TaskId) -> Option<TaskState> {
        self.states.get(id.as_u128()).map(|(_, state)| *state)
    }

    /// Records the final state of a task.
    pub(super) fn add(&mut self, id: TaskId, account: Account, state: TaskState, finished_ms: u64) {
        let has_own_page = self.open.len() < OPEN_PAGES_MAX || self.open.contains_key(&account);
        let account = if has_own_page { account } else { Account::default() };
        // If an ID is in two pages, the higher number takes precedence.
        let previous = self.states.get(id.as_u128()).map(|(number, _)| *number);
        let open = self.open.get(&account).copied().filter(|number| Some(*number) >= previous);
        let number = open.unwrap_or_else(|| self.next_number());
        self.unindex(number);
        let page = self.pages.entry(number).or_insert_with(|| Page { account, ..Page::default() });
        page.tasks.push(id);
        self.seen.insert(state);
        page.finished_ms = page.finished_ms.max(finished_ms);
        if page.tasks.len() < PAGE_TASKS {
            self.open.insert(account, number);
        }
        self.index(number);
        self.states.insert(id.as_u128(), (number, state));
        self.changed(number);
        // The previous page may outlast this one, so it is rewritten without the ID.
        if let Some(previous) = previous {
            self.changed(previous);
        }
    }

    /// Adds a page to those that have not expired.
    fn index(&mut self, number: u64) {
        let Some(page) = self.pages.get(&number) else { return };
        self.current.insert(number);
        self.by_age.insert(page.account, (page.finished_ms, number), page.tasks.len() as u64);
    }

    /// Reverses [`index`](Self::index), and closes the page.
    fn unindex(&mut self, number: u64) {
        let Some(page) = self.pages.get(&number) else { return };
        self.current.remove(&number);
        self.by_age.remove(page.account, (page.finished_ms, number), page.tasks.len() as u64);
        if self.open.get(&page.account) == Some(&number) {
            self.open.remove(&page.account);
        }
    }

    fn next_number(&mut self) -> u64 {
        if self.durable {
            self.stored_next = self.stored_next.max(STORED_FIRST) + 1;
            self.stored_next
        } else {
            self.local_pages += 1;
            self.local_pages
        }
    }

    /// Drops a local state because a leader has accepted a new task with this ID.
    pub(super) fn reused(&mut self, id: TaskId) {
        if self.states.get(id.as_u128()).is_some_and(|(number, _)| *number < STORED_FIRST) {
            self.states.remove(id.as_u128());
        }
    }

    /// Returns true if a retained task needs the final state of this one.
    pub(super) fn is_needed(&self, id: TaskId) -> bool {
        self.needed.get(id.as_u128()).is_some()
    }

    /// Protects the final states of the task's prerequisites from expiry, until [`release`](Self::release).
    pub(super) fn protect(&mut self, task: &Task) {
        for dependency in &task.spec.rules().after {
            let key = dependency.task.as_u128();
            let count = self.needed.get(key).map_or(1, |count| count.saturating_add(1));
            self.needed.insert(key, count);
        }
    }

    /// Undoes [`protect`](Self::protect).
    pub(super) fn release(&mut self, task: &Task) {
        for dependency in &task.spec.rules().after {
            let key = dependency.task.as_u128();
            let Some(count) = self.needed.get_mut(key) else { continue };
            *count -= 1;
            if *count == 0 {
                self.needed.remove(key);
                if self.states.get(key).is_some_and(|(number, _)| !self.current.contains(number)) {
                    self.released.push(dependency.task);
                }
            }
        }
    }

    /// Expires at most `limit` pages whose tasks finished before `before_ms`, or without which `count` states remain.
    pub(super) fn expire(&mut self, count: usize, before_ms: u64, limit: usize) {
        for _ in 0..limit {
            let is_surplus = |(_, number): &(u64, u64)| {
                let tasks = self.pages.get(number).map_or(0, |page| page.tasks.len());
                self.by_age.weight() >= count.saturating_add(tasks) as u64
            };
            let expired = self.by_age.first().filter(|(at, _)| *at < before_ms);
            let Some((_, number)) = expired.or_else(|| self.by_age.victim().filter(is_surplus)) else {
                break;
            };
            self.shrink(number);
        }
        self.shrink_released(limit);
    }

    /// Expires the oldest local pages of a standby. Its leader expires the stored ones.
    pub(super) fn expire_local(&mut self) {
        while let Some(&number) = self.current.first()
            && number + STANDBY_PAGES_MAX <= self.local_pages
        {
            self.shrink(number);
        }
        self.shrink_released(usize::MAX);
    }

    fn shrink_released(&mut self, limit: usize) {
        for _ in 0..limit {
            let Some(id) = self.released.pop() else { break };
            if let Some(&(number, _)) = self.states.get(id.as_u128())
                && !self.current.contains(&number)
            {
                self.shrink(number);
            }
        }
    }

    /// Expires a page, and removes the states from it that are not needed.
    fn shrink(&mut self, number: u64) {
        self.unindex(number);
        let Self { pages, states, needed, discarded_ms, .. } = self;
        let Some(page) = pages.get_mut(&number) else { return };
        *discarded_ms = page.finished_ms.max(*discarded_ms);
        let before = page.tasks.len();
        page.tasks.retain(|id| {
            let key = id.as_u128();
            let here = states.get(key).is_some_and(|(page, _)| *page == number);
            if here && needed.get(key).is_none() {
                states.remove(key);
                return false;
            }
            here
        });
        let left = page.tasks.len();
        if left < before || left == 0 {
            self.changed(number);
        }
        if left == 0 {
            self.pages.remove(&number);
        }
    }

    fn changed(&mut self, number: u64) {
        if let Some(page) = self.pages.get_mut(&number).filter(|_| number >= STORED_FIRST) {
            page.revision += 1;
            self.dirty.insert(number, page.revision);
        }
    }

    /// Adds or replaces a page that was read from the log.
    pub(super) fn load(&mut self, number: u64, stored: FinalStates) {
        let FinalStates { revision, finished_ms, tasks, account } = stored;
        self.unload(number);
        let mut page = Page { revision, finished_ms, tasks: Vec::new(), account };
        for (state, ids) in tasks {
            self.seen.insert(state);
            for id in &ids {
                if self.states.get(id.as_u128()).is_none_or(|(other, _)| *other < number) {
                    self.states.insert(id.as_u128(), (number, state));
                }
            }
            page.tasks.extend(ids);
        }
        self.stored_next = self.stored_next.max(number);
        self.pages.insert(number, page);
        self.index(number);
    }

    /// Removes a page that was deleted from the log.
    pub(super) fn unload(&mut self, number: u64) {
        self.unindex(number);
        let Some(page) = self.pages.remove(&number) else { return };
        for id in page.tasks {
            if self.states.get(id.as_u128()).is_some_and(|(page, _)| *page == number) {
                self.states.remove(id.as_u128());
            }
        }
    }

    pub(super) fn is_dirty(&self) -> bool {
        !self.dirty.is_empty()
    }

    /// Returns the changes that have yet to be written to the log, and treats them as written.
    pub(super) fn take_changes(&mut self) -> Vec<Change> {
        let dirty = std::mem::take(&mut self.dirty).into_iter();
        let changes = dirty.map(|(number, revision)| {
            let record = self.pages.get(&number).map(|page| self.record(number, page));
            let body = record.map(|record| record::encode_kind(record::FINAL_STATES, &record));
            Change { key: final_states_key(number), revision, body, urgent: true }
        });
        changes.collect()
    }

    fn record(&self, number: u64, page: &Page) -> FinalStates {
        let mut tasks: BTreeMap<TaskState, Vec<TaskId>> = BTreeMap::new();
        for id in &page.tasks {
            if let Some((_, state)) = self.states.get(id.as_u128()).filter(|(page, _)| *page == number) {
                tasks.entry(*state).or_default().push(*id);
            }
        }
        FinalStates {
            revision: page.revision,
            finished_ms: page.finished_ms,
            tasks: tasks.into_iter().collect(),
            account: page.account,
        }
    }
}
