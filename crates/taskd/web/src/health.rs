//! Health checks, which need no authentication and respond with one line.

use axum::extract::Path;
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use axum::{Extension, Router};

use crate::backend::Check;
use crate::server::Site;

/// Methods that load balancers use; HAProxy's default is OPTIONS.
const METHODS: [Method; 3] = [Method::GET, Method::HEAD, Method::OPTIONS];

pub(crate) fn routes() -> Router {
    Router::new()
        .route("/livez", any(|method, site| respond(method, site, Check::Live)))
        .route("/readyz", any(|method, site| respond(method, site, Check::Ready)))
        .route("/leader", any(|method, site| respond(method, site, Check::Leader)))
        .route(
            "/holds/{service}",
            any(|method, site, Path(service): Path<String>| async move {
                respond(method, site, Check::Holds(&service)).await
            }),
        )
}

async fn respond(method: Method, Extension(site): Extension<Site>, check: Check<'_>) -> Response {
    if !METHODS.contains(&method) {
        let allow = [(header::ALLOW, HeaderValue::from_static("GET, HEAD, OPTIONS"))];
        return (StatusCode::METHOD_NOT_ALLOWED, allow).into_response();
    }
    let (status, sentence) = match site.backend.check(check) {
        Ok(sentence) => (StatusCode::OK, sentence),
        Err(error) => (StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
    };
    (status, [(header::CACHE_CONTROL, "no-store")], format!("{sentence}\n")).into_response()
}
