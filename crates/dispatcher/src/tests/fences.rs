//! Revocations and releases, with the commits that they wait for.

use failpoints::{Bug, Failpoints};
use proto::AttemptId;
use proto::task::{Limit, Rules};
use tokio::time::{Instant, sleep, timeout};

use super::*;

async fn lead_at_third_level(
    log: &MemoryLog,
    clock: TokioClock,
    epoch: u64,
    runners: &[FakeRunner],
    failpoints: Failpoints,
) -> Term {
    lead_with(log, clock, epoch, runners, |config| {
        config.levels = watch::channel(Arc::new(Levels { cluster: 3, members: Vec::new() })).1;
        config.failpoints = failpoints;
    })
    .await
}

/// Starts a leader and has `runner` run the task.
async fn running(
    log: &MemoryLog,
    clock: TokioClock,
    runner: &[FakeRunner],
    task: Submission,
) -> (Term, TaskId) {
    let term = lead_at_third_level(log, clock, 1, runner, Failpoints::none()).await;
    let id = submit(&term.handle, task).await;
    until(&term.handle, runner, id, |_| runner[0].state().started.len() == 1).await;
    (term, id)
}

/// Returns the time until a dead node's task is queued again while a leader crashes every 5 s, or `None` after 100 s.
async fn fence_under_crashing_leaders(failpoints: Failpoints) -> Option<Duration> {
    let (log, clock, runners) = (MemoryLog::new(), TokioClock::start(), [FakeRunner::new("n1", 1)]);
    let (_, id) = running(&log, clock, &runners, task(1, "wait")).await;
    let died = Instant::now();
    for epoch in 2..22 {
        let term = lead_at_third_level(&log, clock, epoch, &[], failpoints.clone()).await;
        sleep(Duration::from_secs(5)).await;
        if term.handle.show(id.to_string()).await.expect("it exists").state == TaskState::Queued {
            return Some(died.elapsed());
        }
    }
    None
}

#[tokio::test(start_paused = true)]
async fn finds_planted_restart_fence() {
    let waited = Box::pin(fence_under_crashing_leaders(Failpoints::none())).await;
    assert!(waited.is_some_and(|waited| (FENCE..FENCE * 3 / 2).contains(&waited)), "{waited:?}");
    assert_eq!(Box::pin(fence_under_crashing_leaders(Bug::RestartFence.planted())).await, None);
}

#[tokio::test(start_paused = true)]
async fn no_heartbeat_is_answered_before_the_withdrawal_has_committed() {
    let (log, clock, runners) = (MemoryLog::new(), TokioClock::start(), [FakeRunner::new("n1", 1)]);
    let (term, id) = running(&log, clock, &runners, task(1, "wait")).await;
    sleep(Duration::from_secs(15)).await;
    log.hold(true);
    for _ in 0..2 {
        assert!(timeout(Duration::from_secs(1), runners[0].beat(&term.handle)).await != Ok(true));
    }
    log.hold(false);
    for _ in 0..60 {
        assert!(runners[0].beat(&term.handle).await);
        sleep(Duration::from_secs(1)).await;
    }
    let view = term.handle.show(id.to_string()).await.expect("it exists");
    assert_eq!(
        (view.state, view.attempt_count, runners[0].state().running.len()),
        (TaskState::Running, 1, 1)
    );
}

#[tokio::test(start_paused = true)]
async fn an_outage_of_the_leader_revokes_nothing() {
    let (log, clock, runners) = (MemoryLog::new(), TokioClock::start(), [FakeRunner::new("n1", 1)]);
    let (term, _) = running(&log, clock, &runners, task(1, "wait")).await;
    // The leader first records the node's labels.
    sleep(Duration::from_secs(2)).await;
    term.lease.0.store(false, Ordering::SeqCst);
    sleep(Duration::from_secs(15)).await;
    log.hold(true);
    term.lease.0.store(true, Ordering::SeqCst);
    sleep(Duration::from_secs(1)).await;
    assert_eq!(timeout(Duration::from_secs(1), runners[0].beat(&term.handle)).await, Ok(true));
    assert_eq!(log.waiting(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_release_frees_locks_and_unkillable_processes_under_any_leader() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let runners = [FakeRunner::new("n1", 1), FakeRunner::new("n2", 1)];
    let mut locked = task(1, "wait");
    let limits = vec![Limit { key: "disk".to_owned(), max: 1 }];
    locked.spec.rules = Some(Box::new(Rules { limits, ..Rules::default() }));
    let (term, id) = running(&log, clock, &runners[..1], locked).await;
    runners[0].state().left.insert(AttemptId { task: id, number: 1 }, "process 7".to_owned());
    assert!(runners[0].beat(&term.handle).await);
    runners[0].state().unreachable = true;
    term.members.send_replace(members_of(&[]));
    sleep(FENCE * 2).await;
    let why = term.handle.why(id.to_string()).await.expect("it exists");
    assert!(why.remedy.is_some_and(|remedy| remedy.contains("taskd node release n1")));
    let released = term.handle.release_node(runners[0].node.clone()).await;
    assert_eq!(released.map(|released| released.attempts), Ok(1));

    drop(term);
    let term = lead_at_third_level(&log, clock, 2, &runners[1..], Failpoints::none()).await;
    until(&term.handle, &runners[1..], id, |_| runners[1].state().started.len() == 1).await;
    assert!(runners[0].beat(&term.handle).await);
    assert!(runners[0].state().running.is_empty(), "a node that returns terminates the released attempt");
}
