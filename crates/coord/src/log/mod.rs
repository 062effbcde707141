//! The task log: a fenced, chained and compacted log of task states in ZooKeeper.
//!
//! ```text
//!  append ─▶ queue ─▶ segment n: one multi [check epoch, check log-(n-1), create log-n, delete log-<oldest> ..]
//!                         └─▶ confirmed, in order, once the service has it
//!
//!  log-0000000041   log-0000000042   ...   log-0000000057
//!  └ oldest: cleaned first                 └ tail: never deleted; names the oldest segment
//! ```
//!
//! A record is the complete state of a key at some revision; replay keeps the highest revision. The cleaner copies live records
//! of the oldest segments to the tail, and deletes each old segment in the transaction that writes the last of them. It runs
//! inside the only writer, so it cannot race an append. Consecutive segments share a transaction if they fit.
//!
//! **Invariant:** an append is confirmed only when it and everything before it are committed.
//!
//! **Invariant:** segments are contiguous from the tail's `oldest` to the tail; anything else is an error at replay.
//!
//! **Invariant:** every write checks the epoch: once another term has begun, this one can write nothing.
//!
//! **Invariant:** [`TaskLog::open`] returns only after a segment of the new term was committed after everything that was read.

mod error;
pub use error::{AppendError, BodyError, CommitError, LogFailure, OpenError, StopError};

mod options;
pub use options::{LogOptions, LogStats};

mod handle;
pub use handle::{Commit, LogHandle};

mod body;
pub use body::{BODY_BYTES_MAX, BodyRef};

mod follower;
pub use follower::{FollowError, LogFollower};

mod keys;
pub use keys::KeyMap;

mod quota;
pub use quota::KeeperDisk;

mod transaction;
pub use transaction::{DirectWriter, Step, SubmitError, Why};

pub mod reading;

mod bounds;
mod cache;
mod codec;
mod core;
mod driver;
mod groups;
mod index;
mod names;
mod open;
mod refusals;
mod store;

mod link;

#[cfg(any(test, feature = "testing"))]
#[cfg_attr(not(test), expect(dead_code, reason = "other crates inject no faults"))]
#[expect(clippy::unwrap_used, reason = "used only by tests")]
mod memory;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use lifecycle::Progress;
use tokio::task::JoinSet;
use tokio::time::timeout;

use self::core::Core;
use self::groups::Groups;
use self::handle::Shared;
use self::names::Names;
use self::store::Store;
use crate::{Fence, Layout, LeaseFlag, Link, Term};

/// A new state of one key, to be written to the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// Key of the state, for example the id of a task.
    pub key: u128,
    /// Revision of the new state. Has to grow with every change of the key.
    pub revision: u64,
    /// The new state, encoded; `None` deletes the key. The log retains its memory, so it should not be part of a larger buffer.
    pub body: Option<Bytes>,
    /// True if the change may exceed the log's budget. Intended for changes that must not be rejected, especially task outcomes.
    pub urgent: bool,
}

/// Current state of one key, as read from the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Live {
    /// The key.
    pub key: u128,
    /// Revision of the state.
    pub revision: u64,
    /// The state, encoded.
    pub body: Bytes,
}

/// Current state of a key that has changed since a [`LogFollower`] last reported it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changed {
    /// The key.
    pub key: u128,
    /// Revision and encoded state; `None` if the key was deleted.
    pub state: Option<(u64, Bytes)>,
}

/// The state that was read from the log when it was opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Replayed {
    /// Current state of every key, ordered by key. Returned if the whole log was read.
    Whole(Vec<Live>),
    /// Keys that have changed since a [`LogFollower`] last reported them, in order. Returned if the follower had read
    /// the log before, so that only the rest had to be read.
    Since(Vec<Changed>),
}

/// The open task log. Owns the background task that writes to it.
///
/// Call [`stop`](Self::stop) to shut it down. If the log is dropped instead, the outcome of unconfirmed changes is unknown.
#[derive(Debug)]
pub struct TaskLog {
    shared: Arc<Shared>,
    writer: JoinSet<()>,
    /// The task that writes and deletes the parts of bodies.
    body_writer: JoinSet<()>,
}

impl TaskLog {
    /// Opens the log below the root of `layout`. Reads it, writes a first segment so that no earlier leader can write anymore,
    /// and returns the current state of every key, ordered by key. `link` should belong to a dedicated session, so that large
    /// writes to the log do not delay urgent calls.
    ///
    /// # Errors
    /// See [`OpenError`]. Retries for at most a minute, and fails early if the session terminates.
    ///
    /// # Cancel safety
    /// Safe: at most an empty segment is left in the log, which does no harm.
    pub async fn open(
        link: Link,
        layout: Layout,
        fence: Fence,
        options: LogOptions,
    ) -> Result<(TaskLog, Vec<Live>), OpenError> {
        let names = Self::names(&link, &layout, fence, None, Progress::default());
        let (log, replayed) = Self::open_on(Arc::new(link), names, options, None).await?;
        match replayed {
            Replayed::Whole(live) => Ok((log, live)),
            // Only an opening from a follower returns changes.
            Replayed::Since(_) => Ok((log, Vec::new())),
        }
    }

    /// Opens the log for a term of leadership, and writes to it only while the term's lease is valid. If the lease lapses,
    /// changes wait until it is renewed. If it is permanently lost, waiting changes make the log fail.
    ///
    /// A `follower` that has read the log before saves time, because only the rest has to be read. Each segment that is read is a
    /// step of `progress`.
    ///
    /// # Errors
    /// See [`OpenError`].
    ///
    /// # Cancel safety
    /// Safe, like [`open`](Self::open).
    pub async fn open_under(
        link: Link,
        layout: Layout,
        term: &Term,
        options: LogOptions,
        follower: Option<LogFollower>,
        progress: Progress,
    ) -> Result<(TaskLog, Replayed), OpenError> {
        let names = Self::names(&link, &layout, term.fence.clone(), Some(term.lease.clone()), progress);
        Self::open_on(Arc::new(link), names, options, follower).await
    }

    fn names(
        link: &Link,
        layout: &Layout,
        fence: Fence,
        lease: Option<LeaseFlag>,
        progress: Progress,
    ) -> Names {
        Names {
            log: layout.log_dir(),
            bodies: layout.bodies_dir(),
            epoch_path: fence.epoch_path,
            epoch: fence.version,
            lease,
            failpoints: link.failpoints().clone(),
            stalls: link.stalls().clone(),
            progress,
        }
    }

    async fn open_on(
        store: Arc<dyn Store>,
        names: Names,
        options: LogOptions,
        follower: Option<LogFollower>,
    ) -> Result<(TaskLog, Replayed), OpenError> {
        options.check().map_err(OpenError::Options)?;
        let opened = open::open(&store, &names, follower).await?;
        tracing::info!(
            log = names.log,
            epoch = names.epoch,
            opening = opened.opening,
            segments = opened.index.segments(),
            bytes = opened.index.bytes(),
            "task log open"
        );
        let linger = options.linger;
        let (groups, write_groups) =
            Groups::new(Arc::clone(&store), names.fence(), options.segment_bytes_max);
        let since = opened.changed.map(|keys| follower::states(&opened.index, keys));
        let core = Core::new(options, names.epoch as u64, store.writer(), opened.index, opened.body_bytes);
        let replayed = since.map_or_else(|| Replayed::Whole(core.live()), Replayed::Since);
        let stalls = names.stalls.clone();
        let shared = Arc::new(Shared::new(core, store, names, opened.opening, groups));
        let mut writer = JoinSet::new();
        // If the task exits unexpectedly, `LogHandle::failure` reports it.
        writer.spawn(stalls.watch("task log writer", lifecycle::boxed(driver::run(shared.clone(), linger))));
        let mut body_writer = JoinSet::new();
        body_writer.spawn(stalls.watch("payload writer", lifecycle::boxed(write_groups)));
        Ok((TaskLog { shared, writer, body_writer }, replayed))
    }

    /// Returns a handle for writing to the log.
    pub fn handle(&self) -> LogHandle {
        LogHandle { shared: self.shared.clone() }
    }

    /// Rejects further changes, writes those in the queue, and stops the background task.
    ///
    /// # Errors
    /// Fails if something could not be written `within` the given time, or if the log had failed before.
    ///
    /// # Cancel safety
    /// Dropping the future aborts the writer task immediately, like dropping the log.
    pub async fn stop(mut self, within: Duration) -> Result<(), StopError> {
        self.shared.core().stop();
        self.shared.wake.notify_one();
        let ended = timeout(within, self.writer.join_next()).await;
        self.body_writer.shutdown().await;
        if let Some(failure) = self.shared.failure.borrow().clone() {
            return Err(StopError::Failed(failure));
        }
        let (segments, appends) = self.shared.core().backlog();
        match ended {
            Ok(Some(Ok(()))) | Ok(None) => Ok(()),
            Ok(Some(Err(error))) if error.is_panic() => {
                Err(StopError::Failed(LogFailure::Corrupt("the writer task panicked".to_owned())))
            }
            Ok(Some(Err(_))) | Err(_) => Err(StopError::Unflushed { segments, appends, within }),
        }
    }
}

impl Drop for TaskLog {
    fn drop(&mut self) {
        // Done before the abort, so that the writer task does not report its exit as a failure.
        let done = self.shared.core().give_up();
        Shared::send_results(done);
        self.writer.abort_all();
        self.body_writer.abort_all();
    }
}
