//! Failures grouped by error.
//!
//! Actions on a group have an RPC of their own instead of a field in [`ListFilter`]. An older node rejects an unknown RPC, whereas
//! it would drop an unknown field and apply the action to more tasks.

use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::TaskId;
use crate::api::ListFilter;
use crate::bulk::{BulkAction, BulkOrder};
use crate::operate::{Annotation, check_kind};
use crate::task::TaskState;

/// The largest failure groups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct FailureList {
    /// Up to 200 groups, largest first. A list of all kinds has at most 10 groups of each kind.
    pub groups: Vec<FailureGroup>,
    /// The number of groups, including those that are not listed.
    pub total: u64,
}

/// The tasks of one kind, source and owner whose latest errors are alike.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct FailureGroup {
    /// The ID of the group. It is derived from the error, so only the owner and operators receive it.
    pub id: Option<String>,
    /// The task kind.
    pub kind: String,
    /// The job, the schedule or the executable of the tasks, such as `job backup`. Not set if the kind names their work.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    /// The owner of the tasks, if known.
    pub owner: Option<String>,
    /// The beginning of the error, with `#` in place of IDs and numbers. Visible only to the owner and operators.
    pub error: String,
    /// The number of tasks that are waiting for a retry or running one.
    pub retrying: u64,
    /// The number of tasks that finished with a failure and have not been acknowledged.
    pub failed: u64,
    /// The most recently submitted task of the group.
    pub example: Option<TaskId>,
    /// The time at which the example last failed, in Unix milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed_ms: Option<u64>,
}

/// The ID of a failure group, written as `KIND:DIGEST`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, displaydoc::Display)]
#[non_exhaustive]
#[displaydoc("{kind}:{digest:016x}")]
pub struct GroupId {
    /// The task kind.
    pub kind: String,
    /// The digest of the kind, the source, the owner and the error.
    pub digest: u64,
}

/// Returns the ID of the group with this kind and digest.
pub fn group_id(kind: &str, digest: u64) -> GroupId {
    GroupId { kind: kind.to_owned(), digest }
}

impl FromStr for GroupId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.split_once(':')
            .filter(|(kind, digest)| check_kind(kind).is_ok() && digest.len() == 16)
            .and_then(|(kind, digest)| Some(group_id(kind, u64::from_str_radix(digest, 16).ok()?)))
            .ok_or("invalid failure group: expected a complete ID from taskd failure list")
    }
}

/// Restricts a [`BulkOrder`] to one failure group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupScope {
    /// The group.
    pub id: GroupId,
    /// If set, the tasks are acknowledged instead of being cancelled or retried.
    pub acknowledge: Option<Annotation>,
}

/// An action on a failure group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum GroupAction {
    /// Requeues the failed tasks, and ends the backoff of those that are waiting for a retry.
    Retry,
    /// Cancels the tasks that are waiting for a retry or running one.
    Cancel,
    /// Acknowledges the failed tasks.
    Acknowledge,
}

impl GroupAction {
    /// Returns the action that a request specifies.
    pub const fn of(order: &BulkOrder, scope: &GroupScope) -> Self {
        match order.action {
            _ if scope.acknowledge.is_some() => Self::Acknowledge,
            BulkAction::Cancel => Self::Cancel,
            BulkAction::Retry => Self::Retry,
        }
    }

    /// Returns the display name of the action.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Retry => "retry",
            Self::Cancel => "cancel",
            Self::Acknowledge => "acknowledge",
        }
    }

    /// Returns true if the action applies to tasks in this state.
    pub fn applies_to(self, state: TaskState) -> bool {
        match self {
            Self::Retry => state.is_failure() || state == TaskState::Retrying,
            Self::Cancel => matches!(state, TaskState::Retrying | TaskState::Queued | TaskState::Running),
            Self::Acknowledge => state.is_failure(),
        }
    }

    /// Returns the request that counts the tasks to which the action applies. Only an acknowledgment uses `reason`.
    pub fn request(self, id: GroupId, reason: Option<String>) -> (BulkOrder, GroupScope) {
        let states = TaskState::ALL.into_iter().filter(|state| self.applies_to(*state)).collect();
        let filter = ListFilter { kind: Some(id.kind.clone()), states, ..ListFilter::default() };
        // An acknowledgment causes no execution, so it is authorized like a cancellation.
        let action = if self == Self::Retry { BulkAction::Retry } else { BulkAction::Cancel };
        let acknowledge = (self == Self::Acknowledge).then(|| Annotation { reason, ..Annotation::default() });
        let order = BulkOrder { action, filter, expect: None, owner: None, as_of_ms: None };
        (order, GroupScope { id, acknowledge })
    }
}
