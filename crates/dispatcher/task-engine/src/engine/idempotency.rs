//! Repeated submissions, and idempotency keys that several owners use.
//!
//! Owners share a key only for identical tasks. A *scoped* key, which starts with its submitter's name and a colon, never
//! resolves to another owner's task. Other owners may use the key until then, because `user:42:welcome` is also an ordinary key.

use placement::Now;
use proto::TaskId;
use proto::api::{ApiError, ApiErrorKind, Submission, Submitted};
use proto::level::Feature;
use proto::task::{TaskSpec, TaskState};
use task_store::{Aliased, FRESH, Fingerprint};

use super::Engine;

impl Engine {
    /// Returns the response to a submission whose ID or idempotency key is in use, or `None` if both are available to it.
    pub(super) fn repeated(&self, submission: &Submission) -> Option<Submitted> {
        let Submission { id, spec } = submission;
        let conflict = |message: &str| Submitted::Refused(ApiError::new(ApiErrorKind::Conflict, message));
        let by_key = || {
            let holder = || self.key_holder(spec).filter(|(holder, _)| !self.must_yield_key(*holder, spec));
            self.db.by_merged_key(spec, &self.settings.retention).or_else(holder)
        };
        let (id, state) = match (self.db.state_of(*id), self.db.alias(submission)) {
            (Some(state), _) => (*id, state),
            (None, Some(Aliased::Task(id, state))) => return Some(Submitted::Existing { id, state }),
            // Accepting the ID could run the submission twice, and the response must not reveal the task.
            (None, Some(Aliased::OtherOwner)) if by_key().is_none() => {
                return Some(conflict("another owner has already submitted this ID; nothing was queued"));
            }
            (None, _) => by_key()?,
        };
        if spec.idempotency_key.is_some() && self.db.has_other_owner(id, spec) {
            let mut content = TaskSpec { owner: None, ..spec.clone() };
            self.limit_tolerance(&mut content);
            if self.db.differs(id, Fingerprint::of(&content)) == Some(true) {
                let message = "another owner has used this ID or idempotency key for a different task; nothing was \
                               queued. Choose a new one";
                return Some(conflict(message));
            }
        }
        Some(Submitted::Existing { id, state })
    }

    /// Records that a submission resolved to the existing task `id`, which the client may wait for next.
    pub(super) fn note_existing(&mut self, now: Now, submission: &Submission, id: TaskId) {
        self.db.hold(id, FRESH);
        if self.has_feature(Feature::Aliases) {
            self.db.add_alias(submission, id, now.wall_ms);
        }
    }

    /// Returns true if the task `holder` occupies a key that is scoped to the owner of `spec`.
    pub(super) fn must_yield_key(&self, holder: TaskId, spec: &TaskSpec) -> bool {
        is_scoped(spec) && self.db.has_other_owner(holder, spec)
    }

    /// Removes the scoped key of a task that is about to be inserted from another owner's task. Otherwise, that task would regain
    /// the key when a leader loads the log after the new task has been purged.
    pub(super) fn reclaim_key(&mut self, spec: &TaskSpec) {
        if let Some((holder, _)) = self.key_holder(spec)
            && self.must_yield_key(holder, spec)
        {
            self.db.change(holder, |task| task.spec.idempotency_key = None);
        }
    }

    fn key_holder(&self, spec: &TaskSpec) -> Option<(TaskId, TaskState)> {
        let key = spec.idempotency_key.as_deref().filter(|key| !key.is_empty())?;
        self.db.by_key(key, &self.settings.retention)
    }
}

fn is_scoped(spec: &TaskSpec) -> bool {
    let (Some(key), Some(owner)) = (spec.idempotency_key.as_deref(), spec.owner.as_deref()) else {
        return false;
    };
    key.strip_prefix(owner).is_some_and(|rest| rest.starts_with(':'))
}
