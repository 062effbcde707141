//! Detection of components that block a thread, from outside of the runtime.
//!
//! An abort takes effect only at await points, so nothing inside the runtime can terminate a component that blocks its thread.
//! Meanwhile the ZooKeeper client continues to ping and keeps the session alive, which prevents a failover. A thread outside of
//! the runtime must therefore detect the stall and name the component.
//!
//! ```text
//!  a component's task ── Watched::poll ──▶ count is odd ─▶ the task's own poll ─▶ count is even
//!                                              ▲
//!  the watchdog's thread ── StallDetector::check ───────┘   odd, and the same as at an earlier check: blocked since then
//! ```
//!
//! The watched tasks do not measure time: a poll only costs two atomic additions. The watchdog measures with its own clock, and
//! underestimates a stall by at most the time between two checks.

use std::fmt;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use clock::Instant;
use failpoints::Failpoints;

use crate::{Mutex, Progress};

/// Detects if one of a component's tasks blocks its thread. Cheap to clone. The default value has no component name, and no
/// watchdog checks it.
#[derive(Clone, Default)]
pub struct StallDetector(Arc<Inner>);

#[derive(Default)]
struct Inner {
    component: &'static str,
    failpoints: Failpoints,
    state: Mutex<State>,
    /// Longest time for which a thread was blocked since the last [`StallDetector::take_longest`], in microseconds.
    longest_us: AtomicU64,
    loop_progress: Progress,
}

#[derive(Default)]
struct State {
    phase: &'static str,
    phase_since: Option<Instant>,
    tasks: Vec<Seen>,
    /// Length of the task list at which finished tasks are pruned.
    prune_at: usize,
}

/// A watched future, and its state when the watchdog last checked it.
struct Seen {
    what: &'static str,
    count: Weak<AtomicU64>,
    /// The steps of the future's work, if it can report any.
    progress: Option<Progress>,
    inside: Option<Inside>,
}

/// A poll that was in progress when the watchdog checked the future. If it lasts until the next check, it blocks the thread.
#[derive(Clone, Copy)]
struct Inside {
    count: u64,
    since: Instant,
    /// The future's steps at the latest check, and the check that first saw this number.
    steps: u64,
    stepped: Instant,
    /// Phase of the component when the poll was first seen. The component's phase may change while the poll lasts, because the
    /// owner can request a transition meanwhile.
    phase: &'static str,
    phase_since: Option<Instant>,
}

/// Report on a component that blocks a thread: one poll of its future has lasted from one check of the watchdog to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blocked {
    /// Name of the component that blocks.
    pub component: &'static str,
    /// Phase in which the component was when the blocking poll was first seen.
    pub phase: &'static str,
    /// Time since the component entered this phase.
    pub phase_for: Duration,
    /// Name of the task that blocks the thread.
    pub what: &'static str,
    /// Lower bound on the time for which the thread has been blocked, measured from the first check that observed this poll.
    pub blocked_for: Duration,
}

/// A [`Blocked`] poll with its progress. Its functions are not methods of [`StallDetector`], because that
/// type is part of the public API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LongPoll {
    /// The report on the poll.
    pub blocked: Blocked,
    /// The final part of the poll, in which it has reported no progress.
    pub without_progress_for: Duration,
}

impl LongPoll {
    /// Like [`StallDetector::check`], but returns all futures that block their threads.
    pub fn all(stalls: &StallDetector, now: Instant) -> Vec<Self> {
        stalls.long_polls(now)
    }

    /// Returns the counter with which a component's [loop](crate::OwnerLoop) shows that a poll is working.
    pub fn loop_progress(stalls: &StallDetector) -> Progress {
        stalls.0.loop_progress.clone()
    }
}

impl fmt::Display for Blocked {
    /// Writes a message such as `runner has blocked a thread in "driver" for 4.2 s (in phase Running for 12.3 s)`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} has blocked a thread in \"{}\" for {:.1} s (in phase {} for {:.1} s)",
            self.component,
            self.what,
            self.blocked_for.as_secs_f64(),
            self.phase,
            self.phase_for.as_secs_f64()
        )
    }
}

impl fmt::Debug for StallDetector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StallDetector").field("component", &self.0.component).finish_non_exhaustive()
    }
}

impl StallDetector {
    /// Creates a detector for `component`.
    pub fn new(component: &'static str, failpoints: Failpoints) -> Self {
        Self(Arc::new(Inner { component, failpoints, ..Inner::default() }))
    }

    /// Records the component's new phase, for example `Running`, so that messages about a blocked thread name it.
    pub fn phase(&self, phase: &'static str, now: Instant) {
        let mut state = self.0.state.lock();
        if state.phase != phase {
            state.phase = phase;
            state.phase_since = Some(now);
        }
    }

    /// Wraps a future so that this detector detects a poll that blocks. `what` names the future in messages.
    pub fn watch<F: Future>(&self, what: &'static str, future: F) -> Watched<F> {
        self.register(what, None, future)
    }

    pub(crate) fn watch_loop<F: Future>(&self, future: F) -> Watched<F> {
        self.register("main loop", Some(LongPoll::loop_progress(self)), future)
    }

    fn register<F: Future>(&self, what: &'static str, progress: Option<Progress>, future: F) -> Watched<F> {
        let count = Arc::new(AtomicU64::new(0));
        let seen = Seen { what, count: Arc::downgrade(&count), progress, inside: None };
        let mut state = self.0.state.lock();
        // Finished tasks are pruned when the list has doubled, so its length is proportional to the number of live tasks, and the
        // amortized cost per new task is constant.
        if state.tasks.len() >= state.prune_at {
            state.tasks.retain(|seen| seen.count.strong_count() > 0);
            state.prune_at = (state.tasks.len() * 2).max(16);
        }
        state.tasks.push(seen);
        drop(state);
        Watched { future, count, stalls: self.clone() }
    }

    /// Returns the future that has blocked its thread for the longest time; `None` if no future does. A future counts as blocking
    /// if one poll has lasted since an earlier check. This function must be called regularly from a thread outside of the
    /// runtime, because a blocked runtime could not call it.
    pub fn check(&self, now: Instant) -> Option<Blocked> {
        self.long_polls(now).into_iter().map(|poll| poll.blocked).max_by_key(|blocked| blocked.blocked_for)
    }

    fn long_polls(&self, now: Instant) -> Vec<LongPoll> {
        let mut state = self.0.state.lock();
        let (phase, phase_since) = (state.phase, state.phase_since);
        let mut polls = Vec::new();
        for seen in &mut state.tasks {
            let count = seen.count.upgrade().map_or(0, |count| count.load(Ordering::Acquire));
            if count % 2 == 0 {
                seen.inside = None;
                continue;
            }
            let steps = seen.progress.as_ref().map_or(0, Progress::steps);
            let Some(inside) = seen.inside.as_mut().filter(|inside| inside.count == count) else {
                seen.inside = Some(Inside { count, since: now, steps, stepped: now, phase, phase_since });
                continue;
            };
            if inside.steps != steps {
                (inside.steps, inside.stepped) = (steps, now);
            }
            let blocked = Blocked {
                component: self.0.component,
                phase: inside.phase,
                phase_for: inside.phase_since.map(|since| now.since(since)).unwrap_or_default(),
                what: seen.what,
                blocked_for: now.since(inside.since),
            };
            polls.push(LongPoll { blocked, without_progress_for: now.since(inside.stepped) });
        }
        polls
    }

    /// Returns the name of the component.
    pub fn component(&self) -> &'static str {
        self.0.component
    }

    /// Records the time for which the component has blocked a thread. The caller of [`check`](Self::check) determines it, because
    /// the whole process may have been paused.
    pub fn note_blocked(&self, duration: Duration) {
        let us = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        self.0.longest_us.fetch_max(us, Ordering::Relaxed);
    }

    /// Returns the longest time for which the component has blocked a thread since the last call.
    pub fn take_longest(&self) -> Duration {
        Duration::from_micros(self.0.longest_us.swap(0, Ordering::Relaxed))
    }

    /// Discards the polls that earlier checks have observed in progress. Call this after the checks themselves were delayed,
    /// because a long poll then does not prove that the component blocks.
    pub fn forget(&self) {
        for seen in &mut self.0.state.lock().tasks {
            seen.inside = None;
        }
    }
}

pin_project_lite::pin_project! {
    /// A future that reports the start and the completion of each poll to its [`StallDetector`].
    #[must_use = "futures do nothing unless polled"]
    pub struct Watched<F> {
        #[pin]
        future: F,
        count: Arc<AtomicU64>,
        stalls: StallDetector,
    }
}

impl<F> fmt::Debug for Watched<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watched").field("stalls", &self.stalls).finish_non_exhaustive()
    }
}

impl<F: Future> Future for Watched<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let this = self.project();
        // The guard makes a poll that panics count as completed too.
        struct Leave<'a>(&'a AtomicU64);
        impl Drop for Leave<'_> {
            fn drop(&mut self) {
                self.0.fetch_add(1, Ordering::Release);
            }
        }
        this.count.fetch_add(1, Ordering::Release);
        let _leave = Leave(this.count);
        this.stalls.0.failpoints.polled(this.stalls.0.component);
        this.future.poll(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::from_nanos(seconds * 1_000_000_000)
    }

    #[test]
    fn a_blocked_poll_is_seen_named_and_measured_from_the_first_check() {
        let stalls = StallDetector::new("runner", Failpoints::none());
        stalls.phase("Running", at(1));
        let (inside, is_inside) = mpsc::channel();
        let (release, released) = mpsc::channel::<()>();
        let watched = stalls.watch("driver", async move {
            inside.send(()).unwrap();
            released.recv().unwrap();
        });
        assert_eq!(stalls.check(at(2)), None, "not polled yet");
        let thread = std::thread::spawn(move || {
            tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(watched);
        });
        is_inside.recv().unwrap();
        assert_eq!(stalls.check(at(3)), None, "the first check begins to measure");
        stalls.phase("Draining", at(4));
        let blocked = stalls.check(at(7)).unwrap();
        assert_eq!(
            blocked.to_string(),
            "runner has blocked a thread in \"driver\" for 4.0 s (in phase Running for 6.0 s)"
        );
        stalls.forget();
        assert_eq!(stalls.check(at(8)), None, "forgotten");
        release.send(()).unwrap();
        thread.join().unwrap();
        assert_eq!(stalls.check(at(30)), None, "over");
    }

    #[test]
    fn progress_counts_only_for_the_loop() {
        let stalls = StallDetector::new("dispatcher", Failpoints::none());
        let checks = async {
            stalls.check(at(1));
            LongPoll::loop_progress(&stalls).step();
            stalls.check(at(3));
            LongPoll::all(&stalls, at(4))
        };
        let mut both = Box::pin(stalls.watch("a query", stalls.watch_loop(checks)));
        let Poll::Ready(blocked) = futures_poll(&mut both) else { panic!("nothing is awaited") };
        let seconds = |it: &LongPoll| {
            (it.blocked.what, it.blocked.blocked_for.as_secs(), it.without_progress_for.as_secs())
        };
        assert_eq!(Vec::from_iter(blocked.iter().map(seconds)), [("main loop", 3, 1), ("a query", 3, 3)]);
    }

    #[tokio::test]
    async fn waiting_is_not_blocking() {
        let stalls = StallDetector::new("runner", Failpoints::none());
        let mut watched = Box::pin(stalls.watch("driver", std::future::pending::<()>()));
        assert!(futures_poll(&mut watched).is_pending());
        assert_eq!((stalls.check(at(1)), stalls.check(at(60))), (None, None));
    }

    #[test]
    fn what_has_ended_is_forgotten() {
        let stalls = StallDetector::new("runner", Failpoints::none());
        let alive: Vec<_> =
            (0..100).map(|_| stalls.watch("it lives", std::future::pending::<()>())).collect();
        for _ in 0..10_000 {
            drop(stalls.watch("a job", std::future::pending::<()>()));
        }
        let known = stalls.0.state.lock().tasks.len();
        assert!((alive.len()..=2 * alive.len()).contains(&known), "{known}");
    }

    #[tokio::test]
    async fn polls_are_counted_for_failpoints() {
        let failpoints = Failpoints::parse("").unwrap();
        let stalls = StallDetector::new("quorum", failpoints.clone());
        for _ in 0..3 {
            let mut watched = Box::pin(stalls.watch("boot", std::future::pending::<()>()));
            assert!(futures_poll(&mut watched).is_pending());
        }
        assert_eq!((failpoints.polls("quorum"), failpoints.polls("runner")), (3, 0));
    }

    fn futures_poll<F: Future>(future: &mut Pin<Box<F>>) -> Poll<F::Output> {
        future.as_mut().poll(&mut Context::from_waker(std::task::Waker::noop()))
    }
}
