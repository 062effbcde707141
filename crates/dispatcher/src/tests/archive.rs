//! Batches for the archive.

use super::*;

fn with_archive(config: &mut Config) {
    config.levels = watch::channel(Arc::new(Levels { cluster: 3, members: Vec::new() })).1;
    config.archive_backlog_bytes = Some(1 << 20);
    config.retention.age = Duration::ZERO;
}

#[tokio::test(start_paused = true)]
async fn a_batch_is_committed_before_it_is_returned_and_repeated_until_it_is_confirmed() {
    let (log, clock) = (MemoryLog::new(), TokioClock::start());
    let runners = [FakeRunner::new("n1", 2)];
    let term = lead_with(&log, clock, 1, &runners, with_archive).await;
    let mut large = task(1, "resize");
    large.spec.payload = format!("{:?}", "x".repeat(200)).into_bytes();
    let id = submit(&term.handle, large.clone()).await;
    assert_eq!(term.handle.archive_batch().await, Ok(None));
    term.handle.cancel(id.to_string()).await.expect("cancelled");

    log.hold(true);
    let mut call = Box::pin(term.handle.archive_batch());
    assert!(tokio::time::timeout(Duration::from_secs(5), &mut call).await.is_err());
    log.hold(false);
    let first = call.await.expect("leads").expect("one task");
    let [finished] = &first.tasks[..] else { panic!("{first:?}") };
    assert_eq!((first.is_repeated, &finished.task.spec.payload), (false, &large.spec.payload));
    assert!(finished.failure.is_some());
    drop(term);

    let term = lead_with(&log, clock, 2, &runners, with_archive).await;
    // A new leader retains all tasks for 30 s.
    tokio::time::sleep(Duration::from_secs(40)).await;
    let second = term.handle.archive_batch().await.expect("leads").expect("unconfirmed");
    assert_eq!((second.id, second.is_repeated, &second.tasks), (first.id, true, &first.tasks));
    term.handle.batch_archived(first.id, Vec::new()).await.expect("leads");
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(term.handle.retained(vec![id]).await, Ok(vec![false]));
    assert_eq!(term.handle.archive_batch().await, Ok(None));
}

#[tokio::test(start_paused = true)]
async fn an_unreadable_payload_is_not_reported_as_a_leader_change() {
    let (log, runners) = (MemoryLog::new(), [FakeRunner::new("n1", 2)]);
    let term = lead_with(&log, TokioClock::start(), 1, &runners, with_archive).await;
    let mut large = task(1, "resize");
    large.spec.payload = format!("{:?}", "x".repeat(200)).into_bytes();
    let id = submit(&term.handle, large.clone()).await;
    term.handle.cancel(id.to_string()).await.expect("cancelled");

    log.state().stalls_reads = true;
    let error = term.handle.archive_batch().await.expect_err("the read times out");
    assert_eq!(error.kind, ApiErrorKind::Unknown);
    assert!(error.message.contains(&format!("task {id}: the read timed out")), "{error}");

    log.state().stalls_reads = false;
    let batch = term.handle.archive_batch().await.expect("leads").expect("one task");
    assert_eq!(batch.tasks[0].task.spec.payload, large.spec.payload);
}

#[tokio::test(start_paused = true)]
async fn nothing_is_stored_for_the_archive_below_level_three() {
    let log = MemoryLog::new();
    let enable = |config: &mut Config| config.archive_backlog_bytes = Some(1 << 20);
    let term = lead_with(&log, TokioClock::start(), 1, &[], enable).await;
    let appends = log.state().appends;
    assert_eq!(term.handle.archive_batch().await.map_err(|error| error.kind), Err(ApiErrorKind::Conflict));
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(log.state().appends, appends);
}
