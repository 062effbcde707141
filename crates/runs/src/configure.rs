//! Reconciles jobs with the cluster configuration.

use std::collections::BTreeMap;

use proto::job::{self, Job, JobName};
use task_engine::{Control, Engine, check_record_size};
use task_store::Database;

use crate::Runs;

/// Returns the current jobs.
pub fn current_jobs(engine: &Engine) -> BTreeMap<JobName, Job> {
    engine.jobs().map(|(name, job)| (name.clone(), job.clone())).collect()
}

/// Returns the reasons why the new and changed jobs of a configuration cannot run in this cluster, and the bytes that they need.
pub fn examine_jobs(engine: &Engine, jobs: &BTreeMap<JobName, Job>) -> (Vec<String>, u64) {
    let (mut problems, mut bytes) = (Vec::new(), 0);
    for (name, job) in jobs.iter().filter(|(name, job)| !has_same_job(engine, name, job)) {
        bytes += Database::entry_bytes(job);
        for step in &job.steps {
            let fits = check_record_size(&step.task, job::PAYLOAD_BYTES_MAX);
            if let Err(error) = fits
                .and_then(|()| engine.check_kind_of(&step.task))
                .and_then(|()| engine.check_hook(&step.task))
                .and_then(|()| engine.check_tolerance(&step.task))
            {
                problems.push(format!("job.{name}.step.{}: {}", step.name, error.message));
            }
        }
    }
    (problems, bytes)
}

impl Runs {
    /// Replaces the jobs. Returns those for which there is no room, one line each. Existing runs keep their definitions.
    pub fn configure_jobs(
        &mut self,
        engine: &mut Control<'_>,
        jobs: BTreeMap<JobName, Job>,
        room: &mut u64,
    ) -> Vec<String> {
        let removed = engine.jobs().map(|(name, _)| name).filter(|name| !jobs.contains_key(name));
        for name in removed.cloned().collect::<Vec<_>>() {
            engine.set_job(name, None);
        }
        let mut problems = Vec::new();
        for (name, job) in jobs {
            if has_same_job(engine, &name, &job) {
                continue;
            }
            let bytes = Database::entry_bytes(&job);
            if !engine.admit_definition(room, bytes) {
                problems.push(format!("job {name}: the task log budget is exhausted"));
                continue;
            }
            engine.set_job(name, Some(job));
        }
        for active in self.active.values_mut() {
            engine.extend_claim(&mut active.claim);
        }
        problems
    }
}

/// Returns a note for each job with a concurrency limit and unfinished runs that a configuration removes.
pub fn removal_notes(engine: &Engine, jobs: &BTreeMap<JobName, Job>) -> Vec<String> {
    let removed = engine.jobs().filter(|(name, job)| job.concurrency.is_some() && !jobs.contains_key(*name));
    let busy = removed.filter(|(name, _)| engine.db().runs_of(name).any(|run| !run.state().is_final()));
    busy.map(|(name, _)| {
        format!(
            "job.{name}: its unfinished runs continue under their concurrency limit, which a renamed job shares \
             only while its commands are unchanged; to cancel them, run taskd task cancel --job {name}"
        )
    })
    .collect()
}

fn has_same_job(engine: &Engine, name: &JobName, job: &Job) -> bool {
    engine.job(name).is_ok_and(|known| known == job)
}
