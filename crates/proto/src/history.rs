//! A task's history: the state transitions that its record does not otherwise show.

use serde::{Deserialize, Serialize};

use crate::task::TaskState;

/// A state transition in a task's history. The start and end of each attempt and the final state are not recorded as steps,
/// because the task has separate fields for them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Step {
    /// The time of the transition according to the leader's clock, in Unix milliseconds.
    pub at_ms: u64,
    /// The new state. A final state appears here only if the task later became active again, because it was retried or its
    /// outcome was corrected.
    pub state: TaskState,
    /// The end of the waiting period that starts with this step, if any, in Unix milliseconds.
    #[serde(default)]
    pub until_ms: Option<u64>,
}

/// The retained [`Step`]s of a task, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Steps {
    /// The earliest and the most recent steps. If there are too many steps, those in between are dropped.
    pub steps: Vec<Step>,
    /// The number of steps that were dropped between the earliest and the most recent ones.
    #[serde(default)]
    pub forgotten: u32,
}
