//! The worker protocol: `/v1/workers` and `/v1/tasks/wait`.

use std::time::Duration;

use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use proto::Incarnation;
use proto::api::Via;
use proto::worker::{
    ResultAccess, SYNC_WAIT_MS_MAX, Session, SyncRequest, SyncResponse, WAIT_MS_MAX, WAIT_TASKS_MAX,
    WaitRequest, WaitResponse, WorkerList,
};

use super::READ_WITHIN;
use crate::activity::Poller;
use crate::problem::{Answer, Problem};
use crate::read::{Named, Unread};
use crate::server::Site;
use crate::visitor::Visitor;

pub(super) fn routes() -> Router {
    long_poll_routes().route("/v1/workers", get(list))
}

/// Returns the routes whose connections have their own limits.
pub(crate) fn long_poll_routes() -> Router {
    Router::new().route("/v1/workers/{session}/sync", post(sync)).route("/v1/tasks/wait", post(wait))
}

/// Lists the workers and the backlog of each kind.
#[cfg_attr(test, utoipa::path(
    get,
    path = "/v1/workers",
    responses((status = 200, description = "The workers and kinds", body = WorkerList)),
))]
async fn list(visitor: Visitor) -> Answer<Json<WorkerList>> {
    visitor
        .ask(READ_WITHIN, |api, context| async move { api.workers(context, Via::Client).await })
        .await
        .map(Json)
}

/// Reports a worker's state, renews its lease and fetches work.
///
/// See docs/reference/worker-protocol.md. Unknown fields are ignored.
#[cfg_attr(test, utoipa::path(
    post,
    path = "/v1/workers/{session}/sync",
    params(("session" = Incarnation, Path, description = "Session ID, generated randomly by the worker")),
    request_body(
        content = SyncRequest,
        example = json!({"seq": 1, "name": "web-1", "kinds": ["shop.charge"], "slots": 8}),
    ),
    responses((status = 200, description = "The lease and the attempts to start or stop", body = SyncResponse)),
))]
async fn sync(
    visitor: Visitor,
    Extension(site): Extension<Site>,
    Named(id): Named<String>,
    body: Unread,
) -> Answer<Json<SyncResponse>> {
    let id: Incarnation =
        id.parse().map_err(|_| Problem::invalid("invalid session ID: expected 32 hexadecimal digits"))?;
    site.admit(Poller::Worker)?;
    let (request, reservation) = body.tolerant(SyncRequest::check).await?;
    // A request that only waits must not delay the large requests of its caller.
    let _reservation = (!request.ends.is_empty() || !request.reports.is_empty()).then_some(reservation);
    let within = READ_WITHIN + Duration::from_millis(request.wait_ms.min(SYNC_WAIT_MS_MAX));
    let session = Session { id, principal: None };
    let response = visitor.ask(within, |api, context| async move {
        api.worker_sync(context, Via::Client, session, request).await
    });
    response.await.map(Json)
}

/// Waits until one of the tasks has finished or is unknown, and returns the results of all finished ones.
///
/// Unknown fields are ignored.
#[cfg_attr(test, utoipa::path(
    post,
    path = "/v1/tasks/wait",
    request_body(
        content = WaitRequest,
        example = json!({"ids": ["e010651709fe0b46fb2677434a4e2c36"], "wait_ms": 1000}),
    ),
    responses((status = 200, description = "The finished and the unknown tasks", body = WaitResponse)),
))]
async fn wait(
    visitor: Visitor,
    Extension(site): Extension<Site>,
    body: Unread,
) -> Answer<Json<WaitResponse>> {
    site.admit(Poller::Waiter)?;
    let check = |request: &WaitRequest| match request.ids.len() {
        count if count > WAIT_TASKS_MAX => Err(format!("too many tasks ({count}, maximum {WAIT_TASKS_MAX})")),
        _ => Ok(()),
    };
    // The parsed request is small, so it needs no reservation while it waits.
    let (request, _) = body.tolerant(check).await?;
    let within = READ_WITHIN + Duration::from_millis(request.wait_ms.min(WAIT_MS_MAX));
    let response = visitor.ask(within, |api, context| async move {
        api.wait(context, Via::Client, request, ResultAccess::None).await
    });
    response.await.map(Json)
}
