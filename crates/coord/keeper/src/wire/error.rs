//! The error for malformed frames.

/// Error from decoding a frame. The [module documentation](super) describes how a server responds to each kind of malformed
/// frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The frame ends within a field.
    #[error("unexpected end of input: needed {wanted} more bytes, found {left}")]
    TooShort {
        /// Number of bytes that the field needs.
        wanted: usize,
        /// Number of bytes that are left.
        left: usize,
    },
    /// A length is negative. Only -1 is allowed, which means null.
    #[error("invalid length {0}")]
    NegativeLength(i32),
    /// A string that must not be null is null. Contains the name of the field.
    #[error("{0} is null")]
    Null(&'static str),
    /// A number is not a value of its enum.
    #[error("unknown {what} {number}")]
    UnknownNumber {
        /// Name of the enum.
        what: &'static str,
        /// The unknown number.
        number: i32,
    },
    /// The operation is not valid at this place: a read in a multi, a write in a multi-read, a create whose flags and
    /// header disagree about a time to live, or an operation that clients never send.
    #[error("{0:?} is not allowed here")]
    Misplaced(super::OpCode),
}
