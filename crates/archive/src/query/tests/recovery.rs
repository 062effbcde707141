//! Synchronization with the storage, and recovery from damage.

use std::os::unix::fs::PermissionsExt as _;

use proto::api::ApiErrorKind;
use proto::task::TaskState::{Failed, Succeeded};

use super::*;

fn one(number: u64) -> format::Rows {
    format::Rows::Tasks(vec![task(number, Succeeded, NOW_MS - number * DAY_MS)])
}

#[tokio::test(start_paused = true)]
async fn the_index_follows_the_files_of_other_nodes() {
    let node = Fixture::new().await;
    let (predecessor, stranger) = (ClusterId::from_u128(1), ClusterId::from_u128(2));
    node.plant(predecessor, NOW_MS - 9 * DAY_MS, one(9));
    node.plant(stranger, NOW_MS, one(8));
    // A new leader has repeated a batch that was formed three days ago.
    let (old, _) = node.plant(CLUSTER, NOW_MS - 3 * DAY_MS, one(3));
    assert_eq!((node.state(3).await, node.state(9).await), (Some(Succeeded), None));
    node.index.set_scope(scope(vec![predecessor, CLUSTER], None));
    assert_eq!((node.state(9).await, node.state(8).await), (Some(Succeeded), None));

    node.write(NOW_MS, vec![task(1, Failed, NOW_MS)]).await;
    node.plant(CLUSTER, NOW_MS + 1, format::Rows::Tasks(vec![revised(1, Succeeded, NOW_MS + 1, 2)]));
    node.index.invalidate();
    assert_eq!(node.state(1).await, Some(Succeeded));
    assert_eq!(node.index.oldest(vec![CLUSTER], false, 1).await.unwrap()[0].0, old);
    assert_eq!(node.index.oldest(vec![CLUSTER], true, 1).await.unwrap(), []);

    fs::remove_file(node.path(&old)).unwrap();
    node.plant(
        predecessor,
        NOW_MS - 9 * DAY_MS,
        format::Rows::Tasks(vec![task(6, Failed, NOW_MS), task(7, Failed, NOW_MS)]),
    );
    // The paused clock skips to the periodic reconciliation.
    tokio::time::sleep(Duration::from_secs(31 * 60)).await;
    assert_eq!((node.status().records, node.status().oldest_ms), (4, Some(NOW_MS)));
    assert_eq!(node.index.sizes(vec![predecessor, CLUSTER]).await.unwrap().bytes, node.status().bytes);
}

#[tokio::test(start_paused = true)]
async fn a_deleted_or_damaged_index_is_rebuilt() {
    let mut node = Fixture::new().await;
    node.write(NOW_MS - DAY_MS, vec![task(1, Failed, NOW_MS - DAY_MS)]).await;
    let (directory, file) = (node.root.path().join("index"), node.root.path().join("index/index.sqlite"));
    fs::rename(&directory, node.root.path().join("trash")).unwrap();
    assert_eq!(node.list(ListFilter::default()).await, [(id(1), Failed)]);
    let mode = |path: &PathBuf| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!([&directory, &file, &directory.join("index.sqlite-wal")].map(mode), [0o700, 0o600, 0o600]);

    let changes = [
        None,
        Some("PRAGMA user_version = 99; DROP TABLE spans"),
        Some("UPDATE identity SET name = 'another archive'; DELETE FROM spans"),
        Some("UPDATE files SET stream = 'damaged'"),
    ];
    for change in changes {
        let root = node.stop().await;
        match change {
            Some(sql) => rusqlite::Connection::open(&file).unwrap().execute_batch(sql).unwrap(),
            None => fs::write(&file, [7; 8_192]).unwrap(),
        }
        node = Fixture::open(root, "index").await;
        assert_eq!(node.state(1).await, Some(Failed), "{change:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn corrupt_files_are_named_and_skipped() {
    let node = Fixture::new().await;
    let (truncated, encoded) = node.plant(CLUSTER, NOW_MS, one(1));
    fs::write(node.path(&truncated), [&encoded.bytes[..], &encoded.bytes[..20]].concat()).unwrap();
    assert_eq!(node.state(1).await, Some(Succeeded), "its first block is readable");

    let overwritten = node.write(NOW_MS + 1, vec![task(2, Failed, NOW_MS)]).await;
    let deleted = node.write(NOW_MS + 2, vec![task(3, Failed, NOW_MS)]).await;
    fs::write(node.path(&overwritten), vec![0; fs::read(node.path(&overwritten)).unwrap().len()]).unwrap();
    fs::remove_file(node.path(&deleted)).unwrap();
    assert_eq!(node.list(ListFilter::default()).await, [(id(1), Succeeded)]);
    let status = node.status();
    assert_eq!(status.corrupt_files, [overwritten.to_string(), truncated.to_string()]);
    assert_eq!((status.records, status.error), (1, None));
}

#[tokio::test(start_paused = true)]
async fn unavailable_storage_is_an_error_and_not_a_miss() {
    let node = Fixture::new().await;
    node.write(NOW_MS, vec![task(1, Failed, NOW_MS)]).await;
    let (path, away) = (node.root.path().join("archive"), node.root.path().join("away"));
    fs::rename(&path, &away).unwrap();
    fs::write(&path, "not a directory").unwrap();
    for number in [1, 2] {
        assert_eq!(node.queries.find(id(number).to_string()).await.unwrap_err().kind, ApiErrorKind::Unknown);
    }
    let status = node.status();
    assert!(status.error.is_some() && status.corrupt_files.is_empty(), "{status:?}");

    fs::remove_file(&path).unwrap();
    fs::rename(&away, &path).unwrap();
    assert_eq!((node.state(1).await, node.state(2).await), (Some(Failed), None));
    assert_eq!((node.status().error, node.status().failing_since_ms), (None, None));
}
