//! The batches of finished tasks that the leader passes to the archive.

use placement::Now;
use proto::TaskId;
use proto::api::{ApiError, ApiErrorKind};
use proto::archive::{Backlog, BatchId, Identity};
use proto::level::Feature;
use task_store::Selection;

use super::Engine;

impl Engine {
    /// Makes retention wait for the archive, if this node has one and the cluster's level allows it.
    pub(super) fn enable_archive(&mut self) {
        if let Some(bytes_max) = self.settings.archive_backlog_bytes
            && self.has_feature(Feature::Archive)
        {
            self.db.enable_archive(self.settings.token.cluster, bytes_max);
        }
    }

    /// Decides whether the next purge waits for an archive whose backlog exceeds its limit.
    pub(super) fn review_archive_grace(&mut self, now: Now) {
        if let (Some(backlog), Some(log)) = (self.db.archive_backlog(), self.log_space.status()) {
            let applies = self.archive_grace.applies(
                now.at.since(Default::default()),
                backlog.bytes,
                backlog.bytes_max,
                &log,
            );
            self.db.set_archive_has_grace(applies);
        }
    }

    /// Returns the finished tasks that wait for the archive.
    ///
    /// # Errors
    /// Fails if this node has no archive, or if the cluster is below feature level 3.
    pub fn archive_backlog(&mut self) -> Result<Backlog, ApiError> {
        self.require(Feature::Archive)?;
        self.enable_archive();
        let missing = || ApiError::new(ApiErrorKind::Conflict, "the leader has no archive; set archive.url");
        self.db.archive_backlog().ok_or_else(missing)
    }

    /// Records the archive that later leaders must find at its location.
    ///
    /// # Errors
    /// See [`archive_backlog`](Self::archive_backlog).
    pub fn identify_archive(&mut self, identity: Identity) -> Result<(), ApiError> {
        self.archive_backlog()?;
        self.db.identify_archive(identity);
        Ok(())
    }

    /// Records that a batch is in the archive, except for the `rejected` tasks, which become a gap.
    pub fn batch_archived(&mut self, now: Now, id: BatchId, rejected: &[TaskId]) {
        self.db.exclude_from_batch(id, rejected);
        self.archive_grace.archived(now.at.since(Default::default()));
        self.db.confirm_batch(id);
    }

    /// Selects the tasks to archive next.
    ///
    /// # Errors
    /// See [`archive_backlog`](Self::archive_backlog).
    pub fn open_batch(&mut self) -> Result<Option<Selection>, ApiError> {
        self.archive_backlog()?;
        Ok(self.db.open_batch(self.settings.token.epoch))
    }
}
