//! The engine's settings.

use std::sync::Arc;
use std::time::Duration;

use failpoints::Failpoints;
use promises::SharedLedger;
use proto::FencingToken;
use proto::level::Levels;
use proto::status::AbsentNode;
use task_store::Retention;
use tokio::sync::watch;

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
    /// The default failure hook.
    pub on_failure: OnFailure,
    /// The feature levels of the cluster and its members.
    pub levels: watch::Receiver<Arc<Levels>>,
    /// The known nodes that are not members.
    pub absent: watch::Receiver<Arc<Vec<AbsentNode>>>,
    /// Whether a step that reboots its node waits for a call of `decide_reboot`.
    pub guards_reboots: bool,
    /// The setting of the wall clock that has passed the comparison with ZooKeeper's.
    pub verified_clock: clock::VerifiedSetting,
    /// The injected faults.
    pub failpoints: Failpoints,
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
