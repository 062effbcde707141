//! Problems that the cluster's status reports, each with a hint on how to fix it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Deref;

use serde::{Deserialize, Serialize};

use crate::schedule::ScheduleName;
use crate::status::{ClusterStatus, RemedyCommand};

/// A problem and a suggested fix.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Finding {
    /// A description of the problem and its cause.
    pub problem: String,
    /// A hint on how to fix the problem, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remedy: Option<String>,
    /// The command that the hint suggests, if any. The hint also contains the command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<RemedyCommand>,
}

/// Creates a [`Finding`]. This is not a method, so that it stays out of the public API.
pub const fn finding(problem: String, hint: Option<String>, command: Option<RemedyCommand>) -> Finding {
    Finding { problem, remedy: hint, command }
}

/// Returns the distinct hints of the findings, excluding [`ClusterStatus::remedy`].
pub fn further_hints(status: &ClusterStatus) -> impl Iterator<Item = &str> {
    let mut seen: BTreeSet<&str> = status.remedy.as_deref().into_iter().collect();
    status
        .findings
        .iter()
        .filter_map(|finding| finding.remedy.as_deref())
        .filter(move |hint| seen.insert(hint))
}

/// A message that consists of a problem and a hint. The parts can be shown separately, whatever punctuation they contain.
#[derive(Clone, Debug, PartialEq, Eq, Hash, displaydoc::Display)]
#[displaydoc("{text}")]
pub struct Advice {
    text: String,
    problem_bytes: usize,
}

impl Advice {
    /// Creates the message "PROBLEM: HINT".
    pub fn new(problem: &str, hint: impl fmt::Display) -> Self {
        Self { text: format!("{problem}: {hint}"), problem_bytes: problem.len() }
    }

    /// Creates the message "PROBLEM; HINT".
    pub fn with_semicolon(problem: &str, hint: &str) -> Self {
        Self { text: format!("{problem}; {hint}"), problem_bytes: problem.len() }
    }

    /// Returns the problem and the hint.
    pub fn parts(&self) -> (&str, &str) {
        (&self.text[..self.problem_bytes], &self.text[self.problem_bytes + 2..])
    }
}

impl Deref for Advice {
    type Target = str;

    fn deref(&self) -> &str {
        &self.text
    }
}

/// Work that the cluster has accepted but is not starting.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct StalledWork {
    /// The number of schedules whose runs are not starting.
    pub schedules: u64,
    /// The cause of each stall, keyed by schedule name. Only the first few schedules are included.
    pub first_schedules: BTreeMap<ScheduleName, Finding>,
    /// The number of queued tasks that no available node can run, including runs of schedules.
    pub tasks: u64,
    /// The reason that one of the queued tasks cannot run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub first_task: Option<Finding>,
    /// The successful tasks whose results were discarded because the task log had no room.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lost_results: Option<Finding>,
    /// The first few errors that connected workers report about their applications, such as rejected schedules, and
    /// the kinds that have suspended workflows.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub worker_problems: Vec<Finding>,
    /// The first few schedules that their applications no longer declare. They do not affect the cluster's health.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub undeclared_schedules: Vec<Finding>,
}
