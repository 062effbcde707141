//! Detection of a suspended machine, on a node that is alone on the roster of failsafe mode.
//!
//! No clock measures how long all processes were stopped, as they are in a paused virtual machine or container. Code that must
//! not count such time wakes up at short intervals, and infers a suspend from a long gap between two wake-ups.

use std::time::Duration;

/// The longest time between two planned wake-ups.
pub(crate) const WAKE_INTERVAL: Duration = Duration::from_millis(500);

/// The longest gap between two wake-ups that is attributed to a busy machine.
const GAP_MAX: Duration = Duration::from_secs(1);

/// Returns the part of a gap between two wake-ups that counts as suspended time. The planned wait never does, so that deadlines
/// expire even on a machine that is so slow that every wake-up is late.
pub(crate) fn suspended(gap: Duration) -> Duration {
    if gap > GAP_MAX { gap - WAKE_INTERVAL } else { Duration::ZERO }
}
