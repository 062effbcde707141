//! The deadline of one attempt: the last deadline that a leader granted plus the task's disconnect tolerance, or the latest promise
//! if that is later. Does no IO.
//!
//! ```text
//! Extendable ──fence──▶ Fenced
//!      └────────────────────┴──the deadline is near──▶ Lapsed ──the deadline has passed──▶ Overrun
//! ```

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use clock::Instant;
use tokio::sync::watch;

/// The deadline as it is sent to the attempt's work and its shim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Permit {
    /// The time by which the attempt must have stopped.
    pub(crate) until: Instant,
    /// True if no other node can take over, so that [suspended](crate::suspend) time does not count.
    pub(crate) is_alone: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Extendable,
    /// The attempt keeps its deadline, because a leader may rely on it.
    Fenced,
    /// The attempt is being terminated, so that it stops by its deadline.
    Lapsed,
    Overrun,
}

/// The deadline of one attempt. Publishes every change as a [`Permit`], and `None` once the attempt has lapsed.
#[derive(Debug)]
pub(crate) struct Deadline {
    permit: Permit,
    tolerance: Duration,
    /// The expiry of the latest promise, or the default if there was none.
    promised: Instant,
    /// The time that terminating the attempt can take.
    margin: Duration,
    stage: Stage,
    published: watch::Sender<Option<Permit>>,
    final_deadline: Arc<OnceLock<Instant>>,
}

impl Deadline {
    /// Creates a deadline from a `permit` that already includes `tolerance`. The attempt lapses `margin` before its deadline.
    pub(crate) fn new(permit: Permit, tolerance: Duration, margin: Duration) -> Self {
        let (promised, published) = (Instant::default(), watch::Sender::new(Some(permit)));
        Self {
            permit,
            tolerance,
            promised,
            margin,
            stage: Stage::Extendable,
            published,
            final_deadline: Arc::default(),
        }
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<Permit>> {
        self.published.subscribe()
    }

    /// Returns a cell that has the deadline once the attempt has lapsed.
    pub(crate) fn final_deadline(&self) -> Arc<OnceLock<Instant>> {
        Arc::clone(&self.final_deadline)
    }

    pub(crate) const fn until(&self) -> Instant {
        self.permit.until
    }

    pub(crate) fn is_extendable(&self) -> bool {
        self.stage == Stage::Extendable
    }

    /// Applies the deadline of the node's grant. The result can be earlier than before if a new leader has a shorter fence.
    /// [`lapse`](Self::lapse) must have been called first.
    pub(crate) fn grant(&mut self, granted: Instant) {
        self.update(Permit { until: self.promised.max(granted + self.tolerance), ..self.permit });
    }

    /// Applies a promise, to which the tolerance is not added. [`lapse`](Self::lapse) must have been called first, unless the
    /// node is alone.
    pub(crate) fn promise(&mut self, until: Instant) {
        self.promised = self.promised.max(until);
        self.update(Permit { until: self.permit.until.max(until), ..self.permit });
    }

    pub(crate) fn set_alone(&mut self, is_alone: bool) {
        self.update(Permit { is_alone, ..self.permit });
    }

    /// Rules out any extension, including one for suspended time.
    pub(crate) fn fence(&mut self) {
        if self.is_extendable() {
            self.set_alone(false);
            self.stage = Stage::Fenced;
        }
    }

    /// Returns true, once, if the attempt must be terminated now to stop by its deadline.
    pub(crate) fn lapse(&mut self, now: Instant) -> bool {
        let is_due = matches!(self.stage, Stage::Extendable | Stage::Fenced) && self.is_due(now);
        if is_due {
            self.stage = Stage::Lapsed;
            self.final_deadline.get_or_init(|| self.permit.until);
            self.published.send_replace(None);
        }
        is_due
    }

    /// Returns true, once, if the deadline of a lapsed attempt has passed.
    pub(crate) fn overrun(&mut self, now: Instant) -> bool {
        let is_due = self.stage == Stage::Lapsed && self.is_due(now);
        if is_due {
            self.stage = Stage::Overrun;
        }
        is_due
    }

    /// Returns the time at which [`lapse`](Self::lapse) or [`overrun`](Self::overrun) must be called.
    pub(crate) fn due_at(&self) -> Option<Instant> {
        match self.stage {
            Stage::Extendable | Stage::Fenced => Some(self.permit.until - self.margin),
            Stage::Lapsed => Some(self.permit.until),
            Stage::Overrun => None,
        }
    }

    fn is_due(&self, now: Instant) -> bool {
        self.due_at().is_some_and(|at| now >= at)
    }

    fn update(&mut self, permit: Permit) {
        if self.is_extendable() && permit != self.permit {
            self.permit = permit;
            self.published.send_replace(Some(permit));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(seconds: u64) -> Instant {
        Instant::from_nanos(seconds * 1_000_000_000)
    }

    /// Returns a deadline that was granted until 30 s, with a tolerance of 100 s and a margin of 2 s.
    fn tolerant() -> Deadline {
        let permit = Permit { until: at(130), is_alone: true };
        Deadline::new(permit, Duration::from_secs(100), Duration::from_secs(2))
    }

    #[test]
    fn the_tolerance_is_added_to_grants_and_not_to_promises() {
        let mut deadline = tolerant();
        let published = deadline.subscribe();
        let [grant, promise]: [fn(&mut Deadline, Instant); 2] = [Deadline::grant, Deadline::promise];
        let rows = [
            (grant, 40, 140),
            (promise, 70, 140),
            (grant, 35, 135),
            (promise, 150, 150),
            (promise, 145, 150),
            (grant, 45, 150),
            (grant, 60, 160),
        ];
        for (apply, seconds, until) in rows {
            apply(&mut deadline, at(seconds));
            assert_eq!(published.borrow().map(|permit| permit.until), Some(at(until)), "after {seconds}");
            assert_eq!(deadline.due_at(), Some(at(until - 2)));
        }
    }

    #[test]
    fn a_fenced_or_lapsed_attempt_is_never_extended() {
        let extend = |deadline: &mut Deadline| {
            deadline.grant(at(500));
            deadline.promise(at(500));
            deadline.set_alone(true);
        };
        for is_fenced in [true, false] {
            let mut deadline = tolerant();
            let published = deadline.subscribe();
            if is_fenced {
                deadline.fence();
                extend(&mut deadline);
                assert_eq!(*published.borrow(), Some(Permit { until: at(130), is_alone: false }));
            }
            assert_eq!([127, 128, 128].map(|seconds| deadline.lapse(at(seconds))), [false, true, false]);
            extend(&mut deadline);
            assert_eq!(*published.borrow(), None);
            assert_eq!([129, 130, 130].map(|seconds| deadline.overrun(at(seconds))), [false, true, false]);
            assert_eq!(deadline.due_at(), None);
        }
    }
}
