//! The audit log: a record of changes and denied requests, each with its caller.
//!
//! The receiving node writes one line of JSON to `DATA_DIR/audit/` for each such request. Read-only calls are recorded only if
//! they are denied.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::NodeId;

/// The maximum number of entries in an [`AuditPage`].
pub const ENTRIES_MAX: u32 = 1_000;

/// An entry in the audit log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct AuditEntry {
    /// The time of the response according to the node's clock, in Unix milliseconds.
    pub at_ms: u64,
    /// The node that received the request.
    pub node: NodeId,
    /// The caller, such as `user:ada`, or `unknown` if the node could not identify the caller.
    pub who: String,
    /// The source of the connection: `unix`, or an address such as `127.0.0.1:41234`.
    pub from: String,
    /// The name of the RPC, such as `retry_with_dependents`.
    pub call: String,
    /// The names and IDs of the tasks, nodes, schedules and services that the request refers to.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub on: Vec<String>,
    /// A short summary of the request. Never contains task arguments, environment variables or payloads.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
    /// The result of the request.
    pub answer: AuditAnswer,
    /// The error message returned to the caller, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}

/// The result of an audited request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum AuditAnswer {
    /// The request was executed.
    Done,
    /// The request was denied and not executed.
    Refused,
    /// The request failed and had no effect.
    Failed,
    /// The result is unknown because the response arrived too late or the caller did not wait for it.
    #[serde(other)]
    Unknown,
}

impl AuditAnswer {
    /// Returns the display name of the result.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::Refused => "refused",
            Self::Failed => "failed",
            Self::Unknown => "unknown",
        }
    }
}

impl fmt::Display for AuditAnswer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// A filter for the audit log. An entry must match every condition that is set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AuditFilter {
    /// Matches entries written at or after this time, in Unix milliseconds.
    pub since_ms: Option<u64>,
    /// Matches entries written before this time, in Unix milliseconds.
    pub until_ms: Option<u64>,
    /// Matches entries that refer to this object: the name of a task, node, schedule or service, a task ID, or a task ID prefix
    /// of at least 4 digits.
    pub on: Option<String>,
    /// Matches entries for this caller: `user:ada`, or `ada` to match any kind of caller with that name.
    pub who: Option<String>,
    /// Matches only denied requests.
    pub refused: bool,
    /// The maximum number of entries to return. Defaults to 100 and is capped at [`ENTRIES_MAX`].
    pub limit: Option<u32>,
}

/// One page of audit log entries, merged from all members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct AuditPage {
    /// The entries, newest first.
    pub entries: Vec<AuditEntry>,
    /// Whether older entries may also match. Use [`AuditFilter::until_ms`] to fetch them.
    #[serde(default)]
    pub more: bool,
    /// The members whose entries are missing or incomplete.
    #[serde(default)]
    pub missing: Vec<AuditGap>,
}

/// A member whose entries in an [`AuditPage`] are missing or incomplete.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct AuditGap {
    /// The name of the member.
    pub node: NodeId,
    /// The reason, as a phrase to be printed after the node name.
    pub why: String,
}
