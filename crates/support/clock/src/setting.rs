//! Detection of steps of the wall clock.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use crate::{Instant, WallMs};

/// Smallest change of the wall clock that counts as a step, in milliseconds.
const STEP_MS_MIN: u64 = 1_000;

/// The milliseconds by which the wall clock is ahead of the boot clock. They change only when the wall clock
/// is set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Setting(i64);

impl Setting {
    /// Returns the setting for two simultaneous readings.
    pub fn new(at: Instant, wall: WallMs) -> Self {
        let signed = |ms: u64| i64::try_from(ms).unwrap_or(i64::MAX);
        Self(signed(wall.0) - signed(at.as_nanos() / 1_000_000))
    }

    /// Returns the milliseconds by which a clock with this setting is ahead of one with the `other`.
    pub const fn ahead_of(self, other: Self) -> i64 {
        self.0.saturating_sub(other.0)
    }

    /// Returns the time of a clock with this setting at the moment `at`.
    pub const fn wall_at(self, at: Instant) -> WallMs {
        WallMs((at.as_nanos() / 1_000_000).saturating_add_signed(self.0))
    }

    /// Returns true if the wall clock was stepped between the two settings.
    pub const fn differs_from(self, other: Self) -> bool {
        self.0.abs_diff(other.0) >= STEP_MS_MIN
    }
}

/// The latest [`Setting`] with which the wall clock has agreed with a reference. Clones share the value.
#[derive(Clone, Debug)]
pub struct VerifiedSetting(Arc<AtomicI64>);

impl Default for VerifiedSetting {
    /// Returns a value that matches no setting.
    fn default() -> Self {
        Self(Arc::new(AtomicI64::new(i64::MIN)))
    }
}

impl VerifiedSetting {
    /// Records a successful comparison.
    pub fn set(&self, setting: Setting) {
        self.0.store(setting.0, Ordering::Relaxed);
    }

    /// Returns true if `setting` is the verified one.
    pub fn matches(&self, setting: Setting) -> bool {
        !Setting(self.0.load(Ordering::Relaxed)).differs_from(setting)
    }
}
