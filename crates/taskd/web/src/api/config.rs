//! `/v1/config`: the cluster's configuration, as the text that was applied.

use axum::http::{HeaderMap, header};
use axum::response::IntoResponse;
use proto::api::call;
use proto::config::ConfigChange;
use serde::Deserialize;

use super::route::routes;
use super::{JsonResponse, READ_WITHIN, WRITE_WITHIN};
use crate::caller::Caller;
use crate::problem::{ApiResult, Problem};
use crate::read::{QueryParams, Text};

routes! {
    get "/v1/config" => show;
    put "/v1/config" => apply, document(ConfigChange);
}

#[derive(Debug, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
struct Query {
    /// Revision to return. Defaults to the current revision.
    revision: Option<u64>,
}

/// Returns the cluster configuration as TOML. The `ETag` header contains its revision. Does not require a leader.
#[cfg_attr(feature = "schema", utoipa::path(
    get,
    path = "/v1/config",
    params(Query),
    responses(
        (
            status = 200,
            description = "The configuration as it was applied",
            body = String,
            content_type = "text/plain",
            headers(("etag" = String, description = "Revision, for use in `If-Match`")),
        ),
    ),
))]
async fn show(caller: Caller, QueryParams(query): QueryParams<Query>) -> ApiResult<impl IntoResponse> {
    let config = caller.call(READ_WITHIN, call::config_get(query.revision)).await?;
    Ok(([(header::ETAG, format!("\"{}\"", config.revision))], config.text))
}

#[derive(Debug, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
struct Options {
    /// Report the changes without applying them.
    #[serde(default)]
    dry_run: bool,
    /// Apply the configuration even if it leaves a held virtual IP service without an eligible node.
    #[serde(default)]
    force: bool,
}

/// Replaces the cluster configuration: virtual IPs, schedules and quotas.
///
/// To avoid overwriting a concurrent change, send the `ETag` of the revision that you edited in `If-Match`.
#[cfg_attr(feature = "schema", utoipa::path(
    put,
    path = "/v1/config",
    params(
        Options,
        (
            "if-match" = Option<String>,
            Header,
            description = "`ETag` of the revision that the new configuration is based on",
        ),
    ),
    request_body(content = String, content_type = "text/plain", description = "The configuration as TOML"),
    responses((status = 200, description = "The changes", body = proto::vip::Applied)),
))]
async fn apply(
    caller: Caller,
    QueryParams(Options { dry_run, force }): QueryParams<Options>,
    headers: HeaderMap,
    Text(text): Text,
) -> ApiResult<JsonResponse> {
    if text.trim().is_empty() {
        // An empty body is probably a mistake, and would remove every virtual IP.
        let detail =
            "the request body is empty: send the configuration as the body (curl --data-binary @FILE)";
        return Err(Problem::invalid(detail));
    }
    let expected = headers.get(header::IF_MATCH).map(|tag| tag.to_str().unwrap_or("?")).map(revision);
    let expected = expected.transpose()?.flatten();
    let change = ConfigChange { text, expected, dry_run, force, ..ConfigChange::default() };
    let applied = caller.call(WRITE_WITHIN, call::config_change(change)).await?;
    Ok(JsonResponse::new(&applied))
}

/// Parses the revision in an `ETag`. Returns `None` for `*`, which matches every revision.
fn revision(tag: &str) -> ApiResult<Option<u64>> {
    let number = tag.trim().trim_start_matches("W/").trim_matches('"');
    if number == "*" {
        return Ok(None);
    }
    number.parse().map(Some).map_err(|_| {
        Problem::invalid(format!(
            "invalid If-Match header {tag:?}: expected an ETag from GET /v1/config, such as \"7\""
        ))
    })
}
