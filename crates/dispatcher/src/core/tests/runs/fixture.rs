//! The fixture of the `runs` crate, with all controllers.

use proto::TaskId;
use proto::api::ApiError;
use proto::config::{ConfigRevision, Workload};
use proto::job::{Job, Resume, ResumePlan, RunQuery, RunView};
use proto::task::TaskView;
use runs::testing::{self, RunsCore, call, workload};
use task_engine::Now;

use super::notices::notifying;
use crate::core::{Configuration, Core};

pub(super) type Leader = testing::Leader<Core>;

/// Starts a leader with this job and with notification targets, and a run of the job.
pub(super) fn begin(job: Job) -> (Leader, TaskId) {
    let mut leader = Leader::at_fourth_level(notifying(workload(job)));
    let run = leader.submit(call());
    (leader, run)
}

impl RunsCore for Core {
    fn apply(&mut self, now: Now, workload: Workload, room: &mut u64) -> Vec<String> {
        let revision = ConfigRevision { number: 1, applied_ms: 1 };
        let configuration = Configuration { revision, owner: None, workload, again: true };
        loop {
            let step = self.configure(now, configuration.clone(), room).unwrap();
            if !step.more {
                return step.problems;
            }
        }
    }

    fn retry(&mut self, now: Now, prefix: &str) -> Result<TaskView, ApiError> {
        Core::retry(self, now, prefix)
    }

    fn resume_run(&mut self, now: Now, prefix: &str, options: &Resume) -> Result<ResumePlan, ApiError> {
        Core::resume_run(self, now, prefix, options)
    }

    fn run_view(&self, prefix: &str, query: &RunQuery) -> Result<RunView, ApiError> {
        Core::run_view(self, prefix, query)
    }
}
