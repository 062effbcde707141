//! Retries of archived tasks, which return to the log under their own IDs.

use placement::Now;
use proto::TaskId;
use proto::api::{ApiError, ApiErrorKind};
use proto::archive::Gap;
use proto::level::Feature;
use proto::permit::Permit;
use task_spec::authorize;
use task_store::Task;

use super::Engine;
use super::requeue::Unmet;
use crate::dependencies::{restorable_dependency, unfinished_dependencies};
use crate::effect::Effect;
use crate::values::check_payload;

/// The options for a retry of archived tasks.
#[derive(Clone, Debug, Default)]
pub struct RestoreOptions {
    /// Whether tasks run even if the conditions of their dependencies are not met.
    pub ignore_dependencies: bool,
    /// Whether the retry continues with older tasks, on which these may depend.
    pub has_more_pages: bool,
    /// The gaps that the archive has stored.
    pub gaps: Vec<Gap>,
}

impl Engine {
    /// Applies the checks for a retry and for a new submission to an archived task, except for the space in the log.
    pub fn check_restore(
        &self,
        task: &Task,
        unmet: Unmet,
        gaps: &[Gap],
        permit: Option<&Permit>,
    ) -> Result<(), ApiError> {
        let (id, spec) = (task.id(), &task.spec);
        let conflict = |message: &str| Err(ApiError::new(ApiErrorKind::Conflict, message));
        self.require(Feature::ArchivedRetries)?;
        permit.map_or(Ok(()), |permit| authorize::retry(permit, spec))?;
        if self.db.get(id).is_some() || self.db.is_reserved(id) {
            return conflict("the task's ID is in use");
        }
        if self.db.may_be_outdated(task) || self.db.precedes_untracked_gap(task, gaps) {
            return conflict(
                "the task may already have been retried, because the archive has a gap; submit a new task",
            );
        }
        let holder =
            spec.idempotency_key.as_deref().and_then(|key| self.db.by_key(key, &self.settings.retention));
        if holder.is_some_and(|(holder, _)| holder != id && !self.must_yield_key(holder, spec)) {
            return conflict("another task has been submitted with the same idempotency key");
        }
        spec.check().map_err(|error| ApiError::new(ApiErrorKind::Invalid, error.to_string()))?;
        self.check_runnable(spec)?;
        self.check_hook(spec)?;
        check_payload(self.values.as_deref(), &self.db, spec)?;
        self.check_retry(task, unmet)
    }

    /// Queues an archived task with all of its retries, and takes its size from `room`.
    pub fn restore(
        &mut self,
        now: Now,
        mut task: Task,
        options: &RestoreOptions,
        permit: Option<&Permit>,
        room: &mut u64,
    ) -> Result<(), ApiError> {
        let inline_bytes = if task.body.is_some() { 0 } else { task.spec.payload.len() };
        let unmet = if options.ignore_dependencies { Unmet::Ignore } else { Unmet::Reject };
        let pending = restorable_dependency(&self.db, &task).filter(|_| options.has_more_pages);
        *room = pending
            .map_or(Ok(()), |dependency| Err(deferral(dependency)))
            .and_then(|()| self.check_restore(&task, unmet, &options.gaps, permit))
            .and_then(|()| {
                self.room_after(*room, &task.spec, inline_bytes).ok_or_else(|| self.log_space.full_error())
            })
            .inspect_err(|_| self.effects.extend(task.body.take().map(Effect::DeleteBody)))?;
        if task.body.is_some() {
            task.spec.payload = Vec::new();
        }
        let (id, waits_for) = (task.id(), unfinished_dependencies(&self.db, &task));
        self.reclaim_key(&task.spec);
        self.db.insert(task.into_retried(waits_for, now.wall_ms));
        self.await_start(now, id);
        Ok(())
    }
}

/// Returns the error for a task that would not wait for `dependency` if it were retried now.
pub fn deferral(dependency: TaskId) -> ApiError {
    let message = format!(
        "its dependency {dependency} may have to be retried first; repeat the request, and if this error persists, \
         narrow the filter or omit --history"
    );
    ApiError::new(ApiErrorKind::Conflict, message)
}
