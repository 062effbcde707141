//! Connects [`Values`] to the database.

use placement::Now;
use proto::api::ApiError;
use proto::value::UploadStep;
use proto::worker::host_of;
use task_store::Database;

use super::Engine;
use crate::values::Values;

impl Engine {
    /// Brings the large values up to date, and returns them with the database that their decisions read.
    ///
    /// # Errors
    /// The leader has no storage for large values.
    pub fn large_values(&mut self, now: Now) -> Result<(&mut Values, &Database), ApiError> {
        let Some(values) = self.values.as_deref_mut() else {
            self.db.take_changed_values();
            return Err(proto::value::no_storage());
        };
        values.update(now, &mut self.db);
        Ok((values, &self.db))
    }

    /// Removes the attempt from the beginning of an upload if another caller's session holds it, so that only
    /// that worker can use the space for outcomes. Embedded workers and those on open nodes are exempt.
    pub fn verify_uploader(&self, step: &mut UploadStep) {
        let UploadStep::Begin { attempt, caller, .. } = step else { return };
        let holder = attempt.and_then(|attempt| self.workers.get(&self.attempts.get(attempt)?.node));
        let principal = holder.and_then(|worker| worker.principal.as_deref());
        if principal.is_some_and(|it| host_of(it).is_none() && Some(it) != caller.as_deref()) {
            *attempt = None;
        }
    }
}
