//! `/v1/trends`: success rates and durations of archived tasks.

use proto::api::call;
use proto::archive::{Grouping, TrendQuery};
use serde::Deserialize;

use super::route::routes;
use super::{JsonResponse, READ_WITHIN};
use crate::caller::Caller;
use crate::problem::ApiResult;
use crate::read::QueryParams;

routes! {
    get "/v1/trends" => trends;
}

#[derive(Debug, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
struct Query {
    /// Only this grouping. By default, all three are returned.
    by: Option<Grouping>,
    /// Only the job, schedule or kind with this name. Its series includes `points`.
    name: Option<String>,
    /// Start of the period in Unix milliseconds, rounded down to the hour. Defaults to 7 days before the end.
    since_ms: Option<u64>,
    /// End of the period in Unix milliseconds, rounded up to the hour. Defaults to the present.
    until_ms: Option<u64>,
    /// Shortest time that a point should cover, in milliseconds. With less than an hour, the period is rounded only to whole minutes.
    /// If it is set, the period defaults to 60 steps. The response has the actual step.
    step_ms: Option<u64>,
}

/// Returns the success rate, duration, queue wait and resource usage of each job, schedule and kind, and of all kinds together.
///
/// Fails with status 409 if the cluster has no archive.
#[cfg_attr(feature = "schema", utoipa::path(
    get,
    path = "/v1/trends",
    params(Query),
    responses((status = 200, description = "The trends", body = proto::archive::Trends)),
))]
async fn trends(caller: Caller, QueryParams(query): QueryParams<Query>) -> ApiResult<JsonResponse> {
    let Query { by, name, since_ms, until_ms, step_ms } = query;
    let query = TrendQuery { by, name, since_ms, until_ms, step_ms };
    let mut trends = caller.call(READ_WITHIN, call::trends(query)).await?;
    proto::archive::note_earlier_release(&mut trends);
    Ok(JsonResponse::new(&trends))
}
