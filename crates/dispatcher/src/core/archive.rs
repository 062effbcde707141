//! The batches of finished tasks that the leader passes to the archive.

use proto::api::{ApiError, ApiErrorKind};
use proto::archive::{Backlog, Batch, BatchId, FinishedTask};
use proto::level;
use proto::task::TaskState;
use task_store::{Returned, Selection};

use super::Core;
use crate::bodies::{InBatch, Incomplete};
use crate::effect::Now;

impl Core {
    /// Makes retention wait for the archive, if this node has one and the cluster's level allows it.
    pub(super) fn enable_archive(&mut self) {
        if let Some(bytes_max) = self.settings.archive_backlog_bytes
            && self.settings.levels.borrow().cluster >= level::THIRD
        {
            self.db.enable_archive(self.settings.token.cluster, bytes_max);
        }
    }

    /// Decides whether the next purge waits for an archive whose backlog exceeds its limit.
    pub(super) fn review_archive_grace(&mut self, now: Now) {
        if let (Some(backlog), Some((log, _))) = (self.db.archive_backlog(), self.measured) {
            let applies = self.archive_grace.applies(now.at, backlog.bytes, backlog.bytes_max, &log);
            self.db.set_archive_has_grace(applies);
        }
    }

    /// Returns the finished tasks that wait for the archive.
    ///
    /// # Errors
    /// Fails if this node has no archive, or if the cluster is below feature level 3.
    pub(crate) fn archive_backlog(&mut self) -> Result<Backlog, ApiError> {
        self.require(level::THIRD, level::HISTORY_ARE)?;
        self.enable_archive();
        let missing = || ApiError::new(ApiErrorKind::Conflict, "the leader has no archive; set archive.url");
        self.db.archive_backlog().ok_or_else(missing)
    }

    /// Returns the batch to archive next. It may be released once the changes have committed.
    ///
    /// # Errors
    /// See [`archive_backlog`](Self::archive_backlog).
    pub(crate) fn archive_batch(&mut self) -> Result<Option<Incomplete<Batch, InBatch>>, ApiError> {
        self.archive_backlog()?;
        let Some(Selection { id, is_repeated, tasks, gap }) = self.db.open_batch(self.settings.token.epoch)
        else {
            return Ok(None);
        };
        let (mut finished, mut bodies) = (Vec::with_capacity(tasks.len()), Vec::new());
        for task in tasks.into_iter().filter_map(|id| self.db.get(id)) {
            let view = self.full_view(task);
            bodies.extend(view.bodies.into_iter().map(|(position, body)| ((finished.len(), position), body)));
            finished.push(FinishedTask {
                task: view.response,
                run: task.run.is_some().then(|| Box::new(self.archived_run(task))),
                failure: (task.state != TaskState::Succeeded).then(|| Box::new(self.failure_of(task))),
                is_result_lost: task.returned.as_deref() == Some(&Returned::Discarded),
                is_revised: self.db.is_revised(task),
            });
        }
        Ok(Some(Incomplete { response: Batch { id, is_repeated, tasks: finished, gap }, bodies }))
    }

    /// Records that a batch is in the archive.
    pub(crate) fn batch_archived(&mut self, now: Now, id: BatchId) {
        self.archive_grace.archived(now.at);
        self.db.confirm_batch(id);
    }
}
