//! `/v1/me`, `/v1/login` and `/v1/logout`: the caller's identity and the browser's token cookie.

use axum::Extension;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use proto::ClusterId;
use proto::api::call;
use serde::{Deserialize, Serialize};

use super::route::routes;
use super::{JsonResponse, Nothing, READ_WITHIN};
use crate::backend::{Headers, Sso};
use crate::caller::{COOKIE, Caller};
use crate::problem::{ApiResult, Problem};
use crate::read::Body;
use crate::server::Site;

routes! {
    get "/v1/me" => me;
    post "/v1/login" => login, login();
    post "/v1/logout" => logout, login();
}

/// The caller's identity and the responding node.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
struct Me {
    /// The caller's name in the access rules.
    who: String,
    /// The caller's role: `denied`, `reader`, `submitter` or `operator`.
    role: String,
    /// The kinds that the caller is granted to run as a worker. Omitted if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(feature = "schema", schema(required = false))]
    work: Vec<String>,
    /// The kinds of worker tasks that the caller is granted to submit. Omitted if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(feature = "schema", schema(required = false))]
    submit: Vec<String>,
    /// The jobs that the caller is granted to start. Omitted if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(feature = "schema", schema(required = false))]
    run: Vec<String>,
    /// The jobs whose runs the caller is granted to view and approve. Omitted if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(feature = "schema", schema(required = false))]
    approve: Vec<String>,
    /// The jobs whose runs the caller is granted to read, regardless of their owner. Omitted if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(feature = "schema", schema(required = false))]
    view: Vec<String>,
    /// The caller's session with an authenticating proxy. Omitted for other callers.
    #[serde(skip_serializing_if = "Option::is_none")]
    sso: Option<Sso>,
    /// ID of the responding node.
    node: String,
    /// Cluster ID. Null if it is not known yet or the caller has no read access.
    cluster: Option<ClusterId>,
    /// Version of taskd on the node.
    version: &'static str,
}

/// Returns the caller's identity and role.
#[cfg_attr(feature = "schema", utoipa::path(
    get,
    path = "/v1/me",
    responses((status = 200, description = "The caller's identity and role", body = Me)),
))]
async fn me(caller: Caller) -> JsonResponse {
    let cluster = match caller.require_reader() {
        Ok(()) => caller.call(READ_WITHIN, call::status()).await.ok().and_then(|status| status.cluster),
        // Skip the call, which would add a denied request to the audit log for a mere identity query.
        Err(_) => None,
    };
    let session = caller.0;
    let grants = session.permits.grants();
    JsonResponse::new(&Me {
        who: session.who,
        role: session.role.to_string(),
        work: grants.work.iter().map(str::to_owned).collect(),
        submit: grants.submit.iter().map(str::to_owned).collect(),
        run: grants.run.iter().map(str::to_owned).collect(),
        approve: grants.approve.iter().map(str::to_owned).collect(),
        view: grants.view.iter().map(str::to_owned).collect(),
        sso: session.sso,
        node: session.node,
        cluster,
        version: env!("CARGO_PKG_VERSION"),
    })
}

/// A bearer token.
#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct Login {
    /// The token, as printed by `taskd token new`.
    token: String,
}

/// Validates a bearer token and stores it in a cookie.
#[cfg_attr(feature = "schema", utoipa::path(
    post,
    path = "/v1/login",
    request_body(content = Login, example = json!({"token": "taskd_…"})),
    responses((status = 204, description = "The cookie was set")),
))]
async fn login(
    Extension(site): Extension<Site>,
    headers: HeaderMap,
    Body(Login { token }): Body<Login>,
) -> ApiResult<Response> {
    let token = token.trim();
    if !token.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.~".contains(&byte)) {
        return Err(Problem::invalid("malformed token: create a token with taskd token new"));
    }
    site.backend.enter(Some(token.to_owned()), crate::Proxied::Unknown, Headers::default()).await?;
    cookie(&format!("{COOKIE}={token}"), is_https(&site, &headers))
}

/// Clears the token cookie.
#[cfg_attr(feature = "schema", utoipa::path(
    post,
    path = "/v1/logout",
    request_body(content = Nothing, example = json!({})),
    responses((status = 204, description = "The cookie was cleared")),
))]
async fn logout(
    Extension(site): Extension<Site>,
    headers: HeaderMap,
    Body(Nothing {}): Body<Nothing>,
) -> ApiResult<Response> {
    cookie(&format!("{COOKIE}=; Max-Age=0"), is_https(&site, &headers))
}

/// Returns true if the client uses HTTPS, to this node or to a proxy in front of it. The headers need not be trusted, because a
/// forged one only restricts the sender's own cookie.
fn is_https(site: &Site, headers: &HeaderMap) -> bool {
    let begins = |name: &str, prefix: &[u8]| {
        headers.get(name).is_some_and(|value| value.as_bytes().starts_with(prefix))
    };
    site.backend.is_encrypted() || begins("origin", b"https://") || begins("x-forwarded-proto", b"https")
}

/// Sets a cookie. Without a `Path` attribute, it applies to the directory of the URL that sets it, and therefore to the whole
/// API, whatever prefix a proxy adds.
fn cookie(pair: &str, is_https: bool) -> ApiResult<Response> {
    // Without the attribute, a browser also sends the token over plain HTTP, to any port of the host.
    let secure = if is_https { "; Secure" } else { "" };
    let cookie = HeaderValue::try_from(format!("{pair}; HttpOnly; SameSite=Strict{secure}"))
        .map_err(|_| Problem::invalid("the token contains invalid characters"))?;
    Ok((StatusCode::NO_CONTENT, [(header::SET_COOKIE, cookie)]).into_response())
}
