//! `/v1/vips`: virtual IP services and their holders.

use proto::NodeId;
use proto::api::call;
use proto::vip::{ServiceName, VipOrder};
use serde::{Deserialize, Serialize};

use super::route::routes;
use super::{JsonResponse, Nothing, READ_WITHIN, WRITE_WITHIN};
use crate::caller::Caller;
use crate::problem::ApiResult;
use crate::read::{Body, Named};

routes! {
    get "/v1/vips" => list;
    get "/v1/vips/{name}/why" => why;
    post "/v1/vips/{name}/move" => change, options(VipOrder);
    post "/v1/vips/{name}/release" => release, options(VipOrder);
}

/// Lists the virtual IPs as reported by this node. Does not require a leader.
#[cfg_attr(feature = "schema", utoipa::path(
    get,
    path = "/v1/vips",
    responses((status = 200, description = "The virtual IPs", body = proto::vip::VipPage)),
))]
async fn list(caller: Caller) -> ApiResult<JsonResponse> {
    let page = caller.call(READ_WITHIN, call::vips()).await?;
    Ok(JsonResponse::new(&page))
}

/// Explains why a virtual IP service is in its current state.
#[cfg_attr(feature = "schema", utoipa::path(
    get,
    path = "/v1/vips/{name}/why",
    params(("name" = ServiceName, Path, description = "Name of the service", example = "nfs")),
    responses((status = 200, description = "The explanation", body = proto::vip::VipWhy)),
))]
async fn why(caller: Caller, Named(name): Named<ServiceName>) -> ApiResult<JsonResponse> {
    let why = caller.call(READ_WITHIN, call::vip_why(name)).await?;
    Ok(JsonResponse::new(&why))
}

/// Options for moving a virtual IP service.
#[derive(Debug, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct Move {
    /// The new holder. Defaults to the next eligible node in the service's order.
    to: Option<NodeId>,
}

/// Result of a virtual IP command.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
struct Ordered {
    /// Human-readable description of the result.
    done: String,
}

/// Moves a virtual IP service to another node.
#[cfg_attr(feature = "schema", utoipa::path(
    post,
    path = "/v1/vips/{name}/move",
    params(("name" = ServiceName, Path, description = "Name of the service", example = "nfs")),
    request_body(content = Move, example = json!({"to": "n2"})),
    responses((status = 200, description = "The result", body = Ordered)),
))]
async fn change(
    caller: Caller,
    Named(service): Named<ServiceName>,
    Body(Move { to }): Body<Move>,
) -> ApiResult<JsonResponse> {
    order(&caller, VipOrder::Move { service, to }).await
}

/// Temporarily releases a virtual IP service from its current holder.
#[cfg_attr(feature = "schema", utoipa::path(
    post,
    path = "/v1/vips/{name}/release",
    params(("name" = ServiceName, Path, description = "Name of the service", example = "nfs")),
    request_body(content = Nothing, example = json!({})),
    responses((status = 200, description = "The result", body = Ordered)),
))]
async fn release(
    caller: Caller,
    Named(service): Named<ServiceName>,
    Body(Nothing {}): Body<Nothing>,
) -> ApiResult<JsonResponse> {
    order(&caller, VipOrder::Release { service }).await
}

async fn order(caller: &Caller, order: VipOrder) -> ApiResult<JsonResponse> {
    let done = caller.call(WRITE_WITHIN, call::vip_order(order)).await?;
    Ok(JsonResponse::new(&Ordered { done }))
}
