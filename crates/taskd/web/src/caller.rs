//! Authenticates the caller of a request, and makes API calls with its rights.

use std::future::pending;
use std::time::{Duration, Instant};

use access::Role;
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode, header};
use headers::authorization::Bearer;
use headers::{Authorization, HeaderMapExt as _};

use proto::api::{ApiError, ApiErrorKind, ApiRequest, ApiResponse, Call};
use tarpc::client::RpcError;

use crate::backend::{Backend, Headers, Session};
use crate::problem::{ApiResult, Problem};
use crate::proxy::Proxied;
use crate::server::Site;

/// Cookie in which a browser keeps its bearer token after a login.
pub(crate) const COOKIE: &str = "taskd-token";

/// The lifetime of a stream whose user a proxy has authenticated. The proxy checks the session and reports
/// the groups only when a request begins, so the browser has to reconnect.
const SSO_STREAM_MAX: Duration = Duration::from_secs(60);

/// The caller of a request, identified by its bearer token or else by the user that opened the connection.
#[derive(Clone, Debug)]
pub(crate) struct Caller(pub(crate) Session);

impl Caller {
    /// Returns a future that completes when an open-ended response that begins now has to end.
    pub(crate) fn stream_expiry(&self) -> impl Future<Output = ()> + use<> {
        let timer = self.0.sso.as_ref().map(|_| tokio::time::sleep(SSO_STREAM_MAX));
        async move {
            match timer {
                Some(timer) => timer.await,
                None => pending().await,
            }
        }
    }

    /// Checks that the caller has at least the reader role. API calls perform their own, more specific checks.
    ///
    /// # Errors
    /// The access rules deny the caller.
    pub(crate) fn require_reader(&self) -> ApiResult<()> {
        if self.0.role >= Role::Reader {
            return Ok(());
        }
        // An authenticating proxy replaces the token of its client.
        let token = if self.0.sso.is_some() { "" } else { "send a bearer token, or " };
        let detail = format!(
            "access denied for {}: {token}ask an operator to add you to the access rules",
            self.0.who
        );
        Err(Problem::new(StatusCode::FORBIDDEN, "forbidden", detail))
    }
}

impl Caller {
    /// Makes an API call with the timeout `within`.
    ///
    /// # Errors
    /// The node rejects the call, or the call times out.
    pub(crate) async fn call<T>(&self, within: Duration, call: Call<T>) -> ApiResult<T> {
        Ok(self.call_api(within, call).await?)
    }

    /// Like [`call`](Self::call), for code that examines the error.
    pub(crate) async fn call_api<T>(&self, within: Duration, call: Call<T>) -> Result<T, ApiError> {
        let unknown = |error| ApiError::new(ApiErrorKind::Unknown, format!("no response received: {error}"));
        (call.result)(self.send(within, call.request).await.map_err(unknown)?)
    }

    async fn send(&self, within: Duration, request: ApiRequest) -> Result<ApiResponse, RpcError> {
        let mut context = tarpc::context::current();
        context.deadline = Instant::now() + within;
        // An in-process call has no transport that would enforce the deadline.
        let response = tokio::time::timeout(within, self.0.api.send(context, request)).await;
        response.map_err(|_| RpcError::DeadlineExceeded)?.map_err(RpcError::Server)
    }
}

impl FromRequestParts<()> for Caller {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, (): &()) -> ApiResult<Self> {
        // The caller is cached in the request, because the body extractor needs it too.
        if let Some(known) = parts.extensions.get::<Self>() {
            return Ok(known.clone());
        }
        let (backend, token) = (&Site::of(parts)?.backend, token(&parts.headers));
        // A proxy sends its token in `Authorization`. A token in a cookie comes from a browser.
        let headers = Headers(bearer(&parts.headers).map(|_| &parts.headers));
        let caller = Self(authenticate(&**backend, token, Proxied::of(parts), headers).await?);
        parts.extensions.insert(caller.clone());
        Ok(caller)
    }
}

/// Opens the session of a request.
///
/// # Errors
/// The token is invalid, or the request needs one because it may have come through a proxy.
pub(crate) async fn authenticate(
    backend: &dyn Backend,
    token: Option<String>,
    proxied: Proxied,
    headers: Headers<'_>,
) -> ApiResult<Session> {
    let checked = backend.check_proxy(proxied, token.is_some()).await;
    checked.map_err(|error| Problem::new(StatusCode::UNAUTHORIZED, "unauthorized", error.to_string()))?;
    Ok(backend.enter(token, proxied, headers).await?)
}

/// Returns the bearer token of a request, from its header or cookie. Other authorization schemes are meant for proxies, and are
/// ignored.
fn token(headers: &HeaderMap) -> Option<String> {
    bearer(headers).or_else(|| {
        // `headers::Cookie` would let an unmatched quote in another application's cookie hide the token.
        let cookies = headers.get_all(header::COOKIE).iter().filter_map(|value| value.to_str().ok());
        let mut pairs =
            cookies.flat_map(|value| value.split(';')).filter_map(|pair| pair.trim().split_once('='));
        pairs.find(|(name, _)| *name == COOKIE).map(|(_, token)| token.to_owned())
    })
}

fn bearer(headers: &HeaderMap) -> Option<String> {
    headers.typed_get::<Authorization<Bearer>>().map(|bearer| bearer.token().trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_come_in_a_header_or_a_cookie() {
        let of = |name: header::HeaderName, value: &str| {
            let mut headers = HeaderMap::new();
            headers.append(header::COOKIE, "theme=dark".parse().unwrap());
            headers.append(name, value.parse().unwrap());
            token(&headers)
        };
        assert_eq!(of(header::AUTHORIZATION, "Bearer abc").as_deref(), Some("abc"));
        assert_eq!(of(header::AUTHORIZATION, "bearer  abc ").as_deref(), Some("abc"));
        assert_eq!(of(header::AUTHORIZATION, "Basic YTpi"), None, "a proxy's own");
        assert_eq!(of(header::COOKIE, "a=b; taskd-token=abc").as_deref(), Some("abc"));
        assert_eq!(of(header::COOKIE, "size=5\"; taskd-token=abc").as_deref(), Some("abc"));
        assert_eq!(of(header::COOKIE, "not-taskd-token=abc"), None);
    }
}
