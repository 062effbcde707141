//! The conditions of steps, and the failures that steps allow.

use serde::{Deserialize, Serialize};

use crate::task::TaskState;

/// A condition for running a step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Comparison {
    /// The value to examine.
    pub operand: Operand,
    /// The test that the value must pass.
    pub test: Test,
}

/// The value that a [`Comparison`] examines.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Operand {
    /// The value of this placeholder, which refers to a parameter or a result.
    Value(String),
    /// The exit code of the step with this name.
    ExitCode(String),
}

/// The test of a [`Comparison`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Test {
    /// The text of the value is one of these.
    Equals(Vec<String>),
    /// The text of the value is none of these.
    NotEquals(Vec<String>),
    /// The value is a number above this one.
    GreaterThan(serde_json::Number),
    /// The value is a number below this one.
    LessThan(serde_json::Number),
}

/// The failures of a step that do not fail its run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AllowedFailures {
    /// The allowed exit codes. Every failure is allowed if this is empty.
    #[serde(default)]
    pub exit_codes: Vec<i32>,
}

impl AllowedFailures {
    /// Returns true if a task's outcome is one of these failures. A cancellation is not a failure.
    pub fn include(&self, state: TaskState, exit_code: Option<i32>) -> bool {
        state.is_failure()
            && (self.exit_codes.is_empty() || exit_code.is_some_and(|code| self.exit_codes.contains(&code)))
    }
}
