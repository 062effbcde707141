//! Decides when tasks are [packed](super::table), and scans the tasks without decoding all of them.

use proto::{TaskId, millis};

use super::table::Summary;
use super::{Database, FRESH};
use crate::record::Task;

/// Number of unfinished tasks up to which none of them is packed, so that a burst costs no decoding.
pub(super) const UNPACKED_MAX: usize = 16_384;

/// Number of unfinished tasks from which records are retained, so that a backlog that keeps growing can
/// pack its first tasks too.
pub(super) const UNRETAINED_MAX: usize = 1_024;

/// Number of a run's finished steps that are packed; a replay, which reads them in any order, packs some more.
/// The limit bounds the decoding time of a turn that reads all steps of a thousand runs.
pub(super) const PACKED_STEPS_MAX: usize = 128;

impl Database {
    /// Like [`iter`](Self::iter), but may omit the succeeded tasks from which a new leader derives no state: those
    /// without a run, a schedule, a rate, a separate body, a lost result or a [consumer](Self::consumer_of).
    pub fn iter_for_recovery(&self) -> impl Iterator<Item = &Task> {
        let is_input = |key| self.worker_tasks.consumer(TaskId::from_u128(key)).is_some();
        self.tasks.select(move |key, summary| summary.needs_recovery() || is_input(key))
    }

    /// Like [`iter`](Self::iter), but may omit finished tasks, and those workflows, gates and waiting worker
    /// tasks that have neither a schedule nor `warn_after`.
    pub fn iter_except_backlog(&self) -> impl Iterator<Item = &Task> {
        self.tasks.select(|_, _| false)
    }

    /// Like [`iter`](Self::iter), but may omit the tasks that no schedule has created.
    pub fn iter_scheduled(&self) -> impl Iterator<Item = &Task> {
        self.tasks.select(|_, summary| matches!(summary, Summary::Finished { has_schedule: true, .. }))
    }

    /// Frees the memory of some finished and waiting tasks. Call this periodically.
    pub fn pack_tasks(&mut self) {
        let has_large_backlog = self.has_large_backlog();
        self.tasks.sweep(|task| match task.finished_ms {
            // Clients are about to read a task that has just finished.
            Some(at_ms) => at_ms.abs_diff(self.wall_ms) >= millis(FRESH),
            None => has_large_backlog,
        });
    }

    pub(super) fn has_large_backlog(&self) -> bool {
        self.open_len() > UNPACKED_MAX
    }

    /// Returns true if the table should retain the record of a task, so that it can be packed.
    pub(super) fn retains_record(&self, id: TaskId) -> bool {
        let Some(task) = self.tasks.get(id.as_u128()).filter(|task| task.finished_ms.is_some()) else {
            return self.open_len() > UNRETAINED_MAX;
        };
        task.step_of().is_none_or(|of| {
            // A replay can read a step before its run.
            let first = self.tasks.get(of.run.as_u128()).map_or(0, Task::history_order);
            let earlier = self.runs.steps_before(of.run, task.order).nth(PACKED_STEPS_MAX - 1);
            earlier.is_none_or(|(order, _)| order < first)
        })
    }
}
