//! The operator's limit on disconnect tolerances, `tasks.disconnect_tolerance_max`.

use std::time::Duration;

use proto::api::{ApiError, ApiErrorKind};
use proto::task::TaskSpec;

use super::Engine;
use crate::describe::span;

impl Engine {
    /// Checks the tolerance of a submission, a schedule or a step.
    ///
    /// # Errors
    /// The tolerance exceeds the limit.
    pub(super) fn check_tolerance(&self, spec: &TaskSpec) -> Result<(), ApiError> {
        let max = self.settings.disconnect_tolerance_max;
        if spec.rules().disconnect_tolerance_ms.is_none_or(|ms| Duration::from_millis(ms) <= max) {
            return Ok(());
        }
        let message = if max.is_zero() {
            "disconnect tolerances are disabled: omit disconnect_tolerance, or raise tasks.disconnect_tolerance_max on all nodes"
                .to_owned()
        } else {
            format!(
                "disconnect_tolerance exceeds the limit of {}: use a shorter tolerance, or raise \
                 tasks.disconnect_tolerance_max on all nodes",
                span(max)
            )
        };
        Err(ApiError::new(ApiErrorKind::Invalid, message))
    }

    /// Reduces the tolerance of a new task to the limit, which may have been lowered since its schedule or job was stored.
    pub(super) fn limit_tolerance(&self, spec: &mut TaskSpec) {
        let max_ms = u64::try_from(self.settings.disconnect_tolerance_max.as_millis()).unwrap_or(u64::MAX);
        if let Some(rules) = &mut spec.rules {
            rules.disconnect_tolerance_ms =
                rules.disconnect_tolerance_ms.map(|ms| ms.min(max_ms)).filter(|ms| *ms > 0);
        }
    }
}
