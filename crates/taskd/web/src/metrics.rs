//! `/metrics`: the node's Prometheus metrics.

use axum::http::header;
use axum::response::IntoResponse;
use axum::routing::get;
use axum::{Extension, Router};

use crate::caller::Caller;
use crate::problem::ApiResult;
use crate::server::Site;

pub(crate) fn routes() -> Router {
    Router::new().route("/metrics", get(metrics))
}

async fn metrics(caller: Caller, Extension(site): Extension<Site>) -> ApiResult<impl IntoResponse> {
    caller.require_reader()?;
    let text = site.backend.metrics().await;
    Ok(([(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], text))
}
