//! Orders that cancel or retry all tasks that match a filter.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::TaskId;
use crate::api::ListFilter;

/// Upper bound on the number of refused tasks that a [`BulkDone`] names.
pub const REFUSED_MAX: usize = 100;

/// An order to cancel or retry all tasks that match a filter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BulkOrder {
    /// What to do with the tasks.
    pub action: BulkAction,
    /// The tasks. The order is for all pages of the list, so that `after` and `limit` have to be empty.
    #[serde(default)]
    pub filter: ListFilter,
    /// Greatest number of tasks that may match. If more do, nothing is changed. Without this number the tasks are only counted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expect: Option<u64>,
    /// Matches only tasks of this owner, for example `user:ada`. A node sets it for callers that may change only their own tasks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// Time from [`BulkDone::as_of_ms`] of the count that the order is based on. Tasks that were accepted later, or that have ended
    /// again since, do not match. An order with this time may be repeated if its answer was lost: no task is retried twice.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub as_of_ms: Option<u64>,
}

/// What a [`BulkOrder`] does with tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum BulkAction {
    /// Cancels tasks that have not ended. Those that are being cancelled already do not match.
    Cancel,
    /// Queues tasks again that have ended without success.
    Retry,
}

impl BulkAction {
    /// Returns the action's name as it is displayed.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Cancel => "cancel",
            Self::Retry => "retry",
        }
    }
}

impl fmt::Display for BulkAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// Result of a [`BulkOrder`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct BulkDone {
    /// Number of tasks that matched.
    pub matched: u64,
    /// Number of tasks that were cancelled or queued again; 0 if the order only counted.
    pub done: u64,
    /// Tasks for which the order was refused, at most [`REFUSED_MAX`].
    #[serde(default)]
    pub refused: Vec<BulkRefused>,
    /// Number of further refused tasks, which `refused` does not name.
    #[serde(default)]
    pub refused_more: u64,
    /// Time of the count by the leader's clock: Unix time in milliseconds. See [`BulkOrder::as_of_ms`].
    #[serde(default)]
    pub as_of_ms: u64,
    /// Retried tasks whose dependents remain cancelled, at most [`REFUSED_MAX`]. A retry with dependents restores these.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub with_cancelled_dependents: Vec<TaskId>,
}

/// A task that a [`BulkOrder`] matched and could not change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct BulkRefused {
    /// Id of the task.
    pub id: TaskId,
    /// The reason, as a sentence.
    pub message: String,
}
