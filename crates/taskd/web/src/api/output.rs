//! `/v1/tasks/ID/output`: streams the output of an attempt.

mod events;
mod reader;

use std::io;

use axum::Extension;
use axum::body::Body;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use futures::{TryStreamExt as _, stream};
use serde::Deserialize;
use tokio_util::sync::CancellationToken;

use self::reader::Reader;
use super::route::routes;
use crate::caller::Caller;
use crate::problem::ApiResult;
use crate::read::{Flag, Named, QueryParams};
use crate::server::Site;
use crate::sse;

routes! {
    get "/v1/tasks/{id}/output" => read;
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
struct Query {
    /// Attempt number; 0 selects the latest attempt.
    #[serde(default)]
    attempt: u32,
    /// Byte offset to start at.
    #[serde(default)]
    offset: u64,
    /// Start this many lines before the end of the output.
    tail: Option<u32>,
    /// Stream new output until the attempt finishes.
    #[cfg_attr(feature = "schema", param(value_type = bool))]
    #[serde(default)]
    follow: Flag,
}

/// Returns the output of an attempt, with stdout and stderr interleaved, or the log of a handler.
///
/// The status is 404 if a handler's attempt has no log, unless `follow` waits for one.
///
/// `Taskd-Attempt` contains the attempt number and `Taskd-Offset` the offset of the first byte. To resume an interrupted
/// response, repeat the request with `offset` set to the next byte.
///
/// With `Accept: text/event-stream`, the response consists of `output` events with the data `{"text": "…"}`, followed by an
/// `end` event. This format keeps proxies from timing out while the task is silent, and can be resumed with `Last-Event-ID`.
#[cfg_attr(feature = "schema", utoipa::path(
    get,
    path = "/v1/tasks/{id}/output",
    params(
        ("id" = String, Path, description = "Task ID, or a prefix of at least 4 digits"),
        Query,
        ("last-event-id" = Option<String>, Header, description = "ID of the last `output` event received; overrides `attempt`, `offset` and `tail`"),
    ),
    responses(
        (
            status = 200,
            description = "The output",
            content((String = "text/plain; charset=utf-8"), (String = "text/event-stream")),
            headers(
                ("taskd-attempt" = u32, description = "Attempt number"),
                ("taskd-offset" = u64, description = "Offset of the first byte"),
            ),
        ),
    ),
))]
async fn read(
    caller: Caller,
    Named(id): Named<String>,
    QueryParams(query): QueryParams<Query>,
    headers: HeaderMap,
    Extension(site): Extension<Site>,
) -> ApiResult<Response> {
    let Query { mut attempt, mut offset, mut tail, follow: Flag(follow) } = query;
    let as_events = sse::is_requested(&headers);
    if let Some(last) = sse::last_event_id(&headers).filter(|_| as_events) {
        ((attempt, offset), tail) = (events::position(last)?, None);
    }
    let place = follow.then(|| site.streams.begin()).transpose()?;
    site.activity.outlast_eof(follow);
    let input_ended = site.activity.input_ended.clone();
    let expired = caller.stream_expiry();
    let mut reader = Reader::open(caller, id, attempt, follow, input_ended).await?;
    reader.seek(offset, tail).await?;
    let (attempt, offset) = (reader.attempt(), reader.offset());
    let position = [("taskd-attempt", attempt.to_string()), ("taskd-offset", offset.to_string())];
    // Without `follow`, the response is finite, so a shutdown does not interrupt it.
    let ending = if follow { site.ending } else { CancellationToken::new() };
    let state = (reader, place, ending, Box::pin(expired));
    let chunks = stream::unfold(state, move |(mut reader, place, ending, mut expired)| async move {
        let next = tokio::select! {
            biased;
            // An error tells the client that the output is incomplete, so that it resumes.
            () = &mut expired, if follow => Err(io::Error::other("the proxy has to check the session")),
            next = reader.next(&ending) => next?,
        };
        let chunk = next.map(|bytes| (bytes, reader.offset()));
        Some((chunk, (reader, place, ending, expired)))
    });
    if as_events {
        return Ok((position, sse::response(events::encode(attempt, offset, chunks))).into_response());
    }
    let headers = [(header::CONTENT_TYPE.as_str(), "text/plain; charset=utf-8"), sse::UNBUFFERED];
    Ok((position, headers, Body::from_stream(chunks.map_ok(|(bytes, _)| bytes))).into_response())
}
