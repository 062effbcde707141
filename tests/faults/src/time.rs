//! The clock that histories are written by.

use std::time::Duration;

use clock::{BootClock, Clock};

/// Nanoseconds since boot.
pub(crate) fn boot_ns() -> u64 {
    BootClock.now().as_nanos()
}

/// The time from one instant of the boot-time clock to a later one.
pub(crate) fn between(from_ns: u64, to_ns: u64) -> Duration {
    Duration::from_nanos(to_ns.saturating_sub(from_ns))
}
