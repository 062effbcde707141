//! An amount of large values.

use std::ops::{Add, AddAssign, Sub, SubAssign};

/// The number and the total size of some large values, or a limit on both. Arithmetic saturates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Volume {
    /// The number of values.
    pub count: u64,
    /// The total size, in bytes.
    pub bytes: u64,
}

impl Volume {
    /// Returns the volume of one value.
    pub const fn one(bytes: u64) -> Self {
        Self { count: 1, bytes }
    }

    /// Returns true if the number or the size is above that of `limit`.
    pub const fn exceeds(self, limit: Self) -> bool {
        self.count > limit.count || self.bytes > limit.bytes
    }

    /// Returns this many eighths of a limit.
    #[must_use]
    pub const fn eighths(self, eighths: u64) -> Self {
        Self { count: self.count / 8 * eighths, bytes: self.bytes / 8 * eighths }
    }

    /// Returns the limit that is within both limits.
    #[must_use]
    pub fn within(self, other: Self) -> Self {
        Self { count: self.count.min(other.count), bytes: self.bytes.min(other.bytes) }
    }
}

impl Add for Volume {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { count: self.count.saturating_add(other.count), bytes: self.bytes.saturating_add(other.bytes) }
    }
}

impl Sub for Volume {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self { count: self.count.saturating_sub(other.count), bytes: self.bytes.saturating_sub(other.bytes) }
    }
}

impl AddAssign for Volume {
    fn add_assign(&mut self, other: Self) {
        *self = *self + other;
    }
}

impl SubAssign for Volume {
    fn sub_assign(&mut self, other: Self) {
        *self = *self - other;
    }
}
