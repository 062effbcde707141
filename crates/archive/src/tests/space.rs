//! The order of deletions in a full archive, and the disk space that the archive uses.

use proto::audit::{AuditAnswer, AuditEntry, AuditFilter};

use super::*;
use crate::query::Queries;

pub(super) fn submission(at_ms: u64) -> AuditEntry {
    AuditEntry { call: "submit".to_owned(), ..audit_entry(at_ms) }
}

#[tokio::test]
async fn bulk_files_keep_a_quarter_of_a_full_archive() {
    // The files have the same size, and eight fit. `b` is a bulk file, and the oldest file is on the left.
    let rows = [
        ("oooooooob", "-ooooooob"),
        ("oooooooobbbb", "--oooooo--bb"),
        ("oobbbbbbbbbb", "oo----bbbbbb"),
        ("boooooooob", "--ooooooob"),
    ];
    for (files, expected) in rows {
        let mut fixture = Fixture::new();
        fixture.options.retention_bytes = 800;
        let names: Vec<_> =
            files.chars().zip(NOW_MS..).map(|(kind, at_ms)| task_file(CLUSTER, at_ms, kind == 'b')).collect();
        for name in &names {
            fixture.plant(&name.to_string(), &[0; 100]);
        }
        clean(&open(&fixture).await).await;
        let left = files.chars().zip(existing(&fixture, &names));
        assert_eq!(left.map(|(kind, exists)| if exists { kind } else { '-' }).collect::<String>(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn successful_submissions_are_deleted_before_other_audit_entries() {
    let mut fixture = Fixture::new();
    let partial = AuditEntry { message: Some("the queue is full".to_owned()), ..submission(5) };
    let denied = AuditEntry { answer: AuditAnswer::Refused, ..submission(3) };
    fixture.fake.supply().audit = vec![audit_entry(1), submission(2), denied, submission(4), partial];
    AuditUploader::default().drain(&open(&fixture).await, CLUSTER).await.unwrap();
    for expected in [&[5, 4, 3, 2, 1][..], &[5, 3, 1]] {
        let context = open(&fixture).await;
        clean(&context).await;
        let queries = Queries::new(context.index.clone());
        let page = tokio::select! {
            () = context.index.follow() => unreachable!(),
            page = queries.audit(AuditFilter::default()) => page.unwrap(),
        };
        assert_eq!(page.entries.iter().map(|entry| entry.at_ms).collect::<Vec<_>>(), expected);
        assert_eq!(context.current_lineage().unwrap().bulk_deleted_before_ms, None, "trends are complete");
        fixture.options.retention_bytes = context.status().bytes - 1;
        // The paused clock advances only after the blocking work has finished.
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test]
async fn an_interrupted_audit_upload_keeps_the_layout_of_its_feature_level() {
    for (is_upgrading, expected) in [(true, json!([[1, 2]])), (false, json!([[2], [1]]))] {
        let fixture = Fixture::new();
        let restart = async || AuditUploader::default().drain(&open(&fixture).await, CLUSTER).await;
        fixture.fake.supply().audit = vec![audit_entry(1), submission(2)];
        fixture.fake.supply().is_upgrading = is_upgrading;
        let obstacle = obstruct(&fixture, Stream::Audit);
        assert!(restart().await.is_err());
        fs::remove_file(obstacle).unwrap();
        fixture.fake.supply().is_upgrading = !is_upgrading;
        restart().await.unwrap();
        assert_eq!(column(&fixture, Stream::Audit, "at_ms"), expected);
    }
}

#[tokio::test]
async fn the_disk_use_matches_du() {
    let fixture = Fixture::new();
    let context = open(&fixture).await;
    let check = async || {
        let mut du = std::process::Command::new("du");
        let output = du.arg("-sk").arg(fixture.root.join(CLUSTER.to_string())).output().unwrap();
        let kib = String::from_utf8(output.stdout).unwrap().split('\t').next().unwrap().parse().ok();
        // The third measurement uses the remembered results.
        for _ in 0..3 {
            let bytes = context.store.disk_bytes(vec![CLUSTER]).await.unwrap();
            assert_eq!(bytes.map(|bytes| bytes.div_ceil(1_024)), kib);
        }
    };
    let paths = [0, 1, DAY_MS].map(|age| task_file(CLUSTER, NOW_MS - age, false).to_string());
    let paths = paths.map(|path| fixture.plant(&path, b"tiny"));
    for (path, second) in paths.into_iter().zip(0..) {
        // The test is faster than the resolution of modification times.
        let modified = UNIX_EPOCH + Duration::from_secs(second);
        fs::File::open(path.parent().unwrap()).unwrap().set_modified(modified).unwrap();
        check().await;
        fs::remove_file(path).unwrap();
    }
    check().await;
}

#[tokio::test(start_paused = true)]
async fn the_index_is_small_and_shrinks_with_the_archive() {
    const FILES: u64 = 500;
    let mut fixture = Fixture::new();
    let index_bytes = async |fixture: &Fixture| {
        clean(&open(fixture).await).await;
        // The last connection empties the write-ahead log when the blocking work has finished.
        tokio::time::sleep(Duration::from_millis(1)).await;
        fs::metadata(fixture.options.data_dir.join("archive-index/index.sqlite")).unwrap().len()
    };
    let empty = index_bytes(&fixture).await;
    for number in 0..FILES {
        plant(&fixture, &task_file(CLUSTER, NOW_MS - 5 * DAY_MS + number * 30_000, true));
    }
    let full = index_bytes(&fixture).await - empty;
    assert!(full / FILES < 400, "{full} bytes");
    fixture.options.retention_bytes = 1;
    let cleaned = index_bytes(&fixture).await - empty;
    assert!(cleaned < full / 5, "{cleaned} of {full} bytes");
}
