//! The number of requests that bodies cost, and the failures of their shared transactions.

use futures::future::try_join_all;

use super::*;
use crate::log::memory::Requests;
use crate::log::{BodyError, BodyRef, LogHandle};

async fn open(service: &MemoryService) -> (Session, TaskLog) {
    let (session, log, _) = term_with(service, LogOptions::default()).await;
    (session, log)
}

fn data(key: usize, bytes: usize) -> Bytes {
    vec![key as u8; bytes].into()
}

async fn put_all(handle: &LogHandle, count: usize, bytes: usize) -> Vec<BodyRef> {
    try_join_all((0..count).map(|key| handle.put_body(key as u128, data(key, bytes)))).await.unwrap()
}

async fn check_all(handle: &LogHandle, bodies: &[BodyRef]) {
    let read = try_join_all(bodies.iter().map(|body| handle.get_body(body))).await.unwrap();
    assert!(read.iter().enumerate().all(|(key, read)| *read == data(key, bodies[key].bytes() as usize)));
}

async fn delete_all(handle: &LogHandle, bodies: &[BodyRef]) {
    try_join_all(bodies.iter().map(|body| handle.delete_body(body))).await.unwrap();
}

fn stored_parts(service: &MemoryService) -> usize {
    service.with(|nodes| nodes.keys().filter(|path| path.starts_with("/tasks/bodies/")).count())
}

#[tokio::test(start_paused = true)]
async fn the_number_of_transactions_follows_the_bytes() {
    const COUNT: usize = 60;
    for (bytes, parts) in [(100, 1), (4_000, 1), (5_000, 1), (16 << 10, 1), (64 << 10, 1), (256 << 10, 4)] {
        let service = MemoryService::new();
        let (_, log) = open(&service).await;
        service.take_requests();
        let bodies = put_all(&log.handle(), COUNT, bytes).await;
        check_all(&log.handle(), &bodies).await;
        let Requests { transactions, syncs, reads } = service.take_requests();
        // On average, a transaction is at least three quarters full.
        assert!(transactions <= 2 + COUNT * bytes / (48 << 10), "{transactions} for {bytes} bytes");
        assert_eq!((syncs, reads), (0, 0), "the writer has {bytes} bytes in memory");

        let (_, next) = open(&service).await;
        service.take_requests();
        check_all(&next.handle(), &bodies).await;
        assert_eq!(service.take_requests(), Requests { transactions: 0, syncs: 0, reads: COUNT * parts });
        check_all(&next.handle(), &bodies).await;
        assert_eq!(service.take_requests().reads, 0, "a body of {bytes} bytes is read once");
        delete_all(&next.handle(), &bodies).await;
        let transactions = service.take_requests().transactions;
        assert!(transactions <= COUNT * parts / 10, "{transactions} to delete bodies of {bytes} bytes");
        assert_eq!(stored_parts(&service), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_lost_group_is_stored_and_released_exactly_once() {
    for applied in [0, 1] {
        let service = MemoryService::new();
        let (session, log) = open(&service).await;
        let (handle, before) = (log.handle(), log.handle().stats().bytes);
        let interrupt = async || {
            settle().await;
            assert_eq!(session.pending(), 1, "the steps share a transaction");
            session.cut(applied, 1 - applied, false);
            session.reconnect();
            session.automatic(true);
        };
        session.automatic(false);
        let (bodies, ()) = tokio::join!(put_all(&handle, 8, 5_000), interrupt());
        assert_eq!((stored_parts(&service), handle.stats().bytes - before), (8, 40_000));
        session.automatic(false);
        tokio::join!(delete_all(&handle, &bodies[..5]), interrupt());
        assert_eq!((stored_parts(&service), handle.stats().bytes - before), (3, 15_000));
    }
}

#[tokio::test(start_paused = true)]
async fn a_rejected_step_does_not_fail_its_group() {
    let service = MemoryService::new();
    let (_, log) = open(&service).await;
    let (handle, before) = (log.handle(), log.handle().stats().bytes);
    let bodies = put_all(&handle, 4, 5_000).await;
    handle.delete_body(&bodies[1]).await.unwrap();
    delete_all(&handle, &bodies[..3]).await;
    assert_eq!((stored_parts(&service), handle.stats().bytes - before), (1, 5_000));
    assert!(matches!(handle.get_body(&bodies[0]).await, Err(BodyError::Missing(_))));
}

#[tokio::test(start_paused = true)]
async fn groups_shrink_to_the_request_size_that_the_service_accepts() {
    let service = MemoryService::new();
    service.limit_requests(20_000);
    let (_, log) = open(&service).await;
    let mut bodies = Vec::new();
    for _ in 0..3 {
        service.take_requests();
        bodies = put_all(&log.handle(), 24, 5_000).await;
    }
    let Requests { transactions, syncs, .. } = service.take_requests();
    assert!(syncs == 0 && transactions <= 12, "{transactions} transactions, {syncs} syncs");
    let (_, next) = open(&service).await;
    check_all(&next.handle(), &bodies).await;
}
