//! Bounds the memory of the output that RPC clients have requested, but have yet to receive.

use proto::api::{ApiError, ApiErrorKind, ApiResponse};
use proto::output::StreamResponse;
use serde::Serialize;

use crate::{Budget, Share, Shares};

/// The approximate size of an event without its text and its cursor, in bytes.
const EVENT_BYTES: usize = 128;

/// Returns the approximate size of a response to a read of streams, in bytes.
pub fn event_bytes(response: &StreamResponse) -> usize {
    let events = response.pages.iter().flat_map(|page| &page.events);
    events.map(|event| EVENT_BYTES + event.cursor.len() + event.text.len()).sum()
}

/// A response, which counts against its caller's share until it is encoded if it contains much output.
#[derive(Serialize)]
#[serde(transparent)]
pub(crate) struct Unsent {
    response: ApiResponse,
    #[serde(skip)]
    _share: Option<Share>,
}

impl Unsent {
    /// Charges a response to `caller`. Output that does not fit is replaced by an error, which loses nothing
    /// because the client can read it again.
    pub(crate) fn charge(mut response: ApiResponse, shares: &Shares, caller: &str) -> Self {
        let share = match &mut response {
            ApiResponse::ReadStreams(result) => take(result, event_bytes, shares, caller),
            ApiResponse::Output(result) => take(result, |chunk| chunk.bytes.len(), shares, caller),
            _ => None,
        };
        Self { response, _share: share }
    }
}

fn take<T>(
    result: &mut Result<T, ApiError>,
    size: impl FnOnce(&T) -> usize,
    shares: &Shares,
    caller: &str,
) -> Option<Share> {
    let bytes = result.as_ref().ok().map(size).filter(|bytes| *bytes > Budget::SMALL_BYTES_MAX)?;
    let share = shares.take(caller, bytes);
    if share.is_none() {
        let message = "too much output is waiting for slow readers: retry later, or use another node";
        *result = Err(ApiError::new(ApiErrorKind::Full, message));
    }
    share
}

#[cfg(test)]
mod tests {
    use client::net::codec::encode;
    use proto::TaskId;
    use proto::output::{EventKind, StreamEvent, StreamPage};

    use super::*;

    fn events(bytes: usize) -> ApiResponse {
        let event = StreamEvent {
            kind: EventKind::Text,
            cursor: String::new(),
            task: TaskId::from_u128(1),
            attempt: 1,
            step: None,
            text: "x".repeat(bytes),
            missing_bytes: None,
            state: None,
        };
        let page = StreamPage { events: vec![event], ..StreamPage::default() };
        ApiResponse::ReadStreams(Ok(StreamResponse { pages: vec![page] }))
    }

    #[test]
    fn unsent_output_counts_against_the_share_of_its_caller() {
        let shares = Shares::new(200_000);
        let charge = |caller, bytes| Unsent::charge(events(bytes), &shares, caller);
        let fits = |caller, bytes| matches!(charge(caller, bytes).response, ApiResponse::ReadStreams(Ok(_)));
        let unread = charge("slow", 149_000);
        assert_eq!(encode(&unread).unwrap(), encode(&events(149_000)).unwrap());
        assert_eq!([fits("slow", 20_000), fits("slow", 2_000), fits("other", 20_000)], [false, true, true]);
        drop(unread);
        assert!(fits("slow", 20_000));
    }
}
