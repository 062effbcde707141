//! The watchdog: an OS thread that notices a component that blocks a thread, an owner loop that no longer turns, and a stop
//! that takes too long.
//!
//! `abort` takes effect only at await points, so nothing inside of the runtime can end a component that blocks a thread. The
//! ZooKeeper client meanwhile keeps the session alive, and no other node can take over. The watchdog therefore runs outside
//! of the runtime and acts in two steps:
//!
//! ```text
//!  blocked for 1 s   leadership is given up at once: the lease flag goes down, the quorum, if it still turns, deletes
//!       │            `leader` and leaves the line, so that another node leads without waiting for the session's end
//!       ├─ it comes back: a warning, and the node is ready again
//!       ▼
//!  blocked for 4 s   the process ends *without* closing the session, which would release fences under effects that may
//!                    still be alive; so does a stop that has used up its deadline
//! ```
//!
//! The client's own threads are not watched. By that client's design they spin while ZooKeeper cannot be reached. The node's
//! authority then ends with its lease, the session by a timer of our own, and the tasks go on.
//!
//! **Invariant** the watchdog's thread takes no lock that is held while other code runs: if that code blocked, the watchdog
//! would too.

mod hang;
mod pauses;
mod wedge;

use std::sync::{Arc, Condvar, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use clock::{Instant, SharedClock};
use coord::LeaseFlag;
use lifecycle::Mutex;

pub(crate) use self::hang::Limits;
use self::hang::{Action, Observation, decide};
use self::pauses::Pauses;
pub use self::wedge::{HangPolicy, Wedge};
use super::stall_detectors::StallDetectors;

/// Interval of the watchdog's checks. They use about 0.01 % of a processor core. A block is measured from the first check that
/// sees it, so it can be this much longer than reported.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Interval at which the policy hears that the node does not hang. Watchdogs of service managers wait for several seconds.
const ALIVE_EVERY: Duration = Duration::from_secs(1);

/// Part of a stop's deadline, in percent, after which the watchdog ends the process. The rest is for the process to exit.
const STOP_BY: u32 = 98;

#[derive(Debug)]
struct State {
    /// Time at which the supervisor's loop last gave a sign of life.
    turned: Instant,
    /// Last activity of the supervisor's loop.
    at: String,
    /// Start of the node's stop, and its time limit. `None` if the node is not stopping.
    stop: Option<(Instant, Duration)>,
    /// The lease of this node's leadership. When anything hangs, the watchdog ends it before all else.
    lease: Option<LeaseFlag>,
    /// Handle through which the watchdog gives up the leadership and leaves the election.
    quorum: Option<quorum::Handle>,
    /// Reason why the watchdog has given up the leadership. `None` once nothing hangs any more.
    hang: Option<Wedge>,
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
    /// Tells the watchdog that the supervisor's loop is alive, and what it does next.
    pub(crate) fn turned(&self, at: &str) {
        let mut state = self.0.state.lock();
        state.turned = self.0.clock.now();
        if state.at != at {
            at.clone_into(&mut state.at);
        }
    }

    /// Sets the lease of this node's leadership, which the watchdog ends if anything hangs.
    pub(crate) fn guard(&self, lease: Option<LeaseFlag>) {
        let mut state = self.0.state.lock();
        if let (Some(lease), true) = (&lease, state.hang.is_some()) {
            lease.drop_now();
        }
        state.lease = lease;
    }

    /// Sets the handle through which the watchdog gives up the leadership if anything hangs.
    pub(crate) fn quorum(&self, quorum: quorum::Handle) {
        let mut state = self.0.state.lock();
        if let Some(hang) = &state.hang {
            quorum.give_up(hang.to_string());
        }
        state.quorum = Some(quorum);
    }

    /// Tells the watchdog that the node is stopping, and its time limit.
    pub(crate) fn stopping(&self, within: Duration) {
        let now = self.0.clock.now();
        let mut state = self.0.state.lock();
        state.stop.get_or_insert((now, within * STOP_BY / 100));
        "stopping".clone_into(&mut state.at);
        drop(state);
        self.0.changed.notify_all();
    }

    /// Returns the reason why the watchdog has given up the leadership. `None` if nothing hangs.
    pub(crate) fn hang(&self) -> Option<Wedge> {
        self.0.state.lock().hang.clone()
    }
}

/// Thread that notices when the node hangs, and acts on it. Dropping the value ends the thread.
#[derive(Debug)]
pub(crate) struct Watchdog {
    inner: Arc<Inner>,
    thread: Option<JoinHandle<()>>,
}

impl Watchdog {
    /// Starts the watchdog. If the node hangs for too long, the watchdog calls `on_hang` once. If the process goes on after that,
    /// a component that works again is treated as healthy.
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
            stop: None,
            lease: None,
            quorum: None,
            hang: None,
            done: false,
        };
        let inner = Arc::new(Inner { state: Mutex::new(state), changed: Condvar::new(), clock });
        let watched = Arc::clone(&inner);
        let thread = std::thread::Builder::new()
            .name("taskd-watchdog".to_owned())
            .spawn(move || watch(&watched, limits, &stalls, &*on_hang))?;
        Ok(Self { inner, thread: Some(thread) })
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
            // Bounded: the thread waits on the condition variable, or is inside of `abandon`, which ends the process.
            drop(thread.join());
        }
    }
}

fn watch(inner: &Inner, limits: Limits, stalls: &StallDetectors, on_hang: &dyn HangPolicy) {
    let mut pauses = Pauses::default();
    let mut state = inner.state.lock();
    // Measured from the last check, because this thread can also be paused outside of the wait.
    let mut before = inner.clock.now();
    let mut told = false;
    let mut alive_at = before;
    while !state.done {
        let deadline = state.stop.map(|(since, within)| within.saturating_sub(pauses.awake(since, before)));
        // Wakes up exactly at the stop's deadline.
        let wait = deadline.map_or(LOOK_EVERY, |left| LOOK_EVERY.min(left)).max(Duration::from_millis(1));
        state = inner.changed.wait_timeout(state, wait).unwrap_or_else(PoisonError::into_inner).0;
        let now = inner.clock.now();
        pauses.waited(before, wait, now);
        before = now;
        let blocked = stalls.all().into_iter().filter_map(|stalls| {
            let blocked = stalls.check(now)?;
            let awake = pauses.awake(now - blocked.blocked_for, now);
            stalls.note_blocked(awake);
            Some((blocked, awake))
        });
        let look = Observation {
            at: &state.at,
            silent: pauses.awake(state.turned, now),
            stop: state.stop.map(|(since, within)| (now.since(since), pauses.awake(since, now) >= within)),
            blocked: blocked.max_by_key(|(_, awake)| *awake),
        };
        let action = decide(&look, &limits);
        // A node that hangs for a moment may still recover.
        let tell_alive = !matches!(action, Action::End(_)) && now >= alive_at;
        match action {
            Action::Well => well_again(&mut state),
            Action::GiveUp(hang) => give_up(&mut state, hang, &limits),
            // The policy was called and let the process go on. The blocked component may recover, and the node may lead
            // again then.
            Action::End(_) if told => {}
            Action::End(wedge) => {
                told = true;
                if let Some(lease) = &state.lease {
                    lease.drop_now();
                }
                drop(state);
                on_hang.abandon(&wedge);
                state = inner.state.lock();
            }
        }
        if tell_alive {
            alive_at = now + ALIVE_EVERY;
            drop(state);
            on_hang.alive();
            state = inner.state.lock();
        }
    }
}

/// Gives up this node's leadership at once, so that another node can lead.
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

fn well_again(state: &mut State) {
    if let Some(hang) = state.hang.take() {
        tracing::warn!("node recovered and is ready again (previous error: {hang})");
        if let Some(quorum) = &state.quorum {
            quorum.take_back();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::sync::mpsc;

    use clock::{BootClock, Clock, WallMs};
    use failpoints::Failpoints;

    use super::*;

    #[derive(Debug)]
    struct Tell(mpsc::Sender<Wedge>);

    impl HangPolicy for Tell {
        fn abandon(&self, wedge: &Wedge) {
            self.0.send(wedge.clone()).expect("the test listens");
        }
    }

    const SOON: Duration = Duration::from_secs(20);

    fn start(end: Duration) -> (Watchdog, StallDetectors, mpsc::Receiver<Wedge>) {
        let (tell, told) = mpsc::channel();
        let (clock, stalls) = (BootClock::shared(), StallDetectors::new(&Failpoints::none()));
        let limits = Limits { give_up: end / 4, end };
        let dog = Watchdog::start(clock, limits, stalls.clone(), Arc::new(Tell(tell))).unwrap();
        (dog, stalls, told)
    }

    fn flag() -> LeaseFlag {
        let clock = BootClock::shared();
        LeaseFlag::fixed_for_tests(clock.now() + Duration::from_secs(600), clock)
    }

    /// Polls a future that blocks its thread until the other end is dropped.
    fn block(stalls: &StallDetectors) -> (mpsc::Sender<()>, JoinHandle<bool>) {
        let (release, released) = mpsc::channel::<()>();
        stalls.runner.phase("Running", BootClock::shared().now());
        let task = stalls.runner.watch("its loop", async move { released.recv().is_err() });
        let thread = std::thread::spawn(move || {
            tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(task)
        });
        (release, thread)
    }

    #[test]
    fn a_silent_loop_is_noticed_and_named() {
        let (dog, _, told) = start(Duration::from_millis(400));
        dog.handle().turned("booting the runner");
        let wedge = told.recv_timeout(SOON).unwrap();
        assert!(matches!(&wedge, Wedge::Loop { at, .. } if at == "booting the runner"), "{wedge}");
    }

    #[test]
    fn a_late_stop_is_noticed_at_its_deadline_although_the_loop_turns() {
        let (dog, _, told) = start(SOON);
        let handle = dog.handle();
        handle.stopping(Duration::from_millis(350));
        handle.turned("draining the runner");
        let Wedge::Stop { at, took } = told.recv_timeout(SOON).unwrap() else { panic!("it is a stop") };
        // Not at the next look, which would come after the deadline; the rest is this machine's.
        assert!(at == "draining the runner" && took < Duration::from_millis(350 + 100), "{took:?}");
    }

    #[test]
    fn a_blocked_component_costs_the_lease_first_and_then_the_process_and_is_named() {
        let (dog, stalls, told) = start(Duration::from_secs(2));
        let (lease, later) = (flag(), flag());
        let handle = dog.handle();
        handle.guard(Some(lease.clone()));
        let (release, thread) = block(&stalls);
        let begun = std::time::Instant::now();
        while lease.holds() {
            assert!(begun.elapsed() < SOON);
            handle.turned("running");
            std::thread::sleep(Duration::from_millis(5));
        }
        // A term that comes now is not led either.
        handle.guard(Some(later.clone()));
        assert!(told.try_recv().is_err() && !later.holds());
        let hang = handle.hang().unwrap().to_string();
        assert!(hang.starts_with("the runner is hung: its loop has blocked a thread for 0."), "{hang}");
        let wedge = loop {
            handle.turned("running");
            if let Ok(wedge) = told.recv_timeout(Duration::from_millis(5)) {
                break wedge;
            }
            assert!(begun.elapsed() < SOON);
        };
        let named = matches!(&wedge, Wedge::Component { component: "runner", phase: "Running", what: "its loop", blocked_for, .. } if *blocked_for >= Duration::from_secs(2));
        assert!(named, "{wedge:?}");
        drop(release);
        thread.join().unwrap();
    }

    #[test]
    fn what_comes_back_in_time_is_forgiven() {
        let (dog, stalls, told) = start(Duration::from_secs(8));
        let handle = dog.handle();
        let (release, thread) = block(&stalls);
        let begun = std::time::Instant::now();
        let mut release = Some(release);
        let mut seen = false;
        while !seen || handle.hang().is_some() {
            if handle.hang().is_some() {
                seen = true;
                release.take();
            }
            handle.turned("running");
            assert!(begun.elapsed() < SOON && told.try_recv().is_err());
            std::thread::sleep(Duration::from_millis(5));
        }
        thread.join().unwrap();
    }

    /// An hour passes before two of the watchdog's looks at the clock, one after the other: wherever its thread is then.
    #[derive(Debug, Default)]
    struct Leaps(AtomicU64);

    impl Clock for Leaps {
        fn now(&self) -> Instant {
            let mine = std::thread::current().name() == Some("taskd-watchdog");
            let looks = self.0.fetch_add(u64::from(mine), Ordering::SeqCst);
            BootClock.now() + Duration::from_secs(3_600) * looks.saturating_sub(4).min(2) as u32
        }

        fn wall(&self) -> WallMs {
            BootClock.wall()
        }
    }

    #[test]
    fn a_pause_counts_for_nobody_wherever_it_finds_the_watchdog() {
        let (tell, told) = mpsc::channel();
        let clock = Arc::new(Leaps::default());
        let limits = Limits { give_up: SOON, end: SOON };
        let stalls = StallDetectors::new(&Failpoints::none());
        let dog = Watchdog::start(clock.clone(), limits, stalls, Arc::new(Tell(tell))).unwrap();
        let handle = dog.handle();
        handle.stopping(Duration::from_secs(600));
        while clock.0.load(Ordering::SeqCst) < 12 {
            handle.turned("stopping");
            assert_eq!(told.recv_timeout(Duration::from_millis(5)).ok(), None);
        }
        drop(dog);
    }

    #[test]
    fn a_last_rung_that_lets_the_node_go_on_is_told_once_and_what_comes_back_then_is_forgiven() {
        let (dog, stalls, told) = start(Duration::from_millis(800));
        let handle = dog.handle();
        let (release, thread) = block(&stalls);
        let begun = std::time::Instant::now();
        while told.try_recv().is_err() {
            handle.turned("running");
            assert!(begun.elapsed() < SOON);
            std::thread::sleep(Duration::from_millis(5));
        }
        assert!(handle.hang().is_some(), "leadership stays given up while it lasts");
        drop(release);
        while handle.hang().is_some() {
            handle.turned("running");
            assert!(begun.elapsed() < SOON && told.try_recv().is_err());
            std::thread::sleep(Duration::from_millis(5));
        }
        thread.join().unwrap();
    }

    /// Counts the watchdog's looks, and goes twice as fast for them.
    #[derive(Debug, Default)]
    struct Fast(AtomicU64);

    impl Clock for Fast {
        fn now(&self) -> Instant {
            let mine = std::thread::current().name() == Some("taskd-watchdog");
            let looks = self.0.fetch_add(u64::from(mine), Ordering::SeqCst);
            BootClock.now() + LOOK_EVERY * u32::try_from(looks).unwrap()
        }

        fn wall(&self) -> WallMs {
            BootClock.wall()
        }
    }

    /// Counts signs of life and hangs.
    #[derive(Debug, Default)]
    struct Count {
        alive: AtomicU64,
        hangs: AtomicU64,
    }

    impl HangPolicy for Count {
        fn abandon(&self, _: &Wedge) {
            self.hangs.fetch_add(1, Ordering::SeqCst);
        }

        fn alive(&self) {
            self.alive.fetch_add(1, Ordering::SeqCst);
        }
    }

    #[test]
    fn a_node_that_hangs_gives_no_sign_of_life() {
        let (clock, policy) = (Arc::new(Fast::default()), Arc::new(Count::default()));
        let limits = Limits { give_up: Duration::from_millis(500), end: Duration::from_secs(2) };
        let stalls = StallDetectors::new(&Failpoints::none());
        let dog = Watchdog::start(clock.clone(), limits, stalls, policy.clone()).unwrap();
        let begun = std::time::Instant::now();
        let wait = |done: &dyn Fn() -> bool| {
            while !done() {
                assert!(begun.elapsed() < SOON);
                std::thread::sleep(Duration::from_millis(5));
            }
        };
        wait(&|| {
            dog.handle().turned("running");
            policy.alive.load(Ordering::SeqCst) > 2
        });
        assert_eq!(policy.hangs.load(Ordering::SeqCst), 0);
        wait(&|| policy.hangs.load(Ordering::SeqCst) == 1);
        let (alive, looks) = (policy.alive.load(Ordering::SeqCst), clock.0.load(Ordering::SeqCst));
        // Several times the interval.
        wait(&|| clock.0.load(Ordering::SeqCst) > looks + 20);
        assert_eq!(policy.alive.load(Ordering::SeqCst), alive);
    }

    #[test]
    fn an_ended_node_is_not_watched() {
        let (dog, _, told) = start(Duration::from_millis(400));
        drop(dog);
        assert!(told.try_recv().is_err());
    }
}
