//! The requests that concern large values, with the checks of the cluster's level.

use proto::api::ApiError;
use proto::level::Feature;
use proto::value::{Upload, UploadStep, ValuesStatus};
use task_engine::Now;

use super::Core;

impl Core {
    /// See [`Values::upload`](task_engine::Values::upload).
    pub(crate) fn upload_value(
        &mut self,
        now: Now,
        mut step: UploadStep,
        random: u128,
    ) -> Result<Upload, ApiError> {
        self.engine.verify_uploader(&mut step);
        let level = self.engine.require(Feature::LargeValues);
        let (values, db) = self.engine.large_values(now)?;
        level?;
        values.upload(now, db, step, random)
    }

    /// Returns the space that large values occupy, or `None` if the cluster cannot store any.
    pub(crate) fn values_status(&mut self, now: Now) -> Option<ValuesStatus> {
        let is_supported = self.engine.has_feature(Feature::LargeValues);
        let (values, db) = self.engine.large_values(now).ok()?;
        is_supported.then(|| values.survey(now, db))
    }
}
