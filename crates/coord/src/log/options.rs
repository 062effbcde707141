//! Options and statistics of the task log.

use std::time::Duration;

use proto::status::{LogLimit, LogStatus};

/// Upper bound on the size of a segment in bytes. Low because ZooKeeper keeps its last 500 writes in memory, at about
/// three times their size.
const SEGMENT_BYTES_MAX: usize = 64 * 1024;

/// Smallest size that may be configured for segments, in bytes. Leaves room for records in addition to the header.
const SEGMENT_BYTES_MIN: usize = 1024;

/// Upper bound on [`LogOptions::linger`]. A longer wait would delay writes and gain nothing.
const LINGER_MAX: Duration = Duration::from_millis(2);

/// Fraction of the budget at which [`LogStats::alarm`] starts to return `true`: 4/5.
const ALARM: (u64, u64) = (4, 5);

/// Options of the task log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogOptions {
    /// Maximum size of a segment in bytes, header included; 1 KiB to 64 KiB.
    pub segment_bytes_max: usize,
    /// Upper bound on transactions that are sent before the first of them is confirmed; at least 1.
    pub in_flight: usize,
    /// Time to wait for more changes before a small segment is sent; at most 2 ms. Applies only while another segment is
    /// unconfirmed, so that an idle log writes immediately.
    pub linger: Duration,
    /// Upper bound on the size of changes that wait to be written, in bytes.
    pub queue_bytes_max: usize,
    /// Budget in bytes for live records, large payloads and queued changes. Beyond it, only urgent changes are accepted.
    /// Every ZooKeeper server keeps all of this data in its heap.
    pub budget_bytes: u64,
    /// Bytes beyond the budget within which the writer of urgent changes should stay; at least a sixteenth of the budget.
    pub reserve_bytes: u64,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self {
            segment_bytes_max: SEGMENT_BYTES_MAX,
            in_flight: 4,
            linger: Duration::from_millis(1),
            queue_bytes_max: 8 * 1024 * 1024,
            budget_bytes: 256 * 1024 * 1024,
            reserve_bytes: 32 * 1024 * 1024,
        }
    }
}

impl LogOptions {
    /// Checks that each option is in its range.
    ///
    /// # Errors
    /// Names the option that is out of range, with its limits.
    pub(super) fn check(&self) -> Result<(), &'static str> {
        if !(SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX).contains(&self.segment_bytes_max) {
            return Err("segment_bytes_max must be between 1 KiB and 64 KiB");
        }
        if self.in_flight == 0 {
            return Err("in_flight must be at least 1");
        }
        if self.linger > LINGER_MAX {
            return Err("linger must be at most 2 ms");
        }
        if self.queue_bytes_max < self.segment_bytes_max {
            return Err("queue_bytes_max must be large enough for one segment");
        }
        if self.budget_bytes < 16 * self.segment_bytes_max as u64 {
            return Err("budget_bytes must be large enough for 16 segments");
        }
        Ok(())
    }

    /// Returns the size of the smallest quota, or share of a keeper's disk, under which these options apply unchanged.
    pub fn quota_bytes_min(&self) -> u64 {
        super::bounds::quota_bytes_min(self)
    }
}

/// Current size and limits of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogStats {
    /// Total size of the log and of large payloads, in bytes.
    pub bytes: u64,
    /// Part of [`bytes`](Self::bytes) that is not outdated.
    pub live_bytes: u64,
    /// Budget in bytes: the configured one, or less under a ZooKeeper quota.
    pub budget_bytes: u64,
    /// Reserve in bytes: the configured one, or less under a ZooKeeper quota.
    pub reserve_bytes: u64,
    /// Number of segments.
    pub segments: u64,
    /// Size of the changes that wait to be written, in bytes.
    pub queued_bytes: u64,
    /// Reason why the log may grow less than configured; `None` if the configured limits apply.
    pub limit: Option<LogLimit>,
}

impl LogStats {
    /// Returns whether at least 80 % of the budget is used.
    pub fn alarm(&self) -> bool {
        self.live_bytes + self.queued_bytes >= self.budget_bytes / ALARM.1 * ALARM.0
    }
}

impl From<LogStats> for LogStatus {
    fn from(stats: LogStats) -> Self {
        let LogStats { bytes, live_bytes, budget_bytes, segments, limit, .. } = stats;
        Self { bytes, live_bytes, budget_bytes, segments, limit, key_bytes: None }
    }
}
