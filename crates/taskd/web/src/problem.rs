//! Errors as `application/problem+json` (RFC 9457).

use access::BadToken;
use axum::Json;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use listener::Busy;
use proto::api::{ApiError, ApiErrorCode, ApiErrorKind};
use proto::message::{ErrorCause, TOO_MANY_READS_SHOWN};
use serde::Serialize;

/// Seconds after which a client may retry while the cluster has no leader.
const LEADER_AFTER_SECONDS: HeaderValue = HeaderValue::from_static("2");

/// Seconds after which a client may retry a request that was rejected with 429.
const FULL_AFTER_SECONDS: HeaderValue = HeaderValue::from_static("1");

/// Upper bound on a message that quotes the request, in bytes.
const QUOTING_BYTES_MAX: usize = 1_000;

/// An error response (RFC 9457).
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub(crate) struct Problem {
    /// Always `about:blank`; `status` and `kind` identify the problem.
    #[serde(rename = "type")]
    type_: &'static str,
    /// Reason phrase of the HTTP status code.
    title: &'static str,
    status: u16,
    /// Human-readable description of the error, with a hint if there is one.
    pub(crate) detail: String,
    /// Machine-readable error category.
    pub(crate) kind: &'static str,
    /// More specific category, if there is one: `unmet_dependency`, `stale_value` or `lost_value`. Later
    /// releases may add others.
    #[serde(skip_serializing_if = "Option::is_none")]
    code: Option<&'static str>,
    /// Whether the request was executed.
    done: Done,
}

/// Whether a failed request was executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub(crate) enum Done {
    /// The request had no effect.
    No,
    /// The request may or may not have been executed.
    Unknown,
}

/// Result of a handler.
pub(crate) type ApiResult<T> = Result<T, Problem>;

impl Problem {
    pub(crate) fn new(status: StatusCode, kind: &'static str, detail: impl Into<String>) -> Self {
        let title = status.canonical_reason().unwrap_or("Error");
        let done = if status == StatusCode::GATEWAY_TIMEOUT { Done::Unknown } else { Done::No };
        Self {
            type_: "about:blank",
            title,
            status: status.as_u16(),
            detail: detail.into(),
            kind,
            code: None,
            done,
        }
    }

    #[cfg(any(test, feature = "fuzzing"))]
    pub(crate) const fn status(&self) -> u16 {
        self.status
    }

    /// Creates a 400 error for an invalid request.
    pub(crate) fn invalid(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "invalid", text::excerpt(&detail.into(), QUOTING_BYTES_MAX))
    }

    /// Returns true if the request was denied.
    pub(crate) fn is_forbidden(&self) -> bool {
        self.kind == "forbidden"
    }

    /// Returns true if the node is overloaded or a limit has been reached.
    pub(crate) fn is_full(&self) -> bool {
        self.kind == "full"
    }

    /// Prefixes the message with the problem's location in the request.
    pub(crate) fn within(mut self, place: &str) -> Self {
        self.detail = format!("{place}: {}", self.detail);
        self
    }

    /// Marks an error that occurred after the request had already changed something.
    pub(crate) fn after_change(self) -> Self {
        Self { done: Done::Unknown, ..self }
    }

    /// Creates a 429 error for an exhausted limit.
    pub(crate) fn full(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::TOO_MANY_REQUESTS, "full", detail)
    }

    /// Creates a 404 error.
    pub(crate) fn not_found(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, "not_found", detail)
    }
}

impl From<ApiError> for Problem {
    fn from(error: ApiError) -> Self {
        let cause = ErrorCause::parse(&error.message);
        if error.kind == ApiErrorKind::Internal && cause == Some(ErrorCause::TooManyReads) {
            return Self::full(TOO_MANY_READS_SHOWN);
        }
        let (status, kind) = match error.kind {
            _ if error.is_forbidden() => (StatusCode::FORBIDDEN, "forbidden"),
            ApiErrorKind::Invalid => (StatusCode::BAD_REQUEST, "invalid"),
            ApiErrorKind::NotFound => (StatusCode::NOT_FOUND, "not_found"),
            ApiErrorKind::Ambiguous => (StatusCode::CONFLICT, "ambiguous"),
            ApiErrorKind::Conflict => (StatusCode::CONFLICT, "conflict"),
            ApiErrorKind::Full => (StatusCode::TOO_MANY_REQUESTS, "full"),
            ApiErrorKind::NoLeader => (StatusCode::SERVICE_UNAVAILABLE, "no_leader"),
            ApiErrorKind::Unknown => (StatusCode::GATEWAY_TIMEOUT, "unknown"),
            ApiErrorKind::Internal => (StatusCode::INTERNAL_SERVER_ERROR, "internal"),
        };
        let code = match error.code {
            Some(ApiErrorCode::UnmetDependency) => Some("unmet_dependency"),
            Some(ApiErrorCode::StaleValue) => Some("stale_value"),
            Some(ApiErrorCode::LostValue) => Some("lost_value"),
            _ => None,
        };
        Self { code, ..Self::new(status, kind, error.message) }
    }
}

impl From<Busy> for Problem {
    fn from(error: Busy) -> Self {
        Self::full(error.to_string())
    }
}

impl From<BadToken> for Problem {
    fn from(error: BadToken) -> Self {
        Self::new(StatusCode::UNAUTHORIZED, "unauthorized", error.to_string())
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let no_leader = self.kind == "no_leader";
        let mut response = (status, Json(self)).into_response();
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
        if no_leader {
            headers.insert(header::RETRY_AFTER, LEADER_AFTER_SECONDS);
        }
        if status == StatusCode::TOO_MANY_REQUESTS {
            headers.insert(header::RETRY_AFTER, FULL_AFTER_SECONDS);
        }
        if status == StatusCode::UNAUTHORIZED {
            headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        response
    }
}
