//! Objects that the storage does not write, read or delete block no others.

use proto::TaskId;
use proto::api::ListFilter;
use proto::archive::TrendQuery;
use proto::audit::AuditFilter;

use super::bucket::{Bucket, unzip};
use super::*;
use crate::query::Queries;

/// Offers the tasks 1 to 8, which finished at 101 to 108.
fn offer(fixture: &Fixture) {
    fixture.fake.offer(NOW_MS, (1..=8_u64).map(|n| finished(n.into(), Failed, 100 + n)).collect(), None);
}

fn store(bucket: &Bucket, id: u64, at_ms: u64) -> String {
    let file =
        Encoder::default().encode(Rows::Tasks(vec![finished(id.into(), Failed, at_ms)]), |_| ()).unwrap();
    let name = task_file(CLUSTER, at_ms, false).to_string();
    bucket.state().objects.insert(name.clone(), file.bytes.to_vec());
    name
}

async fn while_indexing(context: &Context, test: impl Future<Output = ()>) {
    let test = Box::pin(async {
        until("the index is complete", || context.index.is_complete()).await;
        test.await;
    });
    tokio::select! {
        () = context.index.follow() => unreachable!(),
        () = test => {}
    }
}

#[tokio::test]
async fn uploads_work_whether_checksums_are_required_or_unsupported() {
    for (is_required, status) in [(true, 400), (false, 400), (false, 501)] {
        let (bucket, fixture) = Bucket::start();
        bucket.reject(move |head, _| {
            (head.starts_with("PUT") && head.contains("x-amz-checksum-sha256: ") != is_required)
                .then_some(status)
        });
        offer(&fixture);
        tasks::flush(&open(&fixture).await, CLUSTER).await.unwrap();
        assert_eq!(bucket.column("tasks", "finished_ms").len(), 8);
    }
}

#[tokio::test]
async fn the_next_leader_completes_a_split_batch_without_duplicates() {
    let (bucket, fixture) = Bucket::start();
    offer(&fixture);
    bucket.reject(|head, body| match unzip(body).lines().count() {
        5.. => Some(500),
        3..=4 => Some(413),
        _ => head.contains("epoch_30000000001").then_some(507),
    });
    assert!(tasks::flush(&open(&fixture).await, CLUSTER).await.is_err());
    assert_eq!(bucket.column("tasks", "finished_ms"), [101, 102, 103, 104]);

    bucket.reject(|_, _| None);
    fixture.fake.supply().batch.as_mut().unwrap().tasks.remove(0);
    let context = open(&fixture).await;
    tasks::flush(&context, CLUSTER).await.unwrap();
    assert_eq!(bucket.column("tasks", "finished_ms"), Vec::from_iter(101..=108_u64));
    while_indexing(&context, async { assert_eq!(context.status().records, 8) }).await;
}

#[tokio::test]
async fn a_record_is_skipped_only_if_the_storage_accepts_others() {
    for status in [403, 413, 500] {
        let (bucket, fixture) = Bucket::start();
        offer(&fixture);
        fixture.fake.supply().pieces =
            vec![piece(1, 1, b"a", true), piece(2, 103, b"b", true), piece(3, 3, b"c", true)];
        fixture.fake.supply().audit =
            vec![audit_entry(1), super::space::submission(103), super::space::submission(3)];
        let context = open(&fixture).await;
        let (mut output, mut audit) = (OutputUploader::default(), AuditUploader::default());
        // A quota leaves room only for tiny files.
        bucket.reject(|_, body| (body.len() > 30).then_some(403));
        assert!(tasks::flush(&context, CLUSTER).await.is_err());
        assert!(output.drain(&context, CLUSTER).await.is_err());
        assert!(audit.drain(&context, CLUSTER).await.is_err());

        bucket.reject(move |head, body| {
            (!head.contains("/gaps/") && unzip(body).contains(":103,")).then_some(status)
        });
        let streams = futures::future::try_join3(
            Box::pin(tasks::flush(&context, CLUSTER)),
            Box::pin(output.drain(&context, CLUSTER)),
            Box::pin(audit.drain(&context, CLUSTER)),
        );
        streams.await.unwrap();
        assert_eq!(bucket.column("tasks", "finished_ms"), [101, 102, 104, 105, 106, 107, 108]);
        assert_eq!(fixture.fake.supply().rejected, [TaskId::from_u128(3)]);
        assert_eq!(bucket.column("output", "position"), [1, 3]);
        assert_eq!(bucket.column("gaps", "outputs"), [0, 1]);
        assert_eq!(fixture.fake.supply().confirmed_output.len(), 3);
        assert_eq!(bucket.column("audit", "at_ms"), [1, 3]);
        assert_eq!(bucket.column("n1.bulk", "at_ms"), [3], "the parts of a bulk file are bulk files");
        let test = Box::pin(async {
            assert!(context.status().gaps.iter().any(|gap| (gap.audit_entries, gap.from_ms) == (1, 103)));
            for (since_ms, missing) in [(103, 1), (104, 0)] {
                let filter = AuditFilter { since_ms: Some(since_ms), ..AuditFilter::default() };
                let page = Queries::new(context.index.clone()).audit(filter).await.unwrap();
                assert_eq!(page.missing.len(), missing);
            }
        });
        while_indexing(&context, test).await;
    }
}

#[tokio::test]
async fn no_record_is_skipped_for_a_fault_that_is_not_its_own() {
    let (bucket, fixture) = Bucket::start();
    fixture.fake.offer(NOW_MS, vec![finished(1, Failed, 101)], None);
    let context = open(&fixture).await;
    for (part, status) in [("PUT", 500), ("if-none-match", 500), ("if-none-match", 400)] {
        bucket.reject(move |head, _| head.contains(part).then_some(status));
        assert!(tasks::flush(&context, CLUSTER).await.is_err(), "{part} {status}");
    }
    let mut probes = 0;
    bucket.reject(move |head, body| {
        probes += u32::from(head.starts_with("PUT") && head.contains("/probe "));
        (probes < 3 && !unzip(body).is_empty()).then_some(500)
    });
    tasks::flush(&context, CLUSTER).await.unwrap();
    assert_eq!(bucket.column("tasks", "finished_ms"), [101]);
}

#[tokio::test]
async fn a_batch_that_is_stored_both_in_parts_and_whole_counts_once() {
    let (bucket, fixture) = Bucket::start();
    let all: Vec<_> = (1..=8_u64).map(|n| finished(n.into(), Failed, NOW_MS - n)).collect();
    let gap = proto::archive::gap(1, 0, NOW_MS - 9..=NOW_MS - 9);
    fixture.fake.offer(NOW_MS, all.clone(), Some(gap));
    bucket.reject(|head, _| (head.starts_with("PUT") && head.contains("epoch_1.")).then_some(413));
    tasks::flush(&open(&fixture).await, CLUSTER).await.unwrap();
    // Release 0.3 repeats the batch like this.
    for rows in [Rows::Tasks(all), Rows::Gaps(vec![gap])] {
        let name = FileName { stream: rows.stream(), ..task_file(CLUSTER, NOW_MS, false) };
        let file = Encoder::default().encode(rows, |_| ()).unwrap();
        bucket.state().objects.insert(name.to_string(), file.bytes.to_vec());
    }
    assert_eq!((bucket.column("tasks", "finished_ms").len(), bucket.column("gaps", "tasks").len()), (16, 2));
    let context = open(&fixture).await;
    let queries = Queries::new(context.index.clone());
    let test = Box::pin(async {
        until("the duplicates are resolved", || !context.index.has_unresolved()).await;
        let query =
            TrendQuery { since_ms: Some(NOW_MS - 9), until_ms: Some(NOW_MS), ..TrendQuery::default() };
        assert_eq!(queries.trends(query).await.unwrap().series[0].total.failed, 8);
        let page = queries.list(ListFilter::default()).await.unwrap();
        assert_eq!((page.tasks.len(), context.status().gaps), (8, vec![gap]));
        assert!(page.warnings.concat().contains("never archived"));
    });
    while_indexing(&context, test).await;
}

#[tokio::test]
async fn an_unreadable_file_blocks_no_others_and_its_tasks_are_not_absent() {
    for was_indexed in [false, true] {
        let (bucket, fixture) = Bucket::start();
        let [_, name, _] = [1, 2, 3].map(|id| store(&bucket, id, NOW_MS - 9 + id));
        let deny = || {
            let name = name.clone();
            bucket.reject(move |head, _| head.contains(&name).then_some(403));
        };
        if !was_indexed {
            deny();
        }
        let context = open(&fixture).await;
        let (queries, id) = (Queries::new(context.index.clone()), TaskId::from_u128);
        let test = Box::pin(async {
            deny();
            let page = queries.list(ListFilter::default()).await.unwrap();
            assert!(page.tasks.len() == 2 && page.warnings.concat().contains("unreadable"), "{page:?}");
            let later = ListFilter { ended_since_ms: Some(NOW_MS + DAY_MS), ..ListFilter::default() };
            assert!(queries.list(later).await.unwrap().warnings.is_empty());
            assert!(queries.find(id(1).to_string()).await.unwrap().is_some());
            assert_eq!(queries.find(id(2).to_string()).await.unwrap_err().kind, ApiErrorKind::Unknown);
            assert!(queries.find_all(vec![id(1)]).await.is_err(), "the file may contain its retry");
            assert!(queries.find_all(vec![id(3)]).await.is_ok());
            assert!(context.status().error.unwrap().contains(&name));

            bucket.reject(|_, _| None);
            until("the file is read again", || context.status().error.is_none()).await;
            assert!(queries.find(id(2).to_string()).await.unwrap().is_some());
            assert!(context.status().corrupt_files.is_empty());
            assert!(queries.list(ListFilter::default()).await.unwrap().warnings.is_empty());
        });
        while_indexing(&context, test).await;
    }
}

#[tokio::test]
async fn files_that_cannot_be_deleted_protect_no_others() {
    let (bucket, fixture) = Bucket::start();
    let names: Vec<_> = (0..20).map(|id| store(&bucket, id, NOW_MS - 31 * DAY_MS + id)).collect();
    bucket.reject(move |head, _| (head.starts_with("DELETE") && !head.contains(&names[19])).then_some(403));
    let (context, mut cleaner) = (open(&fixture).await, Cleaner::default());
    let test = Box::pin(async {
        for _ in 0..4 {
            assert!(cleaner.pass(&context, &context.current_lineage().unwrap()).await.is_err());
        }
        assert_eq!(bucket.column("tasks", "finished_ms").len(), 19);
        bucket.reject(|_, _| None);
        cleaner.pass(&context, &context.current_lineage().unwrap()).await.unwrap();
        assert!(bucket.column("tasks", "finished_ms").is_empty());
    });
    while_indexing(&context, test).await;
}
