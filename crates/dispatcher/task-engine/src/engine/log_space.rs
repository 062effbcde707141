//! Shares the space in the task log among [accounts](Account::in_log). ADR 26 has the rationale.
//!
//! The log never rejects a change that the dispatcher has decided on, so growth is limited here, before the decision. Below the
//! budget, any account may use any amount. Above it, an account may use its *allowance*: a quarter of the free reserve. No number
//! of accounts can therefore exhaust the reserve for a smaller one.
//!
//! | growth | limit |
//! |---|---|
//! | new tasks | rejected beyond the allowance, and all submissions while a keeper's disk is nearly full |
//! | log records of failed attempts | not stored from half of the budget on |
//! | attempt history and errors | trimmed from three quarters of the budget on |
//! | first attempts, and results that unfinished work needs | [delayed](super::backpressure) beyond the allowance |
//! | steps of workflows, unread signals and messages | [ordered](super::workflow_space), up to a ceiling |
//! | checkpoints | do not grow beyond the allowance once half of the reserve is used |
//! | runs that have left a setup in effect | new runs of their job fail beyond its share |
//! | finished tasks, final states, the archive's backlog, notices | limits of their own, which reduce no allowance |

use coord::log::KeeperDisk;
use proto::api::{ApiError, ApiErrorKind};
use proto::status::{LogLimit, LogStatus, dominant_key_bytes};
use proto::task::TaskSpec;
use proto::worker::INPUTS_BYTES_MAX;
use task_store::{Account, Balance, Task, record_bytes};

use super::Engine;

/// Size of a result or a checkpoint that is stored even in a full log, in bytes. It is less than the rest of an attempt's record.
const NEGLIGIBLE_BYTES: usize = 64;

/// Divisor of the free reserve for the allowance of one account.
const ALLOWANCE: u64 = 4;

/// Divisor of the reserve for the growth that each account is allowed at any fill level.
const ALLOWANCE_MIN: u64 = 256;

/// Divisor of `tasks.queue_tasks_max` for the further tasks that the allowances of small accounts are taken from.
const QUEUE_RESERVE: u64 = 8;

/// Divisor of the budget for the runs that have left a setup in effect.
const LEFTOVERS_SHARE: u64 = 16;

/// Size of the records that one tick rewrites in order to trim them, in bytes. More would delay other commits.
const TRIMMED_BYTES_MAX: u64 = 256 * 1024;

/// Size of a task's options above which its record might not fit into a segment together with log records, in bytes.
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
pub(crate) struct Space {
    pub(super) budget: u64,
    pub(super) reserve: u64,
    pub(super) used: u64,
}

impl Space {
    pub(super) fn allowance(self) -> u64 {
        self.reserve.saturating_sub(self.used.saturating_sub(self.budget)) / ALLOWANCE
    }

    /// Returns true if an account whose tasks have grown by `bytes` since their admission must not grow further.
    pub(super) fn is_exceeded_by(self, bytes: u64) -> bool {
        self.used > self.budget && bytes > self.allowance().max(self.reserve / ALLOWANCE_MIN)
    }

    pub(super) const fn plus(self, bytes: u64) -> Self {
        Self { used: self.used + bytes, ..self }
    }

    /// Returns true if more than this many quarters of the reserve are used.
    pub(super) const fn is_beyond(self, quarters: u64) -> bool {
        self.excess(quarters) > 0
    }

    const fn excess(self, quarters: u64) -> u64 {
        self.used.saturating_sub(self.budget + self.reserve / 4 * quarters)
    }
}

impl Engine {
    /// Records whether a keeper's disk limits the log. Call this before [`measure`](Self::measure).
    pub fn set_limiting_disk(&mut self, disk: Option<KeeperDisk>) {
        self.disk = disk;
    }

    /// Returns true if all submissions are rejected because the keeper's disk is nearly full.
    pub fn is_disk_full(&self) -> bool {
        self.disk.as_ref().is_some_and(|disk| disk.is_full)
    }

    /// Adapts retention and trimming to the current size of the log. Purges that this size does not reflect yet cause further ones.
    pub fn measure(&mut self, mut log: LogStatus, reserve_bytes: u64) {
        // The space that the keeper has reserved is a quota for accepted work, even if its volume is full.
        if self.disk.is_some() && log.limit == Some(LogLimit::QuotaNodes) {
            log.limit = Some(LogLimit::Quota);
        }
        self.measured = Some((self.db.log_status(log), self.db.fit(self.settings.retention, &log)));
        self.db.fit_aliases(&log);
        self.reserve_bytes = reserve_bytes;
        let Some(space) = self.space() else { return };
        let is_tight = space.used > space.budget / 4 * 3;
        self.db.trim_retrying(is_tight.then_some(reserve_bytes / ALLOWANCE_MIN), TRIMMED_BYTES_MAX);
        self.db.set_archive_has_space(!(log.limit == Some(LogLimit::Quota) && space.is_beyond(2)));
    }

    /// Returns `None` if the log has no budget, or has not been measured yet.
    pub(super) fn space(&self) -> Option<Space> {
        let (log, _) = self.measured.filter(|(log, _)| log.budget_bytes > 0)?;
        // A ZooKeeper quota leaves no extra space for records that have limits of their own.
        let under_quota = if log.limit == Some(LogLimit::Quota) { log.live_bytes } else { 0 };
        let used = self.db.required_bytes().max(under_quota) + self.unwritten_result_bytes;
        Some(Space { budget: log.budget_bytes, reserve: self.reserve_bytes, used })
    }

    /// Returns true if the data that retention cannot reclaim exceeds the budget.
    pub fn is_over_budget(&self) -> bool {
        self.space().is_some_and(|space| space.used > space.budget)
    }

    /// Returns the space for the runs that cannot be purged because they have left a setup in effect, in bytes.
    pub fn leftover_bytes_max(&self) -> u64 {
        self.space().map_or(u64::MAX, |space| space.budget / LEFTOVERS_SHARE)
    }

    /// Returns the room that is left in the budget after a new task of `bytes`. Returns `None` if the task fits neither into the
    /// budget nor into its account's allowance.
    pub fn admit_bytes(&self, room: u64, spec: &TaskSpec, bytes: u64) -> Option<u64> {
        room.checked_sub(bytes).or_else(|| self.fits_allowance(spec, bytes).then_some(0))
    }

    /// Returns true if the account of `spec` may add tasks of `bytes` to a full log.
    pub fn fits_allowance(&self, spec: &TaskSpec, bytes: u64) -> bool {
        let (Some((log, _)), Some(space)) = (self.measured, self.space()) else { return false };
        // An idempotency key outlives its task, and is then charged to no account.
        let adds_key = spec.idempotency_key.is_some() && proto::hook::key(spec).is_none();
        if log.limit.is_some_and(|it| it != LogLimit::Quota) || adds_key && dominant_key_bytes(&log).is_some()
        {
            return false;
        }
        let account = self.db.balance(Account::in_log(spec));
        // The numbers of schedules and jobs are limited, so each can always have one task.
        let is_first = account.open == 0 && (spec.origin.is_some() || spec.rules().step.is_some());
        // A consumer that is submitted after its producer has started escapes the backpressure, so results count here too.
        let pinned = if spec.rules().step.is_some() { 0 } else { account.pinned_bytes };
        // Workflows and expected results can exceed the reserve, but must not take its last quarter from other accounts.
        let accepted = self.db.total_balance().pinned_bytes.max(self.db.required_workflow_bytes());
        let excess = if log.limit.is_none() { space.excess(3).min(accepted) } else { 0 };
        is_first
            || account.open_bytes + pinned + bytes <= Space { used: space.used - excess, ..space }.allowance()
    }

    /// Returns the room for the definitions of schedules and jobs, so that a deployment succeeds while the log is full.
    pub fn definition_room(&self, room: u64) -> u64 {
        let log = self.measured.filter(|(log, _)| log.limit.is_none_or(|it| it == LogLimit::Quota));
        let space = self.space().zip(log).map(|(space, (log, _))| Space { used: log.live_bytes, ..space });
        room.max(space.map_or(0, Space::allowance))
    }

    /// Takes `bytes` from the [room for definitions](Self::definition_room). Returns false if they do not fit.
    pub(super) fn admit_definition(&mut self, room: &mut u64, bytes: u64) -> bool {
        let fits = bytes <= self.definition_room(*room);
        if fits {
            *room = room.saturating_sub(bytes);
            self.measured.iter_mut().for_each(|(log, _)| log.live_bytes += bytes);
        }
        fits
    }

    /// Checks whether the limit for unfinished tasks allows `count` more. Like the budget, the limit has a reserve for small accounts.
    ///
    /// # Errors
    /// The queue is full.
    pub fn check_queue(&self, spec: &TaskSpec, count: usize) -> Result<(), ApiError> {
        let (open, max) = (self.db.open_len() as u64, self.settings.queue_tasks_max as u64);
        let allowance = || (max / QUEUE_RESERVE).saturating_sub(open.saturating_sub(max)) / ALLOWANCE;
        if open + count as u64 <= max
            || self.db.balance(Account::in_log(spec)).open + count as u64 <= allowance()
        {
            return Ok(());
        }
        let message = format!(
            "the queue is full (limit: {max} waiting or running tasks); nothing was queued. Try again later"
        );
        Err(ApiError::new(ApiErrorKind::Full, message))
    }

    /// Returns true if a result of `bytes` can be stored. Backpressure ensures this unless results are much larger than expected.
    pub(super) fn has_room_for_result(&self, task: &Task, bytes: usize) -> bool {
        // Retention bounds all results except those that unfinished work needs. A run's result replaces those of its steps.
        let is_counted =
            bytes > NEGLIGIBLE_BYTES && task.run.is_none() && self.db.consumer_of(task).is_some();
        let Some(space) = self.space().filter(|_| is_counted) else { return true };
        let pinned = |account: Balance| account.pinned_bytes + self.unwritten_result_bytes;
        let of_runs = self.account_of_needed_run(task).map_or(0, |it| self.db.balance(it).pinned_bytes);
        // Submissions may have taken the space since the attempt started. Workflows have limits of their own, and their growth
        // must not cost other tasks their results.
        let used = space.used.saturating_sub(self.db.required_workflow_bytes());
        let is_expected = (task.expects_result_of(bytes) && used <= space.budget.saturating_mul(2)
            || task.is_in_workflow())
            && self.measured.is_some_and(|(log, _)| log.limit.is_none());
        is_expected || !space.plus(bytes as u64).is_beyond(3)
            || !space.is_exceeded_by(pinned(self.db.balance(Account::in_log(&task.spec))) + of_runs)
            // The log may be far beyond its budget for other reasons, for example because the budget was lowered.
            || pinned(self.db.total_balance()) <= (space.reserve / 2).max(INPUTS_BYTES_MAX as u64)
    }

    /// Returns the account of a step's run, if an unfinished task needs the result of that run.
    pub(super) fn account_of_needed_run(&self, step: &Task) -> Option<Account> {
        self.db.run_of(step).filter(|run| self.db.is_input(run.id())).map(|run| Account::in_log(&run.spec))
    }

    /// Counts a result until it is written, so that later results of the same turn see it. Returns false if it does not fit.
    pub(super) fn admit_result_bytes(&mut self, id: proto::TaskId, bytes: usize) -> bool {
        let Some(task) = self.db.get(id).filter(|task| self.has_room_for_result(task, bytes)) else {
            return false;
        };
        self.unwritten_result_bytes += self.db.consumer_of(task).map_or(0, |_| bytes as u64);
        true
    }

    /// Returns true if the log records of a failed attempt can be stored.
    pub(super) fn has_room_for_log_records(&self, task: &Task) -> bool {
        record_bytes(&task.spec) <= LOGGED_SPEC_BYTES_MAX
            && self.space().is_none_or(|space| space.used <= space.budget / 2)
    }

    /// Returns true if the task's checkpoint can be replaced by one of `bytes`.
    pub(super) fn has_room_for_checkpoint(&self, task: &Task, bytes: usize) -> bool {
        let Some(space) = self.space().filter(|space| space.is_beyond(2)) else { return true };
        let stored = task.checkpoint.as_deref().map_or(1, |it| it.as_bytes().len());
        bytes <= stored.next_multiple_of(NEGLIGIBLE_BYTES)
            || !space.is_exceeded_by(self.db.balance(Account::in_log(&task.spec)).retrying_bytes)
    }
}
