//! The worker protocol: `/v1/workers` and `/v1/tasks/wait`.

use std::pin::pin;
use std::time::Duration;

use axum::response::{IntoResponse as _, Response};
use axum::{Extension, Json};
use proto::Incarnation;
use proto::api::{ApiError, ApiErrorKind, call};
use proto::worker::{
    ResultAccess, SYNC_WAIT_MS_MAX, Session, SyncRequest, SyncResponse, TaskResult, WAIT_MS_MAX,
    WAIT_TASKS_MAX, WaitRequest, WaitResponse, WorkerList, WorkerStart,
};
use proto::workflow::Replay;
use serde::Serialize;

use super::route::routes;
use super::{READ_WITHIN, decisions};
use crate::activity::Poller;
use crate::caller::Caller;
use crate::problem::{ApiResult, Problem};
use crate::read::{Named, Unread};
use crate::server::Site;

/// Size of the text in a response above which it is serialized on a blocking thread, in bytes.
const INLINE_BYTES_MAX: usize = 64 << 10;

routes! {
    get "/v1/workers" => list;
    post "/v1/workers/{session}/sync" => sync, sync(WorkerSync);
    post "/v1/tasks/wait" => wait, options(Wait);
}

/// Lists the workers and the backlog of each kind.
#[cfg_attr(feature = "schema", utoipa::path(
    get,
    path = "/v1/workers",
    responses((status = 200, description = "The workers and kinds", body = WorkerList)),
))]
async fn list(caller: Caller) -> ApiResult<Json<WorkerList>> {
    caller.call(READ_WITHIN, call::workers()).await.map(Json)
}

/// Reports a worker's state, renews its lease and fetches work.
///
/// See docs/reference/worker-protocol.md. Unknown fields are ignored.
#[cfg_attr(feature = "schema", utoipa::path(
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
    caller: Caller,
    Extension(site): Extension<Site>,
    Named(id): Named<String>,
    body: Unread,
) -> ApiResult<Response> {
    let session = session(&id)?;
    // A half-close looks like a disconnect. A client that half-closes needs a connection for each request.
    let reuses_connection = site.activity.poller() == Some(Poller::Worker);
    site.admit(Poller::Worker, &caller)?;
    let check = |request: &mut SyncRequest| request.check().map(|()| decisions::parse_all(&mut request.ends));
    let (request, reservation) = body.tolerant(check).await?;
    // A request that only waits must not delay the large requests of its caller.
    let _reservation = (!request.ends.is_empty() || !request.reports.is_empty()).then_some(reservation);
    let within = READ_WITHIN + Duration::from_millis(request.wait_ms.min(SYNC_WAIT_MS_MAX));
    let disconnected = (reuses_connection && request.wait_ms > 0).then_some(&site.activity.input_ended);
    let response = pin!(caller.call(within, call::worker_sync(session, request)));
    let response: SyncResponse =
        listener::until_disconnected(disconnected, response).await.ok_or_else(|| {
            ApiError::new(
                ApiErrorKind::Conflict,
                "the connection was closed while the request waited for work",
            )
        })??;
    let start_bytes = |start: &WorkerStart| {
        start.payload.len() + result_bytes(&start.inputs) + start.workflow.as_deref().map_or(0, replay_bytes)
    };
    respond(response.starts.iter().map(start_bytes).sum(), response).await
}

/// Waits until one of the tasks has finished or is unknown, and returns the results of all finished ones.
///
/// Unknown fields are ignored.
#[cfg_attr(feature = "schema", utoipa::path(
    post,
    path = "/v1/tasks/wait",
    request_body(
        content = WaitRequest,
        example = json!({"ids": ["e010651709fe0b46fb2677434a4e2c36"], "wait_ms": 1000}),
    ),
    responses((status = 200, description = "The finished and the unknown tasks", body = WaitResponse)),
))]
async fn wait(caller: Caller, Extension(site): Extension<Site>, body: Unread) -> ApiResult<Response> {
    site.admit(Poller::Waiter, &caller)?;
    let check = |request: &mut WaitRequest| match request.ids.len() {
        count if count > WAIT_TASKS_MAX => Err(format!("too many tasks ({count}, maximum {WAIT_TASKS_MAX})")),
        _ => Ok(()),
    };
    // The parsed request is small, so it needs no reservation while it waits.
    let (request, _) = body.tolerant(check).await?;
    let within = READ_WITHIN + Duration::from_millis(request.wait_ms.min(WAIT_MS_MAX));
    let response = caller.call(within, call::wait(request, ResultAccess::None));
    let response: WaitResponse = response.await?;
    respond(result_bytes(&response.tasks), response).await
}

/// Returns the session with the ID from a path. The guard adds its principal.
pub(super) fn session(id: &str) -> ApiResult<Session> {
    let id: Incarnation =
        id.parse().map_err(|_| Problem::invalid("invalid session ID: expected 32 hexadecimal digits"))?;
    Ok(Session { id, principal: None })
}

fn result_bytes(tasks: &[TaskResult]) -> usize {
    let texts = tasks
        .iter()
        .filter_map(|task| task.result.as_ref().or_else(|| task.error.as_ref()?.traceback.as_ref()));
    texts.map(String::len).sum()
}

fn replay_bytes(replay: &Replay) -> usize {
    let steps = replay.steps.iter().flat_map(|step| step.result.iter().chain([&step.name, &step.kind]));
    steps.chain(replay.values.values()).map(String::len).sum()
}

async fn respond(bytes: usize, response: impl Serialize + Send + 'static) -> ApiResult<Response> {
    serialize(bytes, move || Json(response).into_response()).await
}

/// Serializes a response that contains `bytes` of text. A large one would block a thread that the node needs
/// for its lease.
pub(super) async fn serialize<T: Send + 'static>(
    bytes: usize,
    serialize: impl FnOnce() -> T + Send + 'static,
) -> ApiResult<T> {
    if bytes <= INLINE_BYTES_MAX {
        return Ok(serialize());
    }
    let stopping = |_| ApiError::new(ApiErrorKind::Unknown, "the node is shutting down: use another node");
    Ok(lifecycle::spawn_blocking(serialize).await.map_err(stopping)?)
}
