//! Sends one HTTP/1.1 request. Redirects are not followed, because they would take the credentials elsewhere.

use std::path::Path;
use std::pin::pin;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use headers::authorization::Credentials as _;
use headers::{Authorization, Header as _};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::header::{
    AUTHORIZATION, CONNECTION, CONTENT_TYPE, HOST, HeaderName, HeaderValue, PROXY_AUTHORIZATION, RETRY_AFTER,
    USER_AGENT,
};
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use serde_json::{Map, Value};

use super::secrets::Secrets;
use super::{Failure, Receipt, connect, proxy, status_text};
use crate::outbox::Cause;
use crate::target::{Endpoint, Header, Location};
use crate::template::Template;
use crate::url::Url;

/// The maximum length of a response body that is reported as an error code, in bytes.
const CODE_BYTES_MAX: usize = 48;
/// The time to wait for the body of an error response.
const BODY_TIMEOUT: Duration = Duration::from_secs(1);

/// The body of a request. A request without one uses GET, and any other uses POST.
#[derive(Debug)]
pub(super) enum Body<'a> {
    None,
    Json(String),
    Text(String),
    /// A template and the values of its placeholders, except for secrets.
    Template(&'a Template, Map<String, Value>),
}

pub(super) async fn send(
    endpoint: &Endpoint,
    directory: Option<&Path>,
    ca: Option<&Path>,
    body: Body<'_>,
    now_ms: u64,
) -> Result<Receipt, Failure> {
    let mut secrets = Secrets::new(directory);
    let url = match &endpoint.url {
        Location::Inline(url) => url.clone(),
        Location::Secret(name) => Url::http(secrets.read(name).await?.trim())
            .map_err(|error| format!("secret {name:?}: {error}"))?,
    };
    secrets.protect(&url.path);
    let mut request = request(endpoint, &url, body, &mut secrets).await?;
    let stream = TokioIo::new(match &endpoint.proxy {
        Some(via) => {
            let login = basic(via.login.as_ref(), &mut secrets).await?;
            // In a tunnel, this header would reach the receiver.
            if let Some(login) = login.clone().filter(|_| !url.tls) {
                request.headers_mut().insert(PROXY_AUTHORIZATION, login);
            }
            proxy::open(&via.url, login.as_ref().and_then(|it| it.to_str().ok()), &url, ca)
                .await
                .map_err(Failure::unconnected)?
        }
        None => connect::open(&url, ca).await.map_err(Failure::unconnected)?.0,
    });
    let broken = |error: hyper::Error| {
        Failure::unavailable("no valid HTTP response")(format!(
            "no valid HTTP response: {}",
            text::with_causes(&error)
        ))
    };
    let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await.map_err(broken)?;
    let mut exchange = pin!(async {
        let response = sender.send_request(request).await.map_err(broken)?;
        evaluate(response, &secrets, now_ms).await
    });
    tokio::select! {
        biased;
        result = &mut exchange => result,
        // The exchange reports the response or the error that preceded the close.
        _ = connection => exchange.await,
    }
}

async fn request(
    endpoint: &Endpoint,
    url: &Url,
    body: Body<'_>,
    secrets: &mut Secrets<'_>,
) -> Result<Request<Full<Bytes>>, String> {
    let is_forwarded = endpoint.proxy.is_some() && !url.tls;
    let uri = if is_forwarded { format!("http://{}{}", url.authority, url.path) } else { url.path.clone() };
    let post = |content_type: &str| Request::post(uri.as_str()).header(CONTENT_TYPE, content_type);
    let (builder, body) = match body {
        Body::None => (Request::get(uri.as_str()), String::new()),
        Body::Json(body) => (post("application/json"), body),
        Body::Text(body) => (post("text/plain; charset=utf-8"), body),
        Body::Template(template, mut values) => {
            for (placeholder, name) in template.secrets() {
                values.insert(placeholder.to_owned(), secrets.read(name).await?.into());
            }
            (post("application/json"), template.render(&values))
        }
    };
    let mut builder = builder
        .header(HOST, url.authority.as_str())
        .header(USER_AGENT, concat!("taskd/", env!("CARGO_PKG_VERSION")))
        .header(CONNECTION, "close");
    if let Some(name) = &endpoint.token {
        let token = secrets.read(name).await?;
        builder = builder.header(AUTHORIZATION, format!("Bearer {token}"));
    }
    if let Some(login) = basic(endpoint.login.as_ref(), secrets).await? {
        builder = builder.header(AUTHORIZATION, login);
    }
    let mut request = builder.body(Full::new(Bytes::from(body))).map_err(invalid)?;
    for (name, value) in &endpoint.headers {
        let value = match value {
            Header::Inline(value) => value.clone(),
            Header::Secret(file) => secrets.read(file).await?,
        };
        let name = HeaderName::from_bytes(name.as_bytes()).map_err(invalid)?;
        request.headers_mut().insert(name, HeaderValue::try_from(value).map_err(invalid)?);
    }
    Ok(request)
}

fn invalid(error: impl std::fmt::Display) -> String {
    format!("invalid request: {error}")
}

/// Returns the value of a header for Basic authentication.
async fn basic(
    login: Option<&(String, String)>,
    secrets: &mut Secrets<'_>,
) -> Result<Option<HeaderValue>, String> {
    let Some((user, file)) = login else { return Ok(None) };
    Ok(Some(Authorization::basic(user, &secrets.read(file).await?).0.encode()))
}

async fn evaluate(
    response: Response<Incoming>,
    secrets: &Secrets<'_>,
    now_ms: u64,
) -> Result<Receipt, Failure> {
    let status = response.status();
    let mut text = status_text(status);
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
        && !secrets.overlap(&code)
    {
        text.push_str(&format!(": {code}"));
    }
    Err(Failure {
        cause,
        error: text,
        summary: status.canonical_reason().unwrap_or("unexpected HTTP status"),
    })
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
