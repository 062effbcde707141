//! The thresholds at which the task log has no room for results, tracebacks and new runs.

use proto::status::LogStatus;

/// Size of a result or an error message that is stored even in a full log, in bytes. It is less than the rest of an attempt's record.
pub(super) const NEGLIGIBLE_BYTES: usize = 64;

/// Divisor of the log's budget for the space that retained results may occupy beyond it. Submissions stop at the budget, so this
/// lets a full queue drain.
const OVERDRAFT: u64 = 64;

/// Divisor of the log's budget for the space that new runs and the tracebacks of unfinished tasks leave free.
const HEADROOM: u64 = 8;

/// The capacity of the log for further changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LogState {
    Writable,
    /// The log is nearly full, so the records of unfinished tasks must not grow by more than is necessary.
    Tight,
    /// The log is over its budget, so results that retention could not purge have to wait.
    OverBudget,
    /// Nothing commits. Leases are renewed, and everything else waits.
    Stalled,
}

impl LogState {
    /// Returns the state of a log that commits.
    pub(crate) const fn of(log: &LogStatus) -> Self {
        match log.budget_bytes {
            0 => Self::Writable,
            budget if log.live_bytes > budget + budget / OVERDRAFT => Self::OverBudget,
            budget if log.live_bytes > budget - headroom(log) => Self::Tight,
            _ => Self::Writable,
        }
    }
}

/// Returns the number of bytes that are left free for the work that has already been accepted.
pub(super) const fn headroom(log: &LogStatus) -> u64 {
    log.budget_bytes / HEADROOM
}
