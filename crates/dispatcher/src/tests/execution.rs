//! Running tasks: leader changes, lost responses, lost nodes, cancellation and watching.

use super::*;

#[tokio::test(start_paused = true)]
async fn a_new_leader_reattaches_and_never_restarts() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let runners = [FakeRunner::new("n1", 4), FakeRunner::new("n2", 4)];
    let term = lead(&log, clock, 1, &runners).await;
    for runner in &runners {
        assert!(runner.beat(&term.handle).await);
    }
    let ids = [submit(&term.handle, task(1, "wait")).await, submit(&term.handle, task(2, "wait")).await];
    for id in ids {
        until(&term.handle, &runners, id, |_| {
            runners.iter().map(|runner| runner.state().started.len()).sum::<usize>() == 2
        })
        .await;
    }
    drop(term); // Killed: nothing is flushed or told.

    // One attempt finishes while there is no leader, and the other continues.
    let ended = *runners[0].state().started.first().expect("most free slots first: one on each");
    runners[0].end(ended, AttemptEnd::Exited { code: 0 });
    let term = lead(&log, clock, 2, &runners).await;
    until(&term.handle, &runners, ended.task, is(TaskState::Succeeded)).await;
    let other = *runners[1].state().started.first().expect("one on each");
    let view = until(&term.handle, &runners, other.task, is(TaskState::Running)).await;
    assert_eq!(view.attempt_count, 1);
    runners[1].end(other, AttemptEnd::Exited { code: 0 });
    let view = until(&term.handle, &runners, other.task, is(TaskState::Succeeded)).await;
    assert_eq!((view.attempt_count, view.attempts[0].token.epoch), (1, Epoch(1)));
    assert_eq!(runners.iter().map(|runner| runner.state().started.len()).sum::<usize>(), 2);
}

#[tokio::test(start_paused = true)]
async fn an_unanswered_start_is_asked_about_and_not_repeated() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let runners = [FakeRunner::new("n1", 2), FakeRunner::new("n2", 1)];
    let term = lead(&log, clock, 1, &runners).await;
    runners[0].state().mute = true;
    for runner in &runners {
        assert!(runner.beat(&term.handle).await);
    }
    let id = submit(&term.handle, task(1, "wait")).await;
    until(&term.handle, &runners, id, |_| runners[0].state().started.len() == 1).await;
    for _ in 0..100 {
        for runner in &runners {
            runner.beat(&term.handle).await;
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    let attempt = runners[0].state().started[0];
    runners[0].end(attempt, AttemptEnd::Exited { code: 0 });
    let view = until(&term.handle, &runners, id, is(TaskState::Succeeded)).await;
    assert_eq!(view.attempt_count, 1);
    assert!(runners[1].state().started.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_lost_node_is_fenced_before_its_task_runs_elsewhere() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let runners = [FakeRunner::new("n1", 2), FakeRunner::new("n2", 1)];
    let term = lead(&log, clock, 1, &runners).await;
    for runner in &runners {
        assert!(runner.beat(&term.handle).await);
    }
    let id = submit(&term.handle, task(1, "wait")).await;
    until(&term.handle, &runners, id, |_| runners[0].state().started.len() == 1).await;
    assert!(runners[0].beat(&term.handle).await);
    let last_answered = tokio::time::Instant::now();
    runners[0].state().unreachable = true;
    term.members.send_replace(members_of(&runners[1..]));

    let alive = &runners[1..];
    for _ in 0..100 {
        alive[0].beat(&term.handle).await;
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    let why = term.handle.why(id.to_string()).await.expect("it exists");
    assert!(why.reason.contains("n1") && why.reason.contains("the node's fence expires in"), "{why:?}");
    let view = until(&term.handle, alive, id, |view| view.attempt_count == 2).await;
    assert!(last_answered.elapsed() >= FENCE, "{:?}", last_answered.elapsed());
    assert!(last_answered.elapsed() < FENCE + Duration::from_secs(2), "{:?}", last_answered.elapsed());
    assert_eq!(view.attempts[1].node, runners[1].node);

    // The node returns and still lists the attempt. The leader has it terminate that attempt, and the new one continues.
    runners[0].state().unreachable = false;
    term.members.send_replace(members_of(&runners));
    until(&term.handle, &runners, id, |_| runners[0].state().running.is_empty()).await;
    let attempt = runners[1].state().started[0];
    runners[1].end(attempt, AttemptEnd::Exited { code: 0 });
    let view = until(&term.handle, &runners, id, is(TaskState::Succeeded)).await;
    assert_eq!(view.attempt_count, 2);
}

#[tokio::test(start_paused = true)]
async fn cancelled_means_gone() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let runners = [FakeRunner::new("n1", 1)];
    let term = lead(&log, clock, 1, &runners).await;
    assert!(runners[0].beat(&term.handle).await);
    let running = submit(&term.handle, task(1, "wait")).await;
    until(&term.handle, &runners, running, |_| runners[0].state().started.len() == 1).await;
    let queued = submit(&term.handle, task(2, "wait")).await;
    let why = term.handle.why(queued.to_string()).await.expect("it exists");
    assert!(
        why.reason.contains("all 1 slots") && why.reason.contains("tasks ahead in the queue: 0"),
        "{why:?}"
    );

    let state =
        |view: Result<TaskView, proto::api::ApiError>| view.map(|view| view.state).map_err(|e| e.kind);
    assert_eq!(state(term.handle.cancel(queued.to_string()).await), Ok(TaskState::Cancelled));
    assert_eq!(state(term.handle.cancel(running.to_string()).await), Ok(TaskState::Cancelling));
    let view = until(&term.handle, &runners, running, is(TaskState::Cancelled)).await;
    assert_eq!(view.attempts[0].end, Some(AttemptEnd::Cancelled));
    assert_eq!(state(term.handle.retry(running.to_string()).await), Ok(TaskState::Queued));
    let view = until(&term.handle, &runners, running, |_| runners[0].state().started.len() == 2).await;
    assert_eq!(view.attempt_count, 2, "attempt numbers go on");
    assert_eq!(state(term.handle.retry(running.to_string()).await), Err(ApiErrorKind::Conflict));
}

#[tokio::test(start_paused = true)]
async fn a_late_success_does_not_cut_short_the_attempt_that_runs_now() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let runners = [FakeRunner::new("n1", 2), FakeRunner::new("n2", 1)];
    let term = lead(&log, clock, 1, &runners).await;
    for runner in &runners {
        assert!(runner.beat(&term.handle).await);
    }
    let id = submit(&term.handle, task(1, "wait")).await;
    until(&term.handle, &runners, id, |_| runners[0].state().started.len() == 1).await;
    runners[0].state().unreachable = true;
    let alive = &runners[1..];
    term.members.send_replace(members_of(alive));
    until(&term.handle, alive, id, |_| alive[0].state().running.len() == 1).await;

    // The first attempt had succeeded, which its node reports when it returns.
    let first = runners[0].state().started[0];
    runners[0].end(first, AttemptEnd::Exited { code: 0 });
    runners[0].state().unreachable = false;
    term.members.send_replace(members_of(&runners));
    let known = |view: &TaskView| view.attempts[0].end == Some(AttemptEnd::Exited { code: 0 });
    let view = until(&term.handle, &runners, id, known).await;
    assert_eq!(view.state, TaskState::Running, "its second attempt runs");
    until(&term.handle, &runners, id, |_| runners[0].state().spool.is_empty()).await;
    assert_eq!(alive[0].state().running.len(), 1, "nobody ends it half-way");

    // Regardless of the second attempt's outcome, a task whose success was acknowledged never runs again.
    let second = alive[0].state().started[0];
    alive[0].end(second, AttemptEnd::Exited { code: 1 });
    let view = until(&term.handle, &runners, id, is(TaskState::Succeeded)).await;
    assert_eq!(view.attempt_count, 2);
}

#[tokio::test(start_paused = true)]
async fn watching_wakes_on_news_and_outputs_come_from_the_node() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let runners = [FakeRunner::new("n1", 1)];
    let term = lead(&log, clock, 1, &runners).await;
    let id = submit(&term.handle, task(1, "wait")).await;
    let known = term.handle.show(id.to_string()).await.expect("it exists").revision;
    let kind = |error: proto::api::ApiError| error.kind;
    assert_eq!(
        term.handle.output(id.to_string(), 0, 0, 10).await.map_err(kind),
        Err(ApiErrorKind::NotFound),
        "no attempt yet"
    );
    let started = tokio::time::Instant::now();
    let unchanged = term.handle.watch(vec![(id, known)], Duration::from_secs(3)).await.expect("answered");
    assert!(unchanged[0].revision == known && started.elapsed() >= Duration::from_secs(3));

    let mut watch = Box::pin(term.handle.watch(vec![(id, known)], Duration::from_secs(60)));
    assert!(futures::poll!(&mut watch).is_pending());
    assert!(runners[0].beat(&term.handle).await);
    let news = tokio::time::timeout(Duration::from_secs(5), watch).await.expect("woken").expect("answered");
    assert!(news[0].revision > known && news[0].state == TaskState::Running, "{news:?}");
    until(&term.handle, &runners, id, |_| runners[0].state().started.len() == 1).await;
    let chunk = term.handle.output(id.to_string(), 0, 0, 10).await.expect("it runs");
    assert_eq!((chunk.bytes.as_slice(), chunk.complete), (b"hello".as_slice(), true));

    // A watcher that waits only for the final state receives no earlier response.
    let mut end = Box::pin(term.handle.watch(vec![(id, u64::MAX)], Duration::from_secs(60)));
    assert!(futures::poll!(&mut end).is_pending());
    assert_eq!(term.handle.cancel(id.to_string()).await.map(|view| view.state), Ok(TaskState::Cancelling));
    assert_eq!(end.await.map(|views| views[0].state), Ok(TaskState::Cancelled));
    let unknown = term.handle.watch(vec![(TaskId::from_u128(9), 0)], Duration::ZERO).await.map_err(kind);
    assert_eq!(unknown, Err(ApiErrorKind::NotFound));
}
