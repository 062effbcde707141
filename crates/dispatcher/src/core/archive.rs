//! Builds the batches of finished tasks for the archive.

use proto::api::ApiError;
use proto::archive::{Batch, FinishedTask};
use proto::task::TaskState;
use task_engine::Incomplete;
use task_store::{Returned, Selection};

use super::Core;
use crate::bodies::InBatch;

impl Core {
    /// Returns the batch to archive next. It may be released once the changes have committed.
    pub(crate) fn archive_batch(&mut self) -> Result<Option<Incomplete<Batch, InBatch>>, ApiError> {
        let Some(Selection { id, is_repeated, tasks, gap }) = self.engine.open_batch()? else {
            return Ok(None);
        };
        let (mut finished, mut bodies) = (Vec::with_capacity(tasks.len()), Vec::new());
        for task in tasks.into_iter().filter_map(|id| self.db().peek(id)) {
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
        }
        Ok(Some(Incomplete { response: Batch { id, is_repeated, tasks: finished, gap }, bodies }))
    }
}
