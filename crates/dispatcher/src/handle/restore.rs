//! Retries of archived tasks.
//!
//! **Invariant:** an archived outcome is retried at most once. The task keeps its ID, so it is afterward either in the log, or in the
//! archive with a newer outcome, or [covered by a gap](task_store::Database::may_be_outdated). These are checked in that order, in
//! which tasks move, under a lock that keeps other requests from moving a task back. A handle cannot outlast its term.

use std::sync::Arc;

use proto::TaskId;
use proto::api::{ApiError, ApiErrorKind};
use proto::bulk::{BulkDone, omit, reason};
use proto::task::TaskView;
use task_engine::RestoreOptions;
use task_store::{EndCause, Task};

use super::{CALL_DEADLINE, Handle};
use crate::driver::Class;
use crate::event::Restore;

/// Returns true if an archived task can be retried: it is a worker task, and did not fail because its payload was lost.
pub fn is_restorable(task: &TaskView) -> bool {
    let rules = task.spec.rules();
    rules.worker
        && !rules.workflow
        && task.last_end().and_then(EndCause::of) != Some(EndCause::PayloadMissing)
}

/// Returns the digest of an archived task's failure group, if it is in one.
pub fn failure_group(task: &TaskView) -> Option<u64> {
    Task::from_archive(task.clone()).failure_group()
}

/// Returns the texts that describe the latest error of an archived task.
pub fn error_texts(view: &TaskView, with_output: bool) -> Vec<String> {
    let mut task = Task::from_archive(view.clone());
    task.returned = view.error.as_deref().cloned().map(|error| Box::new(task_store::Returned::Error(error)));
    task.error_texts(with_output)
}

impl Handle {
    /// Retries the archived tasks in `listed` that have not changed since they were listed. `read` returns the newest archived
    /// records of tasks, with their payloads.
    ///
    /// # Errors
    /// Fails if `read` does, or if this node is not the leader. Repeating the call is safe.
    pub async fn restore<F>(
        &self,
        listed: &[TaskView],
        options: RestoreOptions,
        read: impl FnOnce(Vec<TaskId>) -> F,
    ) -> Result<BulkDone, ApiError>
    where
        F: Future<Output = Result<Vec<TaskView>, ApiError>>,
    {
        let Ok(Ok(lock)) =
            tokio::time::timeout(CALL_DEADLINE, Arc::clone(&self.restoring).acquire_owned()).await
        else {
            let message =
                "timed out waiting for other retries of archived tasks; it is safe to repeat the request";
            return Err(ApiError::new(ApiErrorKind::Unknown, message));
        };
        let mut ids: Vec<_> = listed.iter().map(|task| task.id).collect();
        let mut retained = self.retained(ids.clone()).await?.into_iter();
        ids.retain(|_| retained.next() == Some(false));
        let version = |task: &TaskView| (task.id, task.submitted_ms, task.finished_ms, task.state);
        let mut newest = read(ids).await?;
        newest.retain(|task| listed.iter().any(|listed| version(listed) == version(task)));

        let mut done = BulkDone { matched: listed.len() as u64, ..BulkDone::default() };
        omit(&mut done, reason::CHANGED, listed.len().saturating_sub(newest.len()) as u64);
        let tasks = newest.into_iter().map(Task::from_archive).collect();
        let request = Box::new(Restore { tasks, options, permit: self.permit.clone(), done, _lock: lock });
        self.request(Class::Change, CALL_DEADLINE, |driver, now, reply| {
            driver.begin_restore(now, request, reply)
        })
        .await
    }
}
