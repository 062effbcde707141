//! The definitions of jobs: those of the configuration, and the copy that each run keeps.

use std::collections::BTreeMap;

use proto::TaskId;
use proto::api::{ApiError, ApiErrorKind};
use proto::job::{self, Job, JobName};
use proto::task::TaskSpec;
use serde::{Deserialize, Serialize};
use task_store::{Database, Owner, record_bytes};

use super::concurrency_key;
use crate::core::Core;
use crate::core::requests::check_record_size;
use crate::core::schedules::invalid;

/// The name of a run's entry that contains its [`Definition`].
pub(super) const DEFINITION: &str = "definition";

/// The values of parameters, by name.
type Params = BTreeMap<String, String>;

/// The job and the parameters that a run began with.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Definition {
    pub(super) job: Job,
    pub(super) params: Params,
}

impl Core {
    /// Reads the jobs and the known nodes from the log.
    pub(in crate::core) fn recover_jobs(&mut self) {
        let jobs = self.db.entries::<Job>(Owner::Jobs).filter_map(|(name, job)| {
            let bytes = Database::entry_bytes(&job);
            Some((name.parse().ok()?, (job, bytes)))
        });
        self.runs.jobs = jobs.collect();
        self.runs.roster.recover(&self.db);
    }

    /// Returns the current jobs.
    pub(in crate::core) fn present_jobs(&self) -> BTreeMap<JobName, Job> {
        self.runs.jobs.iter().map(|(name, (job, _))| (name.clone(), job.clone())).collect()
    }

    /// Returns the reasons why the new and changed jobs of a configuration cannot run in this cluster, and the bytes that they need.
    pub(in crate::core) fn examine_jobs(&self, jobs: &BTreeMap<JobName, Job>) -> (Vec<String>, u64) {
        let (mut problems, mut bytes) = (Vec::new(), 0);
        for (name, job) in jobs.iter().filter(|(name, job)| !self.has_same_job(name, job)) {
            bytes += Database::entry_bytes(job);
            for step in &job.steps {
                let fits = check_record_size(&step.task, job::PAYLOAD_BYTES_MAX);
                if let Err(error) = fits
                    .and_then(|()| self.check_kind_of(&step.task))
                    .and_then(|()| self.check_hook(&step.task))
                    .and_then(|()| self.check_tolerance(&step.task))
                {
                    problems.push(format!("job.{name}.step.{}: {}", step.name, error.message));
                }
            }
        }
        (problems, bytes)
    }

    fn has_same_job(&self, name: &JobName, job: &Job) -> bool {
        self.runs.jobs.get(name).is_some_and(|(known, _)| known == job)
    }

    /// Replaces the jobs. Returns those for which there is no room, one line each. Existing runs keep their definitions.
    pub(in crate::core) fn configure_jobs(
        &mut self,
        jobs: BTreeMap<JobName, Job>,
        room: &mut u64,
    ) -> Vec<String> {
        let removed: Vec<_> = self.runs.jobs.extract_if(.., |name, _| !jobs.contains_key(name)).collect();
        for (name, _) in removed {
            self.db.remove_entry(Owner::Jobs, name.as_str());
            self.runs.release(&concurrency_key(&name));
        }
        let mut problems = Vec::new();
        for (name, job) in jobs {
            if self.has_same_job(&name, &job) {
                continue;
            }
            let bytes = Database::entry_bytes(&job);
            if !self.admit_definition(room, bytes) {
                problems.push(format!("job {name}: the task log budget is exhausted"));
                continue;
            }
            self.db.put_entry(Owner::Jobs, name.as_str(), &job);
            self.runs.release(&concurrency_key(&name));
            self.runs.jobs.insert(name, (job, bytes));
        }
        problems
    }

    pub(super) fn job(&self, name: &JobName) -> Result<&Job, ApiError> {
        // The message names no other job, because the caller may not be allowed to see these.
        let missing =
            || ApiError::new(ApiErrorKind::NotFound, format!("job {name} not found; see taskd job list"));
        self.runs.jobs.get(name).map(|(job, _)| job).ok_or_else(missing)
    }

    /// Returns the job that a task runs, and its parameters with the defaults. Returns `None` if the task runs no job.
    ///
    /// # Errors
    /// The job does not exist, a parameter is invalid, or a step would wait for a lock of its own run.
    pub(in crate::core) fn resolve_job(&self, spec: &TaskSpec) -> Result<Option<(&Job, Params)>, ApiError> {
        let Some(name) = &spec.rules().job else { return Ok(None) };
        let job = self.job(name)?;
        let params = job::params(&spec.payload).and_then(|given| jobs::params::resolve(job, &given));
        let params = params.map_err(|message| invalid(format!("job {name}: {message}")))?;
        jobs::check_locks(job, &spec.rules().limits).map_err(invalid)?;
        Ok(Some((job, params)))
    }

    /// Stores the current definition of a run's job with the run, unless it has one or runs no job.
    ///
    /// # Errors
    /// The job or the parameters have become invalid since the run's schedule was added.
    pub(in crate::core) fn copy_definition(&mut self, id: TaskId) -> Result<(), String> {
        let task = self.db.get(id).filter(|_| !self.db.has_entry(Owner::Task(id), DEFINITION));
        let resolved = task.map(|task| self.resolve_job(&task.spec)).transpose();
        let resolved =
            resolved.map_err(|error| text::excerpt(&error.message, super::steps::NOTE_BYTES_MAX))?;
        if let Some((job, params)) = resolved.flatten() {
            let definition = Definition { job: job.clone(), params };
            self.db.put_entry(Owner::Task(id), DEFINITION, &definition);
            self.db.charge(id);
        }
        Ok(())
    }

    /// Returns the room that is left in the log after a new task with `payload_bytes` in its record. Returns `None` if it does not fit.
    pub(in crate::core) fn room_after(
        &self,
        room: u64,
        spec: &TaskSpec,
        payload_bytes: usize,
    ) -> Option<u64> {
        let job = spec.rules().job.as_ref().and_then(|name| self.runs.jobs.get(name));
        let definition_bytes = job.map_or(0, |(_, bytes)| bytes + payload_bytes as u64);
        self.admit_bytes(room, spec, record_bytes(spec) + payload_bytes as u64 + definition_bytes)
    }
}
