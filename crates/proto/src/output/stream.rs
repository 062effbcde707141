//! The requests with which clients follow streams, and the events that they receive.

use serde::{Deserialize, Serialize};

use crate::TaskId;
use crate::api::ApiError;
use crate::task::TaskState;

/// The maximum number of readers in one [`StreamRequest`].
pub const READERS_MAX: usize = 256;

/// The maximum size of a cursor, in bytes. A cursor of this size still fits into an HTTP header.
pub const CURSOR_BYTES_MAX: usize = 4_096;

/// A request to wait until at least one reader has an event.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct StreamRequest {
    /// Up to 256 readers. Several of them can follow the same task.
    pub readers: Vec<StreamPosition>,
    /// The maximum time to wait, in milliseconds. Values above 25,000 are reduced to that.
    #[serde(default)]
    pub wait_ms: u64,
}

/// The position of one reader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct StreamPosition {
    /// The ID of a task, or of a run, whose stream consists of those of its steps.
    pub id: TaskId,
    /// The cursor of the last event or page that the reader has received. Without it, reading starts at the
    /// beginning.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<String>,
}

/// The response to a [`StreamRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct StreamResponse {
    /// The pages of the readers that have advanced or failed. If they do not fit into one response, some are
    /// omitted; repeat the request for the rest.
    pub pages: Vec<StreamPage>,
}

/// The next events of one reader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct StreamPage {
    /// The index of the reader in the request.
    pub reader: u32,
    /// The events, in order. The list can be empty.
    pub events: Vec<StreamEvent>,
    /// The cursor for the next request, if it differs from that of the last event or of the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// The reason why this reader cannot continue: the task does not exist, the caller may not read its
    /// output, or the cursor is invalid.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schema(value_type = Option<Object>))]
    pub error: Option<ApiError>,
}

/// An event of a stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct StreamEvent {
    /// The type of the event.
    #[serde(rename = "type")]
    pub kind: EventKind,
    /// The position after this event. It is opaque, consists of URL-safe characters, and is valid on any node.
    pub cursor: String,
    /// The task that the event belongs to: a step, or the task that is read.
    pub task: TaskId,
    /// The number of the attempt, or 0 if the event belongs to no single attempt.
    #[serde(default)]
    pub attempt: u32,
    /// The name of the step, if `task` is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<String>,
    /// The text of a `text` event.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub text: String,
    /// The size of a gap, in bytes. Not set if it is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing_bytes: Option<u64>,
    /// The final state of the task, in an `end` event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<TaskState>,
}

/// The type of a [`StreamEvent`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum EventKind {
    /// An attempt begins, and supersedes the earlier attempts of its task. The event precedes the attempt's
    /// first text or gap. A first attempt without either is not reported.
    Attempt,
    /// The next part of an attempt's stream. It can join several writes, or split one.
    Text,
    /// Text is missing, or may be missing, at this position.
    Gap,
    /// The task has finished, and all of its text has been delivered or reported as a gap.
    End,
    /// An event of a later release, which readers skip.
    #[serde(other)]
    Unknown,
}
