//! Configuration of the dispatcher.

use std::sync::Arc;
use std::time::Duration;

use clock::SharedClock;
use failpoints::Failpoints;
use lifecycle::StallDetector;
use promises::SharedLedger;
use proto::NodeId;
use proto::level::Levels;
use proto::status::AbsentNode;
use task_engine::{OnFailure, ValueLimits};
use task_store::Retention;
use tokio::sync::watch;

use crate::metrics::Metrics;
use crate::output::LiveOutput;

/// Options of a dispatcher.
#[derive(Clone, Debug)]
pub struct Options {
    /// The options that do not depend on the storage.
    pub config: Config,
    /// Options of the task log.
    pub log: coord::log::LogOptions,
    /// Options of the ZooKeeper session that the task log uses, and the failpoints for tests.
    pub coord: coord::Options,
    /// Runtime of the ZooKeeper client, which has its own thread.
    pub runtime: Arc<coord::ClientRuntime>,
}

/// The [`Options`] without those of the storage.
#[derive(Clone, Debug)]
pub struct Config {
    /// The node on which the dispatcher runs.
    pub node: NodeId,
    /// Time for which a runner may continue to run tasks without contact with the leader. It counts from the sending of the last
    /// acknowledged heartbeat.
    pub fence_after: Duration,
    /// Upper bound on how far the clocks of two machines drift apart within `fence_after`. The leader waits this much longer
    /// before it treats the attempts of a silent runner as terminated.
    pub drift: Duration,
    /// The longest disconnect tolerance that a new task may have. Zero forbids tolerances.
    pub disconnect_tolerance_max: Duration,
    /// The ledger of the promises that the local node has made in failsafe mode.
    /// With `None`, only the fence decides when attempts are abandoned.
    pub ledger: Option<SharedLedger>,
    /// Interval between a runner's heartbeats.
    pub heartbeat: Duration,
    /// Limits for keeping finished tasks.
    pub retention: Retention,
    /// Size in bytes up to which finished tasks are retained until they are archived. `None` if the node has no archive.
    pub archive_backlog_bytes: Option<u64>,
    /// The limits on large values. `None` if the node has no storage for them.
    pub values: Option<ValueLimits>,
    /// The node's buffers for the output of handlers.
    pub output: LiveOutput,
    /// Upper bound on the number of tasks that wait or run at the same time.
    pub queue_tasks_max: usize,
    /// Size in bytes up to which a payload is stored inside its task's record. Larger payloads are stored separately. If the
    /// log's segments are small, a smaller value is used.
    pub payload_inline_max: usize,
    /// Waiting time that is worth one point of priority, so that tasks of low priority eventually start. Zero disables this
    /// aging.
    pub priority_ageing: Duration,
    /// Maximum number of consecutive starts that overtake a higher priority. Zero removes the limit.
    pub priority_overtakes_max: u32,
    /// Command that runs after a task has failed.
    pub on_failure: OnFailure,
    /// Feature level that all members of the cluster support. Requests that need a higher level are rejected.
    pub levels: watch::Receiver<Arc<Levels>>,
    /// Nodes that have left the cluster and that no operator has removed.
    pub absent: watch::Receiver<Arc<Vec<AbsentNode>>>,
    /// Whether a step that reboots its node waits for a call of `decide_reboot`.
    pub guards_reboots: bool,
    /// The setting of the wall clock that has passed the comparison with ZooKeeper's.
    pub verified_clock: clock::VerifiedSetting,
    /// Upper bound on the bytes of one append to the log. If the log's segments are smaller, they set the limit.
    pub append_bytes_max: usize,
    /// The faults that tests inject.
    pub failpoints: Failpoints,
    /// Clock that deadlines and recorded times are taken from.
    pub clock: SharedClock,
    /// Seed of the random jitter in retry delays.
    pub rng_seed: u64,
    /// Detector that reports when the dispatcher blocks its thread for too long.
    pub stalls: StallDetector,
    /// Counters of the leader. The default value is not exported.
    pub metrics: Metrics,
}

impl Config {
    /// Reports the dispatcher's phase to the stall detector.
    pub(crate) fn report_phase(&self, phase: &'static str) {
        self.stalls.phase(phase, self.clock.now());
    }
}

/// Part of a log segment that one append may fill, as numerator and denominator. The rest is left for the segment's own data.
const APPEND_SHARE: (usize, usize) = (3, 4);

impl Options {
    pub(crate) fn config(&self) -> Config {
        let share = self.log.segment_bytes_max / APPEND_SHARE.1 * APPEND_SHARE.0;
        let append_bytes_max = self.config.append_bytes_max.min(share);
        // The whole record, including all other fields of a task, must fit into one append.
        let payload_inline_max = self.config.payload_inline_max.min(append_bytes_max / 4);
        Config { append_bytes_max, payload_inline_max, ..self.config.clone() }
    }
}
