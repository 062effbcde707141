//! The errors of the index.

use std::path::PathBuf;

use proto::api::{ApiError, ApiErrorKind};
use rusqlite::ErrorCode;

use crate::store;

/// The reason why the index cannot be read or updated.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Error {
    /// The archive's storage cannot be read.
    #[error("{0}")]
    Store(String),
    /// The local database cannot be read or written.
    #[error("cannot use the archive's index in {}: {reason}", directory.display())]
    Database { directory: PathBuf, reason: String },
    /// The index lacks files that the result may depend on.
    #[error("the archive is still being indexed; try again later (see taskd archive status)")]
    Incomplete,
    /// The storage has not responded in time.
    #[error("timed out reading the newest files of the archive (see taskd archive status)")]
    TimedOut,
}

impl From<store::Error> for Error {
    fn from(error: store::Error) -> Self {
        Self::Store(text::with_causes(&error))
    }
}

impl From<Error> for ApiError {
    fn from(error: Error) -> Self {
        let message = match error {
            Error::Store(reason) => format!("the archive is unavailable: {reason}"),
            error => error.to_string(),
        };
        Self::new(ApiErrorKind::Unknown, message)
    }
}

/// Returns `true` if the database must be rebuilt after `error`.
pub(super) fn is_damage(error: &rusqlite::Error) -> bool {
    match error.sqlite_error_code() {
        Some(code) => matches!(code, ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase),
        // A column holds a value that was never written to it.
        None => matches!(
            error,
            rusqlite::Error::FromSqlConversionFailure(..) | rusqlite::Error::InvalidColumnType(..)
        ),
    }
}
