//! `/v1/audit`: the audit log.

use proto::api::call;
use proto::audit::AuditFilter;
use serde::Deserialize;

use super::route::routes;
use super::{JsonResponse, READ_WITHIN};
use crate::caller::Caller;
use crate::problem::ApiResult;
use crate::read::{Flag, QueryParams};

routes! {
    get "/v1/audit" => list;
}

#[derive(Debug, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
struct Query {
    /// Only entries written at or after this Unix time, in milliseconds.
    since_ms: Option<u64>,
    /// Only entries written before this Unix time, in milliseconds.
    until_ms: Option<u64>,
    /// Only entries about this task, node, schedule or service.
    on: Option<String>,
    /// Only entries for this caller: `user:ada` or `ada`.
    who: Option<String>,
    /// Only denied requests.
    #[cfg_attr(feature = "schema", param(value_type = bool))]
    #[serde(default)]
    refused: Flag,
    /// Maximum number of entries: 100 by default, at most 1,000.
    limit: Option<u32>,
}

/// Lists audit log entries from all members, newest first.
#[cfg_attr(feature = "schema", utoipa::path(
    get,
    path = "/v1/audit",
    params(Query),
    responses((status = 200, description = "The audit log entries", body = proto::audit::AuditPage)),
))]
async fn list(caller: Caller, QueryParams(query): QueryParams<Query>) -> ApiResult<JsonResponse> {
    let Query { since_ms, until_ms, on, who, refused: Flag(denied), limit } = query;
    let filter = AuditFilter { since_ms, until_ms, on, who, refused: denied, limit };
    let page = caller.call(READ_WITHIN, call::audit(filter)).await?;
    Ok(JsonResponse::new(&page))
}
