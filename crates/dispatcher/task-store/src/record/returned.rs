//! The result or the error that a worker has returned for a task.

use coord::log::BodyRef;
use proto::worker::TaskError;
use proto::workflow::Decision;
use serde::{Deserialize, Serialize};

use super::Task;

/// Maximum length of the name of an error's type, in bytes.
const TYPE_BYTES_MAX: usize = 128;

/// Maximum length of an error message, in bytes.
const MESSAGE_BYTES_MAX: usize = 512;

/// Maximum length of a traceback, in bytes.
const TRACEBACK_BYTES_MAX: usize = 4_096;

/// Maximum length of the log records of an attempt, in bytes.
const LOG_BYTES_MAX: usize = 4_096;

/// Replaces the middle of a long traceback. Python prints the innermost call last and JavaScript first, so both ends matter.
const ELISION: &str = "\n[…]\n";

/// The stored result or error of a worker task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Returned {
    /// A result that is small enough for the task's record.
    Result(Box<str>),
    /// A result that is stored separately.
    Body(BodyRef),
    /// A result of a step or a run that is stored in an entry of the task.
    Entry,
    /// A result for which the log had no room.
    Discarded,
    /// The error of the latest failed attempt.
    Error(TaskError),
    /// The result of a workflow's decision, if it is small enough for the record. Requires level 4.
    Decision(Box<Decision>),
}

impl Returned {
    /// The name of a task's entry that contains its result, if that is too large for the record.
    pub const RESULT_ENTRY: &str = "result";

    /// Creates the record of an error, truncated to the limits.
    pub fn error(mut error: TaskError) -> Self {
        error.type_name = text::shorten(&error.type_name, TYPE_BYTES_MAX);
        error.message = text::shorten(&error.message, MESSAGE_BYTES_MAX);
        if let Some(trace) = error.traceback.as_mut().filter(|trace| trace.len() > TRACEBACK_BYTES_MAX) {
            let half = (TRACEBACK_BYTES_MAX - ELISION.len()) / 2;
            trace.replace_range(
                trace.floor_char_boundary(half)..trace.ceil_char_boundary(trace.len() - half),
                ELISION,
            );
        }
        if let Some(log) = error.log.as_mut().filter(|log| log.len() > LOG_BYTES_MAX) {
            let marker = ELISION.trim_start();
            log.replace_range(..log.ceil_char_boundary(log.len() + marker.len() - LOG_BYTES_MAX), marker);
        }
        // A clone has no spare capacity.
        Self::Error(error.clone())
    }

    /// Returns the size of the result or the error, in bytes.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Result(text) => text.len(),
            Self::Body(body) => body.bytes() as usize,
            Self::Entry | Self::Discarded | Self::Decision(_) => 0,
            Self::Error(error) => {
                let details = error.traceback.iter().chain(&error.log).map(String::len).sum::<usize>();
                error.type_name.len() + error.message.len() + details
            }
        }
    }
}

impl Task {
    /// Returns true if the task runs on an external worker.
    pub fn is_for_worker(&self) -> bool {
        self.spec.rules().worker
    }

    /// Returns true if the task runs in a service of an application that embeds a node.
    pub fn is_for_service(&self) -> bool {
        let is_built_in = ["exec", "noop", "sleep"].contains(&self.spec.kind.as_str());
        !is_built_in && !self.is_for_worker() && self.run.is_none() && self.gate().is_none()
    }

    /// Returns true if an attempt has succeeded, but the log had no room for its result.
    pub fn has_lost_result(&self) -> bool {
        self.run.is_none() && matches!(self.returned.as_deref(), Some(Returned::Discarded))
    }

    /// Returns the location of the result, if it is stored separately.
    pub fn result_body(&self) -> Option<&BodyRef> {
        match self.returned.as_deref() {
            Some(Returned::Body(body)) => Some(body),
            _ => None,
        }
    }

    /// Returns the locations of the payload and the result, if they are stored separately.
    pub fn bodies(&self) -> impl Iterator<Item = &BodyRef> {
        self.body.iter().chain(self.result_body())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_traceback_keeps_both_ends() {
        let mut error = TaskError::default();
        (error.type_name, error.message) = ("ü".repeat(100), "ü".repeat(1_000));
        error.traceback = Some(format!("first{}last", "€".repeat(5_000)));
        let Returned::Error(error) = Returned::error(error) else { panic!("not an error") };
        let trace = error.traceback.expect("kept");
        assert!(trace.starts_with("first€") && trace.contains(ELISION) && trace.ends_with("€last"));
        assert!((TRACEBACK_BYTES_MAX - 8..=TRACEBACK_BYTES_MAX).contains(&trace.len()), "{}", trace.len());
        assert_eq!((error.type_name.len(), error.message.len()), (TYPE_BYTES_MAX - 1, MESSAGE_BYTES_MAX - 1));
    }
}
