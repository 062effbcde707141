//! The lease flag: whether this process still has authority.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use clock::{Instant, SharedClock};
use failpoints::{Bug, Failpoints};
use proto::Epoch;
use tokio::sync::Notify;

/// Remaining time that every lease reports while the failpoint [`Bug::NoLease`] disables leases.
const UNLIMITED: Duration = Duration::from_secs(86_400);

/// Indicates whether this process still has the authority that its lease proves, such as leadership. Read the flag immediately
/// before each side effect, such as sending a request to another node or starting a process.
///
/// The flag becomes false automatically unless ZooKeeper keeps confirming the session.
#[derive(Clone)]
pub struct LeaseFlag {
    shared: Arc<Shared>,
}

struct Shared {
    /// Time until which authority is proved, in nanoseconds of the clock; 0 if it is not.
    until: AtomicU64,
    /// Time of the last heartbeat of the task that renews the lease, in nanoseconds of the clock. The flag becomes false if no
    /// heartbeat follows within `gap`.
    beat: AtomicU64,
    gap: Duration,
    dropped: AtomicBool,
    /// Wakes the task that renews the lease.
    wake: Arc<Notify>,
    clock: SharedClock,
    /// Epoch of the leader's term; `None` if the lease proves something other than leadership. Only used in the event history
    /// that tests check.
    epoch: Option<Epoch>,
    failpoints: Failpoints,
}

impl fmt::Debug for LeaseFlag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LeaseFlag").field("remaining", &self.remaining()).finish()
    }
}

impl LeaseFlag {
    pub(super) fn new(
        gap: Duration,
        clock: SharedClock,
        epoch: Option<Epoch>,
        failpoints: Failpoints,
        wake: Arc<Notify>,
    ) -> Self {
        let beat = AtomicU64::new(clock.now().as_nanos());
        let (until, dropped) = (AtomicU64::new(0), AtomicBool::new(false));
        Self { shared: Arc::new(Shared { until, beat, gap, dropped, wake, clock, epoch, failpoints }) }
    }

    /// Returns whether this process has authority now.
    pub fn holds(&self) -> bool {
        !self.remaining().is_zero()
    }

    /// Time until authority expires unless the lease is renewed; zero if it has expired.
    pub fn remaining(&self) -> Duration {
        let shared = &self.shared;
        if shared.failpoints.injects(Bug::NoLease) {
            return UNLIMITED;
        }
        if shared.dropped.load(Ordering::SeqCst) {
            return Duration::ZERO;
        }
        let until = Instant::from_nanos(shared.until.load(Ordering::SeqCst));
        let missed = Instant::from_nanos(shared.beat.load(Ordering::SeqCst)) + shared.gap;
        // The clock is read last, so that a delay above can only shorten the result.
        until.min(missed).since(shared.clock.now())
    }

    /// Time until which ZooKeeper has confirmed authority; [`Instant::default`] if it never did. May be in the past.
    ///
    /// Meant for timers outside of this process, such as the kernel's. [`holds`](Self::holds) may turn false earlier.
    pub fn proved_until(&self) -> Instant {
        let shared = &self.shared;
        if shared.dropped.load(Ordering::SeqCst) {
            return Instant::default();
        }
        Instant::from_nanos(shared.until.load(Ordering::SeqCst))
    }

    /// Time until [`proved_until`](Self::proved_until), or zero if this process has no authority now. Meant for timers that fire
    /// even if this process hangs, in the kernel or in another process.
    ///
    /// Longer than [`remaining`](Self::remaining), which also drops to zero when the task that renews the lease hangs.
    pub fn proved_remaining(&self) -> Duration {
        let shared = &self.shared;
        if shared.failpoints.injects(Bug::NoLease) {
            return UNLIMITED;
        }
        let until = self.proved_until();
        // Checked after `until` was read, so that a flag dropped in between is noticed.
        if self.holds() { until.since(shared.clock.now()) } else { Duration::ZERO }
    }

    /// Like [`holds`](Self::holds), and also records a permitted effect in the event history that tests check. `kind`
    /// names the effect.
    pub fn permits(&self, kind: &'static str) -> bool {
        let Shared { failpoints, clock, epoch, .. } = &*self.shared;
        let Some(epoch) = epoch.filter(|_| failpoints.keeps_history()) else { return self.holds() };
        // The instant is taken before the check: a thread that is suspended after a successful check has not acted on
        // an expired lease.
        let at = clock.now();
        let holds = self.holds();
        if holds {
            failpoints.record(at, || format!("effect epoch={} kind={kind}", epoch.0));
        }
        holds
    }

    /// Revokes authority immediately and permanently, even if ZooKeeper confirms it again later.
    pub fn drop_now(&self) {
        let Shared { failpoints, clock, epoch, .. } = &*self.shared;
        // This also runs in destructors, so it avoids unnecessary operations that could fail.
        if !self.shared.dropped.swap(true, Ordering::SeqCst)
            && let Some(epoch) = epoch.filter(|_| failpoints.keeps_history())
        {
            failpoints.record(clock.now(), || format!("lease-dropped epoch={}", epoch.0));
        }
        self.shared.wake.notify_one();
    }

    /// Creates a flag that is true until `until` without any lease, for tests.
    pub fn fixed_for_tests(until: Instant, clock: SharedClock) -> Self {
        let flag =
            Self::new(Duration::MAX, clock, Some(Epoch::default()), Failpoints::none(), Arc::default());
        flag.extend(until);
        flag
    }

    pub(crate) fn is_dropped(&self) -> bool {
        self.shared.dropped.load(Ordering::SeqCst)
    }

    /// Records a renewal of the lease, requested at `sent`, in the event history that tests check.
    pub(super) fn note_probe(&self, sent: Instant, term: Duration) {
        let Shared { failpoints, clock, epoch, .. } = &*self.shared;
        let Some(epoch) = epoch else { return };
        let (sent_ns, until_ns) = (sent.as_nanos(), (sent + term).as_nanos());
        failpoints
            .record(clock.now(), || format!("probe epoch={} sent={sent_ns} valid_until={until_ns}", epoch.0));
    }

    pub(super) fn extend(&self, until: Instant) {
        self.shared.until.fetch_max(until.as_nanos(), Ordering::SeqCst);
    }

    /// Records a heartbeat of the task that renews the lease at `now`. If the previous heartbeat is too old, suspends authority
    /// until the next renewal and returns the time since that heartbeat.
    pub(super) fn beat(&self, now: Instant) -> Option<Duration> {
        let silence = now.since(Instant::from_nanos(self.shared.beat.load(Ordering::SeqCst)));
        let gap = silence > self.shared.gap;
        if gap {
            // Cleared before `beat` is updated, which would let the flag hold again.
            self.shared.until.store(0, Ordering::SeqCst);
        }
        self.shared.beat.store(now.as_nanos(), Ordering::SeqCst);
        gap.then_some(silence)
    }
}
