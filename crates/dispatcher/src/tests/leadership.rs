//! A leader that has lost its lease or is shutting down.

use super::*;

#[tokio::test(start_paused = true)]
async fn without_the_lease_nothing_is_granted_and_with_it_again_work_goes_on() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let runners = [FakeRunner::new("n1", 1)];
    let term = lead(&log, clock, 1, &runners).await;
    assert!(runners[0].beat(&term.handle).await);
    let first = submit(&term.handle, task(1, "wait")).await;
    until(&term.handle, &runners, first, |_| runners[0].state().started.len() == 1).await;
    let second = submit(&term.handle, task(2, "noop")).await;

    term.lease.0.store(false, Ordering::SeqCst);
    assert!(!runners[0].beat(&term.handle).await);
    let attempt = runners[0].state().started[0];
    runners[0].end(attempt, AttemptEnd::Exited { code: 0 });
    assert_eq!(runners[0].report(&term.handle).await, 0);
    let refused = term.handle.submit(vec![task(3, "noop")]).await.map_err(|error| error.kind);
    assert_eq!(refused, Err(ApiErrorKind::NoLeader));
    let why = term.handle.why(second.to_string()).await.expect("it exists");
    assert!(why.reason.contains("lost contact"), "{why:?}");
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(runners[0].state().started.len(), 1);

    term.lease.0.store(true, Ordering::SeqCst);
    until(&term.handle, &runners, second, is(TaskState::Succeeded)).await;
    assert_eq!(term.handle.show(first.to_string()).await.map(|view| view.state), Ok(TaskState::Succeeded));
}

#[tokio::test(start_paused = true)]
async fn without_the_lease_nobody_is_given_up_because_members_seem_to_be_gone() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let runners = [FakeRunner::new("n1", 1)];
    let term = lead(&log, clock, 1, &runners).await;
    assert!(runners[0].beat(&term.handle).await);
    let mut now = task(1, "wait");
    now.spec.on_lost = proto::task::LostPolicy::RequeueNow;
    let id = submit(&term.handle, now).await;
    until(&term.handle, &runners, id, |_| runners[0].state().started.len() == 1).await;

    term.lease.0.store(false, Ordering::SeqCst);
    term.members.send_replace(Arc::default());
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(term.handle.show(id.to_string()).await.map(|view| view.state), Ok(TaskState::Running));
    term.lease.0.store(true, Ordering::SeqCst);
    tokio::time::sleep(Duration::from_secs(1)).await;
    let view = term.handle.show(id.to_string()).await.expect("it exists");
    assert_eq!((view.state, view.attempt_count), (TaskState::Queued, 1), "{view:?}");
}

#[tokio::test(start_paused = true)]
async fn draining_refuses_new_work_and_stopping_is_bounded() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let runners = [FakeRunner::new("n1", 1)];
    let term = lead(&log, clock, 1, &runners).await;
    assert!(runners[0].beat(&term.handle).await);
    let id = submit(&term.handle, task(1, "wait")).await;
    until(&term.handle, &runners, id, |_| runners[0].state().started.len() == 1).await;
    let draining = term.dispatcher.drain();
    let refused = term.handle.submit(vec![task(2, "noop")]).await.map_err(|error| error.kind);
    assert_eq!(refused, Err(ApiErrorKind::NoLeader));
    let attempt = runners[0].state().started[0];
    runners[0].end(attempt, AttemptEnd::Exited { code: 0 });
    assert_eq!(runners[0].report(&term.handle).await, 1, "what ends is still recorded");

    log.hold(true); // The last commits never come.
    runners[0].state().spool.clear();
    let started = tokio::time::Instant::now();
    let stopped = draining.stop(Duration::from_secs(2)).await;
    assert_eq!(stopped.report().problems, Vec::<String>::new());
    assert!(started.elapsed() <= Duration::from_secs(2));
    assert_eq!(term.handle.show(id.to_string()).await.map_err(|e| e.kind), Err(ApiErrorKind::NoLeader));
    assert!(term.handle.stats().await.is_none());
}
