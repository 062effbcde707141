//! Requests that cancel or retry all tasks that match a filter.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::TaskId;
use crate::api::{ApiError, ApiErrorKind, ListFilter};
use crate::task::TaskState;

/// The maximum number of rejected tasks listed in a [`BulkDone`].
pub const REFUSED_MAX: usize = 100;

/// A request to cancel or retry all tasks that match a filter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BulkOrder {
    /// The action to apply to the tasks.
    pub action: BulkAction,
    /// Selects the tasks. The request applies to all matching tasks, so `limit` must not be set. A retry with `history`
    /// includes archived worker tasks and proceeds in pages: set `after` to [`BulkDone::next`], and `as_of_ms`, to continue it.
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
    /// The number of tasks that match the filter but were not changed, by reason. Later releases may add reasons.
    ///
    /// `denied`, `limit` and `other` count the rejected tasks, and `changed` counts tasks whose state has changed since the
    /// count. `matched` does not include the others: `archived` tasks require `history` in the filter, `no_payload` tasks cannot
    /// be restored from the archive, and a `step` is retried through its run.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub omitted: BTreeMap<String, u64>,
    /// The reasons why further tasks may match that were not counted, each as a sentence.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The effects that a counted cancellation would have on other work, such as workflows, cleanups and dependent tasks, each as a
    /// sentence. Not set by releases before 0.5.0.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub effects: Vec<String>,
    /// The cursor with which a retry that includes the archive continues. Not set on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// The keys of [`BulkDone::omitted`].
pub mod reason {
    /// The task is only in the archive, which the request does not include.
    pub const ARCHIVED: &str = "archived";
    /// The task has started or been retried, or its ID has been reused, since it matched.
    pub const CHANGED: &str = "changed";
    /// The caller could not submit the task.
    pub const DENIED: &str = "denied";
    /// The queue, a quota or the task log is full.
    pub const LIMIT: &str = "limit";
    /// The archived task is not a worker task, or has lost its payload.
    pub const NO_PAYLOAD: &str = "no_payload";
    /// The task was rejected for another reason.
    pub const OTHER: &str = "other";
    /// The task is a step of a run.
    pub const STEP: &str = "step";
}

/// Returns true if the action can change a task in this state.
pub fn applies_to(action: BulkAction, state: TaskState) -> bool {
    match action {
        BulkAction::Cancel => !state.is_final() && state != TaskState::Cancelling,
        BulkAction::Retry => state.is_final() && state != TaskState::Succeeded,
    }
}

/// Counts `count` omitted tasks.
pub fn omit(done: &mut BulkDone, reason: &str, count: u64) {
    if count > 0 {
        *done.omitted.entry(reason.to_owned()).or_default() += count;
    }
}

/// Records that the action was rejected for a task.
pub fn reject(done: &mut BulkDone, id: TaskId, error: ApiError) {
    let reason = match error.kind {
        _ if error.is_forbidden() => reason::DENIED,
        ApiErrorKind::Full => reason::LIMIT,
        _ => reason::OTHER,
    };
    omit(done, reason, 1);
    if done.refused.len() < REFUSED_MAX {
        done.refused.push(BulkRefused { id, message: error.message });
    } else {
        done.refused_more += 1;
    }
}

/// Adds the result of a page of the archive to those of the earlier pages.
pub fn append(total: &mut BulkDone, page: BulkDone) {
    total.matched += page.matched;
    total.done += page.done;
    total.refused.extend(page.refused);
    total.refused_more += page.refused_more + total.refused.len().saturating_sub(REFUSED_MAX) as u64;
    total.refused.truncate(REFUSED_MAX);
    page.omitted.iter().for_each(|(reason, count)| omit(total, reason, *count));
    total.warnings.extend(page.warnings);
    total.effects.extend(page.effects);
    total.next = page.next;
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
