//! Shares the space in the task log among [accounts](Account::in_log). ADR 26 has the rationale.
//!
//! [`LogSpace`] takes measurements of the log, and reads the balances of the accounts from the database. It
//! decides whether data fits and which tasks have to wait. It changes neither the database nor the queue.
//!
//! The log never rejects a change that the dispatcher has decided on, so growth is limited here, before the
//! decision. Below the budget, any account may use any amount. Above it, an account may use its *allowance*:
//! a quarter of the free reserve. No number of accounts can therefore exhaust the reserve for a smaller one.
//!
//! | growth | limit |
//! |---|---|
//! | new tasks | rejected beyond the allowance, and always while a keeper's disk is nearly full |
//! | log records of failed attempts | not stored from half of the budget on |
//! | attempt history and errors | trimmed from three quarters of the budget on |
//! | first attempts, and results that unfinished work needs | [delayed](backpressure) beyond the allowance |
//! | steps of workflows, unread signals and messages | [ordered](workflows), up to a ceiling |
//! | checkpoints | do not grow beyond the allowance once half of the reserve is used |
//! | runs that have left a setup in effect | new runs of their job fail beyond its share |
//! | finished tasks, final states, the archive's backlog, notices | own limits, which reduce no allowance |

pub(crate) mod backpressure;
pub(crate) mod exemptions;
#[cfg(test)]
mod tests;
pub(crate) mod workflows;

use std::collections::BTreeSet;

use clock::Instant;
use coord::log::KeeperDisk;
use proto::TaskId;
use proto::api::{ApiError, ApiErrorKind};
use proto::status::{LogLimit, LogStatus, dominant_key_bytes};
use proto::task::TaskSpec;
use proto::worker::INPUTS_BYTES_MAX;
use task_store::{Account, Balance, Database, Retention, Task, record_bytes};

use crate::errors::{disk_full, log_full};

/// Size of a result or a checkpoint that is stored even in a full log, in bytes. It is less than the rest of
/// an attempt's record.
const NEGLIGIBLE_BYTES: usize = 64;

/// Divisor of the free reserve for the allowance of one account.
const ALLOWANCE: u64 = 4;

/// Divisor of the reserve for the growth that each account is allowed at any fill level.
const ALLOWANCE_MIN: u64 = 256;

/// Divisor of `tasks.queue_tasks_max` for the further tasks that the allowances of small accounts are taken
/// from.
const QUEUE_RESERVE: u64 = 8;

/// Divisor of the budget for the runs that have left a setup in effect.
const LEFTOVERS_SHARE: u64 = 16;

/// Size of a task's options above which its record might not fit into a segment together with log records, in
/// bytes.
const LOGGED_SPEC_BYTES_MAX: u64 = 24 * 1024;

/// Whether the log commits changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogState {
    /// Changes commit.
    Writable,
    /// Nothing commits. Leases are renewed, and everything else waits.
    Stalled,
}

/// The limits of the log, and the part of it that retention cannot reclaim, in bytes.
#[derive(Clone, Copy, Debug)]
struct Space {
    budget: u64,
    reserve: u64,
    used: u64,
}

impl Space {
    fn allowance(self) -> u64 {
        self.reserve.saturating_sub(self.used.saturating_sub(self.budget)) / ALLOWANCE
    }

    /// Returns true if an account whose tasks have grown by `bytes` since their admission must not grow
    /// further.
    fn is_exceeded_by(self, bytes: u64) -> bool {
        self.used > self.budget && bytes > self.allowance().max(self.reserve / ALLOWANCE_MIN)
    }

    const fn plus(self, bytes: u64) -> Self {
        Self { used: self.used + bytes, ..self }
    }

    /// Returns true if more than this many quarters of the reserve are used.
    const fn is_beyond(self, quarters: u64) -> bool {
        self.excess(quarters) > 0
    }

    const fn excess(self, quarters: u64) -> u64 {
        self.used.saturating_sub(self.budget + self.reserve / 4 * quarters)
    }
}

/// The changes to stored data that a measurement calls for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Pressure {
    /// The size of an account's retrying tasks above which they are trimmed, in bytes. `None` if none are.
    pub(crate) trim_above_bytes: Option<u64>,
    /// False if the archive's backlog must not keep finished tasks in the log.
    pub(crate) archive_has_space: bool,
}

/// The measured size of the log, and the tasks that wait for space in it.
#[derive(Debug, Default)]
pub struct LogSpace {
    /// The last measured size of the log, and the retention limits derived from it. `None` before the first
    /// measurement.
    measured: Option<(LogStatus, Retention)>,
    /// Bytes beyond the log's budget that accounts share.
    reserve_bytes: u64,
    /// The keeper's disk, if it limits the log.
    disk: Option<KeeperDisk>,
    /// Size of the results that unfinished work needs and that have not been written yet.
    unwritten_result_bytes: u64,
    /// The keys under which held tasks wait in the queue.
    holds: BTreeSet<String>,
    /// The tasks that may start although their accounts are held.
    exempt: BTreeSet<TaskId>,
    /// The earliest time of the next search for tasks to exempt.
    next_search: Instant,
}

impl LogSpace {
    /// Records whether a keeper's disk limits the log. Call this before [`measure`](Self::measure).
    pub(crate) fn set_limiting_disk(&mut self, disk: Option<KeeperDisk>) {
        self.disk = disk;
    }

    /// Records the size of the log, and fits `retention` to it. Returns the measurement with the limit that
    /// applies.
    pub(crate) fn measure(
        &mut self,
        db: &Database,
        mut log: LogStatus,
        reserve_bytes: u64,
        retention: Retention,
    ) -> LogStatus {
        // The space that the keeper has reserved is a quota for accepted work, even if its volume is full.
        if self.disk.is_some() && log.limit == Some(LogLimit::QuotaNodes) {
            log.limit = Some(LogLimit::Quota);
        }
        self.measured = Some((db.log_status(log), db.fit(retention, &log)));
        self.reserve_bytes = reserve_bytes;
        log
    }

    /// Returns the last measurement of the log.
    pub(crate) fn status(&self) -> Option<LogStatus> {
        self.measured.map(|(log, _)| log)
    }

    /// Returns the retention limits that fit the last measurement.
    pub(crate) fn retention(&self) -> Option<Retention> {
        self.measured.map(|(_, retention)| retention)
    }

    /// Returns the changes that the fill level calls for, or `None` if the log has no known budget.
    pub(crate) fn pressure(&self, db: &Database) -> Option<Pressure> {
        let space = self.space(db)?;
        let is_tight = space.used > space.budget / 4 * 3;
        let has_quota = self.status()?.limit == Some(LogLimit::Quota);
        Some(Pressure {
            trim_above_bytes: is_tight.then_some(space.reserve / ALLOWANCE_MIN),
            archive_has_space: !(has_quota && space.is_beyond(2)),
        })
    }

    /// Records that the admitted results have been written, so that the database counts them from now on.
    pub(crate) const fn written(&mut self) {
        self.unwritten_result_bytes = 0;
    }

    /// Returns `None` if the log has no budget, or has not been measured yet.
    fn space(&self, db: &Database) -> Option<Space> {
        let (log, _) = self.measured.filter(|(log, _)| log.budget_bytes > 0)?;
        // A ZooKeeper quota leaves no extra space for records that have limits of their own.
        let under_quota = if log.limit == Some(LogLimit::Quota) { log.live_bytes } else { 0 };
        let used = db.required_bytes().max(under_quota) + self.unwritten_result_bytes;
        Some(Space { budget: log.budget_bytes, reserve: self.reserve_bytes, used })
    }

    /// Returns true if all submissions are rejected because the keeper's disk is nearly full.
    pub fn is_disk_full(&self) -> bool {
        self.disk.as_ref().is_some_and(|disk| disk.is_full)
    }

    /// Returns true if the data that retention cannot reclaim exceeds the budget.
    pub fn is_over_budget(&self, db: &Database) -> bool {
        self.space(db).is_some_and(|space| space.used > space.budget)
    }

    /// Returns true if the data that retention cannot reclaim exceeds half of the budget.
    pub(crate) fn is_half_full(&self, db: &Database) -> bool {
        self.space(db).is_some_and(|space| space.used > space.budget / 2)
    }

    /// Returns the space for the runs that cannot be purged because they have left a setup in effect, in
    /// bytes.
    pub fn leftover_bytes_max(&self, db: &Database) -> u64 {
        self.space(db).map_or(u64::MAX, |space| space.budget / LEFTOVERS_SHARE)
    }

    /// Returns the room that is left in the budget after a new task of `bytes`. Returns `None` if the task
    /// fits neither into the budget nor into its account's allowance.
    pub fn admit_bytes(&self, db: &Database, room: u64, spec: &TaskSpec, bytes: u64) -> Option<u64> {
        room.checked_sub(bytes).or_else(|| self.fits_allowance(db, spec, bytes).then_some(0))
    }

    /// Returns true if the account of `spec` may add tasks of `bytes` to a full log.
    pub fn fits_allowance(&self, db: &Database, spec: &TaskSpec, bytes: u64) -> bool {
        let (Some((log, _)), Some(space)) = (self.measured, self.space(db)) else { return false };
        // An idempotency key outlives its task, and is then charged to no account.
        let adds_key = spec.idempotency_key.is_some() && proto::hook::key(spec).is_none();
        if log.limit.is_some_and(|it| it != LogLimit::Quota) || adds_key && dominant_key_bytes(&log).is_some()
        {
            return false;
        }
        let account = db.balance(Account::in_log(spec));
        // The numbers of schedules and jobs are limited, so each can always have one task.
        let is_first = account.open == 0 && (spec.origin.is_some() || spec.rules().step.is_some());
        // A consumer that is submitted after its producer has started escapes the backpressure, so results
        // count here too.
        let pinned = if spec.rules().step.is_some() { 0 } else { account.pinned_bytes };
        // Workflows and expected results can exceed the reserve, but must not take its last quarter from
        // other accounts.
        let accepted = db.total_balance().pinned_bytes.max(db.required_workflow_bytes());
        let excess = if log.limit.is_none() { space.excess(3).min(accepted) } else { 0 };
        is_first
            || account.open_bytes + pinned + bytes <= Space { used: space.used - excess, ..space }.allowance()
    }

    /// Returns the room for the definitions of schedules and jobs, so that a deployment succeeds while the
    /// log is full.
    pub fn definition_room(&self, db: &Database, room: u64) -> u64 {
        let log = self.measured.filter(|(log, _)| log.limit.is_none_or(|it| it == LogLimit::Quota));
        let space = self.space(db).zip(log).map(|(space, (log, _))| Space { used: log.live_bytes, ..space });
        room.max(space.map_or(0, Space::allowance))
    }

    /// Takes `bytes` from the [room for definitions](Self::definition_room). Returns false if they do not
    /// fit.
    pub(crate) fn admit_definition(&mut self, db: &Database, room: &mut u64, bytes: u64) -> bool {
        let fits = bytes <= self.definition_room(db, *room);
        if fits {
            *room = room.saturating_sub(bytes);
            self.measured.iter_mut().for_each(|(log, _)| log.live_bytes += bytes);
        }
        fits
    }

    /// Returns true if a result of `bytes` can be stored. Backpressure ensures this unless results are much
    /// larger than expected.
    pub(crate) fn has_room_for_result(&self, db: &Database, task: &Task, bytes: usize) -> bool {
        // Retention bounds all results except those that unfinished work needs. A run's result replaces those
        // of its steps.
        let is_counted = bytes > NEGLIGIBLE_BYTES && task.run.is_none() && db.consumer_of(task).is_some();
        let Some(space) = self.space(db).filter(|_| is_counted) else { return true };
        let pinned = |account: Balance| account.pinned_bytes + self.unwritten_result_bytes;
        let of_runs = account_of_needed_run(db, task).map_or(0, |it| db.balance(it).pinned_bytes);
        // Submissions may have taken the space since the attempt started. Workflows have limits of their own,
        // and their growth must not cost other tasks their results.
        let used = space.used.saturating_sub(db.required_workflow_bytes());
        let is_expected = (task.expects_result_of(bytes) && used <= space.budget.saturating_mul(2)
            || task.is_in_workflow())
            && self.measured.is_some_and(|(log, _)| log.limit.is_none());
        is_expected || !space.plus(bytes as u64).is_beyond(3)
            || !space.is_exceeded_by(pinned(db.balance(Account::in_log(&task.spec))) + of_runs)
            // The log may be far beyond its budget for other reasons, for example because the budget was
            // lowered.
            || pinned(db.total_balance()) <= (space.reserve / 2).max(INPUTS_BYTES_MAX as u64)
    }

    /// Counts a result until it is written, so that later results of the same turn see it. Returns false if
    /// it does not fit.
    pub(crate) fn admit_result_bytes(&mut self, db: &Database, id: TaskId, bytes: usize) -> bool {
        let Some(task) = db.get(id).filter(|task| self.has_room_for_result(db, task, bytes)) else {
            return false;
        };
        self.unwritten_result_bytes += db.consumer_of(task).map_or(0, |_| bytes as u64);
        true
    }

    /// Returns true if the log records of a failed attempt can be stored.
    pub(crate) fn has_room_for_log_records(&self, db: &Database, task: &Task) -> bool {
        record_bytes(&task.spec) <= LOGGED_SPEC_BYTES_MAX && !self.is_half_full(db)
    }

    /// Returns true if the task's checkpoint can be replaced by one of `bytes`.
    pub(crate) fn has_room_for_checkpoint(&self, db: &Database, task: &Task, bytes: usize) -> bool {
        let Some(space) = self.space(db).filter(|space| space.is_beyond(2)) else { return true };
        let stored = task.checkpoint.as_deref().map_or(1, |it| it.as_bytes().len());
        bytes <= stored.next_multiple_of(NEGLIGIBLE_BYTES)
            || !space.is_exceeded_by(db.balance(Account::in_log(&task.spec)).retrying_bytes)
    }

    /// Returns the error for a submission when the task log has no room left.
    pub fn full_error(&self) -> ApiError {
        if let Some(disk) = &self.disk {
            return disk_full(disk);
        }
        let keys = self.measured.and_then(|(log, _)| Some((dominant_key_bytes(&log)?, log.budget_bytes)));
        let Some((key_bytes, budget_bytes)) = keys else { return log_full() };
        let message = format!(
            "the task log budget is exhausted by idempotency keys of finished tasks ({} of {} bytes); \
             nothing was queued. Raise tasks.log_bytes_budget, or lower tasks.idempotency_count or \
             tasks.idempotency_retention",
            text::count(key_bytes),
            text::count(budget_bytes)
        );
        ApiError::new(ApiErrorKind::Full, message)
    }
}

/// Checks whether the limit for unfinished tasks allows `count` more. Like the budget, the limit has a
/// reserve for small accounts.
///
/// # Errors
/// The queue is full.
pub(crate) fn check_queue(
    db: &Database,
    tasks_max: usize,
    spec: &TaskSpec,
    count: usize,
) -> Result<(), ApiError> {
    let open = db.open_len() as u64;
    let max = tasks_max as u64;
    let allowance = || (max / QUEUE_RESERVE).saturating_sub(open.saturating_sub(max)) / ALLOWANCE;
    if open + count as u64 <= max || db.balance(Account::in_log(spec)).open + count as u64 <= allowance() {
        return Ok(());
    }
    let message = format!(
        "the queue is full (limit: {max} waiting or running tasks); nothing was queued. Try again later"
    );
    Err(ApiError::new(ApiErrorKind::Full, message))
}

/// Returns the account of a step's run, if an unfinished task needs the result of that run.
fn account_of_needed_run(db: &Database, step: &Task) -> Option<Account> {
    db.run_of(step).filter(|run| db.is_input(run.id())).map(|run| Account::in_log(&run.spec))
}
