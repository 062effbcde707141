//! Requests that take more than one turn.

use std::sync::atomic::AtomicU64;

use clock::{Clock, Instant, WallMs};
use proto::task::{Condition, Dependency};

use super::*;

/// A clock on which every item of work takes longer than a time slice.
#[derive(Debug)]
struct Slow(TokioClock, AtomicU64);

impl Clock for Slow {
    fn now(&self) -> Instant {
        self.0.now() + Duration::from_millis(self.1.fetch_add(300, Ordering::Relaxed))
    }

    fn wall(&self) -> WallMs {
        WallMs(self.0.wall().0 + self.1.load(Ordering::Relaxed))
    }
}

async fn slow_leader(log: &MemoryLog) -> Term {
    slow_leader_with(log, |_| ()).await
}

async fn slow_leader_with(log: &MemoryLog, change: impl FnOnce(&mut Config)) -> Term {
    lead_with(log, TokioClock::start(), 1, &[], |config| {
        config.clock = Arc::new(Slow(TokioClock::start(), AtomicU64::new(0)));
        config.levels = watch::channel(Arc::new(Levels { cluster: 3, members: Vec::new() })).1;
        config.archive_backlog_bytes = Some(1 << 20);
        change(config);
    })
    .await
}

fn tasks(count: u64) -> Vec<Submission> {
    (1..=count).map(|id| task(id, "wait")).collect()
}

#[tokio::test(start_paused = true)]
async fn a_slow_submission_continues_in_later_turns() {
    let log = MemoryLog::new();
    let term = slow_leader(&log).await;
    let mut batch = tasks(4);
    let ids = Vec::from_iter(batch.iter().map(|it| it.id));
    batch[..2].iter_mut().for_each(|it| it.spec.idempotency_key = Some("key".to_owned()));
    batch[3].spec.rules.get_or_insert_default().after =
        vec![Dependency { task: ids[1], on: Condition::Success }];
    let accepted = |index: usize| Submitted::Accepted { id: ids[index] };
    let merged = Submitted::Existing { id: ids[0], state: TaskState::Queued };
    assert_eq!(term.handle.submit(batch).await, Ok(vec![accepted(0), merged, accepted(2), accepted(3)]));
    drop(term);

    let term = lead(&log, TokioClock::start(), 2, &[]).await;
    let first = term.handle.show(ids[0].to_string()).await.expect("committed");
    let last = term.handle.show(ids[3].to_string()).await.expect("committed");
    assert!(first.submitted_ms < last.submitted_ms, "the batch took one turn");
    assert_eq!(last.spec.rules().after[0].task, first.id);
}

#[tokio::test(start_paused = true)]
async fn an_interrupted_submission_has_an_unknown_result_and_can_be_repeated() {
    let log = MemoryLog::new();
    let Term { dispatcher, handle, .. } = slow_leader(&log).await;
    let interrupt = async {
        handle.show(tasks(1)[0].id.to_string()).await.expect("the first task is submitted");
        dispatcher.drain()
    };
    let (submitted, draining) = tokio::join!(biased; handle.submit(tasks(40)), interrupt);
    assert_eq!(submitted.map_err(|error| error.kind), Err(ApiErrorKind::Unknown));
    drop(draining);

    let term = lead(&log, TokioClock::start(), 2, &[]).await;
    let responses = term.handle.submit(tasks(40)).await.expect("leads");
    assert!(
        matches!(responses[..], [Submitted::Existing { .. }, .., Submitted::Accepted { .. }]),
        "{responses:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_slow_submission_protects_only_its_own_tasks_from_the_purge() {
    let log = MemoryLog::new();
    let Term { handle, dispatcher: _dispatcher, .. } = slow_leader_with(&log, |config| {
        (config.archive_backlog_bytes, config.queue_tasks_max) = (None, 1_000);
        (config.retention.age, config.retention.state_age) = (Duration::ZERO, Duration::ZERO);
    })
    .await;
    let other = submit(&handle, task(999, "wait")).await;
    let batch = tasks(200);
    let (first, last) = (batch[0].id, batch[199].id);
    let observe = async {
        for id in [first, other] {
            handle.cancel(id.to_string()).await.expect("cancelled");
        }
        // The submission makes no progress while the log is busy. On the slow clock, this outlasts a hold.
        log.state().busy = true;
        tokio::time::sleep(Duration::from_secs(8)).await;
        log.state().busy = false;
        for _ in 0..10 {
            tokio::time::advance(Duration::from_millis(100)).await;
            handle.show(first.to_string()).await.expect("retained");
        }
        assert!(handle.show(other.to_string()).await.is_err(), "no task was purged");
        assert!(handle.show(last.to_string()).await.is_err(), "the submission has ended");
    };
    let (submitted, ()) = tokio::join!(biased; handle.submit(batch), observe);
    assert_eq!(submitted.expect("leads").len(), 200);
}

#[tokio::test(start_paused = true)]
async fn a_slow_batch_for_the_archive_is_complete() {
    let log = MemoryLog::new();
    let term = slow_leader(&log).await;
    let ids = Vec::from_iter(tasks(5).iter().map(|it| it.id));
    term.handle.submit(tasks(5)).await.expect("leads");
    for id in &ids {
        term.handle.cancel(id.to_string()).await.expect("cancelled");
    }
    let batch = term.handle.archive_batch().await.expect("leads").expect("five tasks");
    assert_eq!(Vec::from_iter(batch.tasks.iter().map(|it| it.task.id)), ids);
}
