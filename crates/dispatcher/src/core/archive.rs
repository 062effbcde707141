//! Builds the batches of finished tasks for the archive.

use proto::TaskId;
use proto::api::ApiError;
use proto::archive::{Batch, FinishedTask};
use proto::task::TaskState;
use task_engine::Incomplete;
use task_store::{Returned, Selection};

use super::Core;
use crate::bodies::InBatch;

/// The time that a batch may take in one turn, in time slices. All of its turns share the timeout of the
/// archive's call.
const SLICES: u32 = 5;

/// A batch that is built over several turns.
#[derive(Debug)]
pub(crate) struct BatchDraft {
    pub(crate) batch: Incomplete<Batch, InBatch>,
    /// The tasks that have yet to be added.
    pending: std::vec::IntoIter<TaskId>,
}

impl BatchDraft {
    pub(crate) fn is_complete(&self) -> bool {
        self.pending.len() == 0
    }
}

impl Core {
    /// Begins the batch to archive next. It may be released once it is complete and the changes have
    /// committed.
    pub(crate) fn archive_batch(&mut self) -> Result<Option<BatchDraft>, ApiError> {
        Ok(self.engine.open_batch()?.map(|Selection { id, is_repeated, tasks, gap }| {
            let response = Batch { id, is_repeated, tasks: Vec::with_capacity(tasks.len()), gap };
            let batch = Incomplete { response, bodies: Vec::new() };
            self.extend_batch(BatchDraft { batch, pending: tasks.into_iter() })
        }))
    }

    /// Adds tasks for one turn. Omits those that have been retried or purged since the batch was begun.
    pub(crate) fn extend_batch(&self, mut draft: BatchDraft) -> BatchDraft {
        let Incomplete { response: Batch { tasks: finished, .. }, bodies } = &mut draft.batch;
        let mut slice = self.engine.settings().time_slices.times(SLICES).start(usize::MAX);
        while !slice.is_over()
            && let Some(id) = draft.pending.next()
        {
            let Some(task) = self.db().peek(id).filter(|task| self.db().is_in_open_batch(task)) else {
                continue;
            };
            let task = &*task;
            let view = self.engine.full_view(task);
            bodies.extend(view.bodies.into_iter().map(|(position, body)| ((finished.len(), position), body)));
            finished.push(FinishedTask {
                task: view.response,
                run: task.run.is_some().then(|| Box::new(runs::archived_run(&self.engine, task))),
                failure: (task.state() != TaskState::Succeeded)
                    .then(|| Box::new(self.engine.failure_of(task))),
                is_result_lost: task.returned.as_deref() == Some(&Returned::Discarded),
                is_revised: self.db().is_revised(task),
            });
            slice.spend(1);
        }
        draft
    }
}
