//! `/v1/nodes`: the nodes as the leader sees them, their drains, and the release of their tasks.

use proto::NodeId;
use proto::api::call;
use proto::operate::{Annotation, NodeView, OperateOrder};
use serde::{Deserialize, Serialize};

use super::cluster::operate;
use super::route::routes;
use super::{JsonResponse, Nothing, READ_WITHIN, WRITE_WITHIN};
use crate::caller::Caller;
use crate::problem::ApiResult;
use crate::read::{Body, Named};

routes! {
    get "/v1/nodes" => list;
    post "/v1/nodes/{id}/drain" => drain, options(Operate);
    post "/v1/nodes/{id}/undrain" => undrain, options(Operate);
    post "/v1/nodes/{id}/release" => release, options(ReleaseNode);
}

/// The nodes, and whether the cluster is paused.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
struct Nodes {
    /// Author, reason and time of the pause. Null if the cluster is not paused.
    paused: Option<Annotation>,
    /// All nodes known to the leader, sorted by ID.
    nodes: Vec<NodeView>,
}

/// Lists the nodes known to the leader.
#[cfg_attr(feature = "schema", utoipa::path(
    get,
    path = "/v1/nodes",
    responses((status = 200, description = "The nodes", body = Nodes)),
))]
async fn list(caller: Caller) -> ApiResult<JsonResponse> {
    let now = caller.call(READ_WITHIN, call::operations()).await?;
    Ok(JsonResponse::new(&Nodes { paused: now.paused, nodes: now.nodes }))
}

/// Options for draining a node.
#[derive(Debug, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct DrainOrder {
    /// Reason for the drain, visible to all users.
    reason: Option<String>,
    /// Milliseconds until attempts that are still running on the node are terminated and requeued. 0 means immediately. By
    /// default there is no deadline.
    deadline_in_ms: Option<u64>,
    /// Allow draining a node that is absent from the cluster.
    #[serde(default)]
    absent: bool,
}

/// Drains a node so that no new attempts start on it.
#[cfg_attr(feature = "schema", utoipa::path(
    post,
    path = "/v1/nodes/{id}/drain",
    params(("id" = NodeId, Path, description = "Node ID", example = "n1")),
    request_body(content = DrainOrder, example = json!({"reason": "new disk", "deadline_in_ms": 60000})),
    responses(
        (
            status = 200,
            description = "The updated settings and nodes",
            body = proto::operate::OperateDone,
        ),
    ),
))]
async fn drain(
    caller: Caller,
    Named(node): Named<NodeId>,
    Body(drain): Body<DrainOrder>,
) -> ApiResult<JsonResponse> {
    let DrainOrder { reason, deadline_in_ms, absent } = drain;
    let annotation = Annotation { by: Some(caller.0.who.clone()), reason, at_ms: 0 };
    operate(&caller, OperateOrder::Drain { node, deadline_in_ms, absent, said: annotation }).await
}

/// Cancels the drain of a node.
#[cfg_attr(feature = "schema", utoipa::path(
    post,
    path = "/v1/nodes/{id}/undrain",
    params(("id" = NodeId, Path, description = "Node ID", example = "n1")),
    request_body(content = Nothing, example = json!({})),
    responses(
        (
            status = 200,
            description = "The updated settings and nodes",
            body = proto::operate::OperateDone,
        ),
    ),
))]
async fn undrain(
    caller: Caller,
    Named(node): Named<NodeId>,
    Body(Nothing {}): Body<Nothing>,
) -> ApiResult<JsonResponse> {
    operate(&caller, OperateOrder::Undrain { node }).await
}

/// Releases the tasks of a powered-off node without waiting for its fence to expire.
///
/// An attempt that is still running on the node will overlap with the next attempt of its task. The request is rejected while
/// the node is a member or is sending heartbeats.
#[cfg_attr(feature = "schema", utoipa::path(
    post,
    path = "/v1/nodes/{id}/release",
    params(("id" = NodeId, Path, description = "Node ID", example = "n1")),
    request_body(content = Nothing, example = json!({})),
    responses(
        (
            status = 200,
            description = "The number of abandoned attempts",
            body = proto::operate::NodeReleased,
        ),
    ),
))]
async fn release(
    caller: Caller,
    Named(node): Named<NodeId>,
    Body(Nothing {}): Body<Nothing>,
) -> ApiResult<JsonResponse> {
    let released = caller.call(WRITE_WITHIN, call::release_node(node)).await?;
    Ok(JsonResponse::new(&released))
}
