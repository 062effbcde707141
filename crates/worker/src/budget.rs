//! Adapts the size and the timeout of requests to a slow link.

use std::time::Duration;

use proto::worker::{SYNC_RESULTS_BYTES_MAX, SyncRequest, WorkerEnd};

/// The smallest budget, in bytes. The timeout of a request within it is not caused by its size.
const BYTES_MIN: usize = 16 * 1024;

/// The space in a request that an end needs besides its result, if it has an error, a checkpoint or a log.
const DETAILS_BYTES_MAX: usize = 14 * 1024;

/// The space in a request that a report can need.
pub(crate) const REPORT_BYTES_MAX: usize = 5 * 1024;

/// Divisor of the budget for its growth after a quick response.
const GROWTH_DIVISOR: usize = 8;

/// Divisor of the budget after the timeout of a single result. It cannot be split, so a timeout that is again
/// too short would only put another copy on the link.
const SINGLE_DIVISOR: usize = 8;

/// The longest timeout. A node closes a connection on which a request takes longer to arrive.
const TIMEOUT_MAX: Duration = Duration::from_secs(30);

/// The number of bytes that the link is expected to carry within the usual timeout of a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Budget {
    bytes: usize,
}

impl Default for Budget {
    fn default() -> Self {
        Self { bytes: SYNC_RESULTS_BYTES_MAX }
    }
}

impl Budget {
    pub(crate) fn bytes(self) -> usize {
        self.bytes
    }

    /// Returns the timeout for a request of `bytes`. It is longer than `usual` if they exceed the budget, as
    /// one large result can.
    pub(crate) fn timeout(self, bytes: usize, usual: Duration) -> Duration {
        let factor = u32::try_from(bytes.div_ceil(self.bytes)).unwrap_or(u32::MAX);
        usual.saturating_mul(factor.max(1)).min(TIMEOUT_MAX)
    }

    /// Records that a request of `bytes` with this number of `ends` has failed after `took`. A quick failure,
    /// as at a change of leader, is no evidence of a slow link.
    pub(crate) fn failed(&mut self, bytes: usize, ends: usize, took: Duration, usual: Duration) {
        if bytes > BYTES_MIN && took >= usual / 2 {
            let divisor = if ends == 1 { SINGLE_DIVISOR } else { 2 };
            self.bytes = (self.bytes.min(bytes) / divisor).max(BYTES_MIN);
        }
    }

    /// Records the response to a request of `bytes`. Only one that has used the budget shows that the link
    /// can carry more.
    pub(crate) fn succeeded(&mut self, bytes: usize, took: Duration, usual: Duration) {
        if bytes >= self.bytes / 2 && took < usual / 4 {
            self.bytes = (self.bytes + self.bytes / GROWTH_DIVISOR).min(SYNC_RESULTS_BYTES_MAX);
        }
    }
}

/// Returns an upper bound on the variable part of an end, in bytes.
pub(crate) fn end_bytes(end: &WorkerEnd) -> usize {
    let has_details = end.error.is_some() || end.checkpoint.is_some() || end.log.is_some();
    end.result.as_ref().map_or(0, String::len) + if has_details { DETAILS_BYTES_MAX } else { 0 }
}

/// Returns the approximate size of a request's ends and checkpoints, in bytes.
pub(crate) fn request_bytes(request: &SyncRequest) -> usize {
    let checkpoints = request.reports.iter().filter_map(|report| report.checkpoint.as_ref());
    request.ends.iter().map(end_bytes).chain(checkpoints.map(String::len)).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    const KIB: usize = 1_024;
    const USUAL: Duration = Duration::from_secs(5);

    /// Sends results over a link with this speed, and returns the number of timeouts.
    fn deliver(budget: &mut Budget, mut results: usize, result_bytes: usize, bytes_per_s: usize) -> u32 {
        let mut timeouts = 0;
        while results > 0 && timeouts < 100 {
            let count = (budget.bytes() / result_bytes).clamp(1, results);
            let bytes = count * result_bytes;
            let took = Duration::from_secs_f64(bytes as f64 / bytes_per_s as f64);
            let timeout = budget.timeout(bytes, USUAL);
            if took < timeout {
                budget.succeeded(bytes, took, USUAL);
                results -= count;
            } else {
                budget.failed(bytes, count, timeout, USUAL);
                timeouts += 1;
            }
            // A renewal.
            budget.succeeded(0, Duration::ZERO, USUAL);
        }
        timeouts
    }

    #[test]
    fn a_slow_link_causes_timeouts_only_at_first() {
        // The columns are the size of a result, the speed of the link per second, and the timeouts.
        let rows = [(256, 1_000, 0), (256, 100, 3), (256, 30, 4), (256, 10, 4), (10, 100, 3), (10, 5, 7)];
        for row @ (result, speed, timeouts) in rows {
            assert_eq!(
                deliver(&mut Budget::default(), 1_000, result * KIB, speed * KIB),
                timeouts,
                "{row:?}"
            );
        }
    }

    #[test]
    fn a_single_result_times_out_only_once() {
        assert_eq!(deliver(&mut Budget::default(), 1, 256 * KIB, 10 * KIB), 1);
    }

    #[test]
    fn the_budget_regrows_slowly_and_ignores_other_failures() {
        let mut budget = Budget::default();
        budget.failed(2_048 * KIB, 8, Duration::from_millis(100), USUAL);
        budget.failed(KIB, 1, USUAL, USUAL);
        assert_eq!(budget.bytes(), SYNC_RESULTS_BYTES_MAX);
        budget.failed(256 * KIB, 2, USUAL, USUAL);
        deliver(&mut budget, 1, 256 * KIB, 10_000 * KIB);
        assert_eq!(budget.bytes(), 144 * KIB);
        deliver(&mut budget, 100, 256 * KIB, 10_000 * KIB);
        assert_eq!(budget.bytes(), SYNC_RESULTS_BYTES_MAX);
    }
}
