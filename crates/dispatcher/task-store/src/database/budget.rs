//! Retention under the log's budget: finished tasks are purged early to make room for new ones. Idempotency keys are not, because
//! a key that expires early lets a task run twice.

use proto::status::LogStatus;

use super::Database;
use super::purged::STATE_BYTES;
use crate::retention::Retention;

/// Part of the budget above which finished tasks are purged early, as numerator and denominator. The rest absorbs bursts of
/// submissions, and outdated records that have yet to be compacted.
const TARGET: (u64, u64) = (3, 4);

/// Divisor of the budget for the space that finished tasks always keep, so that a long queue does not evict every result.
const FINISHED_FLOOR: u64 = 32;

/// Divisor of the budget for the space that the final states of purged tasks may occupy.
const STATES_SHARE: u64 = 16;

impl Database {
    /// Returns the retention limits that leave room for new tasks in a log of this size.
    pub fn fit(&self, retention: Retention, log: &LogStatus) -> Retention {
        if log.budget_bytes == 0 {
            return retention;
        }
        let unfinished = log.live_bytes.saturating_sub(self.finished.bytes());
        let room = (log.budget_bytes / TARGET.1 * TARGET.0).saturating_sub(unfinished);
        let states = usize::try_from(log.budget_bytes / STATES_SHARE / STATE_BYTES).unwrap_or(usize::MAX);
        Retention {
            bytes: retention.bytes.min(room.max(log.budget_bytes / FINISHED_FLOOR)),
            state_count: retention.state_count.min(states),
            ..retention
        }
    }

    /// Adds the size of the idempotency keys to the status of the log.
    pub fn log_status(&self, log: LogStatus) -> LogStatus {
        LogStatus { key_bytes: Some(self.kept_bytes), ..log }
    }
}
