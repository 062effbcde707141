//! Records and fake sources for tests.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use clock::ManualClock;
use futures::FutureExt as _;
use futures::future::{BoxFuture, ready};
use proto::api::{ApiError, ApiErrorKind};
use proto::archive::{
    ArchiveStatus, Backlog, Batch, BatchId, FinishedTask, Gap, Identity, OutputBacklog, OutputPiece,
};
use proto::audit::AuditEntry;
use proto::level::Feature;
use proto::task::TaskState;
use proto::{AttemptId, ClusterId, Epoch, TaskId};
use serde_json::json;

use crate::layout::{DAY_MS, FileName, Stream, Writer};
use crate::{Location, Metrics, Options, OutputSource, Sources, Term, ValueSources, Witnesses};

pub(crate) const CLUSTER: ClusterId = ClusterId::from_u128(0xc1);
/// The time on the clock of a [`Fixture`].
pub(crate) const NOW_MS: u64 = 20_000 * DAY_MS + 43_200_000;

/// Returns a no-op task with one attempt.
pub(crate) fn finished(id: u128, state: TaskState, finished_ms: u64) -> FinishedTask {
    let attempt = json!({
        "number": 1, "node": "n1", "incarnation": format!("{:032x}", 7), "token": {"cluster": CLUSTER, "epoch": 1},
        "grant": 1, "assigned_ms": finished_ms - 9, "started_ms": finished_ms - 8, "ended_ms": finished_ms,
        "end": {"exited": {"code": i32::from(state != TaskState::Succeeded)}},
    });
    let task = json!({
        "id": TaskId::from_u128(id), "revision": 3, "spec": {"kind": "noop"}, "state": state,
        "submitted_ms": finished_ms - 10, "finished_ms": finished_ms, "attempt_count": 1, "attempts": [attempt],
    });
    let task = serde_json::from_value(task).unwrap();
    FinishedTask { task, run: None, failure: None, is_result_lost: false, is_revised: false }
}

pub(crate) fn piece(id: u128, offset: u64, bytes: &[u8], is_last: bool) -> OutputPiece {
    let attempt = AttemptId { task: TaskId::from_u128(id), number: 1 };
    OutputPiece {
        attempt,
        worker: None,
        started_ms: NOW_MS - 8,
        offset,
        bytes: bytes.to_vec(),
        is_last,
        is_bulk: false,
    }
}

pub(crate) fn audit_entry(at_ms: u64) -> AuditEntry {
    let entry = json!({"at_ms": at_ms, "node": "n1", "who": "user:ada", "from": "unix", "call": "cancel", "answer": "done"});
    serde_json::from_value(entry).unwrap()
}

pub(crate) fn task_file(cluster: ClusterId, at_ms: u64, is_bulk: bool) -> FileName {
    FileName { cluster, stream: Stream::Tasks, at_ms, writer: Writer::Leader(Epoch(1)), is_bulk }
}

/// The data of the [`Fake`] sources.
#[derive(Debug, Default)]
pub(crate) struct Supply {
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) is_follower: bool,
    /// Whether the cluster still has the feature level of release 0.5.
    pub(crate) is_upgrading: bool,
    pub(crate) predecessors: Vec<ClusterId>,
    pub(crate) identities: Vec<Identity>,
    pub(crate) has_archived: bool,
    /// The gap that the dispatcher has yet to offer in a batch.
    pub(crate) backlog_gap: Option<Gap>,
    pub(crate) leader_archive: Option<ArchiveStatus>,
    pub(crate) rejected: Vec<TaskId>,
    pub(crate) batch: Option<Batch>,
    /// Whether confirmations of batches fail, as they do when the leader is deposed.
    pub(crate) loses_confirmations: bool,
    pub(crate) pieces: Vec<OutputPiece>,
    /// Whether reads of the runner's output fail, as they do on an unresponsive disk.
    pub(crate) fails_reads: bool,
    pub(crate) confirmed_output: Vec<(AttemptId, u64, bool)>,
    pub(crate) output_gap: Option<Gap>,
    /// The audit log. A cursor is an index.
    pub(crate) audit: Vec<AuditEntry>,
}

impl Supply {
    fn pieces_of(&self, source: OutputSource) -> Vec<OutputPiece> {
        let is_of_source = |piece: &&OutputPiece| piece.worker.is_some() == (source == OutputSource::Workers);
        self.pieces.iter().filter(is_of_source).cloned().collect()
    }
}

#[derive(Debug, Default)]
pub(crate) struct Fake(Mutex<Supply>);

impl Fake {
    pub(crate) fn supply(&self) -> MutexGuard<'_, Supply> {
        self.0.lock().unwrap()
    }

    pub(crate) fn offer(&self, at_ms: u64, tasks: Vec<FinishedTask>, gap: Option<Gap>) {
        self.supply().batch =
            Some(Batch { id: BatchId { at_ms, epoch: Epoch(1) }, is_repeated: false, tasks, gap });
    }

    fn as_leader<T: Send + 'static>(
        &self,
        call: impl FnOnce(&mut Supply) -> Option<T>,
    ) -> BoxFuture<'_, Result<T, ApiError>> {
        let mut supply = self.supply();
        let result = if supply.is_follower { None } else { call(&mut supply) };
        ready(result.ok_or_else(|| ApiError::new(ApiErrorKind::NoLeader, "no leader"))).boxed()
    }
}

impl Sources for Fake {
    fn cluster(&self) -> Option<ClusterId> {
        self.supply().cluster
    }

    fn is_available(&self, feature: Feature) -> bool {
        !self.supply().is_upgrading || feature.is_available_at(proto::level::FIFTH)
    }

    fn archive_backlog(&self) -> BoxFuture<'_, Result<Backlog, ApiError>> {
        self.as_leader(|supply| {
            let tasks = supply.batch.as_ref().map_or(0, |batch| batch.tasks.len() as u64);
            Some(Backlog {
                tasks,
                predecessors: supply.predecessors.clone(),
                identities: supply.identities.clone(),
                has_archived: supply.has_archived,
                gap: supply.backlog_gap,
                ..Backlog::default()
            })
        })
    }

    fn archive_batch(&self) -> BoxFuture<'_, Result<Option<Batch>, ApiError>> {
        self.as_leader(|supply| {
            let batch = supply.batch.clone();
            supply.batch.iter_mut().for_each(|batch| batch.is_repeated = true);
            Some(batch)
        })
    }

    fn identify_archive(&self, identity: Identity) -> BoxFuture<'_, Result<(), ApiError>> {
        self.as_leader(|supply| {
            supply.identities.retain(|known| known.location != identity.location);
            supply.identities.push(identity);
            Some(())
        })
    }

    fn leader_archive(&self) -> BoxFuture<'_, Option<ArchiveStatus>> {
        ready(self.supply().leader_archive.clone()).boxed()
    }

    fn batch_archived(&self, id: BatchId, rejected: Vec<TaskId>) -> BoxFuture<'_, Result<(), ApiError>> {
        self.as_leader(|supply| {
            supply.rejected = rejected;
            (!supply.loses_confirmations).then(|| drop(supply.batch.take_if(|batch| batch.id == id)))
        })
    }

    fn output_backlog(&self, source: OutputSource) -> BoxFuture<'_, Option<OutputBacklog>> {
        ready(Some(OutputBacklog {
            attempts: self.supply().pieces_of(source).len() as u64,
            is_urgent: false,
        }))
        .boxed()
    }

    fn unarchived_output(
        &self,
        source: OutputSource,
        _: usize,
    ) -> BoxFuture<'_, io::Result<Vec<OutputPiece>>> {
        let supply = self.supply();
        ready(if supply.fails_reads && source == OutputSource::Runner {
            Err(io::ErrorKind::TimedOut.into())
        } else {
            Ok(supply.pieces_of(source))
        })
        .boxed()
    }

    fn output_archived(&self, _: OutputSource, ends: Vec<(AttemptId, u64, bool)>) -> BoxFuture<'_, ()> {
        let mut supply = self.supply();
        supply.pieces.retain(|piece| {
            !ends.iter().any(|(attempt, end, _)| *attempt == piece.attempt && piece.offset < *end)
        });
        supply.confirmed_output.extend(ends);
        ready(()).boxed()
    }

    fn take_output_gap(&self, source: OutputSource) -> BoxFuture<'_, Option<Gap>> {
        ready(self.supply().output_gap.take_if(|_| source == OutputSource::Runner)).boxed()
    }

    fn audit_after(&self, cursor: String, _: usize) -> BoxFuture<'_, io::Result<(Vec<AuditEntry>, String)>> {
        let log = &self.supply().audit;
        ready(Ok((log[cursor.parse().unwrap_or(0)..].to_vec(), log.len().to_string()))).boxed()
    }

    fn audit_between(&self, cursor: String, end: String) -> BoxFuture<'_, io::Result<Vec<AuditEntry>>> {
        ready(Ok(self.supply().audit[cursor.parse().unwrap_or(0)..end.parse().unwrap()].to_vec())).boxed()
    }
}

/// A cluster whose feature level is too low for large values.
#[derive(Debug)]
struct WithoutValues;

impl ValueSources for WithoutValues {
    fn term(&self) -> Option<Box<dyn Term>> {
        None
    }

    fn witnesses(&self) -> Option<Witnesses> {
        None
    }

    fn read_at(&self, _: String, _: proto::value::Reference) -> BoxFuture<'_, Result<(), ApiError>> {
        ready(Err(proto::value::no_storage())).boxed()
    }
}

/// A leader with a data directory and a separate archive directory. Its clock advances only manually.
pub(crate) struct Fixture {
    pub(crate) root: PathBuf,
    pub(crate) fake: Arc<Fake>,
    pub(crate) clock: ManualClock,
    pub(crate) options: Options,
    _directory: tempfile::TempDir,
}

impl Fixture {
    pub(crate) fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let (root, data_dir) = (directory.path().join("archive"), directory.path().join("data"));
        std::fs::create_dir(&data_dir).unwrap();
        let (fake, clock) = (Arc::new(Fake::default()), ManualClock::default());
        fake.supply().cluster = Some(CLUSTER);
        clock.advance(Duration::from_millis(NOW_MS));
        let options = Options {
            node: "n1".parse().unwrap(),
            location: Location::directory(&root),
            data_dir,
            retention_age: Duration::from_millis(30 * DAY_MS),
            retention_bytes: u64::MAX,
            // Long enough that no timer triggers an upload.
            flush_interval: Duration::from_secs(3_600),
            sources: fake.clone(),
            value_sources: Arc::new(WithoutValues),
            clock: Arc::new(clock.clone()),
            rng_seed: 1,
            metrics: Metrics::default(),
            heartbeat: lifecycle::Progress::default(),
            failpoints: failpoints::Failpoints::none(),
        };
        Self { root, fake, clock, options, _directory: directory }
    }

    /// Writes a file into the archive's directory.
    pub(crate) fn plant(&self, path: &str, bytes: &[u8]) -> PathBuf {
        let path = self.root.join(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, bytes).unwrap();
        path
    }

    /// Returns the lines of each file of a stream, in the order of their names.
    pub(crate) fn lines(&self, stream: Stream) -> Vec<Vec<serde_json::Value>> {
        let entries =
            |path: &Path| std::fs::read_dir(path).into_iter().flatten().map(|entry| entry.unwrap().path());
        let days = entries(&self.root.join(crate::layout::directory(CLUSTER, stream)));
        let mut files: Vec<_> = days.flat_map(|day| entries(&day).collect::<Vec<_>>()).collect();
        files.sort();
        let read = |path: PathBuf| {
            let text =
                io::read_to_string(flate2::read::MultiGzDecoder::new(std::fs::File::open(path).unwrap()))
                    .unwrap();
            text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
        };
        files.into_iter().map(read).collect()
    }
}

/// Polls until `condition` holds.
pub(crate) async fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(60);
    while !condition() {
        assert!(tokio::time::Instant::now() < deadline, "timed out waiting until {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}
