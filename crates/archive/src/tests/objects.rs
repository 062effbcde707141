//! Objects that the storage does not write, read or delete block no others.

use proto::TaskId;
use proto::api::ListFilter;

use super::bucket::{Bucket, unzip};
use super::*;
use crate::query::Queries;

/// Offers the tasks 1 to 8, which finished at 101 to 108.
fn offer(fixture: &Fixture) {
    fixture.fake.offer(NOW_MS, (1..=8_u64).map(|n| finished(n.into(), Failed, 100 + n)).collect(), None);
}

fn store(bucket: &Bucket, id: u64, at_ms: u64) -> String {
    let file = Encoder::default().encode(Rows::Tasks(vec![finished(id.into(), Failed, at_ms)])).unwrap();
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
    for status in [403, 413] {
        let (bucket, fixture) = Bucket::start();
        offer(&fixture);
        fixture.fake.supply().pieces =
            vec![piece(1, 1, b"a", true), piece(2, 103, b"b", true), piece(3, 3, b"c", true)];
        fixture.fake.supply().audit = [1, 103, 3].map(audit_entry).to_vec();
        let context = open(&fixture).await;
        let (mut output, mut audit) = (OutputUploader::default(), AuditUploader::default());
        // A quota leaves room only for tiny files.
        bucket.reject(|_, body| (body.len() > 30).then_some(403));
        assert!(tasks::flush(&context, CLUSTER).await.is_err());
        assert!(output.drain(&context, CLUSTER).await.is_err());
        assert!(audit.drain(&context, CLUSTER).await.is_err());

        bucket.reject(move |_, body| unzip(body).contains(":103,").then_some(status));
        tasks::flush(&context, CLUSTER).await.unwrap();
        output.drain(&context, CLUSTER).await.unwrap();
        audit.drain(&context, CLUSTER).await.unwrap();
        assert_eq!(bucket.column("tasks", "finished_ms"), [101, 102, 104, 105, 106, 107, 108]);
        assert_eq!(fixture.fake.supply().rejected, [TaskId::from_u128(3)]);
        assert_eq!(bucket.column("output", "position"), [1, 3]);
        assert_eq!(bucket.column("gaps", "outputs"), [1]);
        assert_eq!(fixture.fake.supply().confirmed_output.len(), 3);
        assert_eq!(bucket.column("audit", "at_ms"), [1, 3]);
    }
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
            assert_eq!(queries.list(ListFilter::default()).await.unwrap().tasks.len(), 2);
            assert!(queries.find(id(1).to_string()).await.unwrap().is_some());
            assert_eq!(queries.find(id(2).to_string()).await.unwrap_err().kind, ApiErrorKind::Unknown);
            assert!(queries.find_all(vec![id(1)]).await.is_err(), "the file may contain its retry");
            assert!(queries.find_all(vec![id(3)]).await.is_ok());
            assert!(context.status().error.unwrap().contains(&name));

            bucket.reject(|_, _| None);
            until("the file is read again", || context.status().error.is_none()).await;
            assert!(queries.find(id(2).to_string()).await.unwrap().is_some());
            assert!(context.status().corrupt_files.is_empty());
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
