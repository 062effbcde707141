//! Reports of a running attempt: its progress, and a checkpoint for the next attempt.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::AttemptId;

/// The maximum size of a checkpoint, in bytes. Keep larger data on shared storage.
pub const CHECKPOINT_BYTES_MAX: usize = 4 * 1024;
/// The maximum length of a progress message, in bytes. Longer messages are truncated.
pub const MESSAGE_BYTES_MAX: usize = 256;

/// The progress reported by an attempt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Progress {
    /// The percentage of work completed, from 0 to 100.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub percent: Option<u8>,
    /// A single-line, human-readable message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}

impl Progress {
    /// Creates a progress report. The percentage is clamped to 100, and the message is truncated to its first line and to
    /// [`MESSAGE_BYTES_MAX`] bytes.
    pub fn new(percent: Option<u8>, message: Option<&str>) -> Self {
        let line = message.and_then(|text| text.lines().next());
        let message = line.map(|line| text::shorten(line.trim(), MESSAGE_BYTES_MAX));
        Self {
            percent: percent.map(|percent| percent.min(100)),
            message: message.filter(|line| !line.is_empty()),
        }
    }

    /// Returns `true` if the report has neither a percentage nor a message.
    pub const fn is_empty(&self) -> bool {
        self.percent.is_none() && self.message.is_none()
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.percent, &self.message) {
            (Some(percent), Some(message)) => write!(f, "{percent} % {message}"),
            (Some(percent), None) => write!(f, "{percent} %"),
            (None, Some(message)) => f.write_str(message),
            (None, None) => Ok(()),
        }
    }
}

/// State that an attempt saves for the next attempt of the same task. The contents are opaque to taskd and limited to
/// [`CHECKPOINT_BYTES_MAX`] bytes.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Checkpoint(#[serde(with = "serde_bytes")] Vec<u8>);

impl Checkpoint {
    /// Creates a checkpoint from `bytes`.
    ///
    /// # Errors
    /// Returns an error if `bytes` is longer than [`CHECKPOINT_BYTES_MAX`].
    pub fn new(bytes: impl Into<Vec<u8>>) -> Result<Self, CheckpointTooLarge> {
        let bytes = bytes.into();
        if bytes.len() > CHECKPOINT_BYTES_MAX {
            Err(CheckpointTooLarge { bytes: bytes.len() })
        } else {
            Ok(Self(bytes))
        }
    }

    /// Returns the saved bytes.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Consumes the checkpoint and returns its bytes without copying them.
    pub fn into_bytes(self) -> Vec<u8> {
        self.0
    }
}

impl fmt::Debug for Checkpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Checkpoint({} bytes)", self.0.len())
    }
}

/// The error returned when a checkpoint exceeds the size limit. The previous checkpoint remains valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "checkpoint is too large ({bytes} bytes, maximum {CHECKPOINT_BYTES_MAX}): keep the data on shared \
     storage and save its location instead"
)]
pub struct CheckpointTooLarge {
    /// The size of the rejected checkpoint, in bytes.
    pub bytes: usize,
}

/// The newest reports of a running attempt, as its runner sends them to the leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptReport {
    /// The ID of the attempt.
    pub attempt: AttemptId,
    /// The newest progress report.
    #[serde(default)]
    pub progress: Progress,
    /// The newest checkpoint, or `None` if the attempt has not saved one since the last report.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<Checkpoint>,
    /// Describes processes of the attempt that the node is not permitted to kill, for example those running as another user. They
    /// keep running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub left: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_attempts_say_is_bounded() {
        let long = format!("{}\u{e4}\nsecond", "x".repeat(MESSAGE_BYTES_MAX - 1));
        let progress = Progress::new(Some(140), Some(&long));
        assert_eq!(progress.percent, Some(100));
        assert_eq!(progress.message, Some("x".repeat(MESSAGE_BYTES_MAX - 3) + "…"));
        assert!(Progress::new(None, Some("  \n")).is_empty());
        assert_eq!(Progress::new(Some(7), Some("7 of 100 files")).to_string(), "7 % 7 of 100 files");
        assert!(Checkpoint::new(vec![0; CHECKPOINT_BYTES_MAX]).is_ok());
        let refused = Checkpoint::new(vec![0; CHECKPOINT_BYTES_MAX + 1]).unwrap_err();
        assert!(refused.to_string().contains("4097 bytes"));
    }
}
