//! The state that the archive's loops and handles share.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use proto::ClusterId;
use proto::api::{ApiError, ApiErrorKind};
use proto::archive::{ArchiveStatus, Backlog, Identity};
use tokio::sync::{Mutex, Notify, watch};
use tokio::time::timeout;

use crate::blocking::Blocking;
use crate::health::{Activity, Health};
use crate::identity::Marking;
use crate::index::{self, Index, Scope};
use crate::lineage::Lineage;
use crate::options::Options;
use crate::store::Store;

/// The interval at which the backlogs are polled.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The deadline of a call to the dispatcher, the runner or the audit log.
pub(crate) const SOURCE_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum number of threads that encode files or write to the data directory: one for each loop.
const THREADS_MAX: usize = 4;

/// The number of requests to archive the backlog immediately, since the start.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Flushes {
    pub(crate) requested: u64,
    pub(crate) completed: u64,
}

/// Whether the storage is known to contain the cluster's archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trust {
    /// No leader has confirmed the archive's ID. The archive is only read.
    Unverified,
    Verified,
    /// The archive is missing, or is another one. It is neither read nor written.
    Rejected,
}

#[derive(Debug)]
pub(crate) struct Context {
    pub(crate) options: Options,
    pub(crate) store: Store,
    pub(crate) index: Index,
    pub(crate) health: Health,
    pub(crate) blocking: Blocking,
    /// Serializes the accesses to the audit position, including those whose callers have timed out.
    pub(crate) cursor_file: Blocking,
    /// The dispatcher's backlog, while this node leads.
    pub(crate) backlog: watch::Sender<Option<Backlog>>,
    /// The number of attempts with unarchived output, for each [`OutputSource`](crate::OutputSource).
    pub(crate) backlog_outputs: [AtomicU64; 2],
    /// The last measurement of the archive's directory, in bytes.
    pub(crate) disk_bytes: lifecycle::Mutex<Option<u64>>,
    /// The time in the name of this node's latest gap file, in Unix milliseconds.
    pub(crate) gap_ms: lifecycle::Mutex<u64>,
    /// The same for its latest output file.
    pub(crate) output_ms: lifecycle::Mutex<u64>,
    pub(crate) flushes: watch::Sender<Flushes>,
    /// Wakes the loop that uploads tasks.
    pub(crate) flush_requested: Notify,
    /// Serializes the updates of `cluster.json`.
    pub(crate) manifest_turn: Mutex<()>,
    pub(crate) lineage: watch::Sender<Option<Lineage>>,
    pub(crate) trust: watch::Sender<Trust>,
    /// Whether the marker in the data directory existed when the archive was found missing.
    pub(crate) was_marked: AtomicBool,
    /// The latest attempt to update the marker.
    pub(crate) marking: Mutex<Option<Marking>>,
}

impl Context {
    /// Creates the state without any I/O.
    pub(crate) fn new(options: Options) -> Self {
        let store = Store::new(&options.location);
        let index = Index::new(index::Options {
            directory: options.data_dir.join("archive-index"),
            url: options.location.to_string(),
            store: store.clone(),
            flush_interval: options.flush_interval,
            clock: options.clock.clone(),
        });
        Self {
            store,
            index,
            health: Health::new(
                options.clock.clone(),
                options.metrics.failures.clone(),
                clock::Jitter::random(),
            ),
            blocking: Blocking::new(THREADS_MAX),
            cursor_file: Blocking::new(1),
            backlog: watch::Sender::new(None),
            backlog_outputs: Default::default(),
            disk_bytes: lifecycle::Mutex::default(),
            gap_ms: lifecycle::Mutex::default(),
            output_ms: lifecycle::Mutex::default(),
            flushes: watch::Sender::new(Flushes::default()),
            flush_requested: Notify::new(),
            manifest_turn: Mutex::new(()),
            lineage: watch::Sender::new(None),
            trust: watch::Sender::new(Trust::Unverified),
            was_marked: AtomicBool::new(false),
            marking: Mutex::default(),
            options,
        }
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.options.clock.wall().0
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.backlog.borrow().is_some()
    }

    /// Returns `true` if the archive is inside the data directory, and therefore on a volume that no other node maintains.
    pub(crate) fn is_private(&self) -> bool {
        self.options.location.is_inside(&self.options.data_dir)
    }

    /// Returns `true` if this node writes `cluster.json` and applies the limits.
    pub(crate) fn is_maintainer(&self) -> bool {
        self.is_leader() || self.is_private()
    }

    /// Returns the lineage of the node's cluster, once its `cluster.json` has been read. Nothing is uploaded before that.
    pub(crate) fn current_lineage(&self) -> Option<Lineage> {
        // A node that is disconnected or stopping still belongs to its last cluster.
        let cluster = self.options.sources.cluster();
        let lineage = self.lineage.borrow().clone()?;
        // A node that has just become the leader has not compared the storage with the record yet.
        let recorded = self.backlog.borrow().as_ref().and_then(|it| self.recorded_id(it, lineage.cluster));
        let is_current = cluster.is_none_or(|cluster| lineage.cluster == cluster)
            && recorded.is_none_or(|id| id == lineage.id)
            && *self.trust.borrow() != Trust::Rejected;
        is_current.then_some(lineage)
    }

    /// Returns the task log's record for this node's location.
    pub(crate) fn recorded<'b>(&self, backlog: &'b Backlog) -> Option<&'b Identity> {
        let location = self.options.location.with_endpoint();
        backlog.identities.iter().find(|identity| identity.location == location)
    }

    /// Returns the ID that the manifest of `cluster` must have.
    pub(crate) fn recorded_id(&self, backlog: &Backlog, cluster: ClusterId) -> Option<String> {
        self.recorded(backlog).filter(|identity| identity.cluster == cluster)?.id.clone()
    }

    /// Returns the ID under which files are uploaded, or `None` while uploads have to wait.
    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        let is_verified = *self.trust.borrow() == Trust::Verified;
        self.current_lineage().filter(|_| is_verified).map(|lineage| lineage.cluster)
    }

    /// Returns `true` if the lineage is known and includes the predecessors that the dispatcher reports.
    pub(crate) fn is_lineage_complete(&self) -> bool {
        self.current_lineage().is_some_and(|lineage| {
            let readable = lineage.readable();
            self.restored_from().iter().all(|cluster| readable.contains(cluster))
        })
    }

    /// Returns the clusters from which this one was restored, if this node leads.
    pub(crate) fn restored_from(&self) -> Vec<ClusterId> {
        self.backlog.borrow().as_ref().map(|backlog| backlog.predecessors.clone()).unwrap_or_default()
    }

    pub(crate) fn publish(&self, lineage: Lineage) {
        if self.lineage.borrow().as_ref() == Some(&lineage) {
            return;
        }
        self.store.require_manifest(lineage.cluster, &lineage.id);
        self.index.set_scope(Scope {
            archive_id: lineage.id.clone(),
            clusters: lineage.readable(),
            bulk_deleted_before_ms: lineage.bulk_deleted_before_ms,
        });
        self.lineage.send_replace(Some(lineage));
    }

    /// Queries the dispatcher for its backlog, which also shows whether this node leads.
    pub(crate) async fn poll_backlog(&self) -> Result<(), ApiError> {
        let polled = call_dispatcher(self.options.sources.archive_backlog()).await;
        let backlog = match &polled {
            Ok(backlog) => Some(backlog.clone()),
            // The feature level is too low to archive tasks, but output and audit entries need cluster.json.
            Err(error) if error.kind == ApiErrorKind::Conflict => Some(Backlog::default()),
            Err(error) if error.kind == ApiErrorKind::NoLeader => None,
            Err(_) => return polled.map(drop),
        };
        if backlog.is_some() && !self.is_leader() {
            // The previous leader may have purged tasks whose files this node has not indexed yet.
            self.index.invalidate();
        }
        if backlog.is_none() {
            self.health.dismiss(Activity::Tasks);
        }
        self.backlog.send_if_modified(|known| std::mem::replace(known, backlog) != *known);
        polled.map(drop)
    }

    pub(crate) fn status(&self) -> ArchiveStatus {
        let mut status = ArchiveStatus::default();
        status.url = self.options.location.to_string();
        status.backlog_outputs = self.backlog_outputs.iter().map(|count| count.load(Ordering::Relaxed)).sum();
        status.retention_bytes = Some(self.options.retention_bytes);
        status.disk_bytes = *self.disk_bytes.lock();
        self.health.report(&mut status);
        self.index.report(&mut status);
        if let Some(lineage) = self.current_lineage() {
            (status.id, status.predecessors) = (Some(lineage.id), lineage.predecessors);
        }
        if let Some(backlog) = &*self.backlog.borrow() {
            status.backlog_tasks = backlog.tasks;
            status.backlog_bytes = backlog.bytes;
            status.backlog_bytes_max = backlog.bytes_max;
            // A gap arises while the storage is unavailable, so it is reported before it is archived.
            if let Some(gap) = backlog.gap.filter(|gap| !status.gaps.contains(gap)) {
                status.gaps.push(gap);
                status.gaps.drain(..status.gaps.len().saturating_sub(20));
            }
        }
        status
    }
}

/// Applies the deadline to a call to the dispatcher.
pub(crate) async fn call_dispatcher<T>(
    call: impl Future<Output = Result<T, ApiError>>,
) -> Result<T, ApiError> {
    let late = |_| Err(ApiError::new(ApiErrorKind::Unknown, "the dispatcher did not respond in time"));
    timeout(SOURCE_TIMEOUT, call).await.unwrap_or_else(late)
}
