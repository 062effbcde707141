//! Leases: authority in ZooKeeper for as long as this process can prove that its session is alive.
//!
//! ```text
//! send instant of the last committed probe ──────── T − margin ────────▶│ authority expires here, on a local timer
//!                                                                       │◀── margin ──▶│ earliest expiry on the server
//! ```
//!
//! A probe is a committed `multi` [check every authority node, set the probe node]. Only a commit proves that the session is
//! alive: a deposed leader still responds to `sync`, and a partitioned server still serves reads. The checks also detect lost
//! authority. The embedded keeper is the exception: it has no replicas, so most of its probes are reads.
//!
//! Probes overlap: each is sent on schedule, even if the previous one is still pending. Authority counts from the time of
//! sending, so a slow response must not delay the next probe.
//!
//! One task renews all [`Hold`]s of a [`GroupLease`] with shared probes. A [`Lease`] is a group with a single hold. Each hold has
//! its own flag, and a loss of authority affects only that hold.
//!
//! The probe period is min(T/6, tick/2), where T is the session timeout, so that several probes may fail before the lease
//! expires.

mod flag;
pub use flag::LeaseFlag;

mod group;
pub use group::{GroupLease, Hold};

mod prober;

use std::time::Duration;

use clock::{Instant, SharedClock};
use proto::Epoch;
use tokio::sync::watch;

use crate::{Link, Op};

/// Difference up to which a granted session timeout counts as the requested one, since servers round to milliseconds.
const ROUNDING: Duration = Duration::from_millis(1);

/// Part of a lease's safety margin in addition to one ZooKeeper tick. Covers clock drift and late timers.
const DRIFT: Duration = Duration::from_millis(100);

/// Duration of a lease and the interval of its renewals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseTiming {
    /// The session timeout that the ZooKeeper servers have granted.
    pub timeout: Duration,
    /// Safety margin: the lease expires this long before the session could expire. One tick plus clock drift.
    pub margin: Duration,
    /// Interval between two renewals of the lease.
    pub period: Duration,
}

impl LeaseTiming {
    /// Creates the timing with a renewal interval of min(`timeout`/6, `tick`/2), so that several renewals may fail before the
    /// lease expires.
    pub fn new(timeout: Duration, margin: Duration, tick: Duration) -> Self {
        Self { timeout, margin, period: (timeout / 6).min(tick / 2).max(Duration::from_millis(10)) }
    }

    /// Creates the timing for a session whose timeout was requested as `requested`, while the servers granted `granted`.
    ///
    /// If the servers grant more than requested, that is their minimum, normally two ticks. Their real tick may then be longer
    /// than `tick`, so the margin is raised to at least half of `granted`.
    pub fn granted(granted: Duration, requested: Duration, margin: Duration, tick: Duration) -> Self {
        let least = if granted > requested + ROUNDING { granted / 2 + DRIFT } else { Duration::ZERO };
        Self::new(granted, margin.max(least), tick)
    }

    /// Validity of a lease after a renewal, counted from the time at which the renewal was sent.
    pub fn term(&self) -> Duration {
        self.timeout.saturating_sub(self.margin)
    }

    /// Longest permitted interval between heartbeats of the task that renews the lease. A longer one means that the process or
    /// the machine was suspended. Earlier renewals then do not count, because the clock may have stopped.
    fn gap(&self) -> Duration {
        self.period + self.term() / 2
    }
}

/// State of a lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaseState {
    /// The lease is valid. [`LeaseFlag::holds`] must still be read before each effect.
    Held,
    /// The lease was not renewed in time, so every effect has to stop. It becomes valid again with the next renewal.
    Lapsed,
    /// The lease is permanently lost.
    Lost {
        /// Human-readable cause.
        reason: String,
    },
}

/// Lease on the leadership of one term. A background task renews it until the lease is stopped or dropped.
#[derive(Debug)]
pub struct Lease {
    // Declared first, so that it is dropped before its group.
    hold: Hold,
    group: GroupLease,
}

impl Lease {
    /// Starts the task that renews the lease. `authority` lists the checks that succeed for as long as this session
    /// leads. Each renewal writes to the node at `probe_path`, which is created if it is missing, and should have no
    /// watchers. `first_proof` is the time at which the write that claimed leadership in `epoch` was sent.
    ///
    /// # Panics
    /// Panics outside of a tokio runtime.
    pub fn start(
        link: Link,
        authority: Vec<Op>,
        probe_path: String,
        epoch: Epoch,
        first_proof: Instant,
        timing: LeaseTiming,
        clock: SharedClock,
    ) -> Lease {
        let group = GroupLease::start(link, probe_path, timing, clock);
        let hold = group.hold_in(authority, first_proof, Some(epoch));
        Lease { hold, group }
    }

    /// Returns the flag to read immediately before each effect.
    pub fn flag(&self) -> LeaseFlag {
        self.hold.flag.clone()
    }

    /// Returns a watch channel for the state of the lease.
    pub fn states(&self) -> watch::Receiver<LeaseState> {
        self.hold.states.clone()
    }

    /// Revokes the lease immediately and stops the task that renews it.
    ///
    /// # Cancel safety
    /// Safe: the lease is revoked and the task stops even if the future is dropped.
    pub async fn stop(self) {
        let Lease { hold, group } = self;
        hold.flag.drop_now();
        group.stop().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_ends_a_tick_before_a_session_that_is_longer_than_asked_for() {
        let seconds = Duration::from_secs_f64;
        let rows = [
            // Granted as requested: the configured margin applies.
            (4.0, 1.9),
            (4.0005, 1.9005),
            // Less than requested, because of the ensemble's maximum.
            (3.0, 0.9),
            // Two ticks of 2.5 s, of 4.2 s and of 6 s.
            (5.0, 2.4),
            (8.4, 4.1),
            (12.0, 5.9),
        ];
        for (granted, term) in rows {
            let timing = LeaseTiming::granted(seconds(granted), seconds(4.0), seconds(2.1), seconds(2.0));
            assert_eq!(timing.term(), seconds(term), "{granted} s");
            assert!(timing.timeout > timing.margin && timing.period <= seconds(1.0));
        }
    }
}
