//! The engine with this controller alone.

use lifecycle::Progress;
use proto::TaskId;
use proto::api::ApiError;
use proto::config::Workload;
use proto::gate::{Signal, SignalReceipt};
use proto::job::{Job, Resume, ResumePlan, RunQuery, RunView};
use proto::runner::StartContext;
use proto::task::TaskView;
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

impl EngineWithRuns {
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
