//! The payload or the result of a task, which may be a large value.

use std::fmt;

use proto::api::{ApiError, ApiErrorCode, ApiErrorKind};
use proto::arguments::has_placeholder;
use proto::task::TaskView;
use proto::value::Reference;
use serde::Serialize;

/// One of the two values of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Field {
    /// The task's input.
    Payload,
    /// The value that the task has returned.
    Result,
}

/// The content of a [`Field`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content<'a> {
    /// The task contains the value itself.
    Inline(&'a [u8]),
    /// The value is in the storage.
    Large(Reference),
}

impl fmt::Display for Field {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Payload => "payload",
            Self::Result => "result",
        })
    }
}

impl Field {
    /// Returns the reference in this field, if the value is large. Only worker tasks have references.
    pub fn reference(self, task: &TaskView) -> Option<Reference> {
        match self {
            Self::Payload => proto::value::of_payload(&task.spec, &task.spec.payload),
            Self::Result => Reference::parse(task.result.as_ref()?).filter(|_| task.spec.rules().worker),
        }
    }

    /// Returns the content of this field.
    ///
    /// # Errors
    /// The view does not have it. The message names the possible causes.
    pub fn content(self, task: &TaskView) -> Result<Content<'_>, ApiError> {
        if let Some(reference) = self.reference(task) {
            return Ok(Content::Large(reference));
        }
        let cause = match (self, &task.result) {
            (Self::Payload, _) if has_placeholder(&task.spec) => "its workflow has discarded it".to_owned(),
            (Self::Payload, _) if task.spec.payload.is_empty() => {
                "it is empty, was not retained, or is visible only to the owner and operators".to_owned()
            }
            (Self::Payload, _) => return Ok(Content::Inline(&task.spec.payload)),
            (Self::Result, Some(result)) => return Ok(Content::Inline(result.as_bytes())),
            (Self::Result, None) if task.state == proto::task::TaskState::Succeeded => {
                "none was returned or retained, or it is visible only to the owner and operators".to_owned()
            }
            (Self::Result, None) => format!("the task's state is {}", task.state),
        };
        Err(ApiError::new(ApiErrorKind::NotFound, format!("task {} has no {self}: {cause}", task.id)))
    }

    /// Rewrites the error for a lost value so that it names the task and the likely cause.
    pub fn explain(self, task: &TaskView, error: ApiError) -> ApiError {
        if error.code != Some(ApiErrorCode::LostValue) {
            return error;
        }
        let id = task.id;
        let message = if task.archived {
            format!(
                "the {self} of task {id} has expired: the large values of an archived task are deleted \
                 after archive.retention_age, or earlier if their space is needed ({})",
                error.message
            )
        } else {
            format!(
                "cannot read the {self} of task {id}: {}; `taskd archive check` lists the tasks whose \
                 values are missing",
                error.message
            )
        };
        ApiError { message, ..error }
    }
}

/// The description of a payload or result that is stored outside its task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct LargeValue {
    /// The size of the value, in bytes.
    bytes: u64,
    /// The SHA-256 digest of the value, as hexadecimal digits.
    sha256: String,
    /// The beginning of the arguments, as one line. Empty if the value has none.
    preview: String,
}

impl From<&Reference> for LargeValue {
    fn from(reference: &Reference) -> Self {
        Self { bytes: reference.bytes, sha256: reference.sha256(), preview: reference.preview().to_owned() }
    }
}
