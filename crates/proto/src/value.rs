//! Large values: payloads and results that lie in the archive's storage, while the task has a [`Reference`].
//!
//! ```text
//! Begin ──► write each part ──► Finish ──► submit the reference ──► read each part
//! leader    any node            leader     leader                   any node
//! ```
//!
//! `docs/reference/large-values.md` specifies the HTTP API, and ADR 37 explains a value's lifetime.

mod reference;
mod sweep;

use std::fmt;

use serde::{Deserialize, Serialize};

pub use self::reference::{MARKER, REFERENCE_BYTES_MAX, Reference, ValueId};
pub use self::sweep::{Inventory, Missing, MissingValues, StoredValue, Sweep, ValuesStatus};
use crate::AttemptId;
use crate::api::{ApiError, ApiErrorCode, ApiErrorKind};
use crate::task::TaskSpec;

/// The maximum size of a large value, in bytes.
pub const VALUE_BYTES_MAX: u64 = 32 << 20;

/// The size of each part of a value except the last, in bytes. Stored values depend on it.
pub const PART_BYTES: u64 = 2 << 20;

/// The error type of a failed download. The worker declines the attempt if the cause is temporary, and fails
/// it otherwise.
pub const DOWNLOAD_FAILED: &str = "DownloadFailed";

/// Returns the number of parts of a value with this size.
pub const fn part_count(bytes: u64) -> u32 {
    bytes.div_ceil(PART_BYTES) as u32
}

/// Returns the size of a part in bytes, or `None` if the value has no such part.
pub fn part_bytes(bytes: u64, index: u32) -> Option<u64> {
    let rest = bytes.checked_sub(u64::from(index) * PART_BYTES).filter(|rest| *rest > 0)?;
    Some(rest.min(PART_BYTES))
}

/// Returns the reference that replaces the payload of a task. Only worker tasks have references.
pub fn of_payload(spec: &TaskSpec, payload: &[u8]) -> Option<Reference> {
    Reference::parse(payload).filter(|_| spec.rules().worker)
}

/// Checks the size of a value before it is uploaded.
///
/// # Errors
/// The value is empty or exceeds [`VALUE_BYTES_MAX`].
pub fn check_size(bytes: u64) -> Result<(), ApiError> {
    let message = match bytes {
        0 => "the value is empty".to_owned(),
        1..=VALUE_BYTES_MAX => return Ok(()),
        _ => format!(
            "the value is too large ({bytes} bytes, maximum {VALUE_BYTES_MAX}): put the data on shared storage \
             and pass its location"
        ),
    };
    Err(ApiError::new(ApiErrorKind::Invalid, message))
}

/// Returns the error for an upload or a reference that the leader does not know. The client uploads again.
pub fn stale() -> ApiError {
    let message = "the leader does not know this value: it was not uploaded, or the upload has expired or \
                   preceded a leader change. Upload it again";
    ApiError { code: Some(ApiErrorCode::StaleValue), ..ApiError::new(ApiErrorKind::Conflict, message) }
}

/// Returns the error for a value that the storage does not have intact. `cause` completes "the value".
pub fn lost(cause: impl fmt::Display) -> ApiError {
    let message = format!("the value {cause}");
    ApiError { code: Some(ApiErrorCode::LostValue), ..ApiError::new(ApiErrorKind::NotFound, message) }
}

/// Returns the error for a cluster that has no storage for large values.
pub fn no_storage() -> ApiError {
    let message = format!(
        "payloads and results above {} bytes require shared storage: set archive.url on every node",
        crate::PAYLOAD_BYTES_MAX
    );
    ApiError::new(ApiErrorKind::Invalid, message)
}

/// An unfinished upload, as the leader has admitted it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upload {
    /// The ID that the leader has chosen.
    pub id: ValueId,
    /// The size of the value, in bytes.
    pub bytes: u64,
}

/// A step of an upload that the leader decides.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UploadStep {
    /// Reserves space for a value.
    Begin {
        /// The size of the value, in bytes.
        bytes: u64,
        /// The kind of the task whose payload the value becomes, if the client has named it.
        #[serde(default)]
        kind: Option<String>,
        /// The running attempt whose end needs the value. It can use space that submissions cannot.
        #[serde(default)]
        attempt: Option<AttemptId>,
        /// The caller, as named in access rules. The receiving node overwrites this field.
        #[serde(default)]
        caller: Option<Box<str>>,
    },
    /// Checks that the upload is open, and extends its deadline. A node sends this before it writes a part.
    Continue(ValueId),
    /// Checks that the leader's storage has every part. The leader then accepts this reference in tasks.
    Finish(Reference),
    /// Releases the space of an upload that will not be finished.
    Abort(ValueId),
}

/// The content of one part of a value.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Part(#[serde(with = "serde_bytes")] pub Vec<u8>);

impl fmt::Debug for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Part({} bytes)", self.0.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_add_up_to_the_value() {
        for bytes in [1, PART_BYTES - 1, PART_BYTES, PART_BYTES + 1, VALUE_BYTES_MAX] {
            let sizes = (0..part_count(bytes)).map(|index| part_bytes(bytes, index).unwrap());
            assert_eq!(sizes.sum::<u64>(), bytes);
            assert_eq!(part_bytes(bytes, part_count(bytes)), None);
        }
        assert_eq!(part_bytes(1, u32::MAX), None);
    }
}
