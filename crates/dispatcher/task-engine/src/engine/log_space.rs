//! Applies the decisions of [`LogSpace`] to the database and the queue.

use coord::log::KeeperDisk;
use placement::Now;
use proto::api::ApiError;
use proto::status::LogStatus;
use proto::task::TaskSpec;
use task_store::{Task, TaskEvent};

use super::Engine;
use crate::log_space::exemptions::Waits;
use crate::log_space::{LogSpace, Pressure, check_queue};

/// Size of the records that one tick rewrites in order to trim them, in bytes. More would delay other
/// commits.
const TRIMMED_BYTES_MAX: u64 = 256 * 1024;

impl Engine {
    /// Returns the space in the log.
    #[inline]
    pub fn log_space(&self) -> &LogSpace {
        &self.log_space
    }

    /// Records whether a keeper's disk limits the log. Call this before [`measure`](Self::measure).
    pub fn set_limiting_disk(&mut self, disk: Option<KeeperDisk>) {
        self.log_space.set_limiting_disk(disk);
    }

    /// Adapts retention and trimming to the current size of the log. Purges that this size does not reflect
    /// yet cause further ones.
    pub fn measure(&mut self, log: LogStatus, reserve_bytes: u64) {
        let log = self.log_space.measure(&self.db, log, reserve_bytes, self.settings.retention);
        self.db.fit_aliases(&log);
        if let Some(Pressure { trim_above_bytes, archive_has_space }) = self.log_space.pressure(&self.db) {
            self.db.trim_retrying(trim_above_bytes, TRIMMED_BYTES_MAX);
            self.db.set_archive_has_space(archive_has_space);
        }
    }

    /// Checks whether the limit for unfinished tasks allows `count` more.
    ///
    /// # Errors
    /// The queue is full.
    pub fn check_queue(&self, spec: &TaskSpec, count: usize) -> Result<(), ApiError> {
        check_queue(&self.db, self.settings.queue_tasks_max, spec, count)
    }

    /// Checks the held tasks again, and exempts those without which no space would be freed.
    pub(super) fn review_holds(&mut self, now: Now) {
        for key in self.log_space.lift_holds() {
            self.dispatch_due |= self.queue.release(&key);
        }
        let lock_holders =
            |task: &Task| self.start_conditions.blocking_holders(&self.db, &self.jobs, &self.fleet, task);
        let waits = Waits { delays: &self.waiting, lock_holders: &lock_holders };
        for id in self.log_space.review_exemptions(now, &self.db, waits) {
            if self.db.get(id).is_some_and(|task| task.run.is_some()) {
                self.db.publish(TaskEvent::RunReady(id));
                continue;
            }
            // The task has to leave the lane in which it waits behind other held tasks.
            self.stop_waiting(id);
            self.enqueue(now, id);
        }
    }
}
