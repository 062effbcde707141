//! The endpoints under `/v1`. Each handler translates a request into a call of [`proto::api::Api`], and the response into the
//! JSON that `taskd … -o json` prints.

mod audit;
mod cluster;
mod config;
mod decisions;
#[cfg(all(test, feature = "schema"))]
mod document;
mod events;
mod incidents;
mod jobs;
mod login;
mod maintenance;
mod nodes;
mod output;
pub(crate) mod parse;
mod route;
mod schedules;
mod streams;
mod submit;
mod tasks;
mod trends;
mod upcoming;
mod values;
mod vips;
mod webhooks;
mod workers;
mod workflows;

use std::time::Duration;

use axum::http::{HeaderValue, header};
use axum::middleware;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use self::route::{Route, router};

/// The timeout for a read-only call.
const READ_WITHIN: Duration = Duration::from_secs(10);
/// The timeout for a call that changes state. It is longer than a failover takes.
const WRITE_WITHIN: Duration = Duration::from_secs(20);

/// The OpenAPI document. A test checks that it matches the handlers.
const DOCUMENT: &str = include_str!("../../../../../docs/openapi.json");

fn all_routes() -> impl Iterator<Item = Route> {
    let modules = [
        audit::routes(),
        cluster::routes(),
        config::routes(),
        events::routes(),
        incidents::routes(),
        jobs::routes(),
        login::routes(),
        maintenance::routes(),
        nodes::routes(),
        output::routes(),
        schedules::routes(),
        streams::routes(),
        tasks::routes(),
        submit::routes(),
        trends::routes(),
        upcoming::routes(),
        values::routes(),
        vips::routes(),
        webhooks::routes(),
        workers::routes(),
        workflows::routes(),
    ];
    modules.into_iter().flatten()
}

/// Returns the routes that remain available while all connection slots are in use.
pub(crate) fn long_poll_routes() -> Router {
    router(all_routes().filter(Route::is_long_poll))
}

pub(crate) fn routes() -> Router {
    router(all_routes())
        .layer(middleware::map_response(uncached))
        .route("/openapi.json", get(async || ([(header::CONTENT_TYPE, "application/json")], DOCUMENT)))
}

/// Prevents browsers from caching responses.
async fn uncached(mut response: Response) -> Response {
    response.headers_mut().entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    response
}

/// A response in its stable JSON representation.
#[derive(Clone, Debug)]
struct JsonResponse(Value);

impl JsonResponse {
    fn new(response: &impl Serialize) -> Self {
        Self(view::json(response))
    }
}

impl IntoResponse for JsonResponse {
    fn into_response(self) -> Response {
        Json(self.0).into_response()
    }
}

/// The body of a request that has no options.
#[derive(Clone, Copy, Debug, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct Nothing {}
