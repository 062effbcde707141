//! Output as server-sent events. Unlike plain text, these can carry keep-alives, a position to resume from, and an end marker.

use std::io;

use axum::body::Bytes;
use futures::{Stream, StreamExt as _, stream};
use serde_json::json;

use crate::problem::{ApiResult, Problem};
use crate::sse::frame;

/// Parses an event ID into the attempt number and the offset of the next byte.
///
/// # Errors
/// The ID is malformed.
pub(super) fn position(id: &str) -> ApiResult<(u32, u64)> {
    let parsed =
        id.split_once('.').and_then(|(attempt, offset)| attempt.parse().ok().zip(offset.parse().ok()));
    parsed.ok_or_else(|| {
        Problem::invalid(format!(
            "invalid Last-Event-ID header {id:?}: expected the ID of an output event, such as 1.4096"
        ))
    })
}

/// Encodes the output from `offset` on. Each chunk comes with the offset of its end. After an error, the stream stops without an
/// `end` event.
pub(super) fn encode(
    attempt: u32,
    offset: u64,
    chunks: impl Stream<Item = io::Result<(Bytes, u64)>> + Send + 'static,
) -> impl Stream<Item = Bytes> + Send {
    let output = move |bytes: &[u8], end: u64| {
        frame("output", Some(&format!("{attempt}.{end}")), &json!({ "text": String::from_utf8_lossy(bytes) }))
    };
    let rest = stream::unfold(Some((chunks.boxed(), Vec::new(), offset)), move |state| async move {
        let (mut chunks, mut pending, end) = state?;
        let Some(chunk) = chunks.next().await else {
            let last = if pending.is_empty() { Bytes::new() } else { output(&pending, end) };
            return Some(([last, frame("end", None, &json!({}))].concat().into(), None));
        };
        let (bytes, end) = chunk.ok()?;
        pending.extend_from_slice(&bytes);
        let partial = pending.split_off(pending.len() - partial_character(&pending));
        let event = output(&pending, end.saturating_sub(partial.len() as u64));
        Some((event, Some((chunks, partial, end))))
    });
    // An empty first event gives the client a position even if the task produces no output.
    stream::iter([output(&[], offset)]).chain(rest)
}

/// Returns the length of the incomplete UTF-8 sequence at the end of `bytes`, or 0.
fn partial_character(bytes: &[u8]) -> usize {
    let invalid = bytes.utf8_chunks().last().map_or(&[][..], |chunk| chunk.invalid());
    let is_incomplete = str::from_utf8(invalid).is_err_and(|error| error.error_len().is_none());
    if is_incomplete { invalid.len() } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the ID and the text of each event, or `end`.
    async fn events(chunks: Vec<io::Result<(&'static [u8], u64)>>) -> Vec<String> {
        let chunks = stream::iter(chunks).map(|chunk| chunk.map(|(bytes, end)| (Bytes::from(bytes), end)));
        let text = String::from_utf8(encode(2, 10, chunks).collect::<Vec<_>>().await.concat()).unwrap();
        let summary = |event: &str| match event.strip_prefix("event: output\nid: ") {
            Some(rest) => rest.replace("\ndata:", ""),
            None => event.to_owned(),
        };
        text.split_terminator("\n\n").map(summary).collect()
    }

    #[tokio::test]
    async fn an_id_never_points_into_a_character() {
        let chunks = vec![Ok((&b"a\r\xE2\x82"[..], 14)), Ok((b"\xAC\xFF", 16)), Ok((b"\xC3", 17))];
        let expected = [
            r#"2.10 {"text":""}"#,
            r#"2.12 {"text":"a\r"}"#,
            "2.16 {\"text\":\"€\u{fffd}\"}",
            r#"2.16 {"text":""}"#,
            "2.17 {\"text\":\"\u{fffd}\"}",
            "event: end\ndata: {}",
        ];
        assert_eq!(events(chunks).await, expected);
    }

    #[tokio::test]
    async fn an_interrupted_stream_has_no_end_event() {
        let chunks = vec![Ok((&b"a"[..], 11)), Err(io::Error::other("the node is stopping"))];
        assert_eq!(events(chunks).await, [r#"2.10 {"text":""}"#, r#"2.11 {"text":"a"}"#]);
    }
}
