//! Retention limits.

use std::time::Duration;

/// Limits for keeping finished tasks and their idempotency keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    /// Number of finished tasks to keep.
    pub count: usize,
    /// Time for which a finished task is kept.
    pub age: Duration,
    /// Number of bytes that finished tasks may occupy in the task log, including large payloads.
    pub bytes: u64,
    /// Number of failed tasks to keep in addition to `count`. Failed tasks may occupy up to half of `bytes`.
    pub failed_count: usize,
    /// Time for which a failed task is kept.
    pub failed_age: Duration,
    /// Number of runs to keep for each schedule, no matter how old they are. Together with failed tasks, these runs may occupy up
    /// to half of `bytes`.
    pub schedule_count: usize,
    /// Time for which an idempotency key stays taken after its task has finished. Until then, another submission with this key
    /// returns the old task instead of creating a new one.
    pub idempotency_age: Duration,
    /// Number of idempotency keys to keep after their tasks have been purged.
    pub idempotency_count: usize,
    /// Number of purged tasks whose ID and final state are retained.
    pub state_count: usize,
    /// Time after a task has finished for which its ID and final state are retained.
    pub state_age: Duration,
}

impl Default for Retention {
    /// Returns the limits that apply when a node's configuration file sets none.
    fn default() -> Self {
        let day = Duration::from_secs(24 * 60 * 60);
        Self {
            count: 10_000,
            age: day,
            bytes: 64 << 20,
            failed_count: 10_000,
            failed_age: 30 * day,
            schedule_count: 10,
            idempotency_age: day,
            idempotency_count: 100_000,
            state_count: 500_000,
            state_age: day,
        }
    }
}
