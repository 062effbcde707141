//! Handles on an open log, and the commits that they return.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, MutexGuard};
use std::task::{Context, Poll, ready};

use lifecycle::Mutex;
use tokio::sync::{Notify, Semaphore, oneshot, watch};

use super::Change;
use super::LogStats;
use super::cache::Cache;
use super::core::{Core, Done};
use super::error::{AppendError, CommitError, LogFailure};
use super::groups::Groups;
use super::names::Names;
use super::store::Store;

/// Number of parts of bodies that are read concurrently. Commits use the same connection, so at most 4 MiB precedes one.
const READS_MAX: usize = 64;

/// Channel through which the caller of [`LogHandle::append`] gets the result.
pub(super) type Ticket = oneshot::Sender<Result<(), CommitError>>;

/// State that the handles and the writer task share.
#[derive(Debug)]
pub(super) struct Shared {
    core: Mutex<Core<Ticket>>,
    /// Wakes the writer task when there may be something to do.
    pub(super) wake: Notify,
    pub(super) failure: watch::Sender<Option<LogFailure>>,
    pub(super) store: Arc<dyn Store>,
    pub(super) names: Names,
    /// Position of the first segment of this term of leadership. Part of the names of large payloads, because no other
    /// term has the same.
    pub(super) opening: u64,
    pub(super) bodies: AtomicU64,
    pub(super) groups: Groups,
    /// Permits for reading parts of bodies.
    pub(super) reads: Semaphore,
    cache: Mutex<Cache>,
}

impl Shared {
    pub(super) fn new(
        core: Core<Ticket>,
        store: Arc<dyn Store>,
        names: Names,
        opening: u64,
        groups: Groups,
    ) -> Self {
        Self {
            core: Mutex::new(core),
            wake: Notify::new(),
            failure: watch::Sender::new(None),
            store,
            names,
            opening,
            bodies: AtomicU64::new(0),
            groups,
            reads: Semaphore::new(READS_MAX),
            cache: Mutex::default(),
        }
    }

    pub(super) fn cache(&self) -> MutexGuard<'_, Cache> {
        self.cache.lock()
    }

    pub(super) fn core(&self) -> MutexGuard<'_, Core<Ticket>> {
        // A panic in the core leaves its state as it was before or after a step. The writer task reports its own
        // panics.
        self.core.lock()
    }

    /// Sends each caller of [`LogHandle::append`] its result.
    pub(super) fn send_results(done: Done<Ticket>) {
        for (ticket, result) in done {
            // The appender may have dropped its `Commit`.
            ticket.send(result).ok();
        }
    }

    /// Terminates the log with `failure`, unless it has already terminated.
    pub(super) fn fail(&self, failure: LogFailure) {
        let done = self.core().fail(&failure);
        self.failure.send_if_modified(|known| {
            let first = known.is_none();
            if first {
                tracing::error!(%failure, "the task log has stopped");
                *known = Some(failure);
            }
            first
        });
        Self::send_results(done);
    }
}

/// Handle for writing to the log, storing large payloads and reading statistics. Cheap to clone.
#[derive(Clone)]
pub struct LogHandle {
    pub(super) shared: Arc<Shared>,
}

impl LogHandle {
    /// Compresses all further segments, except on a keeper. Call this only once every node can read them.
    pub fn enable_compression(&self) {
        self.shared.core().compresses = true;
    }

    /// Queues `changes` to be written together, after those of all earlier calls. Returns immediately. The returned [`Commit`]
    /// resolves when the changes are durable.
    ///
    /// Each change of a key needs a higher revision than the one before; a change with a lower one is skipped. If any change is
    /// `urgent`, all of them may exceed the budget.
    ///
    /// An empty list writes nothing new. Its commit proves that all earlier changes are durable and that this node still leads.
    ///
    /// # Errors
    /// See [`AppendError`]. None of the changes was accepted.
    pub fn append(&self, changes: Vec<Change>) -> Result<Commit, AppendError> {
        let (ticket, outcome) = oneshot::channel();
        self.shared.core().append(changes, ticket)?;
        self.shared.wake.notify_one();
        Ok(Commit(outcome))
    }

    /// Number of bytes that new tasks may use; 0 while ZooKeeper rejects writes.
    pub fn room(&self) -> u64 {
        self.shared.core().room()
    }

    /// Returns the keeper's disk if it limits the log.
    pub fn limiting_disk(&self) -> Option<super::KeeperDisk> {
        self.shared.core().limiting_disk().cloned()
    }

    /// Current size and limits of the log.
    pub fn stats(&self) -> LogStats {
        self.shared.core().stats()
    }

    /// Watches the reason why the log terminated without being stopped; `None` until that happens. Nothing is written afterward.
    pub fn failure(&self) -> watch::Receiver<Option<LogFailure>> {
        self.shared.failure.subscribe()
    }
}

impl fmt::Debug for LogHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogHandle").field("stats", &self.stats()).finish_non_exhaustive()
    }
}

/// Result of one [`LogHandle::append`]. Resolves when the changes are durable, or have failed. After some failures, it is unknown
/// whether they were written.
///
/// Commits resolve in the order of the calls. Dropping a commit does not withdraw the changes.
#[derive(Debug)]
#[must_use = "nothing is durable before its commit says so"]
pub struct Commit(oneshot::Receiver<Result<(), CommitError>>);

impl Future for Commit {
    type Output = Result<(), CommitError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        // The channel closes without a result only if the writer died, so the outcome is not known.
        let outcome = ready!(Pin::new(&mut self.0).poll(context));
        Poll::Ready(outcome.unwrap_or(Err(CommitError::Unknown)))
    }
}
