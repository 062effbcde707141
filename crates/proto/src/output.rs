//! The live output of handlers: workers send it, the leader buffers it, and clients read it.
//!
//! An attempt on a worker has two channels of UTF-8 text. Its *log* is for operators, who read it like the
//! output of a command. Its *stream* is for the application. All offsets count bytes, and lie on character
//! boundaries. The JSON form of these types is part of the worker protocol.

mod access;
mod stream;

use serde::{Deserialize, Serialize};

pub use self::access::OutputAccess;
pub use self::stream::{
    CURSOR_BYTES_MAX, EventKind, READERS_MAX, StreamEvent, StreamPage, StreamPosition, StreamRequest,
    StreamResponse,
};
use crate::AttemptId;

/// The number of most recent bytes of one channel that the leader and the worker retain.
pub const CHANNEL_BYTES_MAX: usize = 1024 * 1024;

/// The maximum total size of the texts in one [`OutputRequest`], in bytes. Even if JSON escapes every byte,
/// the body stays below 2 MiB.
pub const REQUEST_BYTES_MAX: usize = 256 * 1024;

/// The maximum number of pieces in one [`OutputRequest`].
pub const PIECES_MAX: usize = 1_024;

/// One of the two outputs of an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Channel {
    /// The log records and the printed text of the handler.
    Log,
    /// The text that the handler writes for the application.
    Stream,
    /// A channel of a later release, whose pieces are rejected.
    #[serde(other)]
    Unknown,
}

/// The number of bytes that an attempt on a worker has written, including those that were dropped.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct OutputSizes {
    /// The size of the log.
    pub log_bytes: u64,
    /// The size of the stream.
    pub stream_bytes: u64,
}

/// Creates [`OutputSizes`], or returns `None` for an attempt that has written nothing.
pub fn sizes(log_bytes: u64, stream_bytes: u64) -> Option<OutputSizes> {
    (log_bytes > 0 || stream_bytes > 0).then_some(OutputSizes { log_bytes, stream_bytes })
}

/// New output of a worker's attempts. Repeating a request is safe.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct OutputRequest {
    /// The worker's name, as in its syncs.
    pub name: String,
    /// Up to 1,024 pieces with up to 256 KiB of text in total.
    pub pieces: Vec<Piece>,
}

impl OutputRequest {
    /// Validates the request against all limits.
    ///
    /// # Errors
    /// Returns a message that names the first limit that is exceeded.
    pub fn check(&self) -> Result<(), String> {
        let bytes = self.pieces.iter().map(|piece| piece.text.len()).sum();
        let limits = [
            ("pieces", self.pieces.len(), PIECES_MAX),
            ("bytes of text", bytes, REQUEST_BYTES_MAX),
            ("bytes in the name", self.name.len(), 256),
        ];
        if let Some((what, count, max)) = limits.into_iter().find(|(_, count, max)| count > max) {
            return Err(format!("too many {what} ({count}, maximum {max})"));
        }
        if self.pieces.iter().any(|piece| piece.offset > OFFSET_MAX) {
            return Err(format!("the offset of a piece exceeds {OFFSET_MAX}"));
        }
        Ok(())
    }
}

/// The highest offset, which JavaScript still represents exactly after a piece is added.
const OFFSET_MAX: u64 = 1 << 52;

/// A contiguous part of one channel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Piece {
    /// The attempt, which may have ended.
    pub attempt: AttemptId,
    /// The channel.
    pub channel: Channel,
    /// The position of `text` in the channel, in bytes.
    pub offset: u64,
    /// The text. An empty text only queries how much the leader has received.
    pub text: String,
    /// True if the worker no longer has the bytes before `offset`. If the leader lacks them too, they become
    /// a gap. Without this field, the leader ignores a piece that would leave a gap.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub oldest: bool,
}

/// The leader's response to an [`OutputRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct OutputResponse {
    /// For each piece, in order, the offset from which the worker continues. It is lower than the piece's end
    /// if the leader lacks earlier bytes, and null if the leader accepts no output of the attempt.
    pub next: Vec<Option<u64>>,
}
