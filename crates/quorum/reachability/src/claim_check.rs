//! Checks a candidate's link to ZooKeeper after a leader change, in case the new leader fails as well.
//!
//! If ZooKeeper is too slow for every node, each new leader loses its session within seconds. A candidate that knows this delays its
//! own claim. The check costs one probe per leader change, and never delays a claim while ZooKeeper works.

use std::time::Duration;

use clock::Instant;

use crate::{FAILS_AFTER, LINGER};

/// Schedule and result of the probes of ZooKeeper that follow a leader change.
#[derive(Debug)]
pub struct ClaimCheck {
    unit: Duration,
    /// Epoch of the newest known leader, and the time at which this node first saw it.
    term: Option<(u64, Instant)>,
    has_leader: bool,
    /// Start of the pause before the next probe. `None` if no further probe is needed.
    idle_since: Option<Instant>,
    is_pending: bool,
    fails: bool,
}

impl ClaimCheck {
    /// Creates an idle check with the given [`unit`](crate::unit()).
    pub fn new(unit: Duration) -> Self {
        Self { unit, term: None, has_leader: false, idle_since: None, is_pending: false, fails: false }
    }

    /// Updates the epoch of the current leader, if there is one.
    pub fn observe(&mut self, leader: Option<u64>, now: Instant) {
        self.has_leader = leader.is_some();
        let Some(epoch) = leader else { return };
        match self.term {
            Some((known, since)) if known == epoch => {
                if now.since(since) >= self.unit * LINGER {
                    (self.idle_since, self.fails) = (None, false);
                }
            }
            earlier => (self.term, self.idle_since) = (Some((epoch, now)), earlier.map(|_| now)),
        }
    }

    /// Returns whether the caller has to probe ZooKeeper now, and pass the result to [`finished`](Self::finished).
    pub fn start(&mut self, now: Instant) -> bool {
        // Frequent probes would saturate a slow link, so they are repeated quickly only while a claim is waiting for them.
        let pause = if self.fails && self.has_leader { self.unit * FAILS_AFTER } else { self.unit };
        let is_due = !self.is_pending && self.idle_since.is_some_and(|since| since + pause <= now);
        self.is_pending |= is_due;
        is_due
    }

    /// Records the result of the probe.
    pub fn finished(&mut self, succeeded: bool, now: Instant) {
        self.is_pending = false;
        self.idle_since = self.idle_since.filter(|_| !succeeded).map(|_| now);
        self.fails = self.idle_since.is_some();
    }

    /// Returns whether a probe is pending or planned.
    pub fn is_active(&self) -> bool {
        self.is_pending || self.idle_since.is_some()
    }

    /// Returns whether the last probe failed, so that this node should delay its claim.
    pub fn fails(&self) -> bool {
        self.fails
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::from_nanos(seconds * 1_000_000_000)
    }

    /// Returns a check whose first probe started at 101 s, one second after a leader change.
    fn probing() -> ClaimCheck {
        let mut check = ClaimCheck::new(Duration::from_secs(1));
        check.observe(Some(1), at(0));
        assert!(!check.start(at(5)), "the first leader that a node sees is no change");
        check.observe(None, at(99));
        check.observe(Some(2), at(100));
        assert_eq!([100, 101, 102].map(|now| check.start(at(now))), [false, true, false]);
        check
    }

    #[test]
    fn a_working_link_is_probed_once_per_leader_change() {
        let mut check = probing();
        assert!(!check.fails(), "a pending probe delays no claim");
        check.finished(true, at(102));
        check.observe(None, at(103));
        assert_eq!((check.start(at(110)), check.fails(), check.is_active()), (false, false, false));
    }

    #[test]
    fn a_failure_lasts_until_a_probe_succeeds() {
        let mut check = probing();
        check.finished(false, at(103));
        assert_eq!([107, 108].map(|now| check.start(at(now))), [false, true]);
        check.finished(false, at(110));
        check.observe(None, at(111));
        assert!(check.fails() && check.start(at(111)));
        check.finished(true, at(111));
        assert!(!check.fails());
    }

    #[test]
    fn a_failure_is_discarded_once_the_leader_has_lasted() {
        let mut check = probing();
        check.finished(false, at(103));
        assert!(check.start(at(129)));
        check.observe(Some(2), at(130));
        check.finished(false, at(131));
        assert_eq!((check.fails(), check.is_active()), (false, false));
    }
}
