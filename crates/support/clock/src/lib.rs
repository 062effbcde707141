//! The time source of taskd.
//!
//! Every lease, fence and safety-critical deadline reads the time from this crate. A simulation can therefore supply its own
//! time, and a suspend is detected: [`BootClock`] continues to count while the machine is suspended, unlike `std::time::Instant`
//! (`CLOCK_MONOTONIC`).
//!
//! Use `tokio::time` to wait, and a [`Clock`] to *decide whether an action is still allowed*.

mod alarm;
mod backoff;
mod log_limiter;
mod setting;
mod token_bucket;

use std::fmt::Debug;
use std::ops::{Add, Sub};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

pub use alarm::Alarm;
pub use backoff::{Backoff, Jitter};
pub use log_limiter::LogLimiter;
pub use setting::{Setting, VerifiedSetting};
pub use token_bucket::TokenBucket;

/// A point on one machine's boot-time clock: nanoseconds since its boot, suspend included.
///
/// Comparable only with instants of the same machine and boot; never sent to another machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Instant(u64);

impl Instant {
    /// Creates the instant `nanos` nanoseconds after boot.
    pub const fn from_nanos(nanos: u64) -> Self {
        Self(nanos)
    }

    /// Returns the nanoseconds since boot.
    pub const fn as_nanos(self) -> u64 {
        self.0
    }

    /// Returns the time from `earlier` to `self`; zero if `earlier` is later.
    pub const fn since(self, earlier: Instant) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

/// Returns the time from `now` until the next multiple of `period`, but at least a tenth of `period`. Periodic
/// loops that wait for this time share their wake-ups, which account for most of an idle node's CPU time.
pub fn until_tick(now: Instant, period: Duration) -> Duration {
    let elapsed = u64::try_from(period.as_nanos()).ok().and_then(|period| now.0.checked_rem(period));
    (period - Duration::from_nanos(elapsed.unwrap_or(0))).max(period / 10)
}

impl Add<Duration> for Instant {
    type Output = Instant;

    /// Adds a duration. Saturates after 584 years of uptime.
    fn add(self, by: Duration) -> Instant {
        Instant(self.0.saturating_add(u64::try_from(by.as_nanos()).unwrap_or(u64::MAX)))
    }
}

impl Sub<Duration> for Instant {
    type Output = Instant;

    /// Subtracts a duration. Saturates at boot.
    fn sub(self, by: Duration) -> Instant {
        Instant(self.0.saturating_sub(u64::try_from(by.as_nanos()).unwrap_or(u64::MAX)))
    }
}

/// Unix time in milliseconds, for display and records only. The wall clock can jump, so no decision uses it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct WallMs(pub u64);

/// A source of time, which tests and simulations can replace.
pub trait Clock: Debug + Send + Sync {
    /// Returns the current instant, which never decreases and also advances while the machine is suspended.
    fn now(&self) -> Instant;

    /// Returns the current date and time, for display and records only, because the wall clock can jump.
    fn wall(&self) -> WallMs;
}

/// A clock that all components of a node share, so that a test can replace it in one place.
pub type SharedClock = Arc<dyn Clock>;

/// The machine's boot-time clock (`CLOCK_BOOTTIME`), which production code uses.
#[derive(Clone, Copy, Debug, Default)]
pub struct BootClock;

impl BootClock {
    /// Returns this clock as a `SharedClock`.
    pub fn shared() -> SharedClock {
        Arc::new(Self)
    }
}

impl Clock for BootClock {
    fn now(&self) -> Instant {
        let time = nix::time::clock_gettime(nix::time::ClockId::CLOCK_BOOTTIME)
            .expect("CLOCK_BOOTTIME exists on every Linux since 2.6.39 and its address is ours");
        Instant(time.tv_sec() as u64 * 1_000_000_000 + time.tv_nsec() as u64)
    }

    fn wall(&self) -> WallMs {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        WallMs(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
    }
}

/// A clock for tests that advances only when the test advances it.
#[derive(Clone, Debug, Default)]
pub struct ManualClock(Arc<AtomicU64>);

impl ManualClock {
    /// Moves time forward by `by`.
    pub fn advance(&self, by: Duration) {
        self.0.fetch_add(u64::try_from(by.as_nanos()).unwrap_or(u64::MAX), Ordering::SeqCst);
    }
}

impl Clock for ManualClock {
    fn now(&self) -> Instant {
        Instant(self.0.load(Ordering::SeqCst))
    }

    fn wall(&self) -> WallMs {
        WallMs(self.0.load(Ordering::SeqCst) / 1_000_000)
    }
}

/// A clock for tests that follows `tokio::time`, including when the runtime's time is paused or advanced.
#[cfg(feature = "tokio")]
#[derive(Clone, Copy, Debug)]
pub struct TokioClock(tokio::time::Instant);

#[cfg(feature = "tokio")]
impl TokioClock {
    /// Creates a clock that begins at zero. Must be called inside a Tokio runtime.
    pub fn start() -> Self {
        Self(tokio::time::Instant::now())
    }
}

#[cfg(feature = "tokio")]
impl Clock for TokioClock {
    fn now(&self) -> Instant {
        Instant::default() + self.0.elapsed()
    }

    fn wall(&self) -> WallMs {
        WallMs(u64::try_from(self.0.elapsed().as_millis()).unwrap_or(u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_fall_on_multiples_of_their_period() {
        let ms = Duration::from_millis;
        for (now, period, wait) in
            [(0, 100, 100), (1_230, 100, 70), (1_230, 500, 270), (99, 100, 10), (5, 0, 0)]
        {
            assert_eq!(until_tick(Instant::default() + ms(now), ms(period)), ms(wait));
        }
    }

    #[test]
    fn boot_clock_goes_forward() {
        let clock = BootClock;
        let first = clock.now();
        assert!(clock.now() >= first);
        assert!(clock.wall().0 > 1_600_000_000_000, "the wall clock counts milliseconds since 1970");
    }

    #[test]
    fn arithmetic_saturates() {
        let start = Instant::from_nanos(5);
        assert_eq!(start - Duration::from_secs(1), Instant::default());
        assert_eq!(Instant::default().since(start), Duration::ZERO);
        assert_eq!((Instant::from_nanos(u64::MAX) + Duration::from_secs(1)).as_nanos(), u64::MAX);
    }
}
