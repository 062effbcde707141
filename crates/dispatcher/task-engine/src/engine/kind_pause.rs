//! Pausing one task kind.
//!
//! A pause is stored as a quota of zero running tasks, together with the previous limit. Every release enforces such a quota, so
//! a pause needs no feature level and survives a rollback.

use placement::Now;
use proto::api::{ApiError, ApiErrorKind};
use proto::operate::{Annotation, check_kind};

use super::Engine;
use super::operations::stamp;
use crate::describe::by_clause;
use crate::start_conditions::quotas::check_quota_count;

impl Engine {
    /// Pauses a kind, or resumes it if `pause` is `None`. Returns false if the kind was already in that state.
    pub fn set_kind_pause(
        &mut self,
        now: Now,
        kind: &str,
        pause: Option<Annotation>,
    ) -> Result<bool, ApiError> {
        if self.db.settings().kind_pause(kind).is_some() == pause.is_some() {
            return Ok(false);
        }
        check_kind(kind).map_err(|message| ApiError::new(ApiErrorKind::Invalid, message))?;
        if kind == proto::job::KIND {
            let message = "runs cannot be paused by kind; pause their schedules or the kinds of their steps";
            return Err(ApiError::new(ApiErrorKind::Invalid, message));
        }
        check_quota_count(&self.db, kind)?;
        self.db.check_storage_key(task_store::quota_key(kind))?;
        let pause = pause.map(|annotation| stamp(now, annotation)).transpose()?;
        self.announcements.push(match &pause {
            Some(annotation) => format!("kind {kind} was paused{}", by_clause(annotation)),
            None => format!("kind {kind} was resumed"),
        });
        self.change_quotas(&[kind], |settings| settings.set_kind_pause(kind, pause));
        Ok(true)
    }
}
