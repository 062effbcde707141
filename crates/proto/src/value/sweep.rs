//! The exchange between the leader's dispatcher and its storage, and the state of the stored values.

use serde::{Deserialize, Serialize};

use super::ValueId;
use crate::{ClusterId, TaskId};

/// The result of listing the storage. It is never sent to another node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inventory {
    /// The number that the dispatcher issued before the listing began. Later uploads may be absent.
    pub serial: u64,
    /// The clusters whose values may be deleted: this one, and its adopted predecessors.
    pub owned: Vec<ClusterId>,
    /// The values of these clusters and of the other predecessors, including incomplete ones.
    pub values: Vec<StoredValue>,
}

/// A value of which the storage has at least one file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredValue {
    /// The identity of the value.
    pub id: ValueId,
    /// The total size of its parts, in bytes.
    pub bytes: u64,
    /// The time at which a leader found that no task names the value, in Unix milliseconds.
    pub released_ms: Option<u64>,
}

/// The changes that the leader makes to the storage. They remain safe after it has been deposed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sweep {
    /// The values that get a [`StoredValue::released_ms`], with that time.
    pub release: Vec<(ValueId, u64)>,
    /// The values to delete.
    pub delete: Vec<ValueId>,
}

/// The space that large values occupy. Only the leader reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct ValuesStatus {
    /// The number of stored values, including unfinished uploads.
    pub count: u64,
    /// The total size of these values, in bytes.
    pub bytes: u64,
    /// The part of `bytes` that cannot be freed, because tasks or uploads need it.
    pub needed_bytes: u64,
    /// The value of `archive.values_bytes`, which limits `bytes`.
    pub bytes_max: u64,
    /// The lower limit that the free space of the storage's disk sets. Not set if `bytes_max` is the limit.
    pub disk_bytes_max: Option<u64>,
    /// The part of `bytes` that no task needs, but that remains for 10 minutes so that downloads can finish.
    pub recent_bytes: u64,
    /// The time until the first of the `recent_bytes` can be freed, in milliseconds.
    pub freed_in_ms: Option<u64>,
    /// Whether there is no space for a submission's value, or for an upload that was recently rejected.
    pub is_full: bool,
    /// Whether unfinished tasks need values: their own, their inputs, or the results of their steps.
    pub is_in_use: bool,
    /// The number of values that retained tasks name, but that the storage lacks.
    pub missing: u64,
    /// The part of `missing` that unfinished tasks need.
    pub missing_needed: u64,
    /// The number of uploads that the current leader has rejected for lack of space.
    pub rejected_uploads: u64,
}

/// The retained tasks whose values the storage lacks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct MissingValues {
    /// The number of values that were checked.
    pub checked: u64,
    /// The tasks on this page, sorted by ID.
    pub tasks: Vec<Missing>,
    /// The ID after which the next page begins. Not set on the last page.
    #[serde(default)]
    pub next: Option<TaskId>,
}

/// A task that names at least one value which the storage lacks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Missing {
    /// The ID of the task.
    pub task: TaskId,
    /// The kind of the task.
    pub kind: String,
    /// The state of the task.
    pub state: crate::task::TaskState,
}
