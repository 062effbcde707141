//! Runs that have left setups in effect. They are reported, and retained until they are resumed or acknowledged. So that
//! they cannot fill the log, a job with too many of them starts no new runs.

use std::collections::BTreeMap;
use std::time::Duration;

use ordered::CollectMap as _;
use proto::TaskId;
use proto::finding::{Finding, finding};
use proto::job::JobName;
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

fn hint(id: TaskId) -> String {
    format!(
        "resume the run with taskd task retry {id}, or undo its changes manually and run taskd task ack {id}"
    )
}

fn blocked_hint(id: TaskId) -> String {
    format!("{}; repeat this for the job's other runs in taskd cluster status", hint(id))
}

#[derive(Debug, Default)]
pub(crate) struct Leftovers {
    /// The runs, with their bytes in the log once these have been measured.
    runs: BTreeMap<TaskId, Option<u64>>,
    /// The jobs that start no new runs, each with one of its reported runs.
    blocked: BTreeMap<JobName, TaskId>,
}

impl Leftovers {
    pub(crate) fn insert(&mut self, id: TaskId) {
        self.runs.insert(id, None);
    }

    /// If the reported runs exceed their space, blocks the jobs that use more than an equal share of it.
    fn measure(&mut self, engine: &Engine) {
        let mut jobs: BTreeMap<&JobName, (TaskId, u64)> = BTreeMap::new();
        for (id, bytes) in &mut self.runs {
            if let Some(run) = engine.db().get(*id).filter(|run| run.has_leftover_setup())
                && let Some(job) = &run.spec.rules().job
            {
                *bytes = bytes.or_else(|| engine.db().run_bytes(run));
                jobs.entry(job).or_insert((*id, 0)).1 += bytes.unwrap_or(0);
            }
        }
        let space = engine.log_space().leftover_bytes_max(engine.db());
        let is_full = jobs.values().map(|(_, bytes)| bytes).sum::<u64>() > space;
        let share = space / jobs.len().max(1) as u64;
        let blocked = jobs.into_iter().filter(|(_, (_, bytes))| is_full && *bytes > share);
        self.blocked = blocked.map(|(job, (id, _))| (job.clone(), id)).collect_map();
    }
}

fn blocked_problem(job: &JobName, id: TaskId) -> String {
    format!(
        "job {job} starts no new runs, because its share of the task log is filled by runs that have left a step in effect, such \
         as {id}"
    )
}

impl Runs {
    pub(crate) fn recover_leftovers(&mut self, engine: &Engine) {
        // A run that has been resumed can finish again without having started.
        let states = [TaskState::Failed, TaskState::TimedOut, TaskState::Cancelled, TaskState::Queued];
        let tasks = states.into_iter().flat_map(|state| engine.db().in_state_from(state, 0));
        tasks.filter(|task| left_in_effect(task).is_some()).for_each(|run| self.leftovers.insert(run.id()));
    }

    pub(crate) fn retain_leftovers(&mut self, engine: &mut Control<'_>) {
        self.leftovers.runs.retain(|id, _| engine.db().get(*id).and_then(left_in_effect).is_some());
        self.leftovers.measure(engine);
        for id in self.reported(engine).map(Task::id).collect::<Vec<_>>() {
            engine.annotate(id, Annotation::Retain(RETAINED_FOR));
        }
    }

    /// Returns the reason to fail a queued run if its job is blocked. A run that already has steps can always resume.
    pub(crate) fn leftover_rejection(&mut self, engine: &Engine, run: &Task) -> Option<String> {
        let job = run.spec.rules().job.as_ref()?;
        if !self.leftovers.blocked.contains_key(job) || engine.db().steps_of(run).next().is_some() {
            return None;
        }
        // An operator may have acknowledged a run since the last scan.
        self.leftovers.measure(engine);
        self.leftovers
            .blocked
            .get(job)
            .map(|id| format!("{}; {}", blocked_problem(job, *id), blocked_hint(*id)))
    }

    /// Describes the setups that finished runs, and unfinished ones on their failed nodes, have left in effect.
    pub fn leftover_problems(&self, engine: &Engine) -> Vec<Finding> {
        let describe = |task: &Task| {
            let (id, job, setups) = (task.id(), task.spec.rules().job.as_ref()?, left_in_effect(task)?);
            Some(finding(format!("run {id} of job {job} has left {setups}"), Some(hint(id)), None))
        };
        let mut reported = self.reported(engine);
        let mut problems: Vec<_> = reported.by_ref().take(DESCRIBED_MAX).filter_map(describe).collect();
        if let count @ 1.. = reported.count() {
            let problem = format!("further runs that have left steps in effect: {count}");
            problems.push(finding(problem, Some("run taskd job runs".to_owned()), None));
        }
        let blocked = self.leftovers.blocked.iter().take(DESCRIBED_MAX);
        problems.extend(
            blocked.map(|(job, id)| finding(blocked_problem(job, *id), Some(blocked_hint(*id)), None)),
        );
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
        self.leftovers
            .runs
            .keys()
            .filter_map(|id| engine.db().get(*id))
            .filter(|run| run.has_leftover_setup())
    }
}
