//! Delays between the attempts of a retry loop.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

/// A delay that doubles after each consecutive failure, up to a limit.
///
/// A loop that retries against something shared, such as the leader or ZooKeeper, needs [`jittered`](Self::jittered) delays.
/// Otherwise, all callers that failed together also retry together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Backoff {
    first: Duration,
    max: Duration,
    failures: u32,
    jitter: Option<Jitter>,
}

impl Backoff {
    /// Creates a backoff without jitter whose delays grow from `first` to `max`.
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self { first, max, failures: 0, jitter: None }
    }

    /// Shortens each delay at random by up to half, so `max` remains an upper bound.
    #[must_use]
    pub const fn jittered(mut self, jitter: Jitter) -> Self {
        self.jitter = Some(jitter);
        self
    }

    /// Records a failure and returns the delay before the next attempt.
    pub fn next_delay(&mut self) -> Duration {
        self.failures = self.failures.saturating_add(1);
        let delay = self.delay_after(self.failures);
        self.jitter.as_mut().map_or(delay, |jitter| jitter.shorten(delay))
    }

    /// Returns the delay after this many consecutive failures, without jitter, for callers that store their own count.
    pub fn delay_after(&self, failures: u32) -> Duration {
        let factor = 1_u32.checked_shl(failures.saturating_sub(1)).unwrap_or(u32::MAX);
        self.first.saturating_mul(factor).min(self.max)
    }

    /// Records a success, after which the delays begin at `first` again.
    pub const fn reset(&mut self) {
        self.failures = 0;
    }
}

/// A seeded source of randomness that spreads the timers of different nodes. It is predictable, and not suitable for secrets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Jitter(u64);

impl Jitter {
    /// Creates a reproducible source. `seed` must differ between nodes.
    pub const fn from_seed(seed: u64) -> Self {
        Self(seed)
    }

    /// Creates a source that the operating system seeds. Decision logic receives its source from the caller instead.
    pub fn random() -> Self {
        Self(RandomState::new().hash_one(()))
    }

    /// Returns a duration between zero and `max`.
    pub fn up_to(&mut self, max: Duration) -> Duration {
        // SplitMix64, which gives unrelated sequences even for consecutive seeds.
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut bits = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        let [share, ..] = (bits ^ (bits >> 31)).to_le_bytes();
        max / 256 * u32::from(share)
    }

    /// Returns a duration between half of `delay` and `delay`.
    pub fn shorten(&mut self, delay: Duration) -> Duration {
        delay - self.up_to(delay / 2)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));

    #[test]
    fn the_delay_doubles_up_to_the_limit_until_a_success() {
        let mut backoff = BACKOFF;
        for _ in 0..2 {
            let delays = [(); 6].map(|()| backoff.next_delay().as_millis());
            assert_eq!(delays, [100, 200, 400, 800, 1_000, 1_000]);
            backoff.reset();
        }
        assert_eq!(BACKOFF.delay_after(u32::MAX), Duration::from_secs(1));
    }

    #[test]
    fn jitter_spreads_callers_over_the_upper_half_of_the_delay() {
        let first = |seed| BACKOFF.jittered(Jitter::from_seed(seed)).next_delay();
        let delays: BTreeSet<_> = (0..100).map(first).collect();
        assert!(delays.len() > 50, "{delays:?}");
        assert!(delays.iter().all(|delay| (50..=100).contains(&delay.as_millis())), "{delays:?}");
    }
}
