//! The routes for incidents: paused kinds, failure groups, and the delays and cancellations of single tasks.

use proto::api::call;
use proto::failures::GroupAction;
use proto::operate::Annotation;
use serde::Deserialize;

use super::cluster::Pause;
use super::route::routes;
use super::tasks::BULK_WITHIN;
use super::{JsonResponse, Nothing, READ_WITHIN, WRITE_WITHIN};
use crate::caller::Caller;
use crate::problem::{ApiResult, Problem};
use crate::read::{Body, Named, QueryParams};

routes! {
    post "/v1/kinds/{kind}/pause" => pause, options(PauseKind);
    post "/v1/kinds/{kind}/resume" => resume, options(PauseKind);
    get "/v1/failures" => list;
    post "/v1/failures/bulk" => bulk, options(BulkGroup);
    post "/v1/tasks/{id}/run-now" => run_now, options(RunNow);
    post "/v1/tasks/{id}/cancel-waiting" => cancel_waiting, options(CancelWaiting);
    get "/v1/tasks/{id}/cancel-preview" => preview_cancel;
}

/// Pauses a task kind: its tasks are accepted but do not start. The request is safe to retry.
#[cfg_attr(feature = "schema", utoipa::path(
    post,
    path = "/v1/kinds/{kind}/pause",
    params(("kind" = String, Path, description = "Task kind")),
    request_body(content = Pause, example = json!({"reason": "mail server is down"})),
    responses((status = 200, description = "The updated settings and nodes", body = proto::operate::OperateDone)),
))]
async fn pause(
    caller: Caller,
    Named(kind): Named<String>,
    Body(Pause { reason }): Body<Pause>,
) -> ApiResult<JsonResponse> {
    set_pause(&caller, kind, Some(Annotation { by: Some(caller.0.who.clone()), reason, at_ms: 0 })).await
}

/// Resumes a paused task kind with its previous quota. The request is safe to retry.
#[cfg_attr(feature = "schema", utoipa::path(
    post,
    path = "/v1/kinds/{kind}/resume",
    params(("kind" = String, Path, description = "Task kind")),
    request_body(content = Nothing, example = json!({})),
    responses((status = 200, description = "The updated settings and nodes", body = proto::operate::OperateDone)),
))]
async fn resume(
    caller: Caller,
    Named(kind): Named<String>,
    Body(Nothing {}): Body<Nothing>,
) -> ApiResult<JsonResponse> {
    set_pause(&caller, kind, None).await
}

async fn set_pause(caller: &Caller, kind: String, pause: Option<Annotation>) -> ApiResult<JsonResponse> {
    let done = caller.call(WRITE_WITHIN, call::pause_kind(kind, pause));
    Ok(JsonResponse::new(&done.await?))
}

#[derive(Debug, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
struct FailureQuery {
    /// Only groups of this kind.
    kind: Option<String>,
}

/// Lists the tasks that are being retried or have failed, grouped by error.
#[cfg_attr(feature = "schema", utoipa::path(
    get,
    path = "/v1/failures",
    params(FailureQuery),
    responses((status = 200, description = "The largest groups", body = proto::failures::FailureList)),
))]
async fn list(
    caller: Caller,
    QueryParams(FailureQuery { kind }): QueryParams<FailureQuery>,
) -> ApiResult<JsonResponse> {
    let list = caller.call(READ_WITHIN, call::failures(kind));
    Ok(JsonResponse::new(&list.await?))
}

/// An action to apply to the tasks of a failure group.
#[derive(Debug, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct GroupRequest {
    /// The `id` of a group from `GET /v1/failures`.
    #[cfg_attr(feature = "schema", schema(pattern = "^[A-Za-z0-9._-]{1,64}:[0-9a-fA-F]{16}$"))]
    group: String,
    /// `retry`, `cancel` or `acknowledge`.
    action: GroupAction,
    /// Maximum number of tasks that may match. If omitted, the matching tasks are only counted.
    expect: Option<u64>,
    /// The `as_of_ms` value from a previous count. Excludes tasks that failed later, which makes the request safe to retry.
    as_of_ms: Option<u64>,
    /// Reason for an acknowledgment, visible to all users.
    reason: Option<String>,
    /// Also retry archived worker tasks. The retry continues with `cursor` until the response has no `next`.
    #[serde(default)]
    history: bool,
    /// The `next` value of the previous response.
    cursor: Option<String>,
}

/// Retries, cancels or acknowledges the tasks of a failure group, or counts them.
#[cfg_attr(feature = "schema", utoipa::path(
    post,
    path = "/v1/failures/bulk",
    request_body(
        content = GroupRequest,
        example = json!({"group": "shop.mail:5d0c1f7e9a3b4c21", "action": "retry", "expect": 0}),
    ),
    responses((status = 200, description = "The result of the action", body = proto::bulk::BulkDone)),
))]
async fn bulk(caller: Caller, Body(request): Body<GroupRequest>) -> ApiResult<JsonResponse> {
    let GroupRequest { group, action, expect, as_of_ms, reason, history, cursor } = request;
    let (mut order, scope) = action.request(group.parse().map_err(Problem::invalid)?, reason);
    (order.expect, order.as_of_ms) = (expect, as_of_ms);
    (order.filter.history, order.filter.after) = (history, cursor);
    let done = caller.call(BULK_WITHIN, call::bulk_group(order, scope));
    Ok(JsonResponse::new(&done.await?))
}

/// Queues a scheduled or retrying task immediately.
///
/// For a run or a workflow that has started, the request ends the backoff of its retrying steps.
#[cfg_attr(feature = "schema", utoipa::path(
    post,
    path = "/v1/tasks/{id}/run-now",
    params(("id" = String, Path, description = "Task ID, or a prefix of at least 4 digits")),
    request_body(content = Nothing, example = json!({})),
    responses((status = 200, description = "The updated task", body = proto::task::TaskView)),
))]
async fn run_now(
    caller: Caller,
    Named(id): Named<String>,
    Body(Nothing {}): Body<Nothing>,
) -> ApiResult<JsonResponse> {
    Ok(JsonResponse::new(&caller.call(WRITE_WITHIN, call::run_now(id)).await?))
}

/// Cancels a task only if it is waiting. A running task is unaffected, and the response is 409.
#[cfg_attr(feature = "schema", utoipa::path(
    post,
    path = "/v1/tasks/{id}/cancel-waiting",
    params(("id" = String, Path, description = "Task ID, or a prefix of at least 4 digits")),
    request_body(content = Nothing, example = json!({})),
    responses((status = 200, description = "The updated task", body = proto::task::TaskView)),
))]
async fn cancel_waiting(
    caller: Caller,
    Named(id): Named<String>,
    Body(Nothing {}): Body<Nothing>,
) -> ApiResult<JsonResponse> {
    Ok(JsonResponse::new(&caller.call(WRITE_WITHIN, call::cancel_waiting(id)).await?))
}

/// Returns the effects that the cancellation of a task would have on workflows, runs, cleanups and dependent tasks.
#[cfg_attr(feature = "schema", utoipa::path(
    get,
    path = "/v1/tasks/{id}/cancel-preview",
    params(("id" = String, Path, description = "Task ID, or a prefix of at least 4 digits")),
    responses((status = 200, description = "The count, as for a bulk cancellation", body = proto::bulk::BulkDone)),
))]
async fn preview_cancel(caller: Caller, Named(id): Named<String>) -> ApiResult<JsonResponse> {
    Ok(JsonResponse::new(&caller.call(READ_WITHIN, call::preview_cancel(id)).await?))
}
