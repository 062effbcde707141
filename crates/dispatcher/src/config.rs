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
use task_engine::OnFailure;
use task_store::Retention;
use tokio::sync::watch;

use crate::metrics::Metrics;

/// Options of a dispatcher.
#[derive(Clone, Debug)]
pub struct Options {
    /// The node on which the dispatcher runs.
    pub node: NodeId,
    /// Time for which a runner may go on running tasks without contact to the leader. It counts from the sending of the last
    /// heartbeat that was answered.
    pub fence_after: Duration,
    /// Upper bound on how far the clocks of two machines drift apart within `fence_after`. The leader waits for so much longer
    /// before it treats the attempts of a silent runner as over.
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
    /// Upper bound on the number of tasks that wait or run at the same time.
    pub queue_tasks_max: usize,
    /// Size in bytes up to which a payload is stored inside its task's record. Larger payloads are stored separately. If the
    /// log's segments are small, a smaller value is used.
    pub payload_inline_max: usize,
    /// Waiting time that counts as much as one point of priority, so that tasks of low priority start in the end. With zero,
    /// waiting does not make up for a low priority.
    pub priority_ageing: Duration,
    /// Command that runs after a task has failed.
    pub on_failure: OnFailure,
    /// Feature level that all members of the cluster support. Requests that need a higher level are refused.
    pub levels: watch::Receiver<Arc<Levels>>,
    /// Nodes that have left the cluster and that no operator has removed.
    pub absent: watch::Receiver<Arc<Vec<AbsentNode>>>,
    /// Options of the task log.
    pub log: coord::log::LogOptions,
    /// Options of the ZooKeeper session that the task log uses, and the failpoints for tests.
    pub coord: coord::Options,
    /// Runtime of the ZooKeeper client, which has its own thread.
    pub runtime: Arc<coord::ClientRuntime>,
    /// Clock that deadlines and recorded times are taken from.
    pub clock: SharedClock,
    /// Seed of the random numbers that spread out the pauses before retries.
    pub rng_seed: u64,
    /// Detector that reports when the dispatcher blocks its thread for too long.
    pub stalls: StallDetector,
    /// Counters of the leader; with the default nobody reads them.
    pub metrics: Metrics,
}

/// The [`Options`] without those of the storage.
#[derive(Clone, Debug)]
pub(crate) struct Config {
    pub(crate) node: NodeId,
    pub(crate) fence_after: Duration,
    pub(crate) drift: Duration,
    pub(crate) disconnect_tolerance_max: Duration,
    pub(crate) ledger: Option<SharedLedger>,
    pub(crate) heartbeat: Duration,
    pub(crate) retention: Retention,
    pub(crate) archive_backlog_bytes: Option<u64>,
    pub(crate) queue_tasks_max: usize,
    pub(crate) payload_inline_max: usize,
    pub(crate) priority_ageing: Duration,
    pub(crate) on_failure: OnFailure,
    pub(crate) levels: watch::Receiver<Arc<Levels>>,
    pub(crate) absent: watch::Receiver<Arc<Vec<AbsentNode>>>,
    /// Upper bound on the number of bytes that are appended to the log at once, so that each append fits into a segment.
    pub(crate) append_bytes_max: usize,
    pub(crate) clock: SharedClock,
    pub(crate) rng_seed: u64,
    pub(crate) stalls: StallDetector,
    pub(crate) metrics: Metrics,
    pub(crate) failpoints: Failpoints,
}

impl Config {
    /// Tells the stall detector which phase the dispatcher is in.
    pub(crate) fn report_phase(&self, phase: &'static str) {
        self.stalls.phase(phase, self.clock.now());
    }
}

/// Part of a log segment that one append may fill, as numerator and denominator. The rest is left for the segment's own data.
const APPEND_SHARE: (usize, usize) = (3, 4);

impl Options {
    pub(crate) fn config(&self) -> Config {
        let append_bytes_max = self.log.segment_bytes_max / APPEND_SHARE.1 * APPEND_SHARE.0;
        Config {
            node: self.node.clone(),
            fence_after: self.fence_after,
            drift: self.drift,
            disconnect_tolerance_max: self.disconnect_tolerance_max,
            ledger: self.ledger.clone(),
            heartbeat: self.heartbeat,
            retention: self.retention,
            archive_backlog_bytes: self.archive_backlog_bytes,
            queue_tasks_max: self.queue_tasks_max,
            // The record, with everything else that a task may have, must fit into an append.
            payload_inline_max: self.payload_inline_max.min(append_bytes_max / 4),
            priority_ageing: self.priority_ageing,
            on_failure: self.on_failure.clone(),
            levels: self.levels.clone(),
            absent: self.absent.clone(),
            append_bytes_max,
            clock: Arc::clone(&self.clock),
            rng_seed: self.rng_seed,
            stalls: self.stalls.clone(),
            metrics: self.metrics.clone(),
            failpoints: self.coord.failpoints.clone(),
        }
    }
}
