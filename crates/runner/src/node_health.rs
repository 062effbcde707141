//! Node health: whether this node can run tasks. After a node fault, it gets no new work until a check succeeds, which performs
//! the steps of a real start. Does no IO.
//!
//! ```text
//! healthy ──an attempt is lost to a node fault──▶ unhealthy ──a check succeeds──▶ healthy
//!  └──a failure that lost no attempt──▶ a check; if it fails or times out ──▶ unhealthy
//! ```

use std::time::Duration;

use clock::{Backoff, Instant};

use crate::fault::Fault;

/// Delays before checks, each of which writes to the disk and starts a process. The first is long enough for a file that is being
/// replaced to reappear.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(15));
/// Upper bound on the duration of a successful check. Shorter than the timeout of a start, so that a node that passes can start tasks.
pub(crate) const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// The fault that prevents the node from running tasks, if there is one, and the schedule of its checks.
#[derive(Debug)]
pub(crate) struct NodeHealth {
    /// The latest fault, and the start of the unhealthy period in Unix milliseconds.
    fault: Option<(Fault, u64)>,
    /// Pause before the next check. Doubles until an attempt has started, so that a node that passes the checks but fails every
    /// start is checked less and less often.
    backoff: Backoff,
    check_at: Option<Instant>,
    /// Deadline of the check that is running, if there is one.
    checking: Option<Instant>,
}

impl Default for NodeHealth {
    fn default() -> Self {
        Self { fault: None, backoff: BACKOFF, check_at: None, checking: None }
    }
}

impl NodeHealth {
    /// Records a fault that prevented an attempt from running. Returns true if the node had no fault before.
    pub(crate) fn failed(&mut self, now: Instant, wall_ms: u64, fault: Fault) -> bool {
        let since_ms = self.fault.as_ref().map(|(_, since_ms)| *since_ms);
        self.fault = Some((fault, since_ms.unwrap_or(wall_ms)));
        self.suspect(now);
        since_ms.is_none()
    }

    /// Schedules a check after a failure that did not terminate an attempt.
    pub(crate) fn suspect(&mut self, now: Instant) {
        if self.check_at.is_none() && !self.is_checking() {
            self.check_at = Some(now + self.backoff.next_delay());
        }
    }

    /// Records that an attempt's program has started, so that the next fault begins with a short pause.
    pub(crate) fn began(&mut self) {
        if self.fault.is_none() {
            self.backoff.reset();
        }
    }

    /// Returns the fault that prevents the node from running tasks, and the start of the unhealthy period.
    pub(crate) fn fault(&self) -> Option<&(Fault, u64)> {
        self.fault.as_ref()
    }

    /// Returns the time at which [`check_is_due`](Self::check_is_due) must be called.
    pub(crate) fn check_at(&self) -> Option<Instant> {
        self.check_at
    }

    /// Returns true if a check must start now. Pass its result to [`checked`](Self::checked).
    pub(crate) fn check_is_due(&mut self, now: Instant) -> bool {
        let due = self.check_at.is_some_and(|at| now >= at);
        if due {
            (self.check_at, self.checking) = (None, Some(now + CHECK_TIMEOUT));
        }
        due
    }

    pub(crate) fn is_checking(&self) -> bool {
        self.checking.is_some()
    }

    /// Returns true if the running check has taken too long, so that it counts as failed whatever its result.
    pub(crate) fn is_overdue(&self, now: Instant) -> bool {
        self.checking.is_some_and(|deadline| now >= deadline)
    }

    /// Returns the time at which the running check times out, unless the node already has a fault.
    pub(crate) fn overdue_at(&self) -> Option<Instant> {
        self.checking.filter(|_| self.fault.is_none())
    }

    /// Processes the result of a check. Returns true if the node has become healthy or unhealthy.
    pub(crate) fn checked(&mut self, now: Instant, wall_ms: u64, result: Result<(), Fault>) -> bool {
        self.checking = None;
        match result {
            Ok(()) => self.fault.take().is_some(),
            Err(fault) => self.failed(now, wall_ms, fault),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    fn at(ms: u64) -> Instant {
        Instant::from_nanos(ms * 1_000_000)
    }

    fn full() -> Fault {
        Fault::own("write", &io::Error::from_raw_os_error(28))
    }

    /// Runs checks until `end_ms`, and returns the times at which they were due.
    fn checks(fitness: &mut NodeHealth, end_ms: u64, result: impl Fn(u64) -> Result<(), Fault>) -> Vec<u64> {
        let mut due = Vec::new();
        for ms in (0..end_ms).step_by(100) {
            if fitness.check_is_due(at(ms)) {
                due.push(ms);
                fitness.checked(at(ms), ms, result(ms));
            }
        }
        due
    }

    #[test]
    fn a_fault_stops_work_until_a_check_succeeds_with_growing_pauses() {
        let mut fitness = NodeHealth::default();
        assert!(fitness.failed(at(0), 7, full()));
        assert!(!fitness.failed(at(10), 17, full()), "the others that were on their way");
        let due = checks(&mut fitness, 60_000, |ms| if ms < 40_000 { Err(full()) } else { Ok(()) });
        assert_eq!(due, [500, 1_500, 3_500, 7_500, 15_500, 30_500, 45_500]);
        assert!(fitness.fault().is_none() && fitness.check_at().is_none());
    }

    #[test]
    fn the_pause_goes_on_growing_until_something_has_begun() {
        let mut fitness = NodeHealth::default();
        let pauses: Vec<_> = (0..4)
            .map(|_| {
                fitness.failed(at(0), 1, full());
                let pause = fitness.check_at().expect("one is due").as_nanos() / 1_000_000;
                assert!(fitness.check_is_due(at(pause)) && fitness.checked(at(pause), 1, Ok(())));
                pause
            })
            .collect();
        assert_eq!(pauses, [500, 1_000, 2_000, 4_000]);
        fitness.began();
        fitness.failed(at(0), 1, full());
        assert_eq!(fitness.check_at(), Some(at(500)));
    }

    #[test]
    fn what_cost_no_attempt_makes_a_node_unfit_only_if_the_check_says_so() {
        for result in [Ok(()), Err(full())] {
            let mut fitness = NodeHealth::default();
            fitness.suspect(at(0));
            assert!(fitness.fault().is_none() && fitness.check_is_due(at(500)));
            assert_eq!(fitness.checked(at(500), 5, result.clone()), result.is_err());
            assert_eq!(fitness.fault().map(|(_, since_ms)| *since_ms), result.err().map(|_| 5));
        }
    }
}
