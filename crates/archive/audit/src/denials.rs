//! Rate limiting of entries about denied calls. Every user of the machine can cause them, so without a limit a loop would evict
//! older entries from the audit log.

use std::collections::BTreeMap;
use std::time::Duration;

use clock::{Instant, LogLimiter};

/// Time after which the counts of denials are reset.
const PERIOD: Duration = Duration::from_secs(60);

/// Number of denials of one caller that are all recorded in a [`PERIOD`]. After that, a denial is recorded only if its number is
/// a power of two.
pub(crate) const EACH_MAX: u64 = 60;

/// Upper bound on the number of callers that are counted individually. Further callers share one counter.
const CALLERS_MAX: usize = 1_000;

/// Minimum time between two denials in the process's log.
const LOG_PERIOD: Duration = Duration::from_secs(10);

/// Counts denied calls.
#[derive(Debug)]
pub(crate) struct Denials {
    began: Instant,
    by_caller: BTreeMap<String, u64>,
    log_limiter: LogLimiter,
}

impl Default for Denials {
    fn default() -> Self {
        Self {
            began: Instant::default(),
            by_caller: BTreeMap::new(),
            log_limiter: LogLimiter::new(LOG_PERIOD),
        }
    }
}

impl Denials {
    /// Counts a denial of the caller `who`. Returns the caller's number of denials in this period if this one is to be recorded.
    pub(crate) fn count(&mut self, who: &str, now: Instant) -> Option<u64> {
        if now.since(self.began) >= PERIOD {
            (self.began, self.by_caller) = (now, BTreeMap::new());
        }
        let known = self.by_caller.contains_key(who) || self.by_caller.len() < CALLERS_MAX;
        let count = self.by_caller.entry(if known { who.to_owned() } else { String::new() }).or_default();
        *count += 1;
        (*count <= EACH_MAX || count.is_power_of_two()).then_some(*count)
    }

    /// Returns the number of denials that were suppressed since the last logged one, if this one is to be logged.
    pub(crate) fn log(&mut self, now: Instant) -> Option<u64> {
        self.log_limiter.due(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loop_of_refused_calls_leaves_few_entries_and_hides_nobody_else() {
        let mut refusals = Denials::default();
        let start = Instant::default() + PERIOD;
        let recorded: Vec<_> = (0..100_000).filter_map(|_| refusals.count("user:eve", start)).collect();
        assert_eq!(recorded[..60], (1..=60).collect::<Vec<_>>());
        assert_eq!(recorded[60..], (6..=16).map(|power| 1 << power).collect::<Vec<u64>>());
        assert_eq!(refusals.count("user:bob", start), Some(1));
        assert_eq!(refusals.count("user:eve", start + PERIOD), Some(1));
    }

    #[test]
    fn the_process_s_log_gets_one_line_and_then_the_number_of_those_in_between() {
        let mut refusals = Denials::default();
        let start = Instant::default();
        let lines: Vec<_> = (0..5).map(|_| refusals.log(start)).collect();
        assert_eq!(lines, [Some(0), None, None, None, None]);
        assert_eq!(refusals.log(start + LOG_PERIOD), Some(4));
    }
}
