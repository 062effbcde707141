//! Transactions with several segments.

use super::*;

/// Opens a log whose full segments compress to about a tenth.
async fn compressing(service: &MemoryService) -> (Session, TaskLog) {
    let options = LogOptions {
        segment_bytes_max: 16 << 10,
        queue_bytes_max: 1 << 20,
        budget_bytes: 64 << 20,
        ..options()
    };
    let (session, log, _) = term_with(service, options).await;
    log.handle().enable_compression();
    service.take_requests();
    (session, log)
}

/// Appends records that each fill a segment, and keep `stored` bytes after compression.
fn burst(log: &TaskLog, keys: std::ops::Range<u128>, stored: usize) -> Vec<Commit> {
    let append = |key: u128| {
        let mut state = key as u64 + 1;
        let noise = std::iter::repeat_with(move || {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 56) as u8
        });
        let body: Bytes = noise.take(stored).chain(std::iter::repeat(0)).take(15_000).collect();
        log.handle().append(vec![Change { key, revision: 1, body: Some(body), urgent: false }]).unwrap()
    };
    keys.map(append).collect()
}

async fn confirm(commits: Vec<Commit>) {
    for commit in commits {
        commit.await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn segments_share_a_transaction_up_to_the_size_of_one() {
    for (stored, transactions) in [(100, 3), (4_000, 8), (15_000, 24)] {
        let service = MemoryService::new();
        let (_session, log) = compressing(&service).await;
        service.limit_requests((16 << 10) + 256);
        confirm(burst(&log, 0..24, stored)).await;
        assert_eq!(service.take_requests().transactions, transactions, "{stored} bytes each");
        assert_eq!(term(&service).await.2.len(), 24);
    }
}

#[tokio::test(start_paused = true)]
async fn a_segment_that_is_larger_than_expected_begins_the_next_transaction() {
    let service = MemoryService::new();
    let (session, log) = compressing(&service).await;
    service.limit_requests((16 << 10) + 256);
    session.automatic(false);
    let commits = [burst(&log, 0..2, 1_000), burst(&log, 2..3, 15_000)];
    settle().await;
    assert_eq!(session.pending(), 2);
    session.automatic(true);
    confirm(commits.into_iter().flatten().collect()).await;
    assert_eq!(service.take_requests().transactions, 2);
}

#[tokio::test(start_paused = true)]
async fn an_interrupted_transaction_is_written_once() {
    for (applied, is_late) in [(1, false), (0, false), (0, true)] {
        let service = MemoryService::new();
        let (session, log) = compressing(&service).await;
        session.automatic(false);
        let commits = burst(&log, 0..4, 100);
        settle().await;
        assert_eq!(session.pending(), 1);
        session.cut(applied, 1 - applied, is_late);
        session.reconnect();
        settle().await;
        session.arrive();
        session.automatic(true);
        confirm(commits).await;
        assert_eq!(service.segments().len(), 5);
        assert_eq!(term(&service).await.2.len(), 4);
    }
}

#[tokio::test(start_paused = true)]
async fn the_fence_rejects_every_segment_of_a_transaction() {
    let service = MemoryService::new();
    let (_session, log) = compressing(&service).await;
    service.elect();
    for commit in burst(&log, 0..4, 100) {
        assert_eq!(commit.await, Err(CommitError::Deposed));
    }
    assert_eq!(service.segments().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_service_that_accepts_only_single_segments_breaks_few_connections() {
    let service = MemoryService::new();
    let (_session, log) = compressing(&service).await;
    service.limit_requests(1_500);
    for first in (0..2_000).step_by(8) {
        confirm(burst(&log, first..first + 8, 100)).await;
    }
    // Each broken connection causes one lookup.
    assert_eq!(service.take_requests().syncs, 2);
}
