//! A local cache in SQLite that locates the archive's records. It can be deleted at any time, and is then rebuilt.
//!
//! The index has no row for each task, which would make it slow to write. It has a full-text document for each *span*: the
//! records of one block that lie within a minute. The IDs of spans sort by time. A query finds the spans that may match, reads
//! their blocks from the storage and checks the records.
//!
//! **Invariants**
//! - A file is indexed completely or not at all, and the order in which files are indexed does not affect any result.
//! - A record is reported as absent only after [`Index::confirm`] has succeeded.
//! - The memory in use depends on the number of files of one day, and not on the size of the history.
//!
//! | Module | Contents |
//! |---|---|
//! | `rows`, `terms`, `tally`, `histogram`, `varint` | The data that is derived from records; no I/O |
//! | `database`, `names`, `update`, `rollups` | The SQLite file, and changes to its tables |
//! | `search`, `catalog`, `series` | Queries for blocks, files and trends |
//! | `blocks`, `revisions` | Reading records from the storage; tasks with several records |
//! | `state`, `follow`, `load`, `unreadable`, `background` | Synchronization with the storage |

mod background;
mod blocks;
mod catalog;
mod database;
mod error;
mod follow;
mod histogram;
mod load;
mod names;
mod revisions;
mod rollups;
mod rows;
mod search;
mod series;
mod state;
mod tally;
mod terms;
mod unreadable;
mod update;
mod varint;

use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use clock::SharedClock;
use proto::ClusterId;
use proto::archive::ArchiveStatus;
use rusqlite::Connection;
use tokio::sync::{Semaphore, watch};

pub(crate) use self::blocks::{Block, Record};
use self::catalog::Summary;
use self::database::Database;
pub(crate) use self::error::Error;
pub(crate) use self::rows::{Rows, TIME_MS_MAX, Version};
pub(crate) use self::search::{Author, Candidate, Search};
pub(crate) use self::series::Selection;
use self::state::State;
pub(crate) use self::tally::{FUNCTION_PREFIX, HOUR, MINUTE_MS};
pub(crate) use self::terms::Expression;
use self::update::Contents;
use crate::layout::FileName;
use crate::store::{self, Store};

/// The settings of an [`Index`].
#[derive(Debug)]
pub(crate) struct Options {
    /// The directory of the index. It is created if necessary.
    pub(crate) directory: PathBuf,
    /// The location of the archive. An index of another location is discarded.
    pub(crate) url: String,
    pub(crate) store: Store,
    /// The interval at which new files are expected.
    pub(crate) flush_interval: Duration,
    pub(crate) clock: SharedClock,
}

/// The part of the storage that the index covers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Scope {
    /// The archive's random ID, or an empty string if it has none yet.
    pub(crate) archive_id: String,
    /// The predecessors, followed by this cluster.
    pub(crate) clusters: Vec<ClusterId>,
    /// The time before which the size limit has deleted bulk files, in Unix milliseconds.
    pub(crate) bulk_deleted_before_ms: Option<u64>,
}

/// A handle to the index. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Index(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    options: Options,
    database: Database,
    /// The permits for the connections, so that waiting callers occupy no threads.
    readers: Arc<Semaphore>,
    writer: Arc<Semaphore>,
    cache: Mutex<blocks::Cache>,
    state: watch::Sender<State>,
}

impl Index {
    /// Creates an index without opening it. It becomes usable through [`Self::set_scope`] and [`Self::follow`].
    pub(crate) fn new(options: Options) -> Self {
        Self(Arc::new(Shared {
            database: Database::new(options.directory.clone()),
            options,
            readers: Arc::new(Semaphore::new(database::READERS)),
            writer: Arc::new(Semaphore::new(1)),
            cache: Mutex::default(),
            state: watch::Sender::new(State::default()),
        }))
    }

    /// Keeps the index synchronized with the storage. Never returns.
    pub(crate) async fn follow(&self) {
        let following = Box::pin(follow::Follower::new(self.clone()).run());
        futures::future::join(following, Box::pin(self.follow_unreadable())).await;
    }

    /// Indexes a file that this node has written. If that fails, the next query reads the file from the storage.
    pub(crate) async fn added(&self, name: FileName, size: u64, blocks: Vec<(Range<u64>, Rows)>) {
        if let Err(error) = self.insert(vec![Contents { name, size, blocks, is_corrupt: false }]).await {
            tracing::debug!(%error, "cannot index a new file of the archive");
            self.0.state.send_modify(State::require_catch_up);
        }
    }

    /// Removes files that have been deleted. If that fails, the index is incomplete until it has been compared with the storage.
    pub(crate) async fn removed(&self, files: Vec<FileName>) {
        if let Err(error) = self.remove(files).await {
            tracing::debug!(%error, "cannot remove files from the archive's index");
            self.invalidate();
        }
    }

    /// Fills in the index's part of `status`, and its error if there is no other.
    pub(crate) fn report(&self, status: &mut ArchiveStatus) {
        let state = self.0.state.borrow();
        let Summary { records, bytes, oldest_ms, corrupt_files, gaps, .. } = &state.summary;
        (status.records, status.bytes, status.oldest_ms) = (*records, *bytes, *oldest_ms);
        (status.corrupt_files, status.gaps) = (corrupt_files.clone(), gaps.clone());
        status.index_bytes = state.disk_bytes;
        status.unindexed_files = state.new_files.saturating_add(state.old_files);
        let unreadable = state.unreadable.values().next().map(|file| &file.error);
        if let Some(error) = state.error().or(unreadable).filter(|_| status.error.is_none()) {
            (status.error, status.failing_since_ms) = (Some(error.to_string()), state.failing_since_ms);
        }
    }

    pub(crate) fn clock(&self) -> &SharedClock {
        &self.0.options.clock
    }

    async fn insert(&self, files: Vec<Contents>) -> Result<(), Error> {
        self.blocking(&self.0.writer, move |shared| {
            shared.database.check_space()?;
            shared.write(|db| update::insert(db, files))
        })
        .await
    }

    async fn remove(&self, files: Vec<FileName>) -> Result<(), Error> {
        self.clear_unreadable(&files);
        self.write(move |db| update::remove(db, &files)).await
    }

    async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Connection) -> rusqlite::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        self.blocking(&self.0.readers, move |shared| shared.database.read(read)).await
    }

    async fn write(
        &self,
        write: impl FnOnce(&Connection) -> rusqlite::Result<()> + Send + 'static,
    ) -> Result<(), Error> {
        self.blocking(&self.0.writer, move |shared| shared.write(write)).await
    }

    /// Runs `work` on a blocking thread, and starts a rebuild if it finds the database missing or damaged.
    async fn blocking<T: Send + 'static>(
        &self,
        permits: &Arc<Semaphore>,
        work: impl FnOnce(&Shared) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let (permit, shared) = (Arc::clone(permits).acquire_owned().await, Arc::clone(&self.0));
        off_thread(move || {
            let _permit = permit;
            let result = work(&shared);
            if matches!(result, Err(Error::Incomplete)) && shared.state.borrow().is_open {
                shared.state.send_modify(State::restart);
            }
            result
        })
        .await?
    }
}

impl Shared {
    fn write(&self, write: impl FnOnce(&Connection) -> rusqlite::Result<()>) -> Result<(), Error> {
        let write = |db: &Connection| {
            rollups::expire(db, self.options.clock.wall().0)?;
            write(db)
        };
        self.database.write(write, |db| {
            let summary = Summary::read(db)?;
            let disk_bytes = store::directory_bytes(&self.options.directory).ok();
            self.state.send_modify(|state| {
                state.summary = summary;
                state.disk_bytes = disk_bytes;
            });
            Ok(())
        })
    }
}

/// Runs `work` on a blocking thread. It is boxed so that Tokio's task code is compiled only once.
async fn off_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Error> {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    let work: Box<dyn FnOnce() + Send> = Box::new(move || drop(sender.send(work())));
    let stopped = |error: &dyn std::fmt::Display| Error::Store(format!("cannot read the archive: {error}"));
    lifecycle::spawn_blocking(work).await.map_err(|error| stopped(&error))?;
    receiver.await.map_err(|error| stopped(&error))
}
