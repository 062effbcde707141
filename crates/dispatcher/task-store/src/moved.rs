//! State changes of tasks, in a compact form for the change feed.

use proto::TaskId;
use proto::task::TaskState;

use crate::record::Task;

/// A change of a task's state, or the same change of several tasks with similar names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Moved {
    /// The task, or the first of several.
    pub task: TaskId,
    /// The last one of several tasks.
    pub last: TaskId,
    /// Number of tasks.
    pub count: u32,
    /// The previous state, or `None` if the task is new.
    pub from: Option<TaskState>,
    /// The new state.
    pub to: TaskState,
    /// Number of the task's newest attempt at that time.
    pub attempt: u32,
    /// True for the decisions of workflows.
    pub is_decision: bool,
    /// Hash of the task's kind and of its name up to the first digit.
    alike: u64,
}

impl Moved {
    /// Describes the change that has brought a task into its present state.
    pub fn of(task: &Task, from: Option<TaskState>) -> Self {
        Self {
            task: task.id,
            last: task.id,
            count: 1,
            from,
            to: task.state(),
            attempt: task.attempt_count,
            is_decision: task.is_decision(),
            alike: alike(task),
        }
    }

    /// Returns a key that is equal for changes that can be [merged](Self::merge): similar tasks, and the same two states.
    pub const fn merge_key(&self) -> (u64, Option<TaskState>, TaskState) {
        (self.alike, self.from, self.to)
    }

    /// Adds the tasks of a later change with the same [`merge_key`](Self::merge_key).
    pub const fn merge(&mut self, later: &Self) {
        self.last = later.last;
        self.count = self.count.saturating_add(later.count);
    }
}

/// Returns the FNV-1a hash of the task's kind and of its name up to the first digit.
fn alike(task: &Task) -> u64 {
    let name = task.spec.name.as_deref().unwrap_or_default();
    let stem = name.bytes().take_while(|byte| !byte.is_ascii_digit());
    let bytes = task.spec.kind.bytes().chain([u8::from(task.is_decision())]).chain(stem);
    bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
}
