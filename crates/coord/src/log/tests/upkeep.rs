//! Compaction, the budget and bodies.

use super::*;
use crate::log::{AppendError, BodyError};

#[tokio::test(start_paused = true)]
async fn garbage_is_cleaned_and_the_bytes_stay_bounded() {
    let service = MemoryService::new();
    let (_, log, _) = term(&service).await;
    let handle = log.handle();
    // Ten unchanging keys, and one that changes constantly.
    for key in 0..10 {
        handle.append(put(key, 1, &"stays".repeat(40))).unwrap().await.unwrap();
    }
    for revision in 1..2000 {
        handle.append(put(99, revision, &"x".repeat(200))).unwrap().await.unwrap();
        let stats = handle.stats();
        let stored: usize = service.segments().iter().map(|(_, bytes)| bytes).sum();
        assert_eq!(stats.bytes, stored as u64);
        assert!(stats.bytes <= 2 * stats.live_bytes + options().budget_bytes / 8 + 2048, "{stats:?}");
    }
    handle.append(gone(99, 2000)).unwrap().await.unwrap();
    log.stop(Duration::from_secs(1)).await.unwrap();
    let (_, _log, live) = term(&service).await;
    assert_eq!(states(&live), (0..10).map(|key| (key, 1)).collect::<Vec<_>>());
}

#[tokio::test(start_paused = true)]
async fn compression_changes_only_the_stored_size() {
    let mut results = Vec::new();
    for compresses in [false, true] {
        let service = MemoryService::new();
        let (_, log, _) = term(&service).await;
        if compresses {
            log.handle().enable_compression();
        }
        for revision in 1..300 {
            let changes = put(u128::from(revision % 10), revision, &"x".repeat(600));
            log.handle().append(changes).unwrap().await.unwrap();
        }
        settle().await;
        let written = log.handle().stats();
        let stored: usize = service.segments().iter().map(|(_, bytes)| bytes).sum();
        assert_eq!((stored as u64) < written.bytes / 2, compresses);
        drop(log);
        let (_, log, live) = term(&service).await;
        results.push((written, log.handle().stats(), live));
    }
    assert_eq!(results[0], results[1]);
}

#[tokio::test(start_paused = true)]
async fn many_small_segments_are_merged() {
    let service = MemoryService::new();
    let options = LogOptions { budget_bytes: 64 << 20, segment_bytes_max: 16 * 1024, ..options() };
    let (_, log, _) = term_with(&service, options).await;
    for key in 0..3000 {
        log.handle().append(put(key, 1, "small")).unwrap().await.unwrap();
    }
    let stats = log.handle().stats();
    assert!(stats.segments <= 1024 + stats.live_bytes / 2048 + 4, "{stats:?}");
    drop(log);
    let (_, _log, live) = term(&service).await;
    assert_eq!(live.len(), 3000);
}

#[tokio::test(start_paused = true)]
async fn a_lightly_loaded_log_is_compacted_without_large_segments() {
    let service = MemoryService::new();
    let (_, log, _) = term_with(&service, LogOptions::default()).await;
    let handle = log.handle();
    // Full segments of live records, which have to be moved before any later segment can be deleted.
    let record = "x".repeat(300);
    let commits: Vec<_> = (1..=1_000).map(|key| handle.append(put(key, 1, &record)).unwrap()).collect();
    futures::future::try_join_all(commits).await.unwrap();
    let oldest = || service.segments().remove(0).0;
    let (mut deletions, mut before) = (0, oldest());
    for revision in 1..=1_250 {
        handle.append(put(0, revision, &record)).unwrap().await.unwrap();
        // Nothing is deleted below about 1,190 segments.
        if revision > 1_150 {
            let now = oldest();
            deletions += usize::from(std::mem::replace(&mut before, now) != before);
        }
    }
    assert!(
        (1..=4).contains(&deletions),
        "readers need pauses between deletions, but there were {deletions}"
    );
    let largest = service.segments().iter().map(|(_, bytes)| *bytes).max();
    assert!(largest < Some(9 * 1024), "{largest:?}");
    drop(log);
    let (_, _log, live) = term_with(&service, LogOptions::default()).await;
    assert_eq!(live.len(), 1_001);
}

#[tokio::test(start_paused = true)]
async fn an_idle_log_writes_nothing() {
    let service = MemoryService::new();
    let (_, log, _) = term(&service).await;
    for revision in 1..500 {
        log.handle().append(put(1, revision, &"x".repeat(300))).unwrap().await.unwrap();
    }
    settle().await;
    let before = service.segments();
    tokio::time::sleep(Duration::from_secs(3600)).await;
    assert_eq!(service.segments(), before);
}

#[tokio::test(start_paused = true)]
async fn at_the_budget_only_what_is_urgent_is_taken() {
    let service = MemoryService::new();
    let (_, log, _) = term(&service).await;
    let handle = log.handle();
    let body = "x".repeat(500);
    let mut key = 0;
    let refusal = loop {
        match handle.append(put(key, 1, &body)) {
            Ok(commit) => commit.await.unwrap(),
            Err(refusal) => break refusal,
        }
        key += 1;
    };
    assert!(matches!(refusal, AppendError::Full { .. }), "{refusal:?}");
    assert!(handle.stats().alarm());
    assert!(handle.stats().live_bytes > options().budget_bytes / 10 * 8, "garbage was not what filled it");
    assert!(matches!(handle.put_body(1, Bytes::from(vec![0; 4096])).await, Err(BodyError::Full { .. })));
    // Outcomes are still accepted, and free space.
    for done in 0..key {
        handle.append(gone(done, 2)).unwrap().await.unwrap();
    }
    settle().await;
    assert!(!handle.stats().alarm(), "{:?}", handle.stats());
    handle.append(put(key, 1, &body)).unwrap().await.unwrap();
}

/// Regardless of what the rejected segments contain, the smaller ones preserve every append, compaction and deletion.
#[tokio::test(start_paused = true)]
async fn segments_that_are_too_large_are_written_as_smaller_ones() {
    let options = || LogOptions { segment_bytes_max: 16 * 1024, budget_bytes: 512 * 1024, ..options() };
    for request_bytes_max in [5_000, 7_000, 12_000] {
        let service = MemoryService::new();
        let (_, log, _) = term_with(&service, options()).await;
        let handle = log.handle();
        let mut model = std::collections::BTreeMap::new();
        let mut commits = Vec::new();
        for revision in 1..=3_000_u64 {
            if revision == 1_500 {
                service.limit_requests(request_bytes_max);
            }
            let (key, body) =
                (u128::from(revision * revision % 97), "x".repeat((revision * 37 % 900) as usize));
            let changes = match revision % 7 {
                0 => gone(key, revision),
                1 => [put(key, revision, &body), put(1_000 + key, revision, &body)].concat(),
                _ => put(key, revision, &body),
            };
            for change in &changes {
                match change.body {
                    Some(_) => drop(model.insert(change.key, revision)),
                    None => drop(model.remove(&change.key)),
                }
            }
            commits.push(handle.append(changes).unwrap());
            if revision % 40 == 0 {
                for commit in commits.drain(..) {
                    commit.await.unwrap();
                }
            }
        }
        assert_eq!(handle.stats().limit, None);
        log.stop(Duration::from_secs(60)).await.unwrap();
        let last = service.segments().last().unwrap().1;
        assert!(last <= request_bytes_max, "{last}");
        let (_, _log, live) = term_with(&service, options()).await;
        assert_eq!(states(&live), model.into_iter().collect::<Vec<_>>(), "at {request_bytes_max} bytes");
    }
}

#[tokio::test(start_paused = true)]
async fn urgent_changes_commit_at_any_fill_level_and_garbage_stays_bounded() {
    let options = LogOptions { segment_bytes_max: 4_096, budget_bytes: 512 << 10, ..options() };
    let urgent =
        |key, revision| vec![Change { key, revision, body: Some(Bytes::from(vec![7; 1_000])), urgent: true }];
    for keys in [540, 1_500] {
        let service = MemoryService::new();
        let (_, log, _) = term_with(&service, options.clone()).await;
        let handle = log.handle();
        for key in 0..keys {
            handle.append(urgent(key, 1)).unwrap().await.unwrap();
        }
        // Only the newest records change, and the queue is never empty.
        let mut commits = std::collections::VecDeque::new();
        for revision in 2..1_000 {
            let changes = (1..=3).flat_map(|back| urgent(keys - back, revision));
            commits.push_back(handle.append(changes.collect()).unwrap());
            if commits.len() > 12 {
                commits.pop_front().unwrap().await.unwrap();
            }
            let stats = handle.stats();
            assert!(stats.bytes < stats.live_bytes / 100 * 130, "{stats:?}");
        }
        settle().await;
        assert_eq!(handle.room(), 0);
        handle.append(Vec::new()).unwrap().await.unwrap();
        for key in 400..keys {
            handle.append(gone(key, 1_000)).unwrap().await.unwrap();
        }
        assert_eq!(handle.room(), options.budget_bytes - handle.stats().live_bytes);
    }
}

#[tokio::test(start_paused = true)]
async fn what_does_not_fit_is_refused() {
    let service = MemoryService::new();
    let (session, log, _) = term(&service).await;
    session.automatic(false);
    let handle = log.handle();
    assert!(matches!(handle.append(put(1, 1, &"x".repeat(1000))), Err(AppendError::TooLarge { .. })));
    let refusal = (0..1000).find_map(|key| {
        handle.append(gone(key, 1)).and_then(|_| handle.append(put(key, 2, &"x".repeat(900)))).err()
    });
    assert!(matches!(refusal, Some(AppendError::QueueFull { .. } | AppendError::Full { .. })), "{refusal:?}");
}

#[tokio::test(start_paused = true)]
async fn bodies_are_written_once_and_collected() {
    let service = MemoryService::new();
    let (session, log, _) = term_with(&service, LogOptions { budget_bytes: 1 << 20, ..options() }).await;
    let handle = log.handle();
    let data = Bytes::from((0..200_000u32).map(|n| n as u8).collect::<Vec<u8>>());
    let before = handle.stats().bytes;
    let kept = handle.put_body(1, data.clone()).await.unwrap();
    let orphan = handle.put_body(1, data.clone()).await.unwrap();
    assert_ne!(kept, orphan, "a name is never used twice");
    assert_eq!(handle.stats().bytes - before, 400_000);
    assert_eq!(handle.get_body(&kept).await.unwrap(), data);
    assert_eq!(
        handle.collect_bodies(&[]).await.unwrap(),
        0,
        "this term's own are being referred to just now"
    );

    // The response is lost, once with the part written and once without.
    session.automatic(false);
    for applied in [0, 1] {
        let putting = handle.put_body(2, Bytes::from_static(b"tiny"));
        tokio::pin!(putting);
        assert!(futures::FutureExt::now_or_never(&mut putting).is_none());
        settle().await;
        assert_eq!(session.pending(), 1);
        session.cut(applied, 1 - applied, false);
        session.reconnect();
        session.automatic(true);
        let body = putting.await.unwrap();
        assert_eq!(handle.get_body(&body).await.unwrap(), "tiny");
        handle.delete_body(&body).await.unwrap();
        handle.delete_body(&body).await.unwrap();
        assert!(matches!(handle.get_body(&body).await, Err(BodyError::Missing(_))));
        session.automatic(false);
    }
    session.automatic(true);
    assert_eq!(handle.stats().bytes - before, 400_000);

    let (_, next, _) = term(&service).await;
    assert!(next.handle().stats().bytes >= 400_000, "bodies count from the start");
    assert_eq!(next.handle().collect_bodies(std::slice::from_ref(&kept)).await.unwrap(), 1);
    assert_eq!(next.handle().get_body(&kept).await.unwrap(), data);
    assert!(
        matches!(handle.delete_body(&kept).await, Err(BodyError::Deposed)),
        "the old term deletes nothing"
    );
    assert_eq!(next.handle().get_body(&kept).await.unwrap(), data);
}
