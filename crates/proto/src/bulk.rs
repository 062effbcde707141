//! Orders that cancel or retry all tasks that match a filter.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::TaskId;
use crate::api::ListFilter;

/// The maximum number of rejected tasks listed in a [`BulkDone`].
pub const REFUSED_MAX: usize = 100;

/// A request to cancel or retry all tasks that match a filter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BulkOrder {
    /// The action to apply to the tasks.
    pub action: BulkAction,
    /// Selects the tasks. The request applies to all matching tasks, so `after` and `limit` must not be set.
    #[serde(default)]
    pub filter: ListFilter,
    /// The maximum number of tasks that may match. If more tasks match, none is changed. If not set, the tasks are only counted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expect: Option<u64>,
    /// Matches only tasks with this owner, such as `user:ada`. The node sets this field for callers that may change only their
    /// own tasks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// The [`BulkDone::as_of_ms`] of the count on which this request is based. Tasks that were accepted or finished again after
    /// this time do not match. If set, the request can safely be repeated after a lost response: no task is retried twice.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub as_of_ms: Option<u64>,
}

/// The action that a [`BulkOrder`] applies to tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum BulkAction {
    /// Cancels unfinished tasks. Tasks that are already being cancelled do not match.
    Cancel,
    /// Requeues tasks that finished unsuccessfully.
    Retry,
}

impl BulkAction {
    /// Returns the display name of the action.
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

/// The result of a [`BulkOrder`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct BulkDone {
    /// The number of matching tasks.
    pub matched: u64,
    /// The number of tasks that were cancelled or requeued, or 0 if the tasks were only counted.
    pub done: u64,
    /// The tasks for which the action was rejected, up to [`REFUSED_MAX`].
    #[serde(default)]
    pub refused: Vec<BulkRefused>,
    /// The number of rejected tasks that are not listed in `refused`.
    #[serde(default)]
    pub refused_more: u64,
    /// The time of the count according to the leader's clock, in Unix milliseconds. See [`BulkOrder::as_of_ms`].
    #[serde(default)]
    pub as_of_ms: u64,
    /// The retried tasks whose dependents remain cancelled, up to [`REFUSED_MAX`]. A retry with dependents restores those
    /// dependents.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub with_cancelled_dependents: Vec<TaskId>,
}

/// A task that matched a [`BulkOrder`] but could not be changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct BulkRefused {
    /// The ID of the task.
    pub id: TaskId,
    /// The reason, as a sentence.
    pub message: String,
}
