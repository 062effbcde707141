//! Typed calls over code that handles every request alike, and is therefore compiled only once.

use super::{ApiError, ApiErrorKind, ApiRequest, ApiResponse};

/// A request whose successful response has the type `T`. The functions in [`call`](super::call) create it.
#[derive(Debug)]
pub struct Call<T> {
    /// The request to send.
    pub request: ApiRequest,
    /// Extracts the result from the response.
    pub result: fn(ApiResponse) -> Result<T, ApiError>,
}

/// Returns the error for a response that belongs to another RPC than its request.
pub fn unexpected_response() -> ApiError {
    ApiError::new(
        ApiErrorKind::Internal,
        "internal error: the response does not match the request; this is a bug in taskd",
    )
}
