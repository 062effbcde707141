//! Reconciles jobs with the cluster configuration.

use std::collections::BTreeMap;

use ordered::CollectMap as _;
use proto::job::{Job, JobName};
use task_engine::{Control, Engine};
use task_store::Database;

/// Returns the current jobs.
pub fn current_jobs(engine: &Engine) -> BTreeMap<JobName, Job> {
    engine.jobs().iter().map(|(name, job)| (name.clone(), job.clone())).collect_map()
}

/// Returns the reasons why the new and changed jobs of a configuration cannot run in this cluster, and the bytes that they need.
pub fn examine_jobs(engine: &Engine, jobs: &BTreeMap<JobName, Job>) -> (Vec<String>, u64) {
    let (mut problems, mut bytes) = (Vec::new(), 0);
    for (name, job) in jobs.iter().filter(|(name, job)| !has_same_job(engine, name, job)) {
        bytes += Database::entry_bytes(job);
        for step in job.steps.iter().filter(|step| step.gate.is_none()) {
            if let Err(error) = engine.check_step(&step.task) {
                problems.push(format!("job.{name}.step.{}: {}", step.name, error.message));
            }
        }
    }
    (problems, bytes)
}

/// Replaces the jobs. Returns those for which there is no room, one line each. Existing runs keep their definitions.
pub fn configure_jobs(engine: &mut Control<'_>, jobs: BTreeMap<JobName, Job>, room: &mut u64) -> Vec<String> {
    let removed = engine.jobs().iter().map(|(name, _)| name).filter(|name| !jobs.contains_key(name));
    for name in removed.cloned().collect::<Vec<_>>() {
        engine.set_job(name, None);
    }
    let mut problems = Vec::new();
    for (name, job) in jobs {
        if has_same_job(engine, &name, &job) {
            continue;
        }
        let bytes = Database::entry_bytes(&job);
        if engine.admit_definition(room, bytes).is_err() {
            problems.push(format!("job {name}: the task log budget is exhausted"));
            continue;
        }
        engine.set_job(name, Some(job));
    }
    problems
}

fn has_same_job(engine: &Engine, name: &JobName, job: &Job) -> bool {
    engine.jobs().find(name).is_ok_and(|known| known == job)
}
