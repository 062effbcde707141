//! Keeps references from the RPC clients of earlier releases, which would take one for a task's result.

use proto::api::{ApiError, ApiErrorKind, ApiResponse};
use proto::value::Reference;

/// The first release whose clients download large values.
const FIRST_RELEASE: &str = "0.7.0";

/// Returns true if a client of this release understands references.
pub(super) fn are_understood_by(release: &str) -> bool {
    !proto::level::is_older(release, FIRST_RELEASE)
}

/// Replaces a task whose result is a reference with an error.
pub(super) fn withhold(response: &mut ApiResponse) {
    if let ApiResponse::Show(shown) = response
        && let Ok(task) = shown
        && task.spec.rules().worker
        && task.result.as_ref().and_then(Reference::parse).is_some()
    {
        let message = format!(
            "the result of task {} is a large value, which requires a client of release {FIRST_RELEASE}",
            task.id
        );
        *shown = Err(ApiError::new(ApiErrorKind::Invalid, message));
    }
}
