//! Rate limit for log messages that clients or persistent failures can repeat without bound.

use std::ops::Add;
use std::time::Duration;

use crate::Instant;

/// Allows one log message per period, and counts the suppressed messages.
///
/// The caller passes the time in. `T` is the instant of the clock that the caller uses: [`Instant`] or Tokio's.
#[derive(Debug)]
pub struct LogLimiter<T = Instant> {
    period: Duration,
    next: Option<T>,
    suppressed: u64,
}

impl<T: Copy + Ord + Add<Duration, Output = T>> LogLimiter<T> {
    /// Creates a limiter that allows the first message immediately, and each further one `period` after the previous.
    pub const fn new(period: Duration) -> Self {
        Self { period, next: None, suppressed: 0 }
    }

    /// Returns `None` if the message must be suppressed now. Otherwise returns the number of messages suppressed since the
    /// last logged one.
    #[must_use]
    pub fn due(&mut self, now: T) -> Option<u64> {
        if self.next.is_some_and(|next| now < next) {
            self.suppressed = self.suppressed.saturating_add(1);
            return None;
        }
        self.next = Some(now + self.period);
        Some(std::mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_message_per_period_is_logged_with_the_number_of_suppressed_ones() {
        let mut limiter = LogLimiter::new(Duration::from_secs(10));
        let rows =
            [(0, Some(0)), (0, None), (9, None), (10, Some(2)), (35, Some(0)), (44, None), (45, Some(1))];
        for (second, expected) in rows {
            assert_eq!(
                limiter.due(Instant::default() + Duration::from_secs(second)),
                expected,
                "at {second} s"
            );
        }
    }
}
