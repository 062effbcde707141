//! A limit on the rate of background work.

use std::time::Duration;

use crate::Instant;

/// Permits a burst of events, and then one event per interval.
#[derive(Clone, Copy, Debug)]
pub struct TokenBucket {
    burst: u32,
    interval: Duration,
    /// The time at which all tokens are available again.
    full_at: Instant,
}

impl TokenBucket {
    /// Creates a full bucket.
    pub const fn new(burst: u32, interval: Duration) -> Self {
        Self { burst, interval, full_at: Instant::from_nanos(0) }
    }

    /// Returns the earliest time at which [`take`](Self::take) succeeds.
    pub fn available_at(&self) -> Instant {
        self.full_at - self.interval.saturating_mul(self.burst.saturating_sub(1))
    }

    /// Takes a token. Returns false if there is none.
    pub fn take(&mut self, now: Instant) -> bool {
        let is_available = self.available_at() <= now;
        if is_available {
            self.full_at = self.full_at.max(now) + self.interval;
        }
        is_available
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_time_saves_no_more_than_the_burst() {
        let mut bucket = TokenBucket::new(3, Duration::from_secs(1));
        let taken = [0, 1, 3, 100].map(|seconds| {
            let now = Instant::default() + Duration::from_secs(seconds);
            (0..10).filter(|_| bucket.take(now)).count()
        });
        assert_eq!(taken, [3, 1, 2, 3]);
    }
}
