//! Compact records of purged tasks: their IDs and final states.

use proto::TaskId;
use proto::history::Steps;
use proto::task::{TaskSpec, TaskState, TaskView};
use serde::{Deserialize, Serialize};

use super::Account;

/// Upper half of the keys of all [`FinalStates`] records. The lower half is the number of the page.
const KEY_PREFIX: u128 = 0x9f1a_15e7_a7e5_0003;

/// Note in the view of a purged task.
pub(super) const PURGED_NOTE: &str = "details no longer retained";

/// One page of purged tasks, as it is stored in the log. Releases before 0.3.0 reject this kind of record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FinalStates {
    /// Version counter, which increases with every change of the record.
    pub(crate) revision: u64,
    /// Time at which the last of the tasks finished, in milliseconds since 1970.
    pub(crate) finished_ms: u64,
    /// The tasks, grouped by final state.
    pub(crate) tasks: Vec<(TaskState, Vec<TaskId>)>,
    /// Account of the tasks. Releases before 0.4.0 omit it.
    #[serde(default, rename = "a")]
    pub(crate) account: Account,
}

/// Returns the key under which the log stores the page with this number.
pub(crate) fn final_states_key(page: u64) -> u128 {
    KEY_PREFIX << 64 | u128::from(page)
}

/// Returns the number of the page for which this key is reserved. None for all other keys.
pub(crate) const fn final_states_page(key: u128) -> Option<u64> {
    if key >> 64 == KEY_PREFIX { Some(key as u64) } else { None }
}

/// Returns the view of a task of which only the final state is known; see [`TaskView::is_purged`].
pub(crate) fn purged_view(id: TaskId, state: TaskState) -> TaskView {
    TaskView {
        id,
        // Newer than any view that the client has seen.
        revision: u64::MAX,
        spec: TaskSpec::new("", Vec::new()),
        state,
        submitted_ms: 0,
        finished_ms: None,
        not_before_ms: None,
        waits_for: Vec::new(),
        note: Some(PURGED_NOTE.to_owned()),
        attempt_count: 0,
        attempts: Vec::new(),
        progress: None,
        checkpoint: None,
        steps: Steps::default(),
        result: None,
        error: None,
        run_started_ms: None,
        params: Default::default(),
        acknowledged: None,
        archived: false,
        preview: None,
        output_line: None,
        workflow: None,
    }
}
