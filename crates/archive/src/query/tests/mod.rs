//! Tests of the index and the queries on a directory. Time is paused, so that no deadline depends on the machine's speed.

mod records;
mod recovery;
mod streams;
mod trends;

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clock::ManualClock;
use proto::api::ListFilter;
use proto::archive::{ArchiveStatus, FinishedTask};
use proto::task::TaskState;
use proto::{ClusterId, Epoch, TaskId};
use serde_json::json;
use tempfile::TempDir;
use tokio::task::JoinSet;

use super::Queries;
use crate::format::{self, Encoder};
use crate::index::{Index, Options, Rows, Scope};
use crate::layout::{DAY_MS, FileName, Stream, Writer};
use crate::location::Location;
use crate::store::Store;
use crate::testing::{CLUSTER, finished};

/// The time on the clock, at the start of a day.
const NOW_MS: u64 = 20_000 * DAY_MS;

const HOUR_MS: u64 = 3_600_000;

/// A node's index, which follows a directory.
struct Fixture {
    index: Index,
    queries: Queries,
    follower: JoinSet<()>,
    clock: ManualClock,
    root: Arc<TempDir>,
}

impl Fixture {
    async fn new() -> Self {
        let root = Arc::new(tempfile::tempdir().unwrap());
        fs::create_dir(root.path().join("archive")).unwrap();
        Self::open(root, "index").await
    }

    async fn open(root: Arc<TempDir>, directory: &str) -> Self {
        let clock = ManualClock::default();
        clock.advance(Duration::from_millis(NOW_MS));
        let index = Index::new(Options {
            directory: root.path().join(directory),
            url: "archive".to_owned(),
            store: Store::new(&Location::directory(&root.path().join("archive"))),
            flush_interval: Duration::from_secs(30),
            clock: Arc::new(clock.clone()),
        });
        index.set_scope(scope(vec![CLUSTER], None));
        let (mut follower, following) = (JoinSet::new(), index.clone());
        follower.spawn(async move { following.follow().await });
        index.confirm().await.unwrap();
        Self { queries: Queries::new(index.clone()), index, follower, clock, root }
    }

    async fn stop(mut self) -> Arc<TempDir> {
        self.follower.shutdown().await;
        // The paused clock advances only after the blocking work has finished.
        tokio::time::sleep(Duration::from_millis(1)).await;
        self.root
    }

    fn path(&self, name: &FileName) -> PathBuf {
        self.root.path().join("archive").join(name.to_string())
    }

    /// Writes a file as another node would.
    fn plant(&self, cluster: ClusterId, at_ms: u64, rows: format::Rows) -> (FileName, format::Encoded<Rows>) {
        let (stream, writer) = match &rows {
            format::Rows::Tasks(_) => (Stream::Tasks, Writer::Leader(Epoch(1))),
            format::Rows::Gaps(_) => (Stream::Gaps, Writer::Leader(Epoch(1))),
            format::Rows::Output(_) => (Stream::Output, Writer::Node("n1".parse().unwrap())),
            format::Rows::Audit(_) => (Stream::Audit, Writer::Node("n1".parse().unwrap())),
        };
        let name = FileName { cluster, stream, at_ms, writer, is_bulk: false };
        let encoded = Encoder::default().encode(rows, Rows::of).unwrap();
        fs::create_dir_all(self.path(&name).parent().unwrap()).unwrap();
        fs::write(self.path(&name), &encoded.bytes).unwrap();
        (name, encoded)
    }

    /// Writes a file as this node would.
    async fn write(&self, at_ms: u64, tasks: Vec<FinishedTask>) -> FileName {
        let (name, encoded) = self.plant(CLUSTER, at_ms, format::Rows::Tasks(tasks));
        self.index.added(name.clone(), encoded.bytes.len() as u64, encoded.blocks).await;
        name
    }

    async fn delete(&self, name: FileName) {
        fs::remove_file(self.path(&name)).unwrap();
        self.index.removed(vec![name]).await;
    }

    async fn state(&self, number: u64) -> Option<TaskState> {
        self.queries.find(id(number).to_string()).await.unwrap().map(|found| found.task.state)
    }

    /// Returns the tasks of all pages.
    async fn list(&self, mut filter: ListFilter) -> Vec<(TaskId, TaskState)> {
        let mut tasks = Vec::new();
        loop {
            let page = self.queries.list(filter.clone()).await.unwrap();
            assert!(page.tasks.len() <= filter.limit.unwrap_or(1_000) as usize);
            tasks.extend(page.tasks.iter().map(|task| (task.id, task.state)));
            if page.next.is_none() {
                return tasks;
            }
            assert_ne!(page.next, filter.after);
            filter.after = page.next;
        }
    }

    fn status(&self) -> ArchiveStatus {
        let mut status = ArchiveStatus::default();
        self.index.report(&mut status);
        // Unlike the other fields, the disk use depends on the order of the changes.
        status.index_bytes = None;
        status
    }
}

fn scope(clusters: Vec<ClusterId>, bulk_deleted_before_ms: Option<u64>) -> Scope {
    Scope { archive_id: "a".to_owned(), clusters, bulk_deleted_before_ms }
}

/// Returns an ID whose first eight digits are `number`.
fn id(number: u64) -> TaskId {
    TaskId::from_u128((u128::from(number) << 96) | 0xabc)
}

/// Returns a task that was submitted at `number` and has run for `number` milliseconds.
fn task(number: u64, state: TaskState, finished_ms: u64) -> FinishedTask {
    let mut record = finished(id(number).as_u128(), state, finished_ms);
    (record.task.submitted_ms, record.task.revision) = (number, 1);
    record.task.attempts[0].started_ms = Some(finished_ms - number);
    record
}

fn revised(number: u64, state: TaskState, finished_ms: u64, revision: u64) -> FinishedTask {
    let mut record = task(number, state, finished_ms);
    (record.is_revised, record.task.revision) = (true, revision);
    record
}
