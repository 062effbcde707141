//! Errors of commands: exit code and message.

use std::io;

use client::CallError;
use proto::api::{ApiError, ApiErrorKind};
use proto::message::{ErrorCause, reworded};

use crate::exit::Exit;
use crate::own_unit::start_advice;

/// Error of a command: a message for the user, and the exit code of the process.
#[derive(Debug)]
pub(super) struct Failure {
    exit: Exit,
    message: String,
}

impl Failure {
    pub(super) fn new(exit: Exit, message: impl Into<String>) -> Self {
        Self { exit, message: message.into() }
    }

    /// Replaces the exit code, except if the output was closed or the command line is invalid.
    pub(super) fn ending(self, exit: Exit) -> Self {
        match self.exit {
            Exit::BrokenPipe | Exit::Usage => self,
            _ => Self { exit, ..self },
        }
    }

    /// Replaces the exit code `taken` with `instead`, for a command that reserves `taken` for a regular result.
    pub(super) fn not_ending(self, taken: Exit, instead: Exit) -> Self {
        Self { exit: if self.exit == taken { instead } else { self.exit }, ..self }
    }

    /// Advises the user to check the result with `command`, if it is unknown whether the request was executed and the message
    /// does not contain that command already. `command` may continue with an explanation after a comma or semicolon.
    pub(super) fn look(mut self, command: &str) -> Self {
        let (to_run, _) = command.split_once([';', ',']).unwrap_or((command, ""));
        if self.exit == Exit::Unknown && !self.message.contains(to_run) {
            self.message.push_str(&format!("\nhint: check the result with {command}"));
        }
        self
    }

    /// Appends a hint to the message.
    pub(super) fn with_hint(mut self, hint: &str) -> Self {
        self.message.push_str(&format!("\nhint: {hint}"));
        self
    }

    /// Returns true if no task has the requested ID.
    pub(super) fn is_unknown_task(&self) -> bool {
        self.exit == Exit::NotFound && ErrorCause::parse(&self.message) == Some(ErrorCause::UnknownTask)
    }

    /// Returns true if the reader of stdout has closed the pipe.
    pub(super) fn is_broken_pipe(&self) -> bool {
        self.exit == Exit::BrokenPipe
    }

    /// Inserts `prefix` before the message.
    pub(super) fn prefixed(mut self, prefix: &str) -> Self {
        self.message.insert_str(0, prefix);
        self
    }

    /// Prints the message, and returns the exit code.
    pub(super) fn report(self) -> Exit {
        if !self.message.is_empty() {
            super::output::eprint_line(&format!("taskd: {}", self.message));
        }
        self.exit
    }
}

impl From<client::certificate::LoadError> for Failure {
    fn from(error: client::certificate::LoadError) -> Self {
        Self::new(Exit::Usage, error.to_string())
    }
}

impl From<setup::Error> for Failure {
    fn from(error: setup::Error) -> Self {
        match error {
            setup::Error::Usage(message) => Self::new(Exit::Usage, message),
            setup::Error::Failed(message) => Self::new(Exit::Failure, message),
        }
    }
}

impl From<CallError> for Failure {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Api(error) => error.into(),
            CallError::Unreachable(unreachable) => {
                let failures = &unreachable.failures;
                let advice = crate::dev_node::advice(failures).unwrap_or_else(|| start_advice(failures));
                Self::new(Exit::Unavailable, format!("{unreachable}{advice}"))
            }
            CallError::NoAnswer { .. } => Self::new(Exit::Unknown, error.to_string()),
        }
    }
}

impl From<ApiError> for Failure {
    fn from(error: ApiError) -> Self {
        let exit = match error.kind {
            _ if error.is_forbidden() => Exit::Forbidden,
            ApiErrorKind::Invalid => Exit::Usage,
            ApiErrorKind::NotFound | ApiErrorKind::Ambiguous => Exit::NotFound,
            ApiErrorKind::NoLeader => Exit::Unavailable,
            ApiErrorKind::Unknown => Exit::Unknown,
            ApiErrorKind::Conflict | ApiErrorKind::Full | ApiErrorKind::Internal => Exit::Failure,
        };
        Self::new(exit, reworded(&error.message))
    }
}

/// Converts an error from writing to stdout. Do not use this for other I/O errors, because the message mentions stdout.
impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::BrokenPipe {
            Self::new(Exit::BrokenPipe, "")
        } else {
            Self::new(Exit::Failure, format!("cannot write to stdout: {error}"))
        }
    }
}
