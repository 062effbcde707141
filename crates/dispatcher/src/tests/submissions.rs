//! The validation, idempotency and limits of submissions.

use super::*;

#[tokio::test(start_paused = true)]
async fn submissions_are_idempotent_bounded_and_may_be_large() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let runners = [FakeRunner::new("n1", 1)];
    let term = lead(&log, clock, 1, &runners).await;
    let handle = &term.handle;
    let mut keyed = task(1, "wait");
    keyed.spec.idempotency_key = Some("k".to_owned());
    let first = submit(handle, keyed.clone()).await;
    let existing = Submitted::Existing { id: first, state: TaskState::Queued };
    assert_eq!(handle.submit(vec![keyed.clone()]).await, Ok(vec![existing.clone()]));
    keyed.id = TaskId::from_u128(2 << 96);
    assert_eq!(handle.submit(vec![keyed]).await, Ok(vec![existing]));

    let refusals = |answer: Result<Vec<Submitted>, _>| -> Vec<Option<ApiErrorKind>> {
        let answers = answer.expect("answered").into_iter();
        answers.map(|one| if let Submitted::Refused(error) = one { Some(error.kind) } else { None }).collect()
    };
    let mut bad = task(3, "no such kind!");
    assert_eq!(refusals(handle.submit(vec![bad.clone()]).await), [Some(ApiErrorKind::Invalid)]);
    bad.spec = TaskSpec::new("wait", vec![0; proto::PAYLOAD_BYTES_MAX + 1]);
    assert_eq!(refusals(handle.submit(vec![bad]).await), [Some(ApiErrorKind::Invalid)]);
    log.state().room = 1_500;
    let two = handle.submit(vec![task(4, "wait"), task(5, "wait")]).await;
    assert_eq!(refusals(two), [None, Some(ApiErrorKind::Full)]);
    log.state().room = 2_500;
    let calls = (40..50).map(|id| handle.submit(vec![task(id, "wait")]));
    let together = futures::future::join_all(calls).await;
    let accepted =
        together.into_iter().filter(|answer| matches!(answer.as_deref(), Ok([Submitted::Accepted { .. }])));
    assert_eq!(accepted.count(), 2, "calls of one turn share the room");
    log.state().room = 1 << 30;

    let mut large = task(6, "wait");
    large.spec.payload = vec![7; 100_000];
    large.spec.priority = 9;
    let id = submit(handle, large).await;
    assert_eq!(log.state().bodies.len(), 1);
    let shown = until(handle, &runners, id, |_| {
        runners[0].state().running.values().any(|spec| spec.payload.len() == 100_000)
    })
    .await;
    assert_eq!(shown.spec.payload.len(), 100_000);
    let attempt = runners[0].state().started[0];
    runners[0].end(attempt, AttemptEnd::Exited { code: 0 });
    until(handle, &runners, id, is(TaskState::Succeeded)).await;
    assert!(log.state().bodies.is_empty(), "nobody needs it any more");

    let many = (100..200).map(|id| task(id, "wait")).collect();
    let refused = refusals(handle.submit(many).await).into_iter().flatten().count();
    assert!((40..=60).contains(&refused), "{refused}");
    let page = handle
        .list(ListFilter { state: Some(TaskState::Queued), limit: Some(1), ..ListFilter::default() })
        .await
        .expect("listed");
    assert!(page.tasks.len() == 1 && page.total > Some(40), "{:?}", page.total);
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_submissions_is_bounded_and_holds_up_no_heartbeat() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let runners = [FakeRunner::new("n1", 1)];
    let term = lead(&log, clock, 1, &runners).await;
    log.state().busy = true;
    let started = tokio::time::Instant::now();
    // At either size a call counts as 2 MB. A task with such a payload is rejected, and never reaches the log.
    let (tasks, payload_bytes) = sized((100, 2_000_000), (4_000, 0));
    let calls = (0..200_u64).map(|call| {
        let mut batch: Vec<_> = (0..tasks).map(|n| task(1 + call * tasks + n, "noop")).collect();
        batch[0].spec.payload = vec![0; payload_bytes];
        term.handle.submit(batch)
    });
    let mut flood = Box::pin(futures::future::join_all(calls));
    assert!(futures::poll!(&mut flood).is_pending());
    tokio::time::sleep(Duration::from_secs(1)).await;
    for _ in 0..3 {
        let beat = tokio::time::timeout(Duration::from_secs(1), runners[0].beat(&term.handle)).await;
        assert_eq!(beat, Ok(true), "a heartbeat waits behind submissions");
    }
    let answers = flood.await;
    assert!(started.elapsed() <= Duration::from_secs(11), "{:?}", started.elapsed());
    let full =
        answers.iter().filter(|answer| matches!(answer, Err(error) if error.kind == ApiErrorKind::Full));
    assert!(full.count() > 100, "what waits is bounded");
}

#[tokio::test(start_paused = true)]
async fn a_kind_that_nobody_runs_is_refused_once_every_member_is_known() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let runners = [FakeRunner::new("n1", 2), FakeRunner::new("n2", 2)];
    let term = lead(&log, clock, 1, &runners).await;
    let handle = &term.handle;
    assert!(runners[0].beat(handle).await);
    submit(handle, task(1, "mine")).await;

    assert!(runners[1].beat(handle).await);
    let answer = handle.submit(vec![task(2, "mine"), task(3, "noop")]).await.expect("an answer");
    let Submitted::Refused(error) = &answer[0] else { panic!("{answer:?}") };
    assert_eq!(error.kind, ApiErrorKind::Invalid);
    assert!(error.message.contains("noop, wait"), "{error}");
    assert!(matches!(answer[1], Submitted::Accepted { .. }), "{answer:?}");
}
