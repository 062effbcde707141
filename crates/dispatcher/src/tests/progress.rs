//! The measurement of commits and of work.

use clock::Clock;
use tokio::time::{sleep, timeout};

use super::*;

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn a_log_that_does_not_commit_is_detected_with_and_without_changes() {
    let faults: [fn(&MemoryLog, bool); 2] = [MemoryLog::hold, |log, busy| log.state().busy = busy];
    for (fault, is_idle) in faults.into_iter().flat_map(|fault| [(fault, true), (fault, false)]) {
        let (log, clock) = (MemoryLog::new(), TokioClock::start());
        let term = lead(&log, clock, 1, &[]).await;
        let stalled_for = || clock.now().since(term.handle.progress_at());
        sleep(SECOND * 60).await;
        fault(&log, true);
        if is_idle {
            term.handle.probe_log(SECOND);
        } else {
            assert!(timeout(SECOND, term.handle.submit(vec![task(1, "wait")])).await.is_err());
        }
        sleep(SECOND * 6).await;
        assert!(stalled_for() > SECOND * 5, "idle: {is_idle}");
        if is_idle {
            assert!(term.handle.operations().await.is_ok(), "reads do not wait for a probe");
        }
        fault(&log, false);
        sleep(SECOND).await;
        assert!(stalled_for() < SECOND, "idle: {is_idle}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_log_that_is_always_behind_but_commits_makes_progress() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let term = lead(&log, clock, 1, &[]).await;
    log.hold(true);
    for id in 1..40 {
        assert!(timeout(SECOND, term.handle.submit(vec![task(id, "wait")])).await.is_err());
        term.handle.probe_log(SECOND);
        assert!(clock.now().since(term.handle.progress_at()) < SECOND * 3);
        log.commit_first(usize::from(id % 2 == 0));
    }
}

#[tokio::test(start_paused = true)]
async fn the_size_of_a_log_that_is_always_behind_is_still_measured() {
    let log = MemoryLog::new();
    let term = lead(&log, TokioClock::start(), 1, &[]).await;
    log.hold(true);
    let mut measurements = Vec::new();
    // Each commit takes longer than a tick.
    for id in 1..=40 {
        assert!(timeout(SECOND / 8, term.handle.submit(vec![task(id, "wait")])).await.is_err());
        log.commit_first(log.waiting().saturating_sub(2));
        measurements.push(log.state().measurements);
    }
    assert!(measurements[39] >= measurements[9] + 2, "{measurements:?}");
}

#[tokio::test(start_paused = true)]
async fn probes_write_once_per_interval() {
    let log = MemoryLog::new();
    let term = lead(&log, TokioClock::start(), 1, &[]).await;
    sleep(SECOND * 60).await;
    let before = log.state().appends;
    for _ in 0..20 {
        term.handle.probe_log(SECOND * 5);
        sleep(SECOND).await;
    }
    assert_eq!(log.state().appends - before, 4);
}

/// A clock that advances by 20 ms whenever it is read.
#[derive(Debug, Default)]
struct Hurried(clock::ManualClock);

impl Clock for Hurried {
    fn now(&self) -> clock::Instant {
        self.0.advance(SECOND / 50);
        self.0.now()
    }

    fn wall(&self) -> clock::WallMs {
        self.0.wall()
    }
}

#[tokio::test(start_paused = true)]
async fn slow_requests_are_spread_over_several_turns_in_their_order() {
    let term = lead(&MemoryLog::new(), Hurried::default(), 1, &[]).await;
    let submissions = (1..=20).map(|id| term.handle.submit(vec![task(id, "wait")]));
    futures::future::try_join_all(submissions).await.unwrap();
    let tasks = term.handle.list(Default::default()).await.unwrap().tasks;
    assert!(tasks.iter().rev().map(|it| it.id).eq((1..=20).map(|id| task(id, "wait").id)));
    assert!(tasks.chunk_by(|one, next| one.submitted_ms == next.submitted_ms).all(|turn| turn.len() <= 5));
}

#[tokio::test(start_paused = true)]
async fn work_on_tasks_is_reported_to_the_stall_detector() {
    let (log, stalls) = (MemoryLog::new(), lifecycle::StallDetector::default());
    let term = lead_with(&log, TokioClock::start(), 1, &[], |config| config.stalls = stalls.clone()).await;
    let before = lifecycle::LongPoll::loop_progress(&stalls).steps();
    term.handle.submit((1..=20).map(|id| task(id, "wait")).collect()).await.expect("leads");
    assert!(lifecycle::LongPoll::loop_progress(&stalls).steps() >= before + 20);
}
