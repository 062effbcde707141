//! The rows of the `output` stream.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use proto::archive::OutputPiece;
use proto::{AttemptId, NodeId, TaskId};
use serde::de::Error as _;
use serde::{Deserialize, Serialize};

/// The maximum output in one row, in bytes. It keeps blocks small, and limits the text that one invalid byte turns into Base64.
const ROW_BYTES_MAX: usize = 64 << 10;

/// A contiguous part of an attempt's output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OutputRow {
    pub(crate) attempt: AttemptId,
    /// The node or the worker that ran the attempt.
    pub(crate) node: NodeId,
    /// The start time of the attempt, in Unix milliseconds.
    pub(crate) started_ms: u64,
    /// The position of `bytes` in the whole output.
    pub(crate) offset: u64,
    pub(crate) bytes: Vec<u8>,
    /// Whether the attempt has finished and no output follows.
    pub(crate) is_last: bool,
}

impl OutputRow {
    /// Creates the row for a piece that the node `uploader` has collected.
    pub(crate) fn new(uploader: &NodeId, piece: OutputPiece) -> Self {
        let OutputPiece { attempt, worker, started_ms, offset, bytes, is_last, is_bulk: _ } = piece;
        let node = worker.unwrap_or_else(|| uploader.clone());
        Self { attempt, node, started_ms, offset, bytes, is_last }
    }
}

#[derive(Serialize, Deserialize)]
struct Line<Node, Text> {
    task: TaskId,
    attempt: u32,
    node: Node,
    started_ms: u64,
    position: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<Text>,
    #[serde(skip_serializing_if = "Option::is_none")]
    base64: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_last: bool,
}

pub(super) fn write(to: &mut Vec<u8>, row: &OutputRow) -> serde_json::Result<()> {
    let text = str::from_utf8(&row.bytes).ok();
    let line = Line {
        task: row.attempt.task,
        attempt: row.attempt.number,
        node: row.node.as_str(),
        started_ms: row.started_ms,
        position: row.offset,
        text,
        base64: text.is_none().then(|| STANDARD.encode(&row.bytes)),
        is_last: row.is_last,
    };
    serde_json::to_writer(to, &line)
}

pub(super) fn read(line: &str) -> serde_json::Result<OutputRow> {
    let line: Line<NodeId, String> = serde_json::from_str(line)?;
    // Readers add lengths to the position, and store the sum as a signed integer.
    if line.position > 1 << 62 {
        return Err(serde_json::Error::custom("the position is out of range"));
    }
    Ok(OutputRow {
        attempt: AttemptId { task: line.task, number: line.attempt },
        node: line.node,
        started_ms: line.started_ms,
        offset: line.position,
        bytes: bytes(line.text, line.base64)?,
        is_last: line.is_last,
    })
}

/// Returns the bytes that a row holds either as text or in Base64.
pub(super) fn bytes(text: Option<String>, base64: Option<String>) -> serde_json::Result<Vec<u8>> {
    match base64 {
        Some(base64) => STANDARD.decode(base64).map_err(serde_json::Error::custom),
        None => Ok(text.unwrap_or_default().into_bytes()),
    }
}

/// Splits rows that are too long, at character boundaries. The remainder of a character whose beginning was dropped gets its own
/// row, so that the text after it stays readable.
pub(super) fn split(rows: Vec<OutputRow>) -> Vec<OutputRow> {
    let mut parts = Vec::with_capacity(rows.len());
    for mut row in rows {
        if first_part(&row.bytes) == row.bytes.len() {
            parts.push(row);
            continue;
        }
        let bytes = std::mem::take(&mut row.bytes);
        let mut start = 0;
        while start < bytes.len() {
            let end = start + first_part(&bytes[start..]);
            parts.push(OutputRow {
                offset: row.offset + start as u64,
                bytes: bytes[start..end].to_vec(),
                is_last: row.is_last && end == bytes.len(),
                ..row.clone()
            });
            start = end;
        }
    }
    parts
}

/// Returns the length of the first row for `bytes`. It is 0 only if `bytes` is empty.
fn first_part(bytes: &[u8]) -> usize {
    let end =
        if bytes.len() > ROW_BYTES_MAX { whole_characters(&bytes[..ROW_BYTES_MAX]) } else { bytes.len() };
    let remainder = bytes.iter().take(3).take_while(|byte| **byte & 0xc0 == 0x80).count();
    if remainder > 0 && str::from_utf8(&bytes[remainder..end]).is_ok() { remainder } else { end }
}

/// Returns the length of `bytes` without an incomplete UTF-8 character at the end.
fn whole_characters(bytes: &[u8]) -> usize {
    let is_incomplete = |start: &usize| {
        str::from_utf8(&bytes[*start..])
            .is_err_and(|error| error.valid_up_to() == 0 && error.error_len().is_none())
    };
    (bytes.len().saturating_sub(3)..bytes.len()).find(is_incomplete).unwrap_or(bytes.len())
}

/// Removes an incomplete character from the end of a piece that more output follows. The next upload includes it.
pub(crate) fn trim_partial_character(piece: &mut OutputPiece) {
    let whole = whole_characters(&piece.bytes);
    // A piece is never emptied, so that every upload makes progress.
    if !piece.is_last && whole > 0 {
        piece.bytes.truncate(whole);
    }
}
