//! Slows down the polling of a backlog that stays empty, so that an idle node rarely wakes up.

use std::time::Duration;

use crate::context::POLL_INTERVAL;
use crate::options::Options;

/// The number of consecutive empty polls, about 5 s, after which the polling slows down.
const IDLE_POLLS: u32 = 25;
/// The interval of the polls after that, unless the flush interval is shorter.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Pace {
    empty_polls: u32,
}

impl Pace {
    /// Records the result of a poll, and returns the time until the next one.
    pub(super) fn pause(&mut self, options: &Options, is_empty: bool) -> Duration {
        self.empty_polls = if is_empty { self.empty_polls.saturating_add(1) } else { 0 };
        if self.empty_polls > IDLE_POLLS && options.flush_interval >= IDLE_INTERVAL {
            clock::until_tick(options.clock.now(), IDLE_INTERVAL)
        } else {
            POLL_INTERVAL
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Fixture;

    #[test]
    fn polling_is_slow_only_while_the_backlog_stays_empty() {
        let options = Fixture::new().options;
        let mut pace = Pace::default();
        for _ in 0..IDLE_POLLS {
            assert_eq!(pace.pause(&options, true), POLL_INTERVAL);
        }
        assert_eq!(pace.pause(&options, true), IDLE_INTERVAL);
        assert_eq!(pace.pause(&options, false), POLL_INTERVAL);
        assert_eq!(pace.pause(&options, true), POLL_INTERVAL);
    }
}
