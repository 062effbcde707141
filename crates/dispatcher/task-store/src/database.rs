//! The task database in memory: tasks and schedules with their indices, and the changes that are not yet in the log.

mod accounts;
mod ages;
mod aliases;
mod budget;
mod deliveries;
mod entries;
mod events;
mod failures;
mod finished;
mod holds;
mod horizon;
mod input_sizes;
mod last_results;
mod learn;
mod leftovers;
mod listing;
mod messages;
mod meta;
mod packing;
mod purged;
mod queries;
mod references;
mod repairs;
mod retention;
mod root_causes;
mod runs;
mod schedules;
mod settings;
mod slices;
mod streams;
mod table;
mod tasks;
#[cfg(test)]
pub(crate) mod tests;
mod tolerances;
mod unarchived;
mod unique;
mod unused_payloads;
mod usage;
mod value_pressure;
mod versions;
mod worker_tasks;
mod workflows;
mod writing;

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

use coord::log::KeyMap;
use proto::schedule::ScheduleName;
use proto::task::TaskState;
use proto::{Epoch, TaskId};

use self::accounts::Accounts;
use self::ages::Ages;
use self::aliases::Aliases;
use self::entries::Entries;
use self::failures::Failures;
use self::finished::Finished;
use self::input_sizes::InputSizes;
use self::last_results::LastResults;
use self::purged::Purged;
use self::references::References;
use self::retention::KeyQueues;
use self::root_causes::RootCauses;
use self::runs::Runs;
use self::schedules::UnfinishedRuns;
use self::table::Table;
use self::tolerances::Tolerances;
use self::unarchived::Unarchived;
use self::unique::UniqueTasks;
use self::unused_payloads::UnusedPayloads;
use self::usage::Usage;
use self::worker_tasks::WorkerTasks;
use self::workflows::Suspended;
use crate::record::{Key, Meta, Schedule, Task};
use crate::tally::Tally;

pub use self::accounts::Balance;
pub use self::aliases::Aliased;
pub use self::events::{EventCursor, MissedTicks, TaskEvent};
pub use self::holds::{FRESH, READER, WAITER};
pub use self::input_sizes::INPUT_BYTES;
pub use self::listing::Cursor;
pub use self::messages::Envelope;
pub use self::settings::Settings;
pub use self::slices::Slice;
pub use self::unarchived::Selection;
pub use self::usage::Used;
pub use self::value_pressure::PurgeTargets;
pub use self::worker_tasks::{Backlog, INPUTS_MAX};

/// Number of tasks from which a database is dropped on a separate thread, because freeing them is slow.
const MANY: usize = 20_000;

/// All tasks, schedules and operators' settings in memory, with indices.
#[derive(Debug, Default)]
pub struct Database {
    tasks: Table,
    keys: BTreeMap<String, TaskId>,
    /// The tasks of each state, in the order of submission.
    by_state: BTreeMap<TaskState, BTreeMap<u64, TaskId>>,
    finished: Box<Finished>,
    /// Latest submission time of all tasks, in milliseconds since 1970. Because the clocks of leaders differ, a task can have an
    /// earlier time than the task before it. `disorder_ms` is the largest such difference.
    newest_ms: u64,
    disorder_ms: u64,
    /// Idempotency keys of purged tasks, by the key of their record in the log.
    kept_keys: BTreeMap<u128, Key>,
    /// Keys of the records in `kept_keys` whose usual key was a task's ID, by that usual key.
    displaced_keys: BTreeMap<u128, u128>,
    kept_by_end: KeyQueues,
    /// Keys of the records in `kept_keys`, by task ID.
    kept_by_task: KeyMap<u128>,
    /// Number of bytes that `kept_keys` occupy in the log.
    kept_bytes: u64,
    purged: Box<Purged>,
    aliases: Box<Aliases>,
    term: holds::Term,
    keys_dirty: BTreeSet<u128>,
    keys_buried: Vec<(u128, u64)>,
    /// The present wall-clock time, in milliseconds since 1970.
    wall_ms: u64,
    /// The events after `discarded`.
    events: Vec<TaskEvent>,
    discarded: EventCursor,
    /// True if the configuration has a default failure hook, for tasks that specify none.
    hook_for_all: bool,
    order_next: u64,
    /// Lowest revision for a new record, which is higher than that of any deleted record.
    revision_first: u64,
    dirty: BTreeSet<TaskId>,
    /// Changed tasks whose records have to be written to the log before those of all other tasks.
    first: Vec<TaskId>,
    buried: Vec<(TaskId, u64)>,
    /// Schedules by the key of their record in the log.
    schedules: BTreeMap<u128, Schedule>,
    schedule_names: BTreeMap<ScheduleName, u128>,
    job_zones: schedules::JobZones,
    unfinished_runs: UnfinishedRuns,
    schedules_dirty: BTreeSet<u128>,
    schedules_buried: Vec<(u128, u64)>,
    /// Operator settings: drains, the pause and quotas.
    settings: Settings,
    /// For each kind of task with a quota, the number of waiting tasks and the payload bytes of all unfinished tasks.
    usage: Usage,
    worker_tasks: WorkerTasks,
    input_sizes: InputSizes,
    references: Box<References>,
    value_scan: Box<value_pressure::Scan>,
    unique_tasks: UniqueTasks,
    tolerances: Tolerances,
    ages: Ages,
    failures: Box<Failures>,
    root_causes: RootCauses,
    runs: Box<Runs>,
    suspended: Suspended,
    unused_payloads: UnusedPayloads,
    last_results: Box<LastResults>,
    entries: Box<Entries>,
    accounts: Box<Accounts>,
    /// The finished tasks that wait for the archive. `None` unless a leader with an archive owns the database.
    unarchived: Option<Box<Unarchived>>,
    meta: Meta,
    meta_dirty: bool,
    /// Counts of the changes since the last [`take_tally`](Self::take_tally).
    tally: Tally,
}

impl Database {
    /// Returns the wall-clock time that [`set_wall`](Self::set_wall) has stored, in milliseconds since 1970.
    pub fn wall_ms(&self) -> u64 {
        self.wall_ms
    }

    /// Sets the wall-clock time that later calls use, in milliseconds since 1970.
    pub fn set_wall(&mut self, wall_ms: u64) {
        self.wall_ms = wall_ms;
    }

    /// Counts each later access to a task as a step of `progress`.
    pub fn report_to(&mut self, progress: lifecycle::Progress) {
        self.tasks.progress = progress;
    }

    /// Returns the task with this ID, or `None` if it never existed or was purged.
    pub fn get(&self, id: TaskId) -> Option<&Task> {
        self.tasks.get(id.as_u128())
    }

    /// Returns all tasks, in the order of their IDs. This can take seconds, because it decodes all packed tasks.
    pub fn iter(&self) -> impl Iterator<Item = &Task> {
        self.tasks.range(0..=u128::MAX)
    }

    /// Prepares the database for a new term of leadership. From now on, new records get higher revision numbers than all earlier
    /// ones, because the log ignores a record with a lower number.
    pub fn begin(&mut self, term: Epoch) {
        self.revision_first = self.revision_first.max(term.0 << 32);
        self.settings.begin(term);
        self.purged.begin(term);
        self.begin_entries(term);
        self.references.begin();
        self.begin_aliases();
        self.begin_last_results();
    }

    /// Returns the operator settings: drains, the pause and quotas.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Modifies the operator settings: drains, the pause and quotas.
    pub fn change_settings(&mut self, change: impl FnOnce(&mut Settings)) {
        change(&mut self.settings);
    }

    /// Recalculates the quota usage of each kind of task.
    pub fn recount_usage(&mut self) {
        self.usage.recount(self.settings.quotas().map(|(kind, _)| kind), self.tasks.weights());
    }

    /// Returns how much of its quota a kind of task uses. All numbers are zero if the kind has no quota.
    pub fn used(&self, kind: &str) -> Used {
        self.usage.of(kind)
    }
}

impl Drop for Database {
    /// Frees a large database on a separate thread, because this can take more than a second.
    fn drop(&mut self) {
        if self.tasks.len() < MANY {
            return;
        }
        let (tasks, keys) = (take(&mut self.tasks), take(&mut self.keys));
        let (by_state, finished) = (take(&mut self.by_state), take(&mut self.finished));
        let kept = (take(&mut self.kept_keys), take(&mut self.kept_by_end));
        let indices = (take(&mut self.ages), take(&mut self.failures));
        let freed = move || drop((tasks, keys, by_state, finished, kept, indices));
        // The thread only frees memory, so it need not be joined. If it cannot start, the memory is freed here.
        drop(std::thread::Builder::new().name("taskd-free".to_owned()).spawn(freed));
    }
}
