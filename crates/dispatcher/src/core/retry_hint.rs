//! Chooses the hint for a task that has finished, or that has cancelled dependents.
//!
//! **Invariant:** only a task that can be retried itself has a retry of its own. A step has the hint of its run, and a task that a
//! failed dependency has cancelled has the hint of its root cause.

use proto::api::ApiErrorKind;
use proto::hint::Hint;
use proto::level::Feature;
use proto::message::ResumeAdvice;
use proto::task::TaskState;
use task_engine::{Unmet, unmet_dependency};
use task_store::Task;

use super::Core;

impl Core {
    /// Returns the retry that lets a task and its dependents succeed. Returns `None` if no retry is needed or would be accepted.
    /// `with_dependents` is true if the task has cancelled dependents that a retry can restore.
    pub(super) fn retry_hint(&self, task: &Task, with_dependents: bool) -> Option<Hint> {
        let hint_of = |other| self.retry_hint(other, self.engine.cancelled_dependents(other) > 0);
        if !task.can_be_retried() {
            return with_dependents.then_some(Hint::RetryWithDependents(task.id()));
        }
        if task.step_of().is_some() {
            let run = self.db().run_of(task)?;
            return match run.state() {
                TaskState::Succeeded => None,
                state if state.is_final() => hint_of(run),
                _ => Some(Hint::Explain(run.id())),
            };
        }
        match self.db().root_cause(task) {
            // A resumed run creates new tasks for its steps, so no retry restores the dependents of an old one.
            Some(cause) if cause.step_of().is_some() => Some(Hint::Explain(cause.id())),
            // Reused IDs form a cycle.
            Some(cause) if self.db().root_cause(cause).is_some() => Some(Hint::Explain(cause.id())),
            Some(cause) => hint_of(cause),
            None => self.own_retry_hint(task, with_dependents),
        }
    }

    fn own_retry_hint(&self, task: &Task, with_dependents: bool) -> Option<Hint> {
        let id = task.id();
        if task.retry_blocker().is_some() {
            let can_force = self.engine.has_feature(Feature::ForcedRetries)
                && unmet_dependency(self.engine.db(), task).is_none();
            return can_force.then_some(Hint::PreviewForcedRetry(id));
        }
        // A full queue or quota is temporary, and its error has a hint of its own.
        if self.engine.check_retry(task, Unmet::Reject).is_err_and(|error| error.kind != ApiErrorKind::Full) {
            return None;
        }
        let note_of_job = task.note.as_deref().filter(|_| task.spec.rules().job.is_some());
        let kept = runs::kept_before_rollback(&self.engine, task);
        Some(match note_of_job.and_then(ResumeAdvice::find) {
            Some(advice) => Hint::ResumeRun(id, advice),
            None if !kept.is_empty() => {
                Hint::RetryFrom { run: id, steps: kept, may_be_done: self.may_be_done(task) }
            }
            None if self.may_be_done(task) => Hint::RetryIfRepeatable { task: id, with_dependents },
            None if with_dependents => Hint::RetryWithDependents(id),
            None => Hint::Retry(id),
        })
    }

    /// Returns true if a retry would repeat work that may have been done: an attempt that was lost under the policy `fail`, or a
    /// success whose result was lost. The depth of child workflows bounds the recursion.
    fn may_be_done(&self, task: &Task) -> bool {
        let Some(record) = task.run.as_deref() else {
            return task.state() == TaskState::Lost || task.has_lost_result();
        };
        // A round that only completes cleanups has not repeated the steps of the round before it.
        let round = record.cleans_up.unwrap_or(record.round);
        let is_current = |step: &&Task| step.step_of().is_some_and(|of| of.round >= round);
        self.db()
            .steps_of(task)
            .filter(is_current)
            .any(|step| step.can_be_retried() && self.may_be_done(step))
    }
}
