//! Batching of workers' requests under the driver.

use proto::output::OutputSizes;
use proto::worker::{
    ResultAccess, Session, SyncRequest, SyncResponse, WaitRequest, WorkerEnd, WorkerOutcome,
};
use proto::{AttemptId, Incarnation};
use tokio::time::{Instant, sleep};

use super::*;

const KIND: &str = "shop.charge";
const MS: Duration = Duration::from_millis(1);

/// The name of the worker.
pub(super) const NAME: &str = "w";

pub(super) const fn session() -> Session {
    Session { id: Incarnation::from_u128(1), principal: None }
}

pub(super) fn worker_task(id: u64) -> Submission {
    let mut task = task(id, KIND);
    task.spec.rules.get_or_insert_default().worker = true;
    task
}

/// Sends a request that reports the success of `ended`, and returns the response with its delay.
async fn sync(handle: &Handle, slots: u32, ended: Option<AttemptId>) -> (SyncResponse, Duration) {
    let sent = Instant::now();
    (sync_with(handle, slots, ended, None).await, sent.elapsed())
}

/// Sends a request that reports the success of `ended`, with the sizes of its output.
pub(super) async fn sync_with(
    handle: &Handle,
    slots: u32,
    ended: Option<AttemptId>,
    output: Option<OutputSizes>,
) -> SyncResponse {
    let end = |attempt| WorkerEnd {
        attempt,
        outcome: WorkerOutcome::Succeeded,
        result: None,
        error: None,
        permanent: false,
        retry_after_ms: None,
        snoozed: false,
        isolate: false,
        log: None,
        decision: None,
        output,
        decided: None,
        checkpoint: None,
        started_ms: None,
    };
    let request = SyncRequest {
        seq: 1 + u64::from(ended.is_some()),
        name: NAME.to_owned(),
        kinds: vec![KIND.to_owned()],
        slots,
        ends: ended.into_iter().map(end).collect(),
        ..SyncRequest::default()
    };
    handle.worker_sync(session(), request).await.expect("accepted")
}

/// Starts a leader whose worker runs a task. The task has just been submitted several times, `interval_ms` apart.
async fn running(log: &MemoryLog, slots: u32, interval_ms: u32) -> (Term, AttemptId) {
    let term = lead_with(log, TokioClock::start(), 1, &[], |config| {
        config.levels = watch::channel(Arc::new(Levels { cluster: 3, members: Vec::new() })).1;
    });
    let term = term.await;
    for _ in 0..60 {
        sleep(interval_ms * MS).await;
        term.handle.submit(vec![worker_task(1)]).await.expect("accepted or existing");
    }
    let attempt = sync(&term.handle, slots, None).await.0.starts[0].attempt;
    (term, attempt)
}

#[tokio::test(start_paused = true)]
async fn an_end_shares_the_commit_of_a_submission() {
    let log = MemoryLog::new();
    let (term, attempt) = running(&log, 16, 1).await;
    let before = log.state().appends;
    let submissions = async {
        for id in 2..=4 {
            sleep(2 * MS).await;
            submit(&term.handle, worker_task(id)).await;
        }
    };
    let ((response, _), ()) = tokio::join!(sync(&term.handle, 16, Some(attempt)), submissions);
    assert_eq!((response.acknowledged, response.starts.len()), (vec![attempt], 3));
    assert_eq!(log.state().appends - before, 3);
}

#[tokio::test(start_paused = true)]
async fn only_an_underused_worker_is_delayed_and_only_in_a_quick_stream_of_submissions() {
    for (slots, interval_ms, pause_ms, delay_ms) in
        [(16, 1, 0, 8), (16, 4, 0, 0), (16, 1, 5, 0), (1, 1, 0, 0)]
    {
        let log = MemoryLog::new();
        let (term, attempt) = running(&log, slots, interval_ms).await;
        sleep(pause_ms * MS).await;
        let (response, delay) = sync(&term.handle, slots, Some(attempt)).await;
        assert_eq!(
            (response.acknowledged, delay),
            (vec![attempt], delay_ms * MS),
            "{slots}, {interval_ms}, {pause_ms}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_waiting_client_releases_the_batch() {
    let log = MemoryLog::new();
    let (term, attempt) = running(&log, 16, 1).await;
    let wait = async {
        sleep(MS).await;
        term.handle
            .wait(
                WaitRequest { ids: vec![attempt.task], wait_ms: 1_000, ..WaitRequest::default() },
                ResultAccess::All,
            )
            .await
    };
    let ((_, delay), finished) = tokio::join!(sync(&term.handle, 16, Some(attempt)), wait);
    assert_eq!((delay, finished.expect("accepted").tasks.len()), (MS, 1));
}
