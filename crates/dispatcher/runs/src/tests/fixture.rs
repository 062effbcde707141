//! The engine with this controller alone.

use lifecycle::Progress;
use proto::api::ApiError;
use proto::config::Workload;
use proto::finding::Finding;
use proto::gate::{Signal, SignalReceipt};
use proto::job::{Job, Resume, ResumePlan, RunQuery, RunView};
use proto::runner::{Boot, StartContext};
use proto::task::TaskView;
use proto::{Incarnation, TaskId};
use task_engine::testing::LeaderCore;
use task_engine::{Engine, Now, Unmet};
use task_store::Task;

use crate::Runs;
use crate::testing::{self, RunsCore, call, workload};

pub(super) type Leader = testing::Leader<EngineWithRuns>;

pub(super) struct EngineWithRuns {
    pub(super) engine: Engine,
    runs: Runs,
}

/// Starts a leader with this job, and a run of it.
pub(super) fn begin(job: Job) -> (Leader, TaskId) {
    let mut leader = Leader::at_fourth_level(workload(job));
    let run = leader.submit(call());
    (leader, run)
}

/// Starts a leader at the latest feature level with this job, whose nodes report their boots.
pub(super) fn at_latest_level(nodes: usize, job: Job) -> Leader {
    let mut leader = Leader::with_nodes(nodes, workload(job));
    leader.cluster.set_level(proto::level::FIFTH);
    (0..nodes).for_each(|node| reboot(&mut leader, node));
    leader.pass(2_000);
    leader
}

/// Like [`begin`], at the latest feature level.
pub(super) fn begin_at_latest_level(job: Job) -> (Leader, TaskId) {
    let mut leader = at_latest_level(3, job);
    let run = leader.submit(call());
    (leader, run)
}

/// Lets a node report another boot, without running a turn.
pub(super) fn reboot(leader: &mut Leader, node: usize) {
    let boot = &mut leader.cluster.nodes[node].capacity.boot;
    let id = Incarnation::from_u128(boot.map_or(1, |boot| boot.id.as_u128() + 1));
    *boot = Some(Boot { id, at_ms: 0 });
    leader.cluster.beat(node);
}

impl EngineWithRuns {
    pub(super) fn leftover_problems(&self) -> Vec<Finding> {
        self.runs.leftover_problems(&self.engine)
    }

    pub(super) fn command_context(&self, task: &Task) -> StartContext {
        self.runs.command_context(&self.engine, task)
    }

    pub(super) fn signal(
        &mut self,
        now: Now,
        prefix: &str,
        signal: &Signal,
    ) -> Result<SignalReceipt, ApiError> {
        crate::signal(&mut self.engine.control(), now, prefix, signal)
    }
}

impl LeaderCore for EngineWithRuns {
    fn from_engine(mut engine: Engine, now: Now) -> Self {
        Self { runs: Runs::recover(&mut engine.control(), now, &Progress::default()), engine }
    }

    fn engine(&self) -> &Engine {
        &self.engine
    }

    fn engine_mut(&mut self) -> &mut Engine {
        &mut self.engine
    }

    fn run_due_controllers(&mut self, now: Now, room: &mut u64) {
        if self.has_follow_ups(now) {
            self.runs.scan(&mut self.engine.control(), now);
            self.runs.advance(&mut self.engine.control(), now, room);
        }
    }

    fn has_follow_ups(&self, now: Now) -> bool {
        self.runs.is_due(&self.engine, now)
    }

    fn observe(&mut self) {
        self.runs.observe(&mut self.engine.control());
    }
}

impl RunsCore for EngineWithRuns {
    fn apply(&mut self, _now: Now, workload: Workload, room: &mut u64) -> Vec<String> {
        assert!(workload.schedules.is_empty() && workload.routes.is_empty(), "these need other controllers");
        for (kind, quota) in &workload.quotas {
            self.engine.change_quotas(&[kind], |settings| settings.configure_quota(kind, *quota));
        }
        crate::configure_jobs(&mut self.engine.control(), workload.jobs, room)
    }

    fn retry(&mut self, now: Now, prefix: &str) -> Result<TaskView, ApiError> {
        let id = self.db().find(prefix)?.id();
        self.engine.retry_task(now, id, Unmet::Reject)?;
        self.observe();
        self.engine.view(id)
    }

    fn resume_run(&mut self, now: Now, prefix: &str, options: &Resume) -> Result<ResumePlan, ApiError> {
        self.runs.resume(&mut self.engine.control(), now, prefix, options)
    }

    fn run_view(&self, prefix: &str, query: &RunQuery) -> Result<RunView, ApiError> {
        self.runs.run_view(&self.engine, prefix, query)
    }
}
