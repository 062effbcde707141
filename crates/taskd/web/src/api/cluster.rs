//! `/v1/status` and `/v1/cluster`: the cluster status and cluster-wide commands.

use proto::NodeId;
use proto::api::{ApiError, ApiErrorKind, call};
use proto::operate::{Annotation, OperateOrder};
use serde::{Deserialize, Serialize};

use super::route::routes;
use super::{JsonResponse, Nothing, READ_WITHIN, WRITE_WITHIN};
use crate::caller::Caller;
use crate::problem::ApiResult;
use crate::read::Body;

routes! {
    get "/v1/status" => status;
    post "/v1/cluster/pause" => pause, options(Operate);
    post "/v1/cluster/resume" => resume, options(Operate);
    post "/v1/cluster/handover" => handover, options(Handover);
}

/// Returns the cluster status as reported by this node. Does not require a leader.
#[cfg_attr(feature = "schema", utoipa::path(
    get,
    path = "/v1/status",
    responses((status = 200, description = "The cluster status", body = proto::status::ClusterStatus)),
))]
async fn status(caller: Caller) -> ApiResult<JsonResponse> {
    let status = caller.call(READ_WITHIN, call::status()).await?;
    Ok(JsonResponse::new(&status))
}

/// Options for pausing the cluster or a task kind.
#[derive(Debug, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct Pause {
    /// Reason for the pause, visible to all users.
    pub(super) reason: Option<String>,
}

/// Pauses the cluster: no new attempts start on any node.
#[cfg_attr(feature = "schema", utoipa::path(
    post,
    path = "/v1/cluster/pause",
    request_body(content = Pause, example = json!({"reason": "new switch"})),
    responses(
        (
            status = 200,
            description = "The updated settings and nodes",
            body = proto::operate::OperateDone,
        ),
    ),
))]
async fn pause(caller: Caller, Body(Pause { reason }): Body<Pause>) -> ApiResult<JsonResponse> {
    let annotation = Annotation { by: Some(caller.0.who.clone()), reason, at_ms: 0 };
    operate(&caller, OperateOrder::Pause { said: annotation }).await
}

/// Resumes a paused cluster.
#[cfg_attr(feature = "schema", utoipa::path(
    post,
    path = "/v1/cluster/resume",
    request_body(content = Nothing, example = json!({})),
    responses(
        (
            status = 200,
            description = "The updated settings and nodes",
            body = proto::operate::OperateDone,
        ),
    ),
))]
async fn resume(caller: Caller, Body(Nothing {}): Body<Nothing>) -> ApiResult<JsonResponse> {
    operate(&caller, OperateOrder::Resume).await
}

pub(super) async fn operate(caller: &Caller, order: OperateOrder) -> ApiResult<JsonResponse> {
    let done = caller.call(WRITE_WITHIN, call::operate(order)).await?;
    Ok(JsonResponse::new(&done))
}

/// Options for a leadership handover.
#[derive(Debug, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct Handover {
    /// Node to transfer leadership to. Defaults to the next candidate.
    to: Option<NodeId>,
}

/// Result of a leadership handover.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
struct Leader {
    /// ID of the new leader.
    leader: NodeId,
}

/// Transfers leadership to another node.
#[cfg_attr(feature = "schema", utoipa::path(
    post,
    path = "/v1/cluster/handover",
    request_body(content = Handover, example = json!({"to": "n2"})),
    responses((status = 200, description = "The new leader", body = Leader)),
))]
async fn handover(caller: Caller, Body(Handover { to }): Body<Handover>) -> ApiResult<JsonResponse> {
    let target = to.clone();
    let leader = caller.call(WRITE_WITHIN, call::handover(target)).await?;
    match to.filter(|to| *to != leader) {
        Some(to) => {
            let message = format!("leadership was not transferred to {to}; the leader is {leader}");
            Err(ApiError::new(ApiErrorKind::Conflict, message).into())
        }
        None => Ok(JsonResponse::new(&Leader { leader })),
    }
}
