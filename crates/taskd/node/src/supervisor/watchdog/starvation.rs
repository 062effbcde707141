//! The watchdog's measurements of time in which the node could not run, and the report of lasting starvation.

use std::time::Duration;

use clock::Instant;
use tokio::runtime::{Handle, RuntimeMetrics};

use super::pauses::Pauses;
use super::threads::Threads;

/// The period over which lost time is added up for the report.
const WINDOW: Duration = Duration::from_secs(5);
/// The lost time per [`WINDOW`] at which a node counts as starved: half of the default session timeout.
const STARVED_FROM: Duration = Duration::from_secs(2);
/// The lost time per [`WINDOW`] below which a starved node has recovered. It is lower so that the report does not flap.
const RECOVERED_BELOW: Duration = Duration::from_secs(1);

/// The reason why the node could not run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, displaydoc::Display)]
pub(super) enum Cause {
    /// the whole process was throttled or suspended
    Paused,
    /// its threads were waiting for a CPU or for paging
    Waiting,
    /// it had more work than its threads could process
    Backlog,
}

/// The signs of delay in one check. Without any, nothing is measured, so a healthy node pays nothing.
#[derive(Clone, Copy, Debug)]
pub(super) struct Delays {
    /// True if the watchdog, the supervisor's loop or a poll is late.
    pub(super) any: bool,
    /// True if the supervisor's loop is late although it only waits for the runtime to poll it.
    pub(super) is_loop_queued: bool,
    /// True if a late poll is making progress.
    pub(super) is_working: bool,
}

/// Finds out whether delays are caused by a lack of CPU time.
#[derive(Debug)]
pub(super) struct Meter {
    /// The previous reading, while there are delays.
    threads: Option<Threads>,
    runtime: Option<RuntimeMetrics>,
    /// The total busy time of each of the runtime's workers, and when it was read. Set while the supervisor's loop is queued.
    workers: Option<(Instant, Vec<Duration>)>,
}

impl Meter {
    /// Creates a meter for this process and the current runtime.
    pub(super) fn new() -> Self {
        Self {
            threads: None,
            runtime: Handle::try_current().ok().map(|runtime| runtime.metrics()),
            workers: None,
        }
    }

    /// Returns the time before `now` that the node has lost, if any.
    pub(super) fn measure(&mut self, delays: Delays, now: Instant) -> Option<(Duration, Cause)> {
        let waiting = (self.waiting(delays.any, now), Cause::Waiting);
        let backlog = (self.backlog(delays.is_loop_queued, delays.is_working, now), Cause::Backlog);
        Some(if backlog.0 > waiting.0 { backlog } else { waiting }).filter(|(lost, _)| !lost.is_zero())
    }

    fn waiting(&mut self, is_delayed: bool, now: Instant) -> Duration {
        let before = self.threads.take();
        if !is_delayed && before.is_none() {
            return Duration::ZERO;
        }
        let threads = Threads::read(now);
        let lost = before.map_or(Duration::ZERO, |before| threads.lost_since(&before));
        self.threads = (is_delayed || !lost.is_zero()).then_some(threads);
        lost
    }

    /// Returns the time in which the supervisor's loop stayed queued behind a poll that `is_working`, or
    /// while every worker completed other polls. A worker publishes its busy time only between polls, so one
    /// that is blocked or spinning prevents this.
    fn backlog(&mut self, is_loop_queued: bool, is_working: bool, now: Instant) -> Duration {
        let Some(runtime) = self.runtime.as_ref().filter(|_| is_loop_queued) else {
            self.workers = None;
            return Duration::ZERO;
        };
        let busy: Vec<_> =
            (0..runtime.num_workers()).map(|worker| runtime.worker_total_busy_duration(worker)).collect();
        if !is_working
            && self
                .workers
                .as_ref()
                .is_some_and(|(_, before)| before.iter().zip(&busy).any(|(old, new)| old == new))
        {
            return Duration::ZERO;
        }
        self.workers.replace((now, busy)).map_or(Duration::ZERO, |(since, _)| now.since(since))
    }
}

/// The time that the node has lost, and whether it counts as starved.
#[derive(Debug, Default)]
pub(super) struct Starvation {
    pauses: Pauses,
    /// The time up to which `pauses` is complete.
    checked: Instant,
    since: Option<Instant>,
}

impl Starvation {
    /// Records the time that was `lost` before `now`, and logs the start and the end of starvation.
    pub(super) fn record(&mut self, lost: Option<(Duration, Cause)>, now: Instant) {
        if let Some((lost, _)) = lost {
            self.pauses.add(lost, now);
        }
        self.checked = now;
        let recent = self.pauses.lost(now - WINDOW);
        match (self.since, lost) {
            (None, Some((_, cause))) if recent >= STARVED_FROM => {
                self.since = self.pauses.first_after(now - WINDOW);
                tracing::warn!(
                    "this node is starved of CPU time: it could not run for {:.1} s of the last {} s because {cause}; it \
                     may lose its leases, and recovers without a restart",
                    recent.as_secs_f64(),
                    WINDOW.as_secs()
                );
            }
            (Some(since), _) if recent < RECOVERED_BELOW => {
                self.since = None;
                let lost_s = self.pauses.lost(since).as_secs();
                tracing::info!(lost_s, "this node is no longer starved of CPU time");
            }
            _ => {}
        }
    }

    /// Returns the start of the starvation, or `None` if the node is not starved.
    pub(super) const fn since(&self) -> Option<Instant> {
        self.since
    }

    /// Returns the time in which the node could run, from `since` to the last check.
    pub(super) fn awake(&self, since: Instant) -> Duration {
        self.pauses.awake(since, self.checked)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    fn at(ms: u64) -> Instant {
        Instant::from_nanos(ms * 1_000_000)
    }

    #[test]
    fn only_lasting_starvation_is_reported() {
        let mut starvation = Starvation::default();
        let rows = [
            // now, lost, starved since
            (10_000, 1_500, None),
            (20_000, 1_500, None),
            (21_000, 500, Some(18_500)),
            (24_400, 0, Some(18_500)),
            (24_600, 0, None),
            (90_000, 60_000, Some(30_000)),
        ];
        for (now, lost, since) in rows {
            starvation.record((lost > 0).then_some((Duration::from_millis(lost), Cause::Waiting)), at(now));
            assert_eq!(starvation.since(), since.map(at), "at {now}");
        }
        assert_eq!(starvation.awake(at(29_000)), Duration::from_secs(1));
    }

    #[test]
    fn a_backlog_is_lost_time_only_while_every_worker_completes_polls() {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).build().unwrap();
        let _entered = runtime.enter();
        let (mut meter, metrics) = (Meter::new(), runtime.metrics());
        let mut tasks = tokio::task::JoinSet::new();
        for _ in 0..64 {
            tasks.spawn(async {
                loop {
                    tokio::task::yield_now().await;
                }
            });
        }
        let begun = std::time::Instant::now();
        let wait = |done: &mut dyn FnMut() -> bool| {
            while !done() {
                assert!(begun.elapsed() < Duration::from_secs(20));
                std::thread::sleep(Duration::from_millis(5));
            }
        };
        assert_eq!(meter.backlog(true, false, at(1_000)), Duration::ZERO);
        wait(&mut || meter.backlog(true, false, at(3_000)) == Duration::from_secs(2));

        let (blocks, is_blocked) = mpsc::channel();
        let (release, released) = mpsc::channel::<()>();
        tasks.spawn(async move {
            blocks.send(()).unwrap();
            released.recv().unwrap_err();
        });
        is_blocked.recv().unwrap();
        assert_eq!(meter.backlog(false, false, at(4_000)), Duration::ZERO);
        assert_eq!(meter.backlog(true, false, at(5_000)), Duration::ZERO);
        let busy = || metrics.worker_total_busy_duration(0) + metrics.worker_total_busy_duration(1);
        let before = busy();
        tasks.spawn(async {});
        wait(&mut || busy() > before);
        assert_eq!(meter.backlog(true, false, at(9_000)), Duration::ZERO);
        drop(release);
    }
}
