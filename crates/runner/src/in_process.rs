//! Execution of an attempt whose work is a future inside the daemon.
//!
//! The attempt has finished when its future is dropped *and* all its [`Holds`] are released: a blocking thread continues after
//! the future that waited for it was dropped.
//!
//! Attempts that arrive in one batch [`begin`] in one task: built-in work often completes at its first poll,
//! and then needs neither its own task nor an iteration of the runner's loop. No poll blocks or panics,
//! because the work of an [`application`](crate::application) runs on other threads.

use std::fmt;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures::future::{BoxFuture, OptionFuture};
use proto::AttemptId;
use proto::runner::Outcome;
use proto::task::AttemptEnd;
use proto::worker::RESULT_BYTES_MAX;
use tokio::sync::watch;
use tokio::time;
use tokio_util::sync::CancellationToken;

use crate::attempt::{Control, Ended, NodeProblem, plain_outcome, shortened};
use crate::blocking::blocking;
use crate::deadline::Permit;
use crate::loss::Loss;
use crate::service::{Holds, Reports, WorkError};
use crate::store::Store;
use crate::suspend::{WAKE_INTERVAL, suspended};

/// Parameters of an attempt inside the daemon.
#[derive(Debug)]
pub(crate) struct InProcessAttempt {
    pub(crate) attempt: AttemptId,
    pub(crate) cancelled: CancellationToken,
    pub(crate) reports: Reports,
    pub(crate) holds: Holds,
    pub(crate) run_timeout: Option<Duration>,
    pub(crate) progress_timeout: Option<Duration>,
    /// Time that canceled work gets to clean up.
    pub(crate) grace: Duration,
    pub(crate) store: Store,
    pub(crate) output_bytes_max: u64,
}

/// Work that returns its output, or the end of an unsuccessful attempt.
pub(crate) type InProcessWork = BoxFuture<'static, Result<Vec<u8>, AttemptEnd>>;

/// The state of a batch of attempts after their first poll.
pub(crate) struct Begun {
    /// Attempts that finished immediately.
    pub(crate) ended: Vec<Ended>,
    /// The other attempts, each with its unfinished [`run`] future, which needs its own task.
    pub(crate) open: Vec<(AttemptId, BoxFuture<'static, Ended>)>,
}

impl fmt::Debug for Begun {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { ended, open } = self;
        f.debug_struct("Begun").field("ended", ended).field("open", &open.len()).finish()
    }
}

/// Polls each attempt's [`run`] once, in order. Does not wait.
pub(crate) async fn begin(attempts: Vec<(AttemptId, BoxFuture<'static, Ended>)>) -> Begun {
    let mut begun = Begun { ended: Vec::with_capacity(attempts.len()), open: Vec::new() };
    for (attempt, mut run) in attempts {
        match futures::poll!(&mut run) {
            Poll::Ready(ended) => begun.ended.push(ended),
            Poll::Pending => begun.open.push((attempt, run)),
        }
    }
    begun
}

/// Returns the end of an attempt whose work has panicked with `message`.
pub(crate) fn panicked(attempt: AttemptId, message: &str) -> AttemptEnd {
    tracing::error!(%attempt, panic = message, "task service panicked");
    AttemptEnd::Failed { message: shortened(format!("the task service panicked: {message}")) }
}

/// Discards an output that `work` returns after its cancellation, because it may be incomplete. Only the
/// thread that polls the work knows which came first.
pub(crate) fn unless_cancelled(work: InProcessWork, cancelled: CancellationToken) -> InProcessWork {
    Box::pin(async move {
        let output = work.await?;
        if cancelled.is_cancelled() {
            // Any other cause of a cancellation has already determined the end.
            return Err(AttemptEnd::Lost { reason: Loss::FenceExpired.to_string() });
        }
        Ok(output)
    })
}

/// Runs the work, which has to come from [`unless_cancelled`], to completion. Work that is dropped early
/// stops at its next await point.
pub(crate) async fn run(inside: InProcessAttempt, mut work: InProcessWork, mut control: Control) -> Ended {
    let clock = Arc::clone(&control.clock);
    if let Err(end) = control.check_start() {
        return Ended::never_started(inside.attempt, end, &clock);
    }
    let started_ms = clock.wall().0;
    let permit = control.permit.clone();
    let (end, grace) = tokio::select! {
        biased;
        request = control.ended() => (request.end, Some(request.grace)),
        result = &mut work => match result {
            Ok(output) => {
                inside.wait_until_gone(work).await;
                return inside.succeeded(started_ms, clock.wall().0, output).await;
            }
            Err(end) => (end, None),
        },
        Some(()) = OptionFuture::from(inside.run_timeout.map(time::sleep)) => (AttemptEnd::TimedOut, Some(inside.grace)),
        after_ms = inside.progress_timed_out(&permit) => (AttemptEnd::NoProgress { after_ms }, Some(inside.grace)),
    };
    inside.cancelled.cancel();
    // The work may clean up during the grace period. It has an output only if it had already returned.
    if let Some(grace) = grace {
        let mut until = time::Instant::now() + grace;
        loop {
            tokio::select! {
                biased;
                result = &mut work => {
                    let Ok(output) = result else { break };
                    inside.wait_until_gone(work).await;
                    return inside.succeeded(started_ms, clock.wall().0, output).await;
                }
                () = time::sleep_until(until) => break,
                // A runner shutdown can shorten a grace period that has already begun.
                Ok(()) = control.end.changed() => {
                    let grace = control.request().map_or(grace, |request| request.grace);
                    until = until.min(time::Instant::now() + grace);
                }
            }
        }
    }
    inside.wait_until_gone(work).await;
    let mut ended = Ended::in_memory(inside.attempt, end, Some(started_ms), &clock);
    ended.outcome.checkpoint = inside.reports.subscribe().borrow().checkpoint.clone();
    ended
}

impl InProcessAttempt {
    /// Drops the work, and waits until its threads have finished too.
    async fn wait_until_gone(&self, work: InProcessWork) {
        drop(work);
        self.cancelled.cancel();
        self.holds.released().await;
    }

    /// Waits until the attempt has reported nothing for its progress timeout. Returns the timeout in milliseconds. On a node that
    /// is alone, suspended time does not count.
    async fn progress_timed_out(&self, permit: &watch::Receiver<Option<Permit>>) -> u64 {
        let Some(timeout) = self.progress_timeout else { return std::future::pending().await };
        let mut receiver = self.reports.subscribe();
        let mut left = timeout;
        while !left.is_zero() {
            let before = time::Instant::now();
            if time::timeout(left.min(WAKE_INTERVAL), receiver.changed()).await.is_ok() {
                left = timeout;
                continue;
            }
            let (gap, is_alone) = (before.elapsed(), permit.borrow().is_some_and(|permit| permit.is_alone));
            left = left.saturating_sub(if is_alone { gap - suspended(gap) } else { gap });
        }
        proto::millis(timeout)
    }

    /// Creates the result of successful work. On a full disk its output is lost, but the attempt still counts as successful.
    async fn succeeded(self, started_ms: u64, ended_ms: u64, output: Vec<u8>) -> Ended {
        let outcome = Outcome {
            output_bytes: output.len() as u64,
            result: result_of(&output),
            ..plain_outcome(self.attempt, AttemptEnd::Exited { code: 0 }, Some(started_ms), ended_ms)
        };
        if output.is_empty() {
            return Ended { outcome, on_disk: None, problem: None };
        }
        let (store, kept) = (self.store, outcome.clone());
        match blocking(move || store.keep(&kept, &output, self.output_bytes_max)).await {
            Ok(bytes) => Ended { outcome, on_disk: Some(bytes), problem: None },
            Err(error) => {
                tracing::error!(attempt = %self.attempt, %error, "cannot store the attempt's output");
                let outcome = Outcome { output_bytes: 0, ..outcome };
                Ended { outcome, on_disk: None, problem: Some(NodeProblem::Suspicion) }
            }
        }
    }
}

/// Returns the output as the task's result, if it is JSON and fits.
fn result_of(output: &[u8]) -> Option<Box<str>> {
    if output.is_empty() || output.len() > RESULT_BYTES_MAX {
        return None;
    }
    serde_json::from_slice::<&serde_json::value::RawValue>(output).ok().map(|json| json.get().into())
}

/// Returns the end of an attempt whose work has returned an error.
pub(crate) fn failed(WorkError { message, permanent }: WorkError) -> AttemptEnd {
    let message = shortened(message);
    if permanent { AttemptEnd::Refused { message } } else { AttemptEnd::Failed { message } }
}

#[cfg(test)]
mod tests {
    use clock::{Clock, ManualClock, SharedClock};
    use proto::TaskId;
    use proto::progress::{Checkpoint, Progress};

    use super::*;
    use crate::attempt::EndRequest;

    const HOUR: Duration = Duration::from_secs(3_600);

    struct Scene {
        clock: Arc<ManualClock>,
        fence: Option<clock::Instant>,
        end: watch::Sender<Option<EndRequest>>,
        dir: tempfile::TempDir,
    }

    impl Scene {
        fn new() -> Self {
            let clock = Arc::new(ManualClock::default());
            let fence = Some(clock.now() + HOUR);
            Self { clock, fence, end: watch::channel(None).0, dir: tempfile::tempdir().unwrap() }
        }

        fn inside(&self) -> (InProcessAttempt, Control) {
            self.inside_with(Store::open(self.dir.path()).unwrap_or_else(|_| panic!("no store")))
        }

        fn inside_with(&self, store: Store) -> (InProcessAttempt, Control) {
            let inside = InProcessAttempt {
                attempt: AttemptId { task: TaskId::from_u128(1), number: 1 },
                cancelled: CancellationToken::new(),
                reports: Reports::default(),
                holds: Holds::default(),
                run_timeout: None,
                progress_timeout: None,
                grace: Duration::from_millis(10),
                store,
                output_bytes_max: 1 << 20,
            };
            let control = Control {
                permit: watch::channel(self.fence.map(|until| Permit { until, is_alone: false })).1,
                end: self.end.subscribe(),
                clock: Arc::clone(&self.clock) as SharedClock,
            };
            (inside, control)
        }
    }

    fn given_up(now: clock::Instant) -> EndRequest {
        EndRequest { end: AttemptEnd::Cancelled, grace: Duration::ZERO, hard_at: now }
    }

    #[tokio::test]
    async fn nothing_begins_after_a_lapse_that_came_between() {
        for (lapses, request, begins) in
            [(Some(0), false, false), (None, false, false), (Some(1), true, false), (Some(1), false, true)]
        {
            let mut scene = Scene::new();
            let now = scene.clock.now();
            scene.fence = lapses.map(|seconds| now + Duration::from_secs(seconds));
            scene.end.send_replace(request.then(|| given_up(now)));
            let ran = Arc::new(std::sync::atomic::AtomicBool::new(false));
            let work = {
                let ran = Arc::clone(&ran);
                Box::pin(async move {
                    ran.store(true, std::sync::atomic::Ordering::Relaxed);
                    Ok(Vec::new())
                })
            };
            let (inside, control) = scene.inside();
            let ended = run(inside, work, control).await;
            assert_eq!(ran.load(std::sync::atomic::Ordering::Relaxed), begins, "{:?}", ended.outcome.end);
            assert_eq!(ended.outcome.end.is_success(), begins);
        }
    }

    #[tokio::test]
    async fn it_has_ended_when_its_last_thread_has() {
        let scene = Scene::new();
        let (inside, control) = scene.inside();
        let (hold, cancelled) = (inside.holds.hold(), inside.cancelled.clone());
        scene.end.send_replace(Some(given_up(scene.clock.now())));
        // The attempt starts before it is canceled.
        let control = Control { end: scene.end.subscribe(), ..control };
        scene.end.send_replace(None);
        let mut ended = Box::pin(run(inside, Box::pin(std::future::pending()), control));
        assert!(futures::poll!(&mut ended).is_pending());
        scene.end.send_replace(Some(given_up(scene.clock.now())));
        cancelled_soon(&mut ended, &cancelled).await;
        assert!(futures::poll!(&mut ended).is_pending(), "a thread of it still runs");
        drop(hold);
        assert_eq!(ended.await.outcome.end, AttemptEnd::Cancelled);
    }

    #[tokio::test]
    async fn only_an_output_from_before_the_cancellation_counts() {
        for is_early in [true, false] {
            let scene = Scene::new();
            let (inside, control) = scene.inside();
            let succeeds = Box::pin(std::future::ready(Ok(Vec::new())));
            let mut on_thread = Some(unless_cancelled(succeeds, inside.cancelled.clone()));
            let early = OptionFuture::from(on_thread.take_if(|_| is_early)).await;
            // The result reaches the runner only after the cancellation.
            let cancelled = inside.cancelled.clone();
            let work = Box::pin(async move {
                cancelled.cancelled().await;
                OptionFuture::from(on_thread).await.or(early).unwrap()
            });
            let mut ended = Box::pin(run(inside, work, control));
            assert!(futures::poll!(&mut ended).is_pending());
            scene.end.send_replace(Some(given_up(scene.clock.now())));
            let expected = if is_early { AttemptEnd::Exited { code: 0 } } else { AttemptEnd::Cancelled };
            assert_eq!(ended.await.outcome.end, expected);
        }
    }

    async fn cancelled_soon(
        ended: &mut (impl Future<Output = Ended> + Unpin),
        cancelled: &CancellationToken,
    ) {
        tokio::select! {
            _ = ended => panic!("it has ended before its last thread"),
            () = cancelled.cancelled() => {}
        }
    }

    #[tokio::test]
    async fn output_is_kept_and_checkpoints_come_with_failures() {
        let scene = Scene::new();
        let (inside, control) = scene.inside();
        let store = inside.store.clone();
        let id = inside.attempt;
        let ended = run(inside, Box::pin(std::future::ready(Ok(b"\"done\"".to_vec()))), control).await;
        assert_eq!((ended.outcome.output_bytes, ended.on_disk.is_some()), (6, true));
        assert_eq!(store.outcome(id).unwrap(), Some((ended.outcome, false)));
        let read = crate::shim::capture::read(&store.attempt(id), 0, 100).unwrap();
        assert_eq!(read, (0, b"\"done\"".to_vec()));
        drop(store);

        let (inside, control) = scene.inside();
        inside.reports.checkpoint(Checkpoint::new("7").unwrap());
        let error = WorkError { message: "no such volume".to_owned(), permanent: true };
        let ended = run(inside, Box::pin(std::future::ready(Err(failed(error)))), control).await;
        assert_eq!(ended.outcome.end, AttemptEnd::Refused { message: "no such volume".to_owned() });
        assert_eq!(ended.outcome.checkpoint, Some(Checkpoint::new("7").unwrap()));
    }

    #[tokio::test]
    async fn only_unfinished_attempts_need_their_own_task() {
        let scene = Scene::new();
        let store = scene.inside().0.store;
        let run = |work: InProcessWork| {
            let (inside, control) = scene.inside_with(store.clone());
            (inside.attempt, Box::pin(run(inside, work, control)) as BoxFuture<'static, Ended>)
        };
        let quick = || run(Box::pin(std::future::ready(Ok(Vec::new()))));
        let begun = begin(vec![quick(), run(Box::pin(std::future::pending())), quick()]).await;
        assert_eq!((begun.ended.len(), begun.open.len()), (2, 1));
    }

    #[test]
    fn only_json_that_fits_is_a_result() {
        let quoted = |bytes| format!("{:?}", "x".repeat(bytes - 2));
        for (output, is_result) in [
            (quoted(RESULT_BYTES_MAX), true),
            (quoted(RESULT_BYTES_MAX + 1), false),
            ("plain text".to_owned(), false),
            (String::new(), false),
        ] {
            assert_eq!(result_of(output.as_bytes()), is_result.then(|| output.into()));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn whoever_says_nothing_for_too_long_is_ended() {
        let scene = Scene::new();
        let (mut inside, control) = scene.inside();
        inside.progress_timeout = Some(Duration::from_secs(5));
        let (reports, begun) = (inside.reports.clone(), time::Instant::now());
        let work = Box::pin(async move {
            for _ in 0..3 {
                time::sleep(Duration::from_secs(4)).await;
                reports.progress(Progress::new(None, Some("at it")));
            }
            std::future::pending().await
        });
        let ended = run(inside, work, control).await;
        assert_eq!(ended.outcome.end, AttemptEnd::NoProgress { after_ms: 5_000 });
        assert!(begun.elapsed() >= Duration::from_secs(17), "{:?}", begun.elapsed());
    }

    #[tokio::test(start_paused = true)]
    async fn suspended_time_counts_toward_the_progress_timeout_unless_the_node_is_alone() {
        for (is_alone, left_ms) in [(false, 0), (true, 4_500)] {
            let (mut inside, _) = Scene::new().inside();
            inside.progress_timeout = Some(Duration::from_secs(5));
            let permit = watch::channel(Some(Permit { until: clock::Instant::default(), is_alone })).1;
            let mut timed_out = Box::pin(inside.progress_timed_out(&permit));
            assert!(futures::poll!(&mut timed_out).is_pending());
            time::advance(HOUR).await;
            let resumed = time::Instant::now();
            assert_eq!(timed_out.await, 5_000);
            assert_eq!(resumed.elapsed().as_millis() / 100, left_ms / 100);
        }
    }
}
