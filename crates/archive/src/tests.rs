//! Tests of the uploads, the manifest and the cleaner. Most perform single steps, so that they do not depend on timers.

mod bucket;
mod identity;
mod objects;
mod space;

use std::fs;
use std::time::{Duration, Instant, UNIX_EPOCH};

use proto::ClusterId;
use proto::api::ApiErrorKind;
use proto::archive::{Gap, OutputPiece, TrendQuery};
use proto::task::TaskState::{Failed, Succeeded};
use serde_json::{Value, json};

use crate::Archive;
use crate::cleaner::Cleaner;
use crate::context::Context;
use crate::format::{Encoder, Rows};
use crate::layout::{self, DAY_MS, FileName, Stream};
use crate::testing::{CLUSTER, Fixture, NOW_MS, audit_entry, finished, piece, task_file, until};
use crate::upload::{AuditUploader, OutputUploader, tasks};
use crate::{Location, OutputSource, manifest};

const GAP: Gap = proto::archive::gap(2, 1, 3..=4);

/// Returns the state of a node that has just started and tried to read the manifest.
async fn try_open(fixture: &Fixture) -> (Context, Result<bool, String>) {
    let context = Context::new(fixture.options.clone());
    let _ = context.poll_backlog().await;
    let cluster = fixture.fake.supply().cluster.unwrap();
    let opened = manifest::update(&context, cluster, &|_| ()).await;
    (context, opened.map_err(|error| error.to_string()))
}

async fn open(fixture: &Fixture) -> Context {
    let (context, opened) = try_open(fixture).await;
    assert_eq!(opened, Ok(true));
    context
}

/// Returns one column of each file of a stream.
fn column(fixture: &Fixture, stream: Stream, name: &str) -> Value {
    let files = fixture.lines(stream).into_iter();
    files.map(|rows| rows.iter().map(|row| row[name].clone()).collect::<Value>()).collect()
}

/// Makes uploads to `stream` fail until the returned file is removed.
fn obstruct(fixture: &Fixture, stream: Stream) -> std::path::PathBuf {
    fixture.plant(&layout::directory(CLUSTER, stream), b"")
}

/// Stores a file with one task, and returns its size.
fn plant(fixture: &Fixture, name: &FileName) -> u64 {
    let state = if name.is_bulk { Succeeded } else { Failed };
    let file = Encoder::default()
        .encode(Rows::Tasks(vec![finished(name.at_ms.into(), state, name.at_ms)]), |_| ())
        .unwrap();
    fixture.plant(&name.to_string(), &file.bytes);
    file.bytes.len() as u64
}

/// Applies the limits until nothing is left to delete.
async fn clean(context: &Context) {
    clean_with(context, &mut Cleaner::default()).await;
}

async fn clean_with(context: &Context, cleaner: &mut Cleaner) {
    let cleaning = async {
        loop {
            until("the index is complete", || context.index.is_complete()).await;
            let is_more = cleaner.pass(context, &context.current_lineage().unwrap()).await.unwrap();
            if !is_more && context.index.is_complete() {
                break;
            }
        }
    };
    tokio::select! {
        () = context.index.follow() => unreachable!(),
        () = Box::pin(cleaning) => {}
    }
}

fn existing(fixture: &Fixture, names: &[FileName]) -> Vec<bool> {
    names.iter().map(|name| fixture.root.join(name.to_string()).exists()).collect()
}

#[tokio::test]
async fn a_running_archive_answers_queries_and_uploads_the_rest_when_it_stops() {
    let fixture = Fixture::new();
    let archive = Archive::new(fixture.options.clone()).start();
    let handle = archive.handle();
    until("the archive is open", || handle.status().id.is_some()).await;
    fixture.fake.offer(NOW_MS, vec![finished(1, Succeeded, NOW_MS), finished(2, Failed, NOW_MS)], Some(GAP));
    // The request starts the upload, even if the response does not wait for it.
    let _ = handle.trends(TrendQuery::default()).await;
    until("the batch is confirmed", || fixture.fake.supply().batch.is_none()).await;
    until("the batch is indexed", || handle.status().records == 2 && handle.status().gaps == [GAP]).await;
    until("the disk use is known", || handle.status().disk_bytes.is_some()).await;
    assert!(handle.status().index_bytes > Some(0));
    assert_eq!(handle.status().retention_bytes, Some(u64::MAX));
    let deadline = Instant::now() + Duration::from_secs(60);
    let found = loop {
        // A query fails if the index takes several seconds to catch up.
        match handle.find(format!("{:032x}", 2)).await {
            Ok(found) => break found.unwrap(),
            Err(error) => assert!(Instant::now() < deadline, "{error:?}"),
        }
    };
    assert_eq!((found.task.state, found.task.archived), (Failed, true));

    fixture.fake.supply().pieces = vec![piece(2, 0, b"last words", true)];
    fixture.fake.supply().audit = vec![audit_entry(NOW_MS)];
    let _stopped = archive.stop(Duration::from_secs(60)).await;
    assert_eq!(column(&fixture, Stream::Output, "text"), json!([["last words"]]));
    assert_eq!(column(&fixture, Stream::Audit, "at_ms"), json!([[NOW_MS]]));
    assert_eq!(handle.find("0000".to_owned()).await.unwrap_err().kind, ApiErrorKind::Unknown);
}

#[tokio::test]
async fn a_repeated_batch_adds_only_the_missing_files() {
    let fixture = Fixture::new();
    let tasks = vec![finished(1, Succeeded, 101), finished(2, Succeeded, 102), finished(3, Failed, 103)];
    fixture.fake.offer(NOW_MS, tasks, Some(GAP));
    let (context, obstacle) = (open(&fixture).await, obstruct(&fixture, Stream::Gaps));
    assert!(tasks::flush(&context, CLUSTER).await.is_err());
    assert!(fixture.fake.supply().batch.is_some(), "an incomplete batch is not confirmed");

    fs::remove_file(obstacle).unwrap();
    fixture.fake.supply().batch.as_mut().unwrap().tasks.remove(0);
    for loses_confirmations in [true, false] {
        fixture.fake.supply().loses_confirmations = loses_confirmations;
        tasks::flush(&open(&fixture).await, CLUSTER).await.unwrap();
        assert_eq!(fixture.fake.supply().batch.is_some(), loses_confirmations);
        assert_eq!(column(&fixture, Stream::Tasks, "finished_ms"), json!([[101, 102], [103]]));
        assert_eq!(column(&fixture, Stream::Gaps, "tasks"), json!([[2]]));
    }
    assert_eq!(fixture.options.metrics.tasks.get(), 3);
}

#[tokio::test]
async fn output_is_confirmed_once_after_all_of_its_files_are_stored() {
    let fixture = Fixture::new();
    let text = "a€b€".as_bytes();
    fixture.fake.supply().pieces = vec![piece(1, 0, &text[..2], false), piece(1, 2, &text[2..7], false)];
    fixture.fake.supply().output_gap = Some(GAP);
    let (context, obstacle) = (open(&fixture).await, obstruct(&fixture, Stream::Gaps));
    let mut uploader = OutputUploader::default();
    assert!(uploader.drain(&context, CLUSTER).await.is_err());
    assert_eq!(fixture.fake.supply().confirmed_output, []);

    fs::remove_file(obstacle).unwrap();
    fixture.clock.advance(Duration::from_secs(1));
    uploader.drain(&context, CLUSTER).await.unwrap();
    assert_eq!(column(&fixture, Stream::Output, "text"), json!([["a€b"]]));
    assert_eq!(column(&fixture, Stream::Gaps, "outputs"), json!([[1]]));
    assert_eq!(fixture.fake.supply().confirmed_output, [(piece(1, 0, b"", false).attempt, 5, false)]);
}

#[tokio::test]
async fn a_list_warns_about_a_gap_that_is_not_archived_yet() {
    let fixture = Fixture::new();
    fixture.fake.supply().backlog_gap = Some(proto::archive::gap(1, 0, 5..=5));
    let archive = Archive::new(fixture.options.clone()).start();
    let (handle, deadline) = (archive.handle(), Instant::now() + Duration::from_secs(60));
    until("the gap is known", || !handle.status().gaps.is_empty()).await;
    for (since_ms, expected) in [(5, 1), (6, 0)] {
        let filter = proto::api::ListFilter { ended_since_ms: Some(since_ms), ..Default::default() };
        let page = loop {
            match handle.list(filter.clone()).await {
                Ok(page) => break page,
                Err(error) => assert!(Instant::now() < deadline, "{error:?}"),
            }
        };
        assert_eq!(page.warnings.len(), expected);
    }
    let _stopped = archive.stop(Duration::from_secs(60)).await;
}

#[tokio::test]
async fn a_failed_read_of_output_is_reported_and_loses_no_gap() {
    let fixture = Fixture::new();
    fixture.fake.supply().output_gap = Some(GAP);
    fixture.fake.supply().fails_reads = true;
    let (context, mut uploader) = (open(&fixture).await, OutputUploader::default());
    assert_eq!(uploader.drain(&context, CLUSTER).await.unwrap_err().to_string(), "timed out");

    fixture.fake.supply().fails_reads = false;
    uploader.drain(&context, CLUSTER).await.unwrap();
    assert_eq!(column(&fixture, Stream::Gaps, "outputs"), json!([[1]]));
}

#[tokio::test]
async fn logs_of_handlers_name_their_worker_and_do_not_depend_on_the_runner() {
    let fixture = Fixture::new();
    let worker = "web-1a2b3c4d".parse().ok();
    let log = OutputPiece { worker, ..piece(2, 0, b"logged", true) };
    fixture.fake.supply().pieces = vec![piece(1, 0, b"printed", true), log];
    fixture.fake.supply().fails_reads = true;
    let context = open(&fixture).await;
    let mut runner = OutputUploader::new(OutputSource::Runner);
    assert!(runner.drain(&context, CLUSTER).await.is_err());
    OutputUploader::new(OutputSource::Workers).drain(&context, CLUSTER).await.unwrap();

    // The clock has not advanced, but the second file needs a name of its own.
    fixture.fake.supply().fails_reads = false;
    runner.drain(&context, CLUSTER).await.unwrap();
    assert_eq!(column(&fixture, Stream::Output, "node"), json!([["web-1a2b3c4d"], ["n1"]]));
}

#[tokio::test]
async fn output_that_an_outage_has_delayed_gets_a_recent_name() {
    let fixture = Fixture::new();
    fixture.fake.supply().pieces = vec![piece(1, 0, b"late", true)];
    let (context, obstacle) = (open(&fixture).await, obstruct(&fixture, Stream::Output));
    let mut uploader = OutputUploader::default();
    assert!(uploader.drain(&context, CLUSTER).await.is_err());

    fs::remove_file(obstacle).unwrap();
    fixture.clock.advance(Duration::from_secs(3_600));
    uploader.drain(&context, CLUSTER).await.unwrap();
    let files = context.store.list(CLUSTER, Stream::Output, NOW_MS, u64::MAX).await.unwrap();
    assert_eq!(files.iter().map(|file| file.name.at_ms).collect::<Vec<_>>(), [NOW_MS + 3_600_000]);
}

#[tokio::test]
async fn audit_entries_appear_once_across_restarts() {
    let fixture = Fixture::new();
    let restart = async |at_ms: Option<u64>| {
        fixture.fake.supply().audit.extend(at_ms.map(audit_entry));
        fixture.clock.advance(Duration::from_secs(1));
        AuditUploader::default().drain(&open(&fixture).await, CLUSTER).await
    };
    let (obstacle, cursor) =
        (obstruct(&fixture, Stream::Audit), fixture.options.data_dir.join("archive-cursor"));
    assert!(restart(Some(1)).await.is_err());
    let interrupted = fs::read(&cursor).unwrap();
    fs::remove_file(obstacle).unwrap();
    restart(None).await.unwrap();
    // The node crashed after the upload, and before it saved its position.
    fs::write(&cursor, interrupted).unwrap();
    restart(Some(2)).await.unwrap();
    restart(None).await.unwrap();
    assert_eq!(column(&fixture, Stream::Audit, "at_ms"), json!([[1], [2]]));
}

#[tokio::test]
async fn a_lost_manifest_is_replaced_only_where_no_volume_can_be_missing() {
    let mut fixture = Fixture::new();
    fixture.fake.supply().is_follower = true;
    assert_eq!(try_open(&fixture).await.1, Ok(false), "only the leader creates it");
    fixture.fake.supply().is_follower = false;
    let first = open(&fixture).await.status().id;
    assert_eq!(open(&fixture).await.status().id, first);

    fs::rename(&fixture.root, fixture.root.with_extension("away")).unwrap();
    let (context, opened) = try_open(&fixture).await;
    assert!(opened.unwrap_err().contains("mount its volume"));
    assert!(!fixture.root.exists());
    fs::remove_file(fixture.options.data_dir.join("archive-seen")).unwrap();
    fixture.clock.advance(Duration::from_secs(1));
    assert_eq!(manifest::update(&context, CLUSTER, &|_| ()).await, Ok(true));
    assert_ne!(open(&fixture).await.status().id, first);

    fixture.plant(&layout::manifest(CLUSTER), br#"{"format": 2}"#);
    assert!(try_open(&fixture).await.1.unwrap_err().contains("later release"));
    fixture.plant(&layout::manifest(CLUSTER), b"\0\0");
    open(&fixture).await;

    let private = fixture.options.data_dir.join("archive");
    fixture.options.location = Location::directory(&private);
    fixture.fake.supply().is_follower = true;
    open(&fixture).await;
    fs::rename(&private, private.with_extension("away")).unwrap();
    open(&fixture).await;
}

#[tokio::test]
async fn the_age_limit_deletes_only_own_and_adopted_files() {
    let fixture = Fixture::new();
    let [oldest, older, stranger, absent] = [0xa, 0xb, 0xe, 0xf].map(ClusterId::from_u128);
    // Each cluster knows only the one from which it was restored.
    for (cluster, predecessor) in [(older, oldest), (CLUSTER, older)] {
        fixture.fake.supply().cluster = Some(cluster);
        fixture.fake.supply().predecessors = vec![predecessor];
        open(&fixture).await;
    }
    let (context, old_ms) = (open(&fixture).await, NOW_MS - 31 * DAY_MS);
    assert_eq!(context.current_lineage().unwrap().readable(), [oldest, older, CLUSTER]);
    let mut names =
        [CLUSTER, oldest, older, stranger].map(|cluster| task_file(cluster, old_ms, false)).to_vec();
    names.push(task_file(CLUSTER, NOW_MS - 29 * DAY_MS, false));
    for name in &names {
        plant(&fixture, name);
    }
    let [staged, foreign] = ["#1", ".copy#1"].map(|suffix| {
        let path = fixture.plant(&format!("{}{suffix}", names[4]), b"");
        fs::File::open(&path).unwrap().set_modified(UNIX_EPOCH).unwrap();
        path
    });
    clean(&context).await;
    assert_eq!(existing(&fixture, &names), [false, true, true, true, true]);
    assert_eq!([staged.exists(), foreign.exists()], [false, true]);
    assert_eq!(
        context.store.days(CLUSTER, Stream::Tasks).await.unwrap().len(),
        1,
        "the empty day is removed"
    );

    let error = manifest::adopt(&context, absent).await.unwrap_err();
    assert!(
        error.kind == ApiErrorKind::NotFound && error.message.contains(&stranger.to_string()),
        "{error:?}"
    );
    assert_eq!(manifest::adopt(&context, CLUSTER).await.unwrap_err().kind, ApiErrorKind::Invalid);
    for cluster in [older, stranger, older] {
        manifest::adopt(&context, cluster).await.unwrap();
    }
    fixture.fake.supply().is_follower = true;
    assert_eq!(manifest::adopt(&context, oldest).await.unwrap_err().kind, ApiErrorKind::NoLeader);
    fixture.fake.supply().is_follower = false;
    drop(context);
    clean(&open(&fixture).await).await;
    assert_eq!(existing(&fixture, &names), [false, true, false, false, true]);

    fixture.clock.advance(Duration::from_millis(400 * DAY_MS));
    clean(&open(&fixture).await).await;
    assert!(existing(&fixture, &names)[4], "a clock that has jumped is not trusted at once");
}

#[tokio::test]
async fn a_deletion_does_not_cause_a_sweep_of_all_directories() {
    let fixture = Fixture::new();
    let (context, mut cleaner) = (open(&fixture).await, Cleaner::default());
    clean_with(&context, &mut cleaner).await;
    let name = task_file(CLUSTER, NOW_MS - 31 * DAY_MS, false);
    plant(&fixture, &name);
    context.index.invalidate();
    let days = async || context.store.days(CLUSTER, Stream::Tasks).await.unwrap().len();
    clean_with(&context, &mut cleaner).await;
    assert_eq!((existing(&fixture, &[name]), days().await), (vec![false], 1));
    fixture.clock.advance(Duration::from_secs(3_600));
    clean_with(&context, &mut cleaner).await;
    assert_eq!(days().await, 0);
}

#[tokio::test]
async fn the_size_limit_deletes_bulk_files_first() {
    let mut fixture = Fixture::new();
    let names = [(4, false), (3, true), (2, true), (1, false)]
        .map(|(age, is_bulk)| task_file(CLUSTER, NOW_MS - age, is_bulk));
    let sizes = names.each_ref().map(|name| plant(&fixture, name));
    let rows = [
        (sizes.iter().sum(), [true, true, true, true], None),
        (sizes.iter().sum::<u64>() - 1, [true, false, true, true], Some(NOW_MS - 2)),
        (sizes[3], [false, false, false, true], Some(NOW_MS - 1)),
    ];
    for (limit, expected, bulk_deleted_before_ms) in rows {
        fixture.options.retention_bytes = limit;
        let context = open(&fixture).await;
        clean(&context).await;
        assert_eq!(existing(&fixture, &names), expected);
        assert_eq!(context.current_lineage().unwrap().bulk_deleted_before_ms, bulk_deleted_before_ms);
    }
}
