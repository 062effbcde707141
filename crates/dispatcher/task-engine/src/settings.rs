//! The engine's settings.

use std::sync::Arc;
use std::time::Duration;

use failpoints::Failpoints;
use promises::SharedLedger;
use proto::FencingToken;
use proto::level::{Feature, Levels};
use proto::status::AbsentNode;
use proto::task::TaskSpec;
use proto::value::{REFERENCE_BYTES_MAX, Reference};
use task_store::Retention;

use crate::Latest;

/// The options on which decisions depend, and the token that identifies this term of leadership.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The identity of this term.
    pub token: FencingToken,
    /// The time for which attempts may run without contact with the leader.
    pub fence_after: Duration,
    /// The longest disconnect tolerance that a task may request.
    pub disconnect_tolerance_max: Duration,
    /// This node's promises, in failsafe mode.
    pub ledger: Option<SharedLedger>,
    /// The limits on finished tasks.
    pub retention: Retention,
    /// The limit on the archive's backlog, if there is an archive.
    pub archive_backlog_bytes: Option<u64>,
    /// The limits on large values. `None` if the node has no storage for them.
    pub values: Option<ValueLimits>,
    /// The limit on unfinished tasks.
    pub queue_tasks_max: usize,
    /// The size above which a payload is stored separately, in bytes.
    pub payload_inline_max: usize,
    /// The waiting time that is worth one priority level.
    pub priority_ageing: Duration,
    /// The limit on consecutive starts that overtake a higher priority; zero for none.
    pub priority_overtakes_max: u32,
    /// The default failure hook.
    pub on_failure: OnFailure,
    /// The feature levels of the cluster and its members.
    pub levels: Latest<Levels>,
    /// The known nodes that are not members. [`Engine::members`](crate::Engine::members) updates them.
    pub absent: Arc<Vec<AbsentNode>>,
    /// Whether a step that reboots its node waits for a call of `decide_reboot`.
    pub guards_reboots: bool,
    /// The setting of the wall clock that has passed the comparison with ZooKeeper's.
    pub verified_clock: clock::VerifiedSetting,
    /// The time that each stage of a turn may take.
    pub time_slices: lifecycle::TimeSlices,
    /// The injected faults.
    pub failpoints: Failpoints,
}

/// The bytes by which a history and the inputs of a task may exceed their limits if the cluster stores large
/// values. This reserve is for references, names, errors and small results.
const RESERVE_BYTES: usize = 1024 * 1024;

impl Settings {
    /// Returns true if the leader has storage for large values, and all members support them.
    pub fn stores_values(&self) -> bool {
        self.values.is_some() && Feature::LargeValues.is_available_at(self.levels.get().cluster)
    }

    /// Returns the bytes by which a history and the inputs of a task may exceed their limits.
    pub fn reserve_bytes(&self) -> usize {
        if self.stores_values() { RESERVE_BYTES } else { 0 }
    }

    /// Returns true if a payload or result is stored in its task's record. A reference always is, because the
    /// leader does not read bodies to find the values that tasks name.
    pub fn is_inline(&self, text: &[u8]) -> bool {
        text.len() <= self.payload_inline_max || Reference::parse(text).is_some()
    }

    /// Returns the size of the largest payload that the record of a submitted task contains, in bytes.
    pub(crate) fn inline_bytes_max(&self, spec: &TaskSpec) -> usize {
        if proto::job::is_run(spec) {
            proto::job::PAYLOAD_BYTES_MAX
        } else if self.is_inline(&spec.payload) {
            self.payload_inline_max.max(REFERENCE_BYTES_MAX)
        } else {
            self.payload_inline_max
        }
    }
}

/// The settings of failure hooks: the default command and the number of retries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OnFailure {
    /// Shell command for failed tasks that specify no hook of their own. If `None`, no hook runs for these tasks.
    pub command: Option<String>,
    /// Number of retries of a failed hook. This also applies to hooks that tasks specify themselves.
    pub retries: u32,
}

impl Default for OnFailure {
    /// Returns the settings that apply when a node's configuration file contains none.
    fn default() -> Self {
        Self { command: None, retries: 5 }
    }
}

/// The limits on large values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ValueLimits {
    /// The limit on the total size of all values, in bytes.
    pub bytes_max: u64,
    /// The time for which a value remains after no task names it, unless its space is needed.
    pub retention_age: Duration,
}
