//! Aliases: the IDs of submissions that resolved to another task, so that a repeated submission gets the same response and
//! changes nothing. The idempotency key of a merged submission is an alias too, under an ID derived from it. Aliases require
//! level 4.
//!
//! Aliases are collected in pages, each of which is an [entry](super::entries) and belongs to one account. An alias lasts as long
//! as the ID of its task. Aliases have a limit of their own, so they never displace the final states of purged tasks.
//!
//! **Invariant:** an alias and the merge that it records survive a leader change together or not at all. Entries are written
//! before tasks, so a new leader removes the aliases of the last write whose tasks lack the merge.

use std::collections::BTreeMap;

use coord::log::KeyMap;
use proto::api::Submission;
use proto::status::LogStatus;
use proto::task::{TaskSpec, TaskState};
use proto::{TaskId, millis};
use serde::{Deserialize, Serialize};

use super::Database;
use crate::record::{Account, Owner, OwnerDigest, key_alias};
use crate::retention::Retention;
use crate::shares::EvictionQueue;

/// Number of aliases in a full page. The newest page is rewritten until it is full, so it has to be small.
const PAGE_ALIASES: usize = 32;

/// Approximate size of an alias in the log, in bytes.
const ALIAS_BYTES: u64 = 55;

/// Divisor of the log's budget for the space that aliases keep while the log exceeds it. Aliases are written even to a full log, and
/// must not use up the reserve that tasks need to finish.
const FULL_LOG_SHARE: u64 = 64;

/// Size of an empty page in the log, in aliases.
const PAGE_OVERHEAD: usize = 4;

/// Divisor of [`Retention::state_count`] for the number of aliases, which are larger than final states.
const STATES_PER_ALIAS: usize = 2;

/// Number of pages whose age one call of [`Database::expire`] checks.
const SWEPT_PAGES: usize = 16;

/// The result of resolving an alias.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Aliased {
    /// The submission resolved to this task, which has this state.
    Task(TaskId, TaskState),
    /// Another owner has submitted the ID.
    OtherOwner,
}

/// The task that an alias refers to. Like a tuple, it is stored without field names.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(from = "StoredTarget", into = "StoredTarget")]
struct Target {
    task: TaskId,
    /// Revision of the task after the submission.
    revision: u64,
    /// State of a task that had already finished, and whose ID can therefore expire soon after the submission.
    final_state: Option<TaskState>,
    submitter: OwnerDigest,
    /// Time of the submission in Unix milliseconds, if the alias represents its idempotency key.
    key_ms: Option<u64>,
}

type StoredTarget = (TaskId, u64, Option<TaskState>, OwnerDigest, Option<u64>);

impl From<StoredTarget> for Target {
    fn from((task, revision, final_state, submitter, key_ms): StoredTarget) -> Self {
        Self { task, revision, final_state, submitter, key_ms }
    }
}

impl From<Target> for StoredTarget {
    fn from(target: Target) -> Self {
        (target.task, target.revision, target.final_state, target.submitter, target.key_ms)
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Page {
    account: Account,
    /// Time of the latest submission, in Unix milliseconds.
    submitted_ms: u64,
    /// Number of the write that last added aliases. Later writes have higher numbers.
    write: u64,
    aliases: Vec<(TaskId, Target)>,
}

impl Page {
    fn weight(&self) -> u64 {
        (self.aliases.len() + PAGE_OVERHEAD) as u64
    }
}

/// The indices of the pages. Only a leader has them.
#[derive(Debug, Default)]
pub(super) struct Aliases {
    /// The number of each alias's page.
    page_of: KeyMap<u64>,
    /// The time of each page, by its number.
    times: BTreeMap<u64, u64>,
    /// The pages by their time and number.
    by_age: EvictionQueue<(u64, u64)>,
    /// The page to which each account's aliases are added.
    open: BTreeMap<Account, u64>,
    /// Changed pages that are not entries yet.
    unsaved: BTreeMap<u64, Page>,
    /// The number of the page whose age is checked next.
    sweep_from: u64,
    /// Further limit on the number of aliases, while the log exceeds its budget.
    full_log_max: Option<usize>,
}

impl Aliases {
    pub(super) fn is_dirty(&self) -> bool {
        !self.unsaved.is_empty()
    }

    fn index(&mut self, number: u64, page: &Page) {
        self.times.insert(number, page.submitted_ms);
        self.by_age.insert(page.account, (page.submitted_ms, number), page.weight());
    }

    /// Reverses [`index`](Self::index), and closes the page.
    fn unindex(&mut self, number: u64, page: &Page) {
        self.times.remove(&number);
        self.by_age.remove(page.account, (page.submitted_ms, number), page.weight());
        if self.open.get(&page.account) == Some(&number) {
            self.open.remove(&page.account);
        }
    }
}

/// Returns the name of a page's entry. Names sort like the numbers.
fn entry_name(number: u64) -> String {
    format!("{number:016x}")
}

impl Database {
    /// Resolves the ID of a submission. Returns `None` if it is not an alias.
    pub fn alias(&self, Submission { id, spec }: &Submission) -> Option<Aliased> {
        let (target, state) = self.resolve_alias(*id)?;
        let is_foreign = target.submitter.conflicts_with(OwnerDigest::of(spec));
        Some(if is_foreign { Aliased::OtherOwner } else { Aliased::Task(target.task, state) })
    }

    /// Returns the task into which the owner's submission with this idempotency key was merged, with its state. The key is taken
    /// while that task is unfinished, and for [`Retention::idempotency_age`] after the submission.
    pub fn by_merged_key(&self, spec: &TaskSpec, retention: &Retention) -> Option<(TaskId, TaskState)> {
        let (target, state) = self.resolve_alias(key_alias(spec)?)?;
        let is_recent = target.key_ms? >= self.wall_ms.saturating_sub(millis(retention.idempotency_age));
        (is_recent || !state.is_final()).then_some((target.task, state))
    }

    fn resolve_alias(&self, id: TaskId) -> Option<(Target, TaskState)> {
        let number = *self.aliases.page_of.get(id.as_u128())?;
        let find = |page: &Page| page.aliases.iter().rfind(|(alias, _)| *alias == id).map(|(_, it)| *it);
        let target = match self.aliases.unsaved.get(&number) {
            Some(page) => find(page),
            None => find(&self.saved_page(number)?),
        }?;
        Some((target, self.state_of(target.task).or(target.final_state)?))
    }

    /// Records that a submission resolved to `task`, unless its ID is that task's or already an alias. Call this after the
    /// submission has changed the task.
    pub fn add_alias(&mut self, submission: &Submission, task: TaskId, now_ms: u64) {
        if submission.id != task && self.resolve_alias(submission.id).is_none() {
            self.push_alias(submission.id, &submission.spec, task, now_ms, None);
        }
    }

    /// Records the idempotency key, if any, of a submission that was merged into `task`. Call this after the merge.
    pub fn add_merged_key(&mut self, spec: &TaskSpec, task: TaskId, now_ms: u64) {
        if let Some(id) = key_alias(spec) {
            self.push_alias(id, spec, task, now_ms, Some(now_ms));
        }
    }

    fn push_alias(&mut self, id: TaskId, spec: &TaskSpec, task: TaskId, now_ms: u64, key_ms: Option<u64>) {
        let submitter = OwnerDigest::of(spec);
        let account = Account::named(&format!("{} {}", spec.kind, spec.owner.as_deref().unwrap_or_default()));
        let revision = self.get(task).map_or(0, |task| task.revision);
        // An unwritten task may never be committed, so the alias must not record its final state.
        let final_state = self.state_of(task).filter(|state| state.is_final() && !self.dirty.contains(&task));
        // If an expired alias is still in a page, the higher number takes precedence.
        let previous = self.aliases.page_of.get(id.as_u128()).copied();
        let open = self.aliases.open.get(&account).copied().filter(|number| Some(*number) >= previous);
        let (number, mut page) = match open.and_then(|number| Some((number, self.take_page(number)?))) {
            Some(open) => open,
            None => (self.next_number(), Page { account, ..Page::default() }),
        };
        page.aliases.push((id, Target { task, revision, final_state, submitter, key_ms }));
        page.submitted_ms = page.submitted_ms.max(now_ms);
        if page.aliases.len() < PAGE_ALIASES {
            self.aliases.open.insert(account, number);
        }
        self.aliases.page_of.insert(id.as_u128(), number);
        self.aliases.index(number, &page);
        self.aliases.unsaved.insert(number, page);
    }

    fn saved_page(&self, number: u64) -> Option<Page> {
        self.entry(Owner::Aliases, &entry_name(number))
    }

    /// Removes a page from the indices of pages, and returns it. Its entry remains.
    fn take_page(&mut self, number: u64) -> Option<Page> {
        let page = self.aliases.unsaved.remove(&number).or_else(|| self.saved_page(number))?;
        self.aliases.unindex(number, &page);
        Some(page)
    }

    /// Turns the changed pages into entries.
    pub(super) fn save_aliases(&mut self) {
        if self.aliases.is_dirty() {
            let write = self.next_number();
            for (number, page) in std::mem::take(&mut self.aliases.unsaved) {
                self.put_entry(Owner::Aliases, &entry_name(number), &Page { write, ..page });
            }
        }
    }

    /// Builds the indices, and removes the aliases whose merges the previous leader did not commit.
    pub(super) fn begin_aliases(&mut self) {
        *self.aliases = Aliases::default();
        let pages: Vec<(u64, Page)> = self
            .entries(Owner::Aliases)
            .filter_map(|(name, page)| Some((u64::from_str_radix(name, 16).ok()?, page)))
            .collect();
        let last_write = pages.iter().map(|(_, page)| page.write).max();
        for (number, mut page) in pages {
            if Some(page.write) == last_write {
                let count = page.aliases.len();
                page.aliases.retain(|(_, target)| self.is_committed(target));
                // Even an empty page is replaced, because a deletion would be written after the next change of the task.
                if page.aliases.len() < count {
                    self.put_entry(Owner::Aliases, &entry_name(number), &page);
                }
            }
            for (id, _) in &page.aliases {
                self.aliases.page_of.insert(id.as_u128(), number);
            }
            self.aliases.index(number, &page);
        }
    }

    fn is_committed(&self, target: &Target) -> bool {
        match self.get(target.task) {
            Some(task) => task.revision >= target.revision,
            None => self.state_of(target.task).or(target.final_state).is_some(),
        }
    }

    /// Adapts the limit of aliases to the size of the log.
    pub fn fit_aliases(&mut self, log: &LogStatus) {
        let count = usize::try_from(log.budget_bytes / FULL_LOG_SHARE / ALIAS_BYTES).unwrap_or(usize::MAX);
        self.aliases.full_log_max = (1..log.live_bytes).contains(&log.budget_bytes).then_some(count);
    }

    /// Returns the number of aliases, including the overhead of their pages.
    pub const fn aliases_len(&self) -> usize {
        self.aliases.by_age.weight() as usize
    }

    /// Returns the current limit on [`aliases_len`](Self::aliases_len).
    pub fn aliases_max(&self, retention: &Retention) -> usize {
        (retention.state_count / STATES_PER_ALIAS).min(self.aliases.full_log_max.unwrap_or(usize::MAX))
    }

    /// Deletes at most `limit` pages that exceed the limit of aliases, and some old pages whose tasks are no longer known.
    pub(super) fn expire_aliases(&mut self, retention: &Retention, now_ms: u64, limit: usize) {
        let max = self.aliases_max(retention);
        for _ in 0..limit {
            let Some((_, number)) = self.aliases.by_age.surplus(max, 0) else { break };
            self.delete_page(number);
        }
        let before_ms = now_ms.saturating_sub(millis(retention.state_age));
        let (times, from) = (&self.aliases.times, self.aliases.sweep_from);
        let swept = times.range(from..).chain(times.range(..from)).take(SWEPT_PAGES);
        for (number, submitted_ms) in swept.map(|(number, ms)| (*number, *ms)).collect::<Vec<_>>() {
            self.aliases.sweep_from = number + 1;
            let is_unused = |page: Page| page.aliases.iter().all(|(_, it)| self.state_of(it.task).is_none());
            if submitted_ms < before_ms
                && !self.aliases.unsaved.contains_key(&number)
                && self.saved_page(number).is_some_and(is_unused)
            {
                self.delete_page(number);
            }
        }
    }

    fn delete_page(&mut self, number: u64) {
        let Some(page) = self.take_page(number) else { return };
        for (id, _) in &page.aliases {
            if self.aliases.page_of.get(id.as_u128()) == Some(&number) {
                self.aliases.page_of.remove(id.as_u128());
            }
        }
        self.purged.discarded_ms = self.purged.discarded_ms.max(page.submitted_ms);
        self.remove_entry(Owner::Aliases, &entry_name(number));
    }
}
