//! Gives a working archive time to catch up after a burst, such as the cancellation of a full log, before retention leaves a gap.

use std::time::Duration;

use proto::status::LogStatus;

/// Time without an archived batch after which the archive counts as unavailable.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Upper bound on the grace period, so that a slow archive cannot keep the log full.
const GRACE_MAX: Duration = Duration::from_secs(60);

/// Divisor of the log's budget for the growth that is tolerated in a log that was already nearly full.
const GROWTH: u64 = 16;

/// The current burst: the time from which the backlog has exceeded its limit, until it has fallen to half of it. Times are
/// readings of a monotonic clock.
#[derive(Debug, Default)]
pub struct ArchiveGrace(Option<Burst>);

#[derive(Debug)]
struct Burst {
    since: Duration,
    archived_at: Duration,
    log_bytes_max: u64,
}

impl ArchiveGrace {
    /// Records that a batch has been archived.
    pub fn archived(&mut self, now: Duration) {
        self.0.iter_mut().for_each(|burst| burst.archived_at = now);
    }

    /// Returns true if retention should wait, given the size and the limit of the backlog.
    pub fn applies(&mut self, now: Duration, bytes: u64, bytes_max: u64, log: &LogStatus) -> bool {
        self.0.take_if(|_| bytes <= bytes_max / 2);
        if bytes <= bytes_max {
            return false;
        }
        let log_bytes_max = (log.live_bytes + log.budget_bytes / GROWTH).max(log.budget_bytes / 4 * 3);
        let burst = self.0.get_or_insert(Burst { since: now, archived_at: now, log_bytes_max });
        now.saturating_sub(burst.since) < GRACE_MAX
            && now.saturating_sub(burst.archived_at) < SILENCE_MAX
            && log.live_bytes < burst.log_bytes_max
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_grace_ends_with_silence_growth_or_time_and_returns_once_the_backlog_is_small() {
        let mut grace = ArchiveGrace::default();
        // The second, whether a batch was archived, the backlog of at most 100, and the log of at most 1,000.
        let rows = [
            (0, false, 900, 1_000, true),
            (10, false, 900, 1_000, false),
            (11, true, 800, 900, true),
            (12, true, 800, 1_100, false),
            (59, true, 90, 500, false),
            (60, true, 200, 500, false),
            (61, true, 50, 100, false),
            (62, false, 200, 250, true),
            (63, true, 700, 750, false),
        ];
        for (second, is_archived, bytes, live_bytes, expected) in rows {
            let now = Duration::from_secs(second);
            if is_archived {
                grace.archived(now);
            }
            let log = LogStatus {
                bytes: live_bytes,
                live_bytes,
                budget_bytes: 1_000,
                segments: 1,
                limit: None,
                key_bytes: None,
            };
            assert_eq!(grace.applies(now, bytes, 100, &log), expected, "at {second} s");
        }
    }
}
