//! Messages: ordered events that any number of senders add to a workflow.

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::TaskId;
use crate::gate::{NAME_BYTES_MAX, check_name};

/// The maximum size of a message's value, in bytes.
pub const MESSAGE_BYTES_MAX: usize = 16 * 1024;

/// The maximum number of a workflow's unread messages, and of the read ones whose keys it retains.
pub const MESSAGES_MAX: usize = 1_000;

/// A message for a workflow.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    /// The topic from which the workflow receives the message.
    pub topic: String,
    /// The value, as JSON.
    pub value: String,
    /// The key by which a repetition is recognized.
    pub key: String,
    /// The caller, as named in access rules. The receiving node overwrites this field.
    #[serde(default)]
    pub by: Option<String>,
}

impl Message {
    /// Validates the topic, the key and the value.
    ///
    /// # Errors
    /// Returns a message that describes the first problem.
    pub fn check(&self) -> Result<(), String> {
        for (field, text) in [("topic", &self.topic), ("key", &self.key)] {
            check_name(text).map_err(|error| {
                format!(
                    "invalid {field} {:?}: expected 1 to {NAME_BYTES_MAX} bytes of printable text",
                    error.name
                )
            })?;
        }
        let bytes = self.value.len();
        if bytes > MESSAGE_BYTES_MAX {
            return Err(format!(
                "the message's value is too large ({bytes} bytes, maximum {MESSAGE_BYTES_MAX})"
            ));
        }
        serde_json::from_str::<&RawValue>(&self.value)
            .map(drop)
            .map_err(|error| format!("the message's value is not valid JSON: {error}"))
    }
}

/// A stored message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct MessageReceipt {
    /// The ID of the workflow.
    pub run: TaskId,
    /// The position of the message among the workflow's events. Later messages have higher numbers.
    pub sequence: u64,
}

/// The workflow that has accepted a message for a unique key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Recipient {
    /// The ID of the workflow. If it finishes without reading the message, the next one receives it.
    pub run: TaskId,
}

impl From<TaskId> for Recipient {
    fn from(run: TaskId) -> Self {
        Self { run }
    }
}
