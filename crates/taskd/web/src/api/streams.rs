//! Live output: `/v1/workers/SESSION/output` and `/v1/streams/read`.

use std::time::Duration;

use axum::body::Bytes;
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use axum::{Extension, Json};
use listener::{Budget, Share};
use proto::api::{ApiError, ApiErrorKind, call};
use proto::output::{
    OutputAccess, OutputRequest, OutputResponse, READERS_MAX, StreamRequest, StreamResponse,
};
use proto::worker::WAIT_MS_MAX;

use super::READ_WITHIN;
use super::route::routes;
use super::workers::{serialize, session};
use crate::activity::Poller;
use crate::caller::Caller;
use crate::problem::{ApiResult, Problem};
use crate::read::{Named, Unread};
use crate::server::Site;

/// The time for which a read continues to wait after its client has closed its side of the connection.
/// Clients abandon a read whenever they add a reader, but one that has only half-closed gets a response.
const CLOSED_WAIT: Duration = Duration::from_millis(500);

routes! {
    post "/v1/workers/{session}/output" => output, output(WriteOutput);
    post "/v1/streams/read" => read, output(ReadStreams);
}

/// Appends to the logs and streams of a worker's attempts.
///
/// Repeating a request is safe. See docs/reference/worker-protocol.md. Unknown fields are ignored.
#[cfg_attr(feature = "schema", utoipa::path(
    post,
    path = "/v1/workers/{session}/output",
    params(("session" = proto::Incarnation, Path, description = "Session ID, as in the worker's syncs")),
    request_body(content = OutputRequest, example = json!({"name": "web-1", "pieces": []})),
    responses((status = 200, description = "The offsets from which to continue", body = OutputResponse)),
))]
async fn output(
    caller: Caller,
    Extension(site): Extension<Site>,
    Named(id): Named<String>,
    body: Unread,
) -> ApiResult<Json<OutputResponse>> {
    let session = session(&id)?;
    site.admit(Poller::Writer, &caller)?;
    let (request, _reservation) = body.tolerant(|request: &mut OutputRequest| request.check()).await?;
    caller.call(READ_WITHIN, call::write_output(session, request)).await.map(Json)
}

/// Waits until one of the readers has an event, and returns the next events of all of them.
///
/// An error that concerns only one reader is in its page. Unknown fields are ignored.
#[cfg_attr(feature = "schema", utoipa::path(
    post,
    path = "/v1/streams/read",
    request_body(
        content = StreamRequest,
        example = json!({"readers": [{"id": "e010651709fe0b46fb2677434a4e2c36"}], "wait_ms": 1000}),
    ),
    responses((status = 200, description = "The readers' next events", body = StreamResponse)),
))]
async fn read(caller: Caller, Extension(site): Extension<Site>, body: Unread) -> ApiResult<Response> {
    site.admit(Poller::Reader, &caller)?;
    let check = |request: &mut StreamRequest| match request.readers.len() {
        count if count > READERS_MAX => Err(format!("too many readers ({count}, maximum {READERS_MAX})")),
        _ => Ok(()),
    };
    // The node limits the memory of waiting reads, so the request needs no reservation while it waits.
    let (request, _) = body.tolerant(check).await?;
    let wait = Duration::from_millis(request.wait_ms.min(WAIT_MS_MAX));
    let abandoned = async {
        site.activity.input_ended.cancelled().await;
        tokio::time::sleep(CLOSED_WAIT).await;
    };
    let call = call::read_streams(request, OutputAccess::default());
    let response = tokio::select! {
        biased;
        response = caller.call(READ_WITHIN + wait, call) => response?,
        () = abandoned, if !wait.is_zero() => StreamResponse::default(),
    };
    respond(&site, &caller, response).await
}

/// The JSON of a response, which counts against its caller's share until it has been sent if it is large.
struct Charged {
    json: Vec<u8>,
    _share: Option<Share>,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.json
    }
}

/// Encodes a response. A large one is discarded if too many others are waiting for slow clients, which loses
/// nothing because the client repeats the request with the same cursors.
async fn respond(site: &Site, caller: &Caller, response: StreamResponse) -> ApiResult<Response> {
    let bytes = listener::event_bytes(&response);
    let charge = |bytes| {
        let full = "too many events are waiting for slow readers: retry later, or use another node";
        let take = || site.unsent_events.take(&caller.0.who, bytes).ok_or_else(|| Problem::full(full));
        (bytes > Budget::SMALL_BYTES_MAX).then(take).transpose()
    };
    // The estimate comes first, so that a rejected response costs no encoding. Escapes can add to it.
    let estimate = charge(bytes)?;
    let json = serialize(bytes, move || serde_json::to_vec(&response)).await?;
    let mut json = json.map_err(|error| ApiError::new(ApiErrorKind::Internal, error.to_string()))?;
    json.shrink_to_fit();
    drop(estimate);
    let body = Bytes::from_owner(Charged { _share: charge(json.len())?, json });
    Ok(([(header::CONTENT_TYPE, "application/json")], body).into_response())
}
