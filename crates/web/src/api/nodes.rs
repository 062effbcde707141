//! `/v1/nodes`: the nodes as the leader sees them, their drains, and the release of their tasks.

use axum::Router;
use axum::routing::{get, post};
use proto::NodeId;
use proto::api::Via;
use proto::operate::{NodeView, OperateOrder, Said};
use serde::{Deserialize, Serialize};

use super::cluster::operate;
use super::{Nothing, READ_WITHIN, Shown, WRITE_WITHIN};
use crate::problem::Answer;
use crate::read::{Body, Named};
use crate::server::Site;
use crate::visitor::Visitor;

pub(super) fn routes() -> Router<Site> {
    Router::new()
        .route("/v1/nodes", get(list))
        .route("/v1/nodes/{id}/drain", post(drain))
        .route("/v1/nodes/{id}/undrain", post(undrain))
        .route("/v1/nodes/{id}/release", post(release))
}

/// The nodes, and whether the cluster is paused.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct Nodes {
    /// Author, reason and time of the pause; none if the cluster is not paused.
    paused: Option<Said>,
    /// Every node that the leader knows of, sorted by name.
    nodes: Vec<NodeView>,
}

/// Lists the nodes as the leader sees them.
#[cfg_attr(test, utoipa::path(
    get,
    path = "/v1/nodes",
    responses((status = 200, description = "The nodes", body = Nodes)),
))]
async fn list(visitor: Visitor) -> Answer<Shown> {
    let now = visitor
        .ask(READ_WITHIN, |api, context| async move { api.operations(context, Via::Client).await })
        .await?;
    Ok(Shown::new(&Nodes { paused: now.paused, nodes: now.nodes }))
}

/// How a node is drained.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct DrainOrder {
    /// The reason, which everybody sees.
    reason: Option<String>,
    /// Milliseconds until attempts that still run on the node are ended and queued again; 0 = at once, none = never.
    deadline_in_ms: Option<u64>,
    /// Whether the node may be absent.
    #[serde(default)]
    absent: bool,
}

/// Drains a node: it gets no new attempts.
#[cfg_attr(test, utoipa::path(
    post,
    path = "/v1/nodes/{id}/drain",
    params(("id" = NodeId, Path, description = "Name of the node", example = "n1")),
    request_body(content = DrainOrder, example = json!({"reason": "new disk", "deadline_in_ms": 60000})),
    responses(
        (
            status = 200,
            description = "The settings and nodes after the order",
            body = proto::operate::OperateDone,
        ),
    ),
))]
async fn drain(visitor: Visitor, Named(node): Named<NodeId>, Body(drain): Body<DrainOrder>) -> Answer<Shown> {
    let DrainOrder { reason, deadline_in_ms, absent } = drain;
    let said = Said { by: Some(visitor.0.who.clone()), reason, at_ms: 0 };
    operate(&visitor, OperateOrder::Drain { node, deadline_in_ms, absent, said }).await
}

/// Ends a node's drain.
#[cfg_attr(test, utoipa::path(
    post,
    path = "/v1/nodes/{id}/undrain",
    params(("id" = NodeId, Path, description = "Name of the node", example = "n1")),
    request_body(content = Nothing, example = json!({})),
    responses(
        (
            status = 200,
            description = "The settings and nodes after the order",
            body = proto::operate::OperateDone,
        ),
    ),
))]
async fn undrain(
    visitor: Visitor,
    Named(node): Named<NodeId>,
    Body(Nothing {}): Body<Nothing>,
) -> Answer<Shown> {
    operate(&visitor, OperateOrder::Undrain { node }).await
}

/// Releases the tasks of a powered-off node without waiting for its fence.
///
/// An attempt that still runs on the node overlaps with the next attempt of its task. The request is rejected while the node is a
/// member or sends heartbeats.
#[cfg_attr(test, utoipa::path(
    post,
    path = "/v1/nodes/{id}/release",
    params(("id" = NodeId, Path, description = "Name of the node", example = "n1")),
    request_body(content = Nothing, example = json!({})),
    responses(
        (
            status = 200,
            description = "The number of attempts that were given up",
            body = proto::operate::NodeReleased,
        ),
    ),
))]
async fn release(
    visitor: Visitor,
    Named(node): Named<NodeId>,
    Body(Nothing {}): Body<Nothing>,
) -> Answer<Shown> {
    let released = visitor
        .ask(WRITE_WITHIN, |api, context| async move { api.release_node(context, Via::Client, node).await })
        .await?;
    Ok(Shown::new(&released))
}
