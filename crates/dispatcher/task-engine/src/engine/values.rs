//! Connects [`Values`] to the database.

use placement::Now;
use proto::api::ApiError;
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
}
