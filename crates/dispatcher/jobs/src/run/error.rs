//! Errors in the values that a step receives.

use proto::job::{ITEMS_MAX, PAYLOAD_BYTES_MAX};
use proto::worker::{INPUTS_BYTES_MAX, RESULT_BYTES_MAX};

/// The reason why the result of a successful task cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnusableResult {
    /// The result was not stored.
    #[error("the task log had no room for it; a retry of the run repeats that step")]
    Discarded,
    /// The result is a large value.
    #[error(
        "it is a large value ({bytes} bytes), and jobs pass on at most {RESULT_BYTES_MAX} bytes: put the \
         data on shared storage and return its location, or use a workflow"
    )]
    TooLarge {
        /// The size of the value.
        bytes: u64,
    },
}

/// The reason why the results of steps cannot be collected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InputError {
    /// The result of a step cannot be used.
    #[error("the result of step {step} is not available: {reason}")]
    Unavailable {
        /// The name of the step.
        step: String,
        /// The reason why the result is missing.
        reason: UnusableResult,
    },
    /// The results together exceed [`INPUTS_BYTES_MAX`].
    #[error(
        "the results of the preceding steps exceed {INPUTS_BYTES_MAX} bytes: put the data on shared storage and return its location"
    )]
    TooLarge,
}

/// The reason why a ready step cannot start. Placeholders appear as they are written in the job.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StepError {
    /// A result that the step refers to cannot be read.
    #[error(transparent)]
    Input(#[from] InputError),
    /// A placeholder refers to neither a step nor a parameter with a value.
    #[error("{0} has no value")]
    NoValue(String),
    /// A placeholder refers to a step that the job does not have.
    #[error("{0} names an unknown step")]
    UnknownStep(String),
    /// A placeholder selects a part that the result does not have.
    #[error("{placeholder} does not exist in the result of step {step}")]
    NotInResult {
        /// The placeholder.
        placeholder: String,
        /// The name of the step that returned the result.
        step: String,
    },
    /// With the value of this placeholder, the step's values exceed [`PAYLOAD_BYTES_MAX`].
    #[error(
        "the value of {0} makes the step larger than {PAYLOAD_BYTES_MAX} bytes: read it from the step's inputs instead"
    )]
    TooLarge(String),
    /// An operand of a comparison is null or is not a placeholder.
    #[error("cannot evaluate when: {0} has no value")]
    NoOperand(String),
    /// The operand of a numeric comparison is not a number.
    #[error("cannot evaluate when: {operand} is {value:?}, which is not a number")]
    NotNumber {
        /// The placeholder, or the name of the step whose exit code is compared.
        operand: String,
        /// An excerpt of the value.
        value: String,
    },
    /// The value of `for_each` is null.
    #[error(
        "for_each has no list: a command must write it to $TASKD_RESULT_FILE, or print it and set \
         capture = \"lines\""
    )]
    NoList,
    /// The value of `for_each` is an object.
    #[error("for_each requires an array or lines of text, but got an object")]
    NotList,
    /// The value of `for_each` has this number of items, which exceeds [`ITEMS_MAX`].
    #[error("for_each has {0} items; the limit is {ITEMS_MAX}")]
    TooManyItems(usize),
}
