//! Pausing one task kind.
//!
//! A pause is stored as a quota of zero running tasks, together with the previous limit. Every release enforces such a quota, so
//! a pause needs no feature level and survives a rollback.

use proto::api::{ApiError, ApiErrorKind};
use proto::operate::{OperateDone, Said, check_kind};

use super::Core;
use super::feed::by;
use super::operations::{stamp, words};
use super::why::Reason;
use crate::changes::News;
use crate::effect::Now;

impl Core {
    /// Pauses a kind, or resumes it if `pause` is `None`.
    ///
    /// # Errors
    /// The kind or the reason is invalid, or there are too many quotas.
    pub(crate) fn pause_kind(
        &mut self,
        now: Now,
        kind: &str,
        pause: Option<Said>,
    ) -> Result<OperateDone, ApiError> {
        let changed = self.set_kind_pause(now, kind, pause)?;
        Ok(OperateDone { changed, now: self.operations(now) })
    }

    /// Like [`pause_kind`](Self::pause_kind). Returns false if the kind was already in the requested state.
    pub(super) fn set_kind_pause(
        &mut self,
        now: Now,
        kind: &str,
        pause: Option<Said>,
    ) -> Result<bool, ApiError> {
        if self.db.settings().kind_pause(kind).is_some() == pause.is_some() {
            return Ok(false);
        }
        check_kind(kind).map_err(|message| ApiError::new(ApiErrorKind::Invalid, message))?;
        if kind == proto::job::KIND {
            let message = "runs cannot be paused by kind; pause their schedules or the kinds of their steps";
            return Err(ApiError::new(ApiErrorKind::Invalid, message));
        }
        self.check_quota_count(kind)?;
        let pause = pause.map(|said| stamp(now, said)).transpose()?;
        self.news.push(News::Cluster(match &pause {
            Some(said) => format!("kind {kind} was paused{}", by(said)),
            None => format!("kind {kind} was resumed"),
        }));
        self.change_quotas(&[kind], |settings| settings.set_kind_pause(kind, pause));
        Ok(true)
    }

    /// Explains that a kind is paused. Returns `None` if it is not.
    pub(super) fn why_kind_paused(&self, now: Now, kind: &str) -> Option<Reason> {
        let said = self.db.settings().kind_pause(kind)?;
        let details = if said.at_ms == 0 { String::new() } else { format!(" {}", words(now, &said)) };
        Some((format!("the kind {kind:?} was paused{details}"), Some(format!("taskd kind resume {kind}"))))
    }
}
