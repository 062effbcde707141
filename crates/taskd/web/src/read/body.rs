//! Reads request bodies: checks the caller's role, then the size, reserves memory, reads, and parses.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::body::HttpBody as _;
use axum::extract::{FromRequest, FromRequestParts as _, Request};
use axum::http::{HeaderMap, StatusCode, header};
use http_body_util::BodyExt as _;
use listener::{Budget, Reservation};
use proto::api::{ApiError, ApiErrorKind};
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use tokio::time::{Instant, timeout_at};

use super::{BodyRule, read};
use crate::backend::Intent;
use crate::caller::Caller;
use crate::problem::{ApiResult, Problem};
use crate::server::Site;

/// Time within which a body has to arrive once the node reads it.
const BODY_WITHIN: Duration = Duration::from_secs(30);

/// Upper bound on a pause within a large body. A client that stalls or disappears holds its reservation for this long.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// A JSON body. An empty one counts as an object without fields.
#[derive(Clone, Debug)]
pub(crate) struct Body<T>(pub(crate) T);

impl<T: DeserializeOwned + Send + 'static> FromRequest<()> for Body<T> {
    type Rejection = Problem;

    async fn from_request(request: Request, (): &()) -> ApiResult<Self> {
        Unread::from_request(request, &()).await?.json(read).await.map(Self)
    }
}

/// A text body.
#[derive(Clone, Debug)]
pub(crate) struct Text(pub(crate) String);

impl FromRequest<()> for Text {
    type Rejection = Problem;

    async fn from_request(request: Request, (): &()) -> ApiResult<Self> {
        let parse = |bytes| {
            text::utf8(bytes)
                .map_err(|error| Problem::invalid(format!("cannot read the request body: {error}")))
        };
        Unread::from_request(request, &()).await?.parse(parse).await.map(Self)
    }
}

/// The reservation of a request's body, which lasts until the last clone is dropped.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reserved(Arc<OnceLock<Reservation>>);

/// A body that the caller is authorized to send.
#[derive(Debug)]
pub(crate) struct Unread {
    body: axum::body::Body,
    is_json: bool,
    bytes_max: usize,
    caller: String,
    budget: Budget,
    reserved: Reserved,
}

impl FromRequest<()> for Unread {
    type Rejection = Problem;

    async fn from_request(request: Request, (): &()) -> ApiResult<Self> {
        let (mut parts, body) = request.into_parts();
        let Some(&BodyRule { method, names_object, bytes_max }) = parts.extensions.get() else {
            let message = "internal error: the route has no rule for its body; this is a bug in taskd";
            return Err(ApiError::new(ApiErrorKind::Internal, message).into());
        };
        let mut caller = String::new();
        if let Some(method) = method {
            let Caller(session) = Caller::from_request_parts(&mut parts, &()).await?;
            let request = &format!("{} {}", parts.method, parts.uri.path());
            let object = parts.uri.path().split('/').nth(3).filter(|_| names_object);
            session.permits.check(&Intent { method, object, request })?;
            caller = session.who;
        }
        let reserved = parts.extensions.remove().unwrap_or_default();
        let site = Site::of(&parts)?;
        Ok(Self {
            body,
            is_json: has_type(&parts.headers, "application/json"),
            bytes_max: bytes_max.min(site.body_bytes_max),
            caller,
            budget: site.budgets.of(method).clone(),
            reserved,
        })
    }
}

impl Unread {
    /// Returns the body to a handler that streams it, and that therefore limits its size and memory itself.
    pub(crate) fn into_stream(self) -> axum::body::Body {
        self.body
    }

    /// Reads the body as JSON and converts it, a large one on a blocking thread.
    ///
    /// # Errors
    /// The body is too large, late or not JSON, the node is busy, or `convert` fails.
    pub(crate) async fn json<T: Send + 'static>(
        self,
        convert: impl FnOnce(&RawValue) -> ApiResult<T> + Send + 'static,
    ) -> ApiResult<T> {
        let is_json = self.is_json;
        self.parse(move |bytes| {
            check_type(is_json, &bytes)?;
            convert(json(&bytes)?)
        })
        .await
    }

    /// Reads the body as JSON in a single pass that ignores unknown fields, and validates or completes it with `check`. The handler decides
    /// how long to keep the reservation.
    ///
    /// # Errors
    /// The body is too large, late or invalid, or the node is busy.
    pub(crate) async fn tolerant<T: DeserializeOwned + Send + 'static>(
        self,
        check: fn(&mut T) -> Result<(), String>,
    ) -> ApiResult<(T, Reservation)> {
        let Self { body, is_json, bytes_max, caller, budget, .. } = self;
        let (bytes, reservation) = receive(body, bytes_max, &budget, &caller).await?;
        let parse = move || -> ApiResult<T> {
            check_type(is_json, &bytes)?;
            let mut value = serde_json::from_slice(without_mark(&bytes))
                .map_err(|error| Problem::invalid(format!("invalid request body: {error}")))?;
            check(&mut value).map_err(Problem::invalid)?;
            Ok(value)
        };
        let (parsed, reservation) = budget.parse(reservation, parse).await?;
        Ok((parsed?, reservation))
    }

    async fn parse<T: Send + 'static>(
        self,
        parse: impl FnOnce(Vec<u8>) -> ApiResult<T> + Send + 'static,
    ) -> ApiResult<T> {
        let Self { body, bytes_max, caller, budget, reserved, .. } = self;
        let (bytes, reservation) = receive(body, bytes_max, &budget, &caller).await?;
        let (parsed, reservation) = budget.parse(reservation, move || parse(bytes)).await?;
        reserved.0.get_or_init(|| reservation);
        parsed
    }
}

/// Reads a body of at most `bytes_max` bytes. Reserves a declared length before the first byte, and the limit once a body without
/// a declared length turns out to be large.
///
/// # Errors
/// The body is too large, late or incomplete, or the node is busy.
pub(crate) async fn receive(
    mut body: axum::body::Body,
    bytes_max: usize,
    budget: &Budget,
    caller: &str,
) -> ApiResult<(Vec<u8>, Reservation)> {
    let declared = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
    if declared > bytes_max {
        return Err(too_large(bytes_max));
    }
    let mut reservation = budget.reserve(caller, declared).await?;
    let mut reserved = declared.max(Budget::SMALL_BYTES_MAX);
    let mut bytes = Vec::with_capacity(declared);
    let mut deadline = Instant::now() + BODY_WITHIN;
    loop {
        let is_large = reserved > Budget::SMALL_BYTES_MAX;
        let until = if is_large { deadline.min(Instant::now() + PAUSE_MAX) } else { deadline };
        let Some(frame) = timeout_at(until, body.frame()).await.map_err(|_| late())? else {
            return Ok((bytes, reservation));
        };
        let frame =
            frame.map_err(|_| Problem::invalid("the request body is incomplete: retry the request"))?;
        let Ok(data) = frame.into_data() else { continue };
        let length = bytes.len() + data.len();
        if length > bytes_max {
            return Err(too_large(bytes_max));
        }
        if length > reserved {
            (reservation, reserved) = (budget.reserve(caller, bytes_max).await?, bytes_max);
            deadline = Instant::now() + BODY_WITHIN;
        }
        bytes.extend_from_slice(&data);
    }
}

/// Checks the syntax of a JSON body without building its values. Ignores a byte order mark.
///
/// # Errors
/// The body is not JSON. The error names the encoding if that is the cause.
pub(crate) fn json(bytes: &[u8]) -> ApiResult<&RawValue> {
    let text = if bytes.is_empty() { b"{}" } else { without_mark(bytes) };
    serde_json::from_slice(text).map_err(|error| {
        let cause = text::utf8(bytes.to_vec()).map_or_else(|error| error.to_string(), |_| error.to_string());
        Problem::invalid(format!("the request body is not valid JSON: {cause}"))
    })
}

/// Removes a byte order mark.
fn without_mark(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix(b"\xEF\xBB\xBF").unwrap_or(bytes)
}

fn check_type(is_json: bool, bytes: &[u8]) -> ApiResult<()> {
    if is_json || bytes.is_empty() {
        return Ok(());
    }
    let detail = "the content type must be JSON: add the header Content-Type: application/json";
    Err(Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "invalid", detail))
}

fn too_large(bytes_max: usize) -> Problem {
    let detail = format!(
        "the request body is too large (the limit for this endpoint is {bytes_max} bytes): split it \
         into several requests, and upload large payloads with POST /v1/values"
    );
    Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "invalid", detail)
}

fn late() -> Problem {
    let (within, pause) = (BODY_WITHIN.as_secs(), PAUSE_MAX.as_secs());
    let detail = format!(
        "timed out reading the request body (the limit is {within}s in total, or {pause}s without \
             data): retry the request"
    );
    Problem::new(StatusCode::REQUEST_TIMEOUT, "invalid", detail)
}

/// Returns true if the body of a request has this media type.
pub(crate) fn has_type(headers: &HeaderMap, expected: &str) -> bool {
    let given = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let kind = given.split(';').next().unwrap_or_default().trim();
    kind.eq_ignore_ascii_case(expected)
}
