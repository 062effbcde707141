//! `/v1/upcoming-runs`: the next runs of all schedules. A path under `/v1/schedules` would hide the schedule
//! with that name.

use std::time::Duration;

use clock::Clock as _;
use proto::api::{ApiError, ApiErrorKind, call};
use serde::Deserialize;
use view::Calendar;

use super::route::routes;
use super::{JsonResponse, READ_WITHIN};
use crate::caller::Caller;
use crate::problem::{ApiResult, Problem};
use crate::read::QueryParams;

routes! {
    get "/v1/upcoming-runs" => list;
}

#[derive(Debug, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
struct Query {
    /// Length of the period, in milliseconds: 24 hours by default, and at most 31 days.
    #[cfg_attr(feature = "schema", param(minimum = 1, maximum = 2_678_400_000_u64))]
    within_ms: Option<u64>,
}

/// Lists the upcoming runs of all schedules, sorted by time.
#[cfg_attr(feature = "schema", utoipa::path(
    get,
    path = "/v1/upcoming-runs",
    params(Query),
    responses((status = 200, description = "The runs", body = view::Upcoming)),
))]
async fn list(caller: Caller, QueryParams(query): QueryParams<Query>) -> ApiResult<JsonResponse> {
    let within = query.within_ms.map_or(Calendar::WITHIN, Duration::from_millis);
    let mut calendar = Calendar::new(clock::BootClock.wall().0, within)
        .ok_or_else(|| Problem::invalid("within_ms must be positive, and at most 31 days"))?;
    let mut after = None;
    let mut count = 0;
    loop {
        let page = caller.call(READ_WITHIN, call::schedules(after)).await?;
        after = page.schedules.last().map(|last| last.name.clone());
        count += page.schedules.len() as u64;
        page.schedules.into_iter().for_each(|schedule| calendar.add(schedule));
        if after.is_none() || count >= page.total {
            break;
        }
    }
    let stopping = |_| ApiError::new(ApiErrorKind::Unknown, "the node is shutting down: use another node");
    Ok(lifecycle::spawn_blocking(move || JsonResponse::new(&calendar.finish())).await.map_err(stopping)?)
}
