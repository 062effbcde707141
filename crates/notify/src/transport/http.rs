//! Sends one HTTP/1.1 request. Redirects are not followed, because they would take the credentials elsewhere.

use std::path::Path;
use std::pin::pin;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use headers::Header as _;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::header::{AUTHORIZATION, CONNECTION, CONTENT_TYPE, HOST, HeaderValue, RETRY_AFTER, USER_AGENT};
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;

use super::{Failure, Receipt, connect, secrets};
use crate::outbox::Cause;
use crate::target::{Endpoint, Location};
use crate::url::Url;

/// The maximum length of a response body that is reported as an error code, in bytes.
const CODE_BYTES_MAX: usize = 48;
/// The time to wait for the body of an error response.
const BODY_TIMEOUT: Duration = Duration::from_secs(1);

/// The body of a request. A request without one uses GET, and any other uses POST.
#[derive(Debug)]
pub(super) enum Body {
    None,
    Json(String),
    Text(String),
}

pub(super) async fn send(
    endpoint: &Endpoint,
    directory: Option<&Path>,
    ca: Option<&Path>,
    body: Body,
    now_ms: u64,
) -> Result<Receipt, Failure> {
    let url = match &endpoint.url {
        Location::Inline(url) => url.clone(),
        Location::Secret(name) => Url::http(secrets::read(directory, name).await?.trim())
            .map_err(|error| format!("secret {name:?}: {error}"))?,
    };
    let token = match &endpoint.token {
        Some(name) => Some(secrets::read(directory, name).await?),
        None => None,
    };
    let request =
        request(&url, token.as_deref(), body).map_err(|error| format!("invalid request: {error}"))?;
    let stream = TokioIo::new(connect::open(&url, ca).await?.0);
    let broken = |error: hyper::Error| format!("no valid HTTP response: {}", text::with_causes(&error));
    let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await.map_err(broken)?;
    let mut exchange = pin!(async {
        let response = sender.send_request(request).await.map_err(broken)?;
        evaluate(response, [url.path.as_str(), token.as_deref().unwrap_or_default()], now_ms).await
    });
    tokio::select! {
        biased;
        result = &mut exchange => result,
        // The exchange reports the response or the error that preceded the close.
        _ = connection => exchange.await,
    }
}

fn request(url: &Url, token: Option<&str>, body: Body) -> Result<Request<Full<Bytes>>, hyper::http::Error> {
    let path = url.path.as_str();
    let (builder, body) = match body {
        Body::None => (Request::get(path), String::new()),
        Body::Json(body) => (Request::post(path).header(CONTENT_TYPE, "application/json"), body),
        Body::Text(body) => (Request::post(path).header(CONTENT_TYPE, "text/plain; charset=utf-8"), body),
    };
    let mut builder = builder
        .header(HOST, url.authority.as_str())
        .header(USER_AGENT, concat!("taskd/", env!("CARGO_PKG_VERSION")))
        .header(CONNECTION, "close");
    if let Some(token) = token {
        builder = builder.header(AUTHORIZATION, format!("Bearer {token}"));
    }
    builder.body(Full::new(Bytes::from(body)))
}

async fn evaluate(
    response: Response<Incoming>,
    credentials: [&str; 2],
    now_ms: u64,
) -> Result<Receipt, Failure> {
    let status = response.status();
    let mut text = format!("HTTP {}", status.as_u16());
    text.extend(status.canonical_reason().map(|reason| format!(" {reason}")));
    if status.is_success() {
        return Ok(Receipt { response: text, warning: None, deferred: Vec::new(), rejection: None });
    }
    let cause = match status {
        StatusCode::BAD_REQUEST | StatusCode::PAYLOAD_TOO_LARGE | StatusCode::UNPROCESSABLE_ENTITY => {
            Cause::Rejected
        }
        _ => Cause::Unavailable(
            response.headers().get(RETRY_AFTER).and_then(|value| retry_after(value, now_ms)),
        ),
    };
    if status.is_redirection() {
        text.push_str(": redirects are not followed; use the final URL");
    } else if let Some(code) = error_code(response.into_body()).await
        && !credentials.iter().any(|it| !it.is_empty() && (it.contains(&code) || code.contains(it)))
    {
        text.push_str(&format!(": {code}"));
    }
    Err(Failure { cause, error: text })
}

/// Returns the body if it is a code such as Slack's `channel_not_found`. Any other body could quote the request.
async fn error_code(body: Incoming) -> Option<String> {
    let body = tokio::time::timeout(BODY_TIMEOUT, Limited::new(body, CODE_BYTES_MAX).collect()).await;
    let code = String::from_utf8(body.ok()?.ok()?.to_bytes().to_vec()).ok()?;
    let is_code = !code.is_empty() && code.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_');
    is_code.then_some(code)
}

/// Parses a `Retry-After` header, which contains seconds or a date.
fn retry_after(value: &HeaderValue, now_ms: u64) -> Option<Duration> {
    if let Ok(seconds) = value.to_str().ok()?.parse() {
        return Some(Duration::from_secs(seconds));
    }
    let date = headers::Date::decode(&mut std::iter::once(value)).ok()?;
    SystemTime::from(date).duration_since(UNIX_EPOCH + Duration::from_millis(now_ms)).ok()
}
