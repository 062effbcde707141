//! The calls for large values, and their order relative to commits.

use proto::bulk::{BulkAction, BulkOrder};
use proto::search::Conditions;
use proto::value::{Inventory, Reference, StoredValue, UploadStep};
use task_engine::testing::values::{begin, reference, task_with};

use super::*;
use crate::ValueLimits;

async fn leader(log: &MemoryLog, level: u32) -> Term {
    lead_with(log, TokioClock::start(), 1, &[], |config| {
        config.levels = watch::channel(Arc::new(Levels { cluster: level, members: Vec::new() })).1;
        config.values = Some(ValueLimits { bytes_max: 1 << 30, retention_age: Duration::ZERO });
        config.retention.age = Duration::from_secs(5);
    })
    .await
}

async fn submit_value(handle: &Handle, number: u64) -> (TaskId, Reference) {
    let reference = reference(handle.upload_value(begin(9)).await.unwrap());
    handle.upload_value(UploadStep::Finish(reference.clone())).await.unwrap();
    (submit(handle, Submission { spec: task_with(&reference), ..task(number, "") }).await, reference)
}

#[tokio::test(start_paused = true)]
async fn a_sweep_waits_for_the_commit_of_the_purge() {
    let log = MemoryLog::new();
    let term = leader(&log, 7).await;
    let (id, reference) = submit_value(&term.handle, 1).await;
    assert!(log.state().bodies.is_empty());
    term.handle.cancel(id.to_string()).await.unwrap();
    log.hold(true);
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert!(term.handle.next_sweep(None).await.is_err());
    log.hold(false);
    let sweep = term.handle.next_sweep(None).await.unwrap();
    assert_eq!(Vec::from_iter(sweep.release.iter().map(|(id, _)| *id)), [reference.id]);
    term.handle.swept(sweep).await.unwrap();
    assert_eq!(term.handle.next_sweep(None).await, Ok(Default::default()));
}

#[tokio::test(start_paused = true)]
async fn an_inventory_of_several_slices_finds_the_missing_values() {
    let term = leader(&MemoryLog::new(), 7).await;
    let handle = &term.handle;
    let ((_, present), (lost, _)) = (submit_value(handle, 1).await, submit_value(handle, 2).await);
    let other = |random| proto::value::ValueId { random, ..present.id };
    let ids = (0..5_000).map(other).chain([present.id]);
    let values = ids.map(|id| StoredValue { id, bytes: 9, released_ms: None }).collect();
    let serial = handle.begin_inventory().await.unwrap();
    handle.finish_inventory(Inventory { serial, owned: vec![present.id.cluster], values }).await.unwrap();
    let page = handle.missing_values(None).await.unwrap();
    assert_eq!((page.checked, page.tasks.len(), page.tasks[0].task, page.next), (2, 1, lost, None));
    assert_eq!(handle.values_status().await.unwrap().unwrap().count, 5_002);
}

#[tokio::test(start_paused = true)]
async fn uploads_need_the_feature_level_and_the_lease() {
    let term = leader(&MemoryLog::new(), 6).await;
    assert_eq!(term.handle.upload_value(begin(9)).await.unwrap_err().kind, ApiErrorKind::Conflict);
    assert_eq!(term.handle.values_status().await, Ok(None));
    term.lease.0.store(false, Ordering::SeqCst);
    assert_eq!(term.handle.upload_value(begin(9)).await.unwrap_err().kind, ApiErrorKind::NoLeader);
}

#[tokio::test(start_paused = true)]
async fn searches_and_bulk_requests_report_the_tasks_that_they_cannot_examine() {
    let term = leader(&MemoryLog::new(), 7).await;
    let (id, _) = submit_value(&term.handle, 1).await;
    let text = |text: &str| Conditions { text: Some(text.to_owned()), ..Conditions::default() };
    let page = term.handle.search(ListFilter::default(), text("report")).await.unwrap();
    assert_eq!((page.tasks.len(), page.warnings.len()), (1, 0));
    assert!(!format!("{page:?}").contains(proto::value::MARKER) && page.tasks[0].spec.payload.is_empty());

    let page = term.handle.search(ListFilter::default(), text("taskd-value")).await.unwrap();
    assert!(page.tasks.is_empty() && page.warnings[0].contains(&format!("1 task not examined ({id})")));
    let filter = ListFilter::default();
    let order = BulkOrder { action: BulkAction::Cancel, filter, expect: None, owner: None, as_of_ms: None };
    let done = term.handle.bulk_search(order, text("invoice"), false).await.unwrap();
    assert_eq!((done.matched, done.warnings), (0, page.warnings));
}
