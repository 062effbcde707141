//! The watchdog: an OS thread that detects a component that blocks a thread, a stalled owner loop, and a shutdown that takes too
//! long.
//!
//! `abort` takes effect only at await points, so nothing inside the runtime can stop a component that blocks a thread. The
//! ZooKeeper client meanwhile keeps the session alive, and no other node can take over. The watchdog therefore runs outside the
//! runtime and acts in two steps:
//!
//! ```text
//!  blocked for 1 s   the node resigns immediately: the lease flag is cleared, and the quorum, if it still runs, deletes
//!       │            `leader` and leaves the election, so that another node leads without waiting for the session to expire
//!       ├─ recovers: a warning is logged, and the node is ready again
//!       ▼
//!  blocked for 4 s   the process exits *without* closing the session, which would release the fences of work that may
//!                    still be running; the same applies to a shutdown that has exceeded its deadline
//! ```
//!
//! **Invariant** both limits count only time in which the node could run ([`starvation`]). A node that lacks CPU time loses its
//! leases by the real clock, and the watchdog only reports it. The deadline of a stop is not extended by starvation.
//!
//! **Invariant** a loop that reports progress is not hung during the first 10 s of a poll. The next leader
//! would have to repeat its work, so a resignation would recur in every term.
//!
//! The ZooKeeper client's threads are not watched, because they spin by design while ZooKeeper is unreachable. The node's
//! authority then expires with its lease, a local timer expires the session, and tasks continue.
//!
//! **Invariant** the watchdog's thread takes no lock that is held while other code runs: if that code blocked, the watchdog would
//! too.

mod hang;
mod idle_workers;
mod pauses;
mod starvation;
#[cfg(test)]
mod tests;
mod threads;
mod wedge;

use std::sync::{Arc, Condvar, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use clock::{Instant, SharedClock};
use coord::LeaseFlag;
use lifecycle::{LongPoll, Mutex};

pub(crate) use self::hang::Limits;
use self::hang::{Action, Observation, decide};
use self::idle_workers::IdleWorkers;
use self::pauses::Pauses;
use self::starvation::{Cause, Delays, Meter, Starvation};
pub use self::wedge::{HangPolicy, Wedge};
use super::stall_detectors::StallDetectors;

/// Interval of the watchdog's checks. They use about 0.01 % of a processor core. A block is measured from the first check that
/// sees it, so it can be this much longer than reported.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The interval between checks while the node is starved, so that the measurements add little to its load.
const STARVED_INTERVAL: Duration = Duration::from_millis(400);

/// The delay from which a late wake-up of the watchdog counts as a pause of the whole process, for example by SIGSTOP.
const PAUSED_FROM: Duration = Duration::from_millis(250);

/// The silence from which the supervisor's loop is late: two of its ticks.
const LOOP_LATE_FROM: Duration = super::TICK.saturating_mul(2);

/// The interval at which the policy is notified that the node is not hung. The watchdogs of service managers wait several
/// seconds.
const ALIVE_EVERY: Duration = Duration::from_secs(1);

/// The share of the stop deadline, in percent, after which the watchdog terminates the process. The rest is left for exiting.
const STOP_BY: u32 = 98;

#[derive(Debug)]
struct State {
    /// The time of the last iteration of the supervisor's loop.
    turned: Instant,
    /// Last activity of the supervisor's loop.
    at: String,
    /// True while the supervisor's loop waits for its next event or tick, so that only the runtime can delay it.
    is_waiting: bool,
    starvation: Starvation,
    /// Start of the node's stop, and its time limit. `None` if the node is not stopping.
    stop: Option<(Instant, Duration)>,
    /// The lease of this node's leadership. On a hang, the watchdog invalidates it first.
    lease: Option<LeaseFlag>,
    /// The handle through which the watchdog resigns the leadership and leaves the election.
    quorum: Option<quorum::Handle>,
    /// The reason why the watchdog has resigned the leadership. `None` once nothing is hung.
    hang: Option<Wedge>,
    /// The reason for calling the policy when the watchdog stops.
    failed_stop: Option<Wedge>,
    /// True if the process exits as soon as the node has stopped.
    exits_after_stop: bool,
    done: bool,
}

#[derive(Debug)]
struct Inner {
    state: Mutex<State>,
    changed: Condvar,
    clock: SharedClock,
}

/// Link between the supervisor's loop and the watchdog. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct WatchdogHandle(Arc<Inner>);

impl WatchdogHandle {
    /// Reports that the supervisor's loop is alive and waiting for its next event. `at` describes the node's current activity.
    pub(crate) fn turned(&self, at: &str) {
        let mut state = self.0.state.lock();
        state.turned = self.0.clock.now();
        state.is_waiting = true;
        if state.at != at {
            at.clone_into(&mut state.at);
        }
    }

    /// Reports that the supervisor's loop is handling an event.
    pub(crate) fn woke(&self) {
        self.0.state.lock().is_waiting = false;
    }

    /// Returns the time after `since` in which the node could run. Use it for a deadline whose expiry terminates the node.
    pub(crate) fn awake(&self, since: Instant) -> Duration {
        self.0.state.lock().starvation.awake(since)
    }

    /// Returns the time since which the node has been starved of CPU time, or `None` if it is not starved.
    pub(crate) fn starved_since(&self) -> Option<Instant> {
        self.0.state.lock().starvation.since()
    }

    /// Sets the lease of this node's leadership, which the watchdog invalidates on a hang.
    pub(crate) fn guard(&self, lease: Option<LeaseFlag>) {
        let mut state = self.0.state.lock();
        if let (Some(lease), true) = (&lease, state.hang.is_some()) {
            lease.drop_now();
        }
        state.lease = lease;
    }

    /// Sets the handle through which the watchdog resigns the leadership on a hang.
    pub(crate) fn quorum(&self, quorum: quorum::Handle) {
        let mut state = self.0.state.lock();
        if let Some(hang) = &state.hang {
            quorum.give_up(hang.to_string());
        }
        state.quorum = Some(quorum);
    }

    /// Reports that the node is stopping, with a time limit of `within`.
    pub(crate) fn stopping(&self, within: Duration) {
        let now = self.0.clock.now();
        let mut state = self.0.state.lock();
        state.stop.get_or_insert((now, within * STOP_BY / 100));
        "stopping".clone_into(&mut state.at);
        drop(state);
        self.0.changed.notify_all();
    }

    /// Has the policy called before the node's stop returns, unless the process then exits anyway.
    pub(crate) fn stop_failed(&self, wedge: Wedge) {
        self.0.state.lock().failed_stop = Some(wedge);
    }

    /// Returns the reason why the watchdog has resigned the leadership. `None` if nothing is hung.
    pub(crate) fn hang(&self) -> Option<Wedge> {
        self.0.state.lock().hang.clone()
    }
}

/// The thread that detects and handles hangs. Dropping the value stops the thread.
#[derive(Debug)]
pub(crate) struct Watchdog {
    inner: Arc<Inner>,
    thread: Option<JoinHandle<()>>,
}

impl Watchdog {
    /// Starts the watchdog. If the node hangs for too long, the watchdog calls `on_hang` once. If the process continues after
    /// that, a component that recovers is treated as healthy.
    ///
    /// # Errors
    /// The operating system cannot start a thread.
    pub(crate) fn start(
        clock: SharedClock,
        limits: Limits,
        stalls: StallDetectors,
        on_hang: Arc<dyn HangPolicy>,
    ) -> std::io::Result<Self> {
        let state = State {
            turned: clock.now(),
            at: "starting".to_owned(),
            is_waiting: false,
            starvation: Starvation::default(),
            stop: None,
            lease: None,
            quorum: None,
            hang: None,
            failed_stop: None,
            exits_after_stop: false,
            done: false,
        };
        let inner = Arc::new(Inner { state: Mutex::new(state), changed: Condvar::new(), clock });
        let watched = Arc::clone(&inner);
        let meter = Meter::new();
        let idle_workers = IdleWorkers::new();
        let thread = std::thread::Builder::new()
            .name("taskd-watchdog".to_owned())
            .spawn(move || watch(&watched, limits, meter, idle_workers, &stalls, &*on_hang))?;
        Ok(Self { inner, thread: Some(thread) })
    }

    /// Records that the process exits as soon as the node has stopped.
    pub(crate) fn expect_exit(&self) {
        self.inner.state.lock().exits_after_stop = true;
    }

    pub(crate) fn handle(&self) -> WatchdogHandle {
        WatchdogHandle(Arc::clone(&self.inner))
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        self.inner.state.lock().done = true;
        self.inner.changed.notify_all();
        if let Some(thread) = self.thread.take() {
            // The wait is bounded: the thread is waiting on the condition variable, or is in `abandon`, which terminates the
            // process.
            drop(thread.join());
        }
    }
}

fn watch(
    inner: &Inner,
    limits: Limits,
    mut meter: Meter,
    mut idle_workers: IdleWorkers,
    stalls: &StallDetectors,
    on_hang: &dyn HangPolicy,
) {
    // Only pauses of the whole process extend the deadline of a stop.
    let mut pauses = Pauses::default();
    let mut state = inner.state.lock();
    // Measured from the last check, because this thread can also be paused outside of the wait.
    let mut before = inner.clock.now();
    let mut is_policy_called = false;
    let mut alive_at = before;
    while !state.done {
        let deadline = state.stop.map(|(since, within)| within.saturating_sub(pauses.awake(since, before)));
        let interval = if state.starvation.since().is_some() { STARVED_INTERVAL } else { CHECK_INTERVAL };
        // Wakes up exactly at the stop's deadline.
        let wait = deadline.map_or(interval, |left| interval.min(left)).max(Duration::from_millis(1));
        state = inner.changed.wait_timeout(state, wait).unwrap_or_else(PoisonError::into_inner).0;
        let now = inner.clock.now();
        let paused = Some(now.since(before).saturating_sub(wait)).filter(|late| *late >= PAUSED_FROM);
        if let Some(paused) = paused {
            pauses.add(paused, now);
        }
        before = now;
        let blocked: Vec<_> = stalls
            .all()
            .into_iter()
            .flat_map(|stalls| LongPoll::all(stalls, now).into_iter().map(move |poll| (stalls, poll)))
            .collect();
        let is_loop_late = now.since(state.turned) >= LOOP_LATE_FROM;
        let delays = Delays {
            any: paused.is_some() || is_loop_late || !blocked.is_empty(),
            is_loop_queued: is_loop_late && state.is_waiting,
            is_working: blocked.iter().any(|(_, poll)| limits.stuck_for(poll).is_zero()),
        };
        // The supervisor's loop must not wait while this thread reads files.
        drop(state);
        if !blocked.is_empty() {
            idle_workers.wake();
        }
        let measured = meter.measure(delays, now);
        state = inner.state.lock();
        let lost = paused.map(|paused| (paused, Cause::Paused)).into_iter().chain(measured);
        state.starvation.record(lost.max_by_key(|(lost, _)| *lost), now);
        let blocked = blocked.into_iter().map(|(stalls, poll)| {
            stalls.note_blocked(state.starvation.awake(now - poll.blocked.blocked_for));
            let awake = state.starvation.awake(now - limits.stuck_for(&poll));
            (poll.blocked, awake)
        });
        let look = Observation {
            at: &state.at,
            silent: state.starvation.awake(state.turned),
            stop: state.stop.map(|(since, within)| (now.since(since), pauses.awake(since, now) >= within)),
            blocked: blocked.max_by_key(|(_, awake)| *awake),
        };
        let action = decide(&look, &limits);
        // A node that is only briefly hung may still recover, so it is reported as alive.
        let report_alive = !matches!(action, Action::End(_)) && now >= alive_at;
        match action {
            Action::Well => recover(&mut state),
            Action::GiveUp(hang) => give_up(&mut state, hang, &limits),
            // The policy was called and let the process continue. The blocked component may still recover, and the node may then
            // lead again.
            Action::End(_) if is_policy_called => {}
            Action::End(wedge) => {
                is_policy_called = true;
                if let Some(lease) = &state.lease {
                    lease.drop_now();
                }
                drop(state);
                on_hang.abandon(&wedge);
                state = inner.state.lock();
            }
        }
        if report_alive {
            alive_at = now + ALIVE_EVERY;
            drop(state);
            on_hang.alive();
            state = inner.state.lock();
        }
    }
    if let Some(wedge) = state.failed_stop.take().filter(|_| !is_policy_called && !state.exits_after_stop) {
        drop(state);
        on_hang.abandon(&wedge);
    }
}

/// Resigns this node's leadership immediately, so that another node can lead.
fn give_up(state: &mut State, hang: Wedge, limits: &Limits) {
    if let Some(known) = &mut state.hang {
        *known = hang;
        return;
    }
    if let Some(lease) = &state.lease {
        lease.drop_now();
    }
    if let Some(quorum) = &state.quorum {
        quorum.give_up(hang.to_string());
    }
    let ends_after = limits.end;
    tracing::error!(?ends_after, "{hang}; this node cannot be leader until it recovers");
    state.hang = Some(hang);
}

fn recover(state: &mut State) {
    if let Some(hang) = state.hang.take() {
        tracing::warn!("node recovered and is ready again (previous error: {hang})");
        if let Some(quorum) = &state.quorum {
            quorum.take_back();
        }
    }
}
