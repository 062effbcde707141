//! Live output under the driver.

use proto::AttemptId;
use proto::output::{
    Channel, EventKind, OutputAccess, OutputRequest, Piece, StreamPage, StreamPosition, StreamRequest,
};
use tokio::time::{Instant, sleep};

use super::batching::{NAME, session, sync_with, worker_task};
use super::*;
use crate::LiveOutput;

const SECOND: Duration = Duration::from_secs(1);

async fn lead_at_level_seven(log: &MemoryLog, epoch: u64, output: &LiveOutput, archives: bool) -> Term {
    let term = lead_with(log, TokioClock::start(), epoch, &[], |config| {
        config.levels = watch::channel(Arc::new(Levels { cluster: 7, members: Vec::new() })).1;
        config.output = output.clone();
        config.archive_backlog_bytes = archives.then_some(1 << 20);
    });
    term.await
}

/// Starts a leader whose worker runs a task.
async fn running(log: &MemoryLog, output: &LiveOutput, archives: bool) -> (Term, AttemptId) {
    let term = lead_at_level_seven(log, 1, output, archives).await;
    submit(&term.handle, worker_task(1)).await;
    let attempt = sync_with(&term.handle, 1, None, None).await.starts[0].attempt;
    (term, attempt)
}

async fn write(
    handle: &Handle,
    attempt: AttemptId,
    channel: Channel,
    offset: u64,
    text: &str,
) -> Option<u64> {
    let piece = Piece { attempt, channel, offset, text: text.to_owned(), oldest: false };
    let request = OutputRequest { name: NAME.to_owned(), pieces: vec![piece] };
    handle.write_output(session(), request).await.expect("accepted").next[0]
}

fn request(id: TaskId, after: Option<&StreamPage>) -> StreamRequest {
    let after = after.and_then(|page| page.events.last()).map(|event| event.cursor.clone());
    StreamRequest { readers: vec![StreamPosition { id, after }], wait_ms: 25_000 }
}

/// Returns the next page of a task, with the time for which the call has waited.
async fn read(handle: &Handle, id: TaskId, after: Option<&StreamPage>) -> (StreamPage, Duration) {
    let began = Instant::now();
    let response = handle.read_streams(request(id, after), OutputAccess::all()).await;
    (response.expect("accepted").pages.pop().unwrap_or_default(), began.elapsed())
}

fn kinds(page: &StreamPage) -> Vec<EventKind> {
    page.events.iter().map(|event| event.kind).collect()
}

#[tokio::test(start_paused = true)]
async fn text_flows_without_commits_and_the_end_waits_for_its_commit() {
    let log = MemoryLog::new();
    let (Term { handle, dispatcher: _dispatcher, .. }, attempt) =
        running(&log, &LiveOutput::default(), false).await;
    let first_write = async {
        sleep(SECOND).await;
        write(&handle, attempt, Channel::Stream, 0, "a").await
    };
    let ((page, waited), next) = tokio::join!(read(&handle, attempt.task, None), first_write);
    assert_eq!((kinds(&page), waited, next), (vec![EventKind::Attempt, EventKind::Text], SECOND, Some(1)));
    log.hold(true);
    let end = sync_with(&handle, 1, Some(attempt), proto::output::sizes(0, 3));
    let reads = async {
        sleep(SECOND).await;
        assert_eq!(write(&handle, attempt, Channel::Stream, 1, "bc").await, Some(3));
        let (page, waited) = read(&handle, attempt.task, Some(&page)).await;
        assert_eq!((kinds(&page), waited), (vec![EventKind::Text], Duration::ZERO));
        read(&handle, attempt.task, Some(&page)).await
    };
    let commit = async {
        sleep(3 * SECOND).await;
        log.hold(false);
    };
    let (_, (page, waited), ()) = tokio::join!(end, reads, commit);
    assert_eq!((kinds(&page), waited), (vec![EventKind::End], 2 * SECOND));
}

#[tokio::test(start_paused = true)]
async fn a_poll_wakes_when_awaited_text_becomes_a_gap() {
    let (term, attempt) = running(&MemoryLog::new(), &LiveOutput::default(), false).await;
    sleep(20 * SECOND).await;
    sync_with(&term.handle, 1, Some(attempt), proto::output::sizes(3, 3)).await;
    let (page, waited) = read(&term.handle, attempt.task, None).await;
    assert_eq!(
        (kinds(&page), waited),
        (vec![EventKind::Attempt, EventKind::Gap, EventKind::End], 5 * SECOND)
    );
    let error = term.handle.output(attempt.task.to_string(), 0, 0, 100).await.expect_err("gone");
    assert!(error.kind == ApiErrorKind::NotFound && error.message.contains("archive.url"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_handover_releases_readers_and_keeps_logs_for_the_archive() {
    let log = MemoryLog::new();
    let output = LiveOutput::default();
    let (Term { dispatcher, handle, .. }, attempt) = running(&log, &output, true).await;
    write(&handle, attempt, Channel::Log, 0, "line\n").await;
    write(&handle, attempt, Channel::Stream, 0, "a").await;
    let chunk = handle.output(attempt.task.to_string(), 0, 0, 100).await.expect("buffered");
    assert_eq!((&chunk.bytes[..], chunk.complete), (&b"line\n"[..], false));
    let (page, _) = read(&handle, attempt.task, None).await;
    let stop = async {
        sleep(SECOND).await;
        assert!(dispatcher.drain().stop(SECOND).await.report().problems.is_empty());
    };
    let (released, ()) =
        tokio::join!(handle.read_streams(request(attempt.task, Some(&page)), OutputAccess::all()), stop);
    assert_eq!(released.expect_err("not leading").kind, ApiErrorKind::NoLeader);
    assert_eq!(output.unarchived(100)[0].bytes, b"line\n");

    let next = lead_at_level_seven(&log, 2, &LiveOutput::default(), true).await;
    assert_eq!(write(&next.handle, attempt, Channel::Stream, 1, "b").await, Some(0));
    assert_eq!(write(&next.handle, attempt, Channel::Stream, 0, "ab").await, Some(2));
    let (page, _) = read(&next.handle, attempt.task, Some(&page)).await;
    assert_eq!((kinds(&page), page.events[0].text.as_str()), (vec![EventKind::Text], "b"));
    next.lease.0.store(false, Ordering::SeqCst);
    let stale = next.handle.read_streams(request(attempt.task, None), OutputAccess::all()).await;
    assert_eq!(stale.expect_err("no lease").kind, ApiErrorKind::NoLeader);
}

#[tokio::test(start_paused = true)]
async fn readers_share_a_bounded_response_and_fail_separately() {
    let (term, attempt) = running(&MemoryLog::new(), &LiveOutput::default(), false).await;
    write(&term.handle, attempt, Channel::Stream, 0, &"x".repeat(200_000)).await;
    let mut readers = vec![StreamPosition { id: attempt.task, after: None }; 256];
    readers[0].after = Some("nonsense".to_owned());
    readers[1].id = TaskId::from_u128(7);
    let response = term.handle.read_streams(StreamRequest { readers, wait_ms: 0 }, OutputAccess::all()).await;
    let pages = response.expect("accepted").pages;
    let errors =
        Vec::from_iter(pages.iter().filter_map(|page| Some((page.reader, page.error.as_ref()?.kind))));
    assert_eq!(errors, [(0, ApiErrorKind::Invalid), (1, ApiErrorKind::NotFound)]);
    let sizes = pages[2..].iter().map(|page| page.events.iter().map(|event| event.text.len()).sum::<usize>());
    let sizes = Vec::from_iter(sizes);
    assert!(sizes.len() == 254 && sizes.iter().all(|size| (3_000..=4_096).contains(size)), "{sizes:?}");
}
