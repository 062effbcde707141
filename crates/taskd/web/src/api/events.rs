//! `/v1/events`: the live event stream.

use axum::Extension;
use axum::http::HeaderMap;
use axum::response::IntoResponse;
use futures::{StreamExt as _, stream};
use serde::Deserialize;

use super::route::routes;
use crate::caller::Caller;
use crate::problem::ApiResult;
use crate::read::QueryParams;
use crate::server::Site;
use crate::sse;

routes! {
    get "/v1/events" => listen;
}

#[derive(Debug, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
struct Query {
    /// ID of the last change that the client received. Browsers send it in `Last-Event-ID`.
    after: Option<String>,
}

/// Streams server-sent events until the client closes the connection.
///
/// `status` is sent immediately, whenever a field other than a time changes, and at least every 10 seconds. `change` reports one
/// change in the cluster. `reset` indicates that changes were missed and that the client must reload its lists.
#[cfg_attr(feature = "schema", utoipa::path(
    get,
    path = "/v1/events",
    params(Query, ("last-event-id" = Option<String>, Header, description = "Equivalent to `after`")),
    responses(
        (
            status = 200,
            description = "A stream of `status`, `change` and `reset` events. The schema describes the `data` of a \
                 `change` event",
            body = proto::change::Change,
            content_type = "text/event-stream",
        ),
    ),
))]
async fn listen(
    caller: Caller,
    QueryParams(query): QueryParams<Query>,
    headers: HeaderMap,
    Extension(site): Extension<Site>,
) -> ApiResult<impl IntoResponse> {
    caller.require_reader()?;
    let place = site.streams.begin()?;
    let last = sse::last_event_id(&headers);
    let expired = caller.stream_expiry();
    let listener = site.hub.listen(caller, last.map(str::to_owned).or(query.after));
    let events = stream::unfold((listener, place, site.ending), |(mut listener, place, ending)| async move {
        let events = tokio::select! {
            biased;
            () = ending.cancelled() => None,
            events = listener.next() => events,
        };
        events.map(|events| (events, (listener, place, ending)))
    });
    Ok(sse::response(events.take_until(expired)))
}
