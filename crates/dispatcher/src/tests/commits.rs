//! The order of commits, responses and starts, and a log that fails.

use super::*;

#[tokio::test(start_paused = true)]
async fn nothing_is_acknowledged_or_started_before_it_is_committed() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let runners = [FakeRunner::new("n1", 2)];
    let term = lead(&log, clock, 1, &runners).await;
    let handle = &term.handle;
    assert!(runners[0].beat(handle).await);

    log.hold(true);
    let submission = task(1, "wait");
    let id = submission.id;
    let mut call = Box::pin(handle.submit(vec![submission]));
    let early = tokio::time::timeout(Duration::from_secs(5), &mut call).await;
    assert!(early.is_err(), "answered before it was committed: {early:?}");
    assert!(log.waiting() > 0);
    assert!(runners[0].state().started.is_empty(), "started before it was committed");
    log.hold(false);
    assert_eq!(call.await, Ok(vec![Submitted::Accepted { id }]));
    until(handle, &runners, id, |_| runners[0].state().started.len() == 1).await;

    let attempt = runners[0].state().started[0];
    runners[0].end(attempt, AttemptEnd::Exited { code: 0 });
    log.hold(true);
    let early = tokio::time::timeout(Duration::from_secs(5), runners[0].report(handle)).await;
    assert!(early.is_err(), "the outcome was acknowledged before it was committed");
    log.hold(false);
    assert_eq!(runners[0].report(handle).await, 1);
    assert_eq!(handle.show(id.to_string()).await.map(|view| view.state), Ok(TaskState::Succeeded));
}

#[tokio::test(start_paused = true)]
async fn a_task_costs_two_commits_where_a_slot_is_free() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let runners = [FakeRunner::new("n1", 1)];
    let term = lead(&log, clock, 1, &runners).await;
    assert!(runners[0].beat(&term.handle).await);
    let before = log.state().appends;
    let id = submit(&term.handle, task(1, "wait")).await;
    until(&term.handle, &runners, id, |_| runners[0].state().started.len() == 1).await;
    assert_eq!(log.state().appends - before, 1, "accepted and assigned in one");
    let attempt = runners[0].state().started[0];
    runners[0].end(attempt, AttemptEnd::Exited { code: 0 });
    until(&term.handle, &runners, id, is(TaskState::Succeeded)).await;
    assert_eq!(log.state().appends - before, 2, "and its end");
}

#[tokio::test(start_paused = true)]
async fn a_payload_is_kept_until_it_is_committed_that_nobody_needs_it() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let runners = [FakeRunner::new("n1", 1)];
    let term = lead(&log, clock, 1, &runners).await;
    let mut large = task(1, "wait");
    large.spec.payload = vec![7; 100_000];
    let id = submit(&term.handle, large).await;
    until(&term.handle, &runners, id, |_| runners[0].state().started.len() == 1).await;
    let attempt = runners[0].state().started[0];
    runners[0].end(attempt, AttemptEnd::Exited { code: 0 });

    log.hold(true);
    let next = lead(&log, clock, 2, &runners).await; // It learns of the success from the inventory.
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(log.waiting() > 0);
    assert_eq!(log.state().bodies.len(), 1, "a third leader may still have to start it");
    log.hold(false);
    until(&next.handle, &runners, id, is(TaskState::Succeeded)).await;
    assert!(log.state().bodies.is_empty());
}

#[tokio::test(start_paused = true)]
async fn cancel_waiting_returns_a_large_payload() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let runners = [FakeRunner::new("n1", 1)];
    let term = lead(&log, clock, 1, &runners).await;
    let running = submit(&term.handle, task(1, "wait")).await;
    until(&term.handle, &runners, running, |_| runners[0].state().started.len() == 1).await;
    let mut large = task(2, "wait");
    large.spec.payload = vec![7; 200];
    let id = submit(&term.handle, large).await;
    let view = term.handle.cancel_waiting(id.to_string()).await.expect("cancelled");
    assert_eq!((view.state, view.spec.payload), (TaskState::Cancelled, vec![7; 200]));
}

#[tokio::test(start_paused = true)]
async fn a_failed_log_is_said_and_leaves_nobody_in_the_dark() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let term = lead(&log, clock, 1, &[]).await;
    log.hold(true);
    let mut call = Box::pin(term.handle.submit(vec![task(1, "noop")]));
    assert!(futures::poll!(&mut call).is_pending());
    while log.waiting() == 0 {
        tokio::task::yield_now().await;
    }
    log.fail();
    assert_eq!(call.await.map_err(|error| error.kind), Err(ApiErrorKind::Unknown));
    let mut failed = term.handle.failed();
    let why = tokio::time::timeout(Duration::from_secs(1), failed.wait_for(Option::is_some)).await;
    assert!(why.is_ok());
    let after = term.handle.submit(vec![task(2, "noop")]).await.map_err(|error| error.kind);
    assert_eq!(after, Err(ApiErrorKind::NoLeader));
}
