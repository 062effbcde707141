//! Responses as server-sent events that pass through proxies with default settings.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use futures::{Stream, StreamExt as _, stream};
use serde::Serialize;

const MEDIA_TYPE: &str = "text/event-stream";

/// Header that keeps nginx from buffering a response.
pub(crate) const UNBUFFERED: (&str, &str) = ("x-accel-buffering", "no");

/// The longest idle time on a stream. Some proxies close a connection after 15 s without data.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// Returns a response that streams `events`, and a comment whenever they pause.
pub(crate) fn response(events: impl Stream<Item = Bytes> + Send + 'static) -> Response {
    let frames = stream::unfold(events.boxed(), |mut events| async move {
        let next = tokio::time::timeout(KEEP_ALIVE_INTERVAL, events.next()).await;
        let frame = next.unwrap_or(Some(Bytes::from_static(b": keep-alive\n\n")))?;
        Some((Ok::<_, Infallible>(frame), events))
    });
    ([(header::CONTENT_TYPE.as_str(), MEDIA_TYPE), UNBUFFERED], Body::from_stream(frames)).into_response()
}

/// Encodes an event. Compact JSON has no line breaks, which would terminate the `data` field.
pub(crate) fn frame(event: &str, id: Option<&str>, data: &impl Serialize) -> Bytes {
    let id = id.map_or_else(String::new, |id| format!("id: {id}\n"));
    format!("event: {event}\n{id}data: {}\n\n", view::json(data)).into()
}

/// Returns true if the first media type in `Accept` is that of server-sent events.
pub(crate) fn is_requested(headers: &HeaderMap) -> bool {
    let accept = headers.get(header::ACCEPT).and_then(|value| value.to_str().ok());
    let first = accept.and_then(|accept| accept.split([',', ';']).next());
    first.is_some_and(|first| first.trim().eq_ignore_ascii_case(MEDIA_TYPE))
}

/// Returns the ID of the last event that a reconnecting client has received.
pub(crate) fn last_event_id(headers: &HeaderMap) -> Option<&str> {
    headers.get("last-event-id").and_then(|id| id.to_str().ok()).filter(|id| !id.is_empty())
}
