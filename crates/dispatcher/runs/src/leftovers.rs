//! Runs that have left setups in effect. They are reported, and retained until they are resumed or acknowledged.

use std::time::Duration;

use proto::finding::{Finding, finding};
use proto::task::TaskState;
use task_engine::{Annotation, Control, Engine};
use task_store::Task;

use crate::{Runs, finish};

/// Time for which each scan protects a reported run from the limits of count and age.
const RETAINED_FOR: Duration = Duration::from_secs(60);

/// Number of runs that the status describes.
const DESCRIBED_MAX: usize = 5;

fn left_in_effect(task: &Task) -> Option<&str> {
    task.run.as_ref()?.left_in_effect.as_deref()
}

impl Runs {
    pub(crate) fn recover_leftovers(&mut self, engine: &Engine) {
        // A run that has been resumed can finish again without having started.
        let states = [TaskState::Failed, TaskState::TimedOut, TaskState::Cancelled, TaskState::Queued];
        let tasks = states.into_iter().flat_map(|state| engine.db().in_state_from(state, 0));
        self.leftovers = tasks.filter(|task| left_in_effect(task).is_some()).map(Task::id).collect();
    }

    pub(crate) fn retain_leftovers(&mut self, engine: &mut Control<'_>) {
        self.leftovers.retain(|id| engine.db().get(*id).and_then(left_in_effect).is_some());
        for id in self.reported(engine).map(Task::id).collect::<Vec<_>>() {
            engine.annotate(id, Annotation::Retain(RETAINED_FOR));
        }
    }

    /// Describes the setups that finished runs, and unfinished ones on their failed nodes, have left in effect.
    pub fn leftover_problems(&self, engine: &Engine) -> Vec<Finding> {
        let describe = |task: &Task| {
            let (id, job, setups) = (task.id(), task.spec.rules().job.as_ref()?, left_in_effect(task)?);
            let hint = format!(
                "resume the run with taskd task retry {id}, or undo that manually and run taskd task ack {id}"
            );
            Some(finding(format!("run {id} of job {job} has left {setups}"), Some(hint), None))
        };
        let mut reported = self.reported(engine);
        let mut problems: Vec<_> = reported.by_ref().take(DESCRIBED_MAX).filter_map(describe).collect();
        if let count @ 1.. = reported.count() {
            let problem = format!("further runs that have left steps in effect: {count}");
            problems.push(finding(problem, Some("run taskd job runs".to_owned()), None));
        }
        let unfinished =
            self.active.iter().filter(|(_, active)| active.nodes.len() > 1).filter_map(|(id, active)| {
                let setups = finish::left_in_effect(active.runs().filter(|run| run.outcome().is_some()))?;
                let hint = format!("the run continues with other nodes; see taskd job status {id}");
                Some(finding(format!("run {id} has left {setups}"), Some(hint), None))
            });
        problems.extend(unfinished.take(DESCRIBED_MAX));
        problems
    }

    fn reported<'a>(&'a self, engine: &'a Engine) -> impl Iterator<Item = &'a Task> {
        self.leftovers.iter().filter_map(|id| engine.db().get(*id)).filter(|run| run.has_leftover_setup())
    }
}
