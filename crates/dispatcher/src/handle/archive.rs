//! The calls of the archive.

use proto::TaskId;
use proto::api::ApiError;
use proto::archive::{Backlog, Batch, BatchId, Identity};

use super::{Handle, immediately};
use crate::driver::Class;

impl Handle {
    /// Returns the size of the backlog of finished tasks that wait for the archive.
    ///
    /// # Errors
    /// Fails if this node is not the leader or has no archive, or if the cluster's feature level is below 3.
    pub async fn archive_backlog(&self) -> Result<Backlog, ApiError> {
        self.execute(Class::Any, immediately, move |driver, _| driver.core.engine.archive_backlog()).await
    }

    /// Returns the batch to archive next, or `None` if the backlog is empty. This and later leaders return the same batch until
    /// it is [confirmed](Self::batch_archived).
    ///
    /// # Errors
    /// Fails if the task log is unavailable, and for the reasons of [`archive_backlog`](Self::archive_backlog).
    pub async fn archive_batch(&self) -> Result<Option<Batch>, ApiError> {
        let Some(mut draft) = self.change(move |driver, _| driver.core.archive_batch()).await? else {
            return Ok(None);
        };
        while !draft.is_complete() {
            draft = self.change(move |driver, _| Ok(driver.core.extend_batch(draft))).await?;
        }
        crate::bodies::read_batch(draft.batch, &self.log).await.map(Some)
    }

    /// Commits the identity of the archive that later leaders must find at its location.
    ///
    /// # Errors
    /// See [`archive_batch`](Self::archive_batch).
    pub async fn identify_archive(&self, identity: Identity) -> Result<(), ApiError> {
        self.change(move |driver, _| driver.core.engine.identify_archive(identity)).await
    }

    /// Confirms that a batch is stored durably, except for the `rejected` tasks, which become a gap. Repeating the call is safe.
    ///
    /// # Errors
    /// Fails if this node is not the leader.
    pub async fn batch_archived(&self, id: BatchId, rejected: Vec<TaskId>) -> Result<(), ApiError> {
        self.execute(Class::Any, immediately, move |driver, now| {
            // If this change is lost, the next leader repeats the batch.
            driver.core.engine.batch_archived(now, id, &rejected);
            Ok(())
        })
        .await
    }

    /// Returns whether the task log has a record of each of these tasks.
    ///
    /// # Errors
    /// Fails if this node is not the leader.
    pub async fn retained(&self, ids: Vec<TaskId>) -> Result<Vec<bool>, ApiError> {
        self.query(move |driver, _| Ok(ids.iter().map(|id| driver.core.db().get(*id).is_some()).collect()))
            .await
    }
}
