//! `/v1/nodes/{id}/maintenance`: takes a node out of service and returns it.

use proto::NodeId;
use proto::api::call;
use proto::maintenance::{ExitRequest, MaintenanceRequest};
use proto::operate::Annotation;
use serde::Deserialize;

use super::route::routes;
use super::{JsonResponse, READ_WITHIN, WRITE_WITHIN};
use crate::caller::Caller;
use crate::problem::ApiResult;
use crate::read::{Body, Flag, Named, QueryParams};

routes! {
    get "/v1/nodes/{id}/maintenance" => show;
    put "/v1/nodes/{id}/maintenance" => enter, options(SetMaintenance);
    delete "/v1/nodes/{id}/maintenance" => exit;
}

/// Returns what remains until a node in maintenance can be switched off, or until any other node is in service.
#[cfg_attr(feature = "schema", utoipa::path(
    get,
    path = "/v1/nodes/{id}/maintenance",
    params(("id" = NodeId, Path, description = "Node ID", example = "n1")),
    responses((status = 200, description = "The progress", body = proto::maintenance::MaintenanceStatus)),
))]
async fn show(caller: Caller, Named(node): Named<NodeId>) -> ApiResult<JsonResponse> {
    Ok(JsonResponse::new(&caller.call(READ_WITHIN, call::maintenance(node)).await?))
}

/// Options for taking a node out of service.
#[derive(Debug, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct MaintenanceOptions {
    /// Reason for the maintenance, visible to all users.
    reason: Option<String>,
    /// Milliseconds until attempts that are still running on the node are terminated and requeued. By default there is no deadline.
    deadline_in_ms: Option<u64>,
    /// Continue even if virtual IPs are left on no node, or ZooKeeper would lose its quorum.
    #[serde(default)]
    force: bool,
}

/// Takes a node out of service: moves its virtual IPs and its leadership, and drains its tasks.
///
/// The machine can be switched off when `waiting_for` is empty. The request is rejected if no other node can hold one of the
/// addresses, or if ZooKeeper would lose its quorum without the machine.
#[cfg_attr(feature = "schema", utoipa::path(
    put,
    path = "/v1/nodes/{id}/maintenance",
    params(("id" = NodeId, Path, description = "Node ID", example = "n1")),
    request_body(content = MaintenanceOptions, example = json!({"reason": "new disk"})),
    responses((status = 200, description = "The progress", body = proto::maintenance::MaintenanceStatus)),
))]
async fn enter(
    caller: Caller,
    Named(node): Named<NodeId>,
    Body(options): Body<MaintenanceOptions>,
) -> ApiResult<JsonResponse> {
    let mut request = MaintenanceRequest::default();
    request.annotation = Annotation { by: Some(caller.0.who.clone()), reason: options.reason, at_ms: 0 };
    request.deadline_in_ms = options.deadline_in_ms;
    request.force = options.force;
    Ok(JsonResponse::new(&caller.call(WRITE_WITHIN, call::set_maintenance(node, Some(request))).await?))
}

/// Options for returning a node to service.
#[derive(Debug, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
struct ExitOptions {
    /// Keep the drains of tasks and virtual IPs that the node had before its maintenance.
    #[serde(default)]
    #[cfg_attr(feature = "schema", param(value_type = Option<bool>))]
    keep_drains: Flag,
}

/// Returns a node to service, and removes its drains.
#[cfg_attr(feature = "schema", utoipa::path(
    delete,
    path = "/v1/nodes/{id}/maintenance",
    params(("id" = NodeId, Path, description = "Node ID", example = "n1"), ExitOptions),
    responses((status = 200, description = "The progress", body = proto::maintenance::MaintenanceStatus)),
))]
async fn exit(
    caller: Caller,
    Named(node): Named<NodeId>,
    QueryParams(options): QueryParams<ExitOptions>,
) -> ApiResult<JsonResponse> {
    let mut request = ExitRequest::default();
    request.keep_drains = options.keep_drains.0;
    // Leaders of earlier releases support only the second call.
    let call = match request.keep_drains {
        true => call::exit_maintenance(node, request),
        false => call::set_maintenance(node, None),
    };
    Ok(JsonResponse::new(&caller.call(WRITE_WITHIN, call).await?))
}
