//! The progress of the synchronization, and the ways in which queries wait for it.
//!
//! A *catch-up* lists the newest files. A *reconciliation* compares all files, newest day first. Queries request a catch-up by taking
//! a ticket, and one catch-up serves all tickets that were taken before it began.

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::timeout;

use super::catalog::Summary;
use super::unreadable::Unreadable;
use super::{Error, Index, Scope};
use crate::layout::FileName;

/// The time for which a query waits for the synchronization.
const WAIT_MAX: Duration = Duration::from_secs(4);

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) scope: Option<Scope>,
    /// Whether the database is open for this scope.
    pub(super) is_open: bool,
    /// The time from which on all files are indexed, except for those that the next catch-up finds. It is 0 for a complete index.
    pub(super) indexed_since_ms: Option<u64>,
    /// A number that increases whenever a new reconciliation is required.
    pub(super) generation: u64,
    /// The generation in which the last successful reconciliation began.
    pub(super) reconciled: Option<u64>,
    /// The last ticket that was taken.
    pub(super) requested: u64,
    /// The ticket that must be served before any query returns.
    required: u64,
    /// The last ticket whose catch-up has finished.
    pub(super) attempted: u64,
    /// The last ticket whose catch-up has succeeded.
    pub(super) served: u64,
    pub(super) catch_up_error: Option<Error>,
    pub(super) reconcile_error: Option<Error>,
    pub(super) failing_since_ms: Option<u64>,
    /// The number of files that the current catch-up has yet to index.
    pub(super) new_files: u64,
    /// A lower bound on the number of files that the current reconciliation has yet to index.
    pub(super) old_files: u64,
    pub(super) unreadable: HashMap<FileName, Unreadable>,
    pub(super) summary: Summary,
    /// The disk space of the index after its last change, in bytes.
    pub(super) disk_bytes: Option<u64>,
}

impl State {
    pub(super) fn require_catch_up(&mut self) {
        self.requested += 1;
        self.required = self.requested;
    }

    /// Discards all progress, because the database or the scope has changed.
    pub(super) fn restart(&mut self) {
        (self.is_open, self.indexed_since_ms) = (false, None);
        self.unreadable.clear();
        self.generation += 1;
        self.require_catch_up();
    }

    pub(super) fn error(&self) -> Option<&Error> {
        self.catch_up_error.as_ref().or(self.reconcile_error.as_ref())
    }

    /// Returns `true` if a query, a new leader or a rebuild waits for files to be indexed.
    pub(super) fn is_awaited(&self) -> bool {
        self.requested > self.attempted || !self.has_all_files()
    }

    fn has_all_files(&self) -> bool {
        self.indexed_since_ms == Some(0)
    }
}

impl Index {
    /// Sets the clusters whose files are indexed.
    pub(crate) fn set_scope(&self, scope: Scope) {
        self.0.state.send_modify(|state| {
            let is_same = state.scope.as_ref().is_some_and(|old| {
                old.clusters == scope.clusters
                    && (old.archive_id.is_empty() || old.archive_id == scope.archive_id)
            });
            if !is_same {
                state.restart();
            }
            state.scope = Some(scope);
        });
    }

    /// Reports that another node may have written or deleted files. The next query waits for the new ones.
    pub(crate) fn invalidate(&self) {
        self.0.state.send_modify(|state| {
            state.generation += 1;
            state.require_catch_up();
        });
    }

    /// Returns `true` if all files have been compared with the storage since the last [`Self::invalidate`].
    pub(crate) fn is_complete(&self) -> bool {
        let state = self.0.state.borrow();
        state.reconciled == Some(state.generation) && state.served >= state.required
    }

    /// Returns the time from which on the index has all files: 0 if it is complete, and `u64::MAX` if it has none yet.
    pub(crate) fn indexed_since_ms(&self) -> u64 {
        self.0.state.borrow().indexed_since_ms.unwrap_or(u64::MAX)
    }

    /// Returns the time before which the size limit has deleted bulk files.
    pub(crate) fn bulk_deleted_before_ms(&self) -> Option<u64> {
        self.0.state.borrow().scope.as_ref()?.bulk_deleted_before_ms
    }

    /// Waits for a catch-up if the index is known to lack new files. Usually returns without accessing the storage.
    pub(crate) async fn refresh(&self) -> Result<(), Error> {
        // An empty read detects that the database has been deleted.
        let _ = self.read(|_| Ok(())).await;
        let is_current = {
            let state = self.0.state.borrow();
            state.is_open && state.served >= state.required
        };
        if is_current { Ok(()) } else { self.catch_up().await }
    }

    /// Waits for a catch-up that begins after this call.
    pub(crate) async fn catch_up(&self) -> Result<(), Error> {
        timeout(WAIT_MAX, self.next_catch_up()).await.unwrap_or_else(|_| Err(self.delay()))
    }

    /// Waits until the index has all files that existed at the time of this call.
    pub(crate) async fn confirm(&self) -> Result<(), Error> {
        let confirmed = async {
            loop {
                let had_all_files = self.0.state.borrow().has_all_files();
                self.next_catch_up().await?;
                if had_all_files && self.0.state.borrow().has_all_files() {
                    return Ok(());
                }
                self.wait(|state| match state.has_all_files() {
                    true => Some(Ok(())),
                    false => state.error().cloned().map(Err),
                })
                .await?;
            }
        };
        timeout(WAIT_MAX, confirmed).await.unwrap_or_else(|_| Err(self.delay()))
    }

    /// Fails if a rebuild has begun since [`Self::indexed_since_ms`] returned `since_ms`, so that a search may have missed records.
    pub(crate) fn check_unchanged(&self, since_ms: u64) -> Result<(), Error> {
        if self.indexed_since_ms() <= since_ms { Ok(()) } else { Err(Error::Incomplete) }
    }

    async fn next_catch_up(&self) -> Result<(), Error> {
        let mut ticket = 0;
        self.0.state.send_modify(|state| {
            state.requested += 1;
            ticket = state.requested;
        });
        self.wait(|state| match state.served >= ticket {
            true => Some(Ok(())),
            false => state.catch_up_error.clone().filter(|_| state.attempted >= ticket).map(Err),
        })
        .await
    }

    async fn wait(&self, outcome: impl Fn(&State) -> Option<Result<(), Error>>) -> Result<(), Error> {
        let mut changes = self.0.state.subscribe();
        loop {
            if let Some(outcome) = outcome(&changes.borrow_and_update()) {
                return outcome;
            }
            changes.changed().await.map_err(|_| Error::Incomplete)?;
        }
    }

    /// Returns the reason why a wait has timed out.
    fn delay(&self) -> Error {
        let state = self.0.state.borrow();
        let is_indexing = state.scope.is_some() && (!state.has_all_files() || state.new_files > 0);
        state.error().cloned().unwrap_or(if is_indexing { Error::Incomplete } else { Error::TimedOut })
    }
}
