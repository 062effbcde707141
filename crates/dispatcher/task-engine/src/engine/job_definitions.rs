//! The definitions of jobs: those of the configuration, and the copy that each run keeps.

use std::collections::BTreeMap;

use proto::TaskId;
use proto::api::{ApiError, ApiErrorKind};
use proto::job::{self, Job, JobName};
use proto::task::TaskSpec;
use serde::{Deserialize, Serialize};
use task_store::{Database, Owner};

use super::Engine;
use crate::errors::invalid;

/// The values of parameters, by name.
type Params = BTreeMap<String, String>;

/// The job and the parameters of a run.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Definition {
    /// The definition at the time of the submission, unless the run was resumed with a later one.
    pub job: Job,
    /// The parameters, including defaults.
    pub params: Params,
}

impl Definition {
    /// Returns the name of a run's entry that contains its definition after this number of replacements. Each has its own name,
    /// so that the run's record switches to it atomically.
    pub fn entry_name(version: u32) -> String {
        if version == 0 { "definition".to_owned() } else { format!("definition/{version}") }
    }
}

impl Engine {
    /// Reads the jobs from the log.
    pub(super) fn recover_jobs(&mut self) {
        let jobs = self.db.entries::<Job>(Owner::Jobs).filter_map(|(name, job)| {
            let bytes = Database::entry_bytes(&job);
            Some((name.parse().ok()?, (job, bytes)))
        });
        self.jobs = jobs.collect();
    }

    /// Returns the current definition of a job, or an error if there is none.
    pub fn job(&self, name: &JobName) -> Result<&Job, ApiError> {
        // The message names no other job, because the caller may not be allowed to see these.
        let missing =
            || ApiError::new(ApiErrorKind::NotFound, format!("job {name} not found; see taskd job list"));
        self.jobs.get(name).map(|(job, _)| job).ok_or_else(missing)
    }

    /// Returns the job that a task runs, and its parameters with the defaults. Returns `None` if the task runs no job.
    ///
    /// # Errors
    /// The job does not exist, a parameter is invalid, or a step would wait for a lock of its own run.
    pub fn resolve_job(&self, spec: &TaskSpec) -> Result<Option<(&Job, Params)>, ApiError> {
        let Some(name) = &spec.rules().job else { return Ok(None) };
        let job = self.job(name)?;
        let given = job::params(&spec.payload).map_err(|error| invalid(format!("job {name}: {error}")))?;
        let params =
            jobs::params::resolve(job, &given).map_err(|error| invalid(format!("job {name}: {error}")))?;
        jobs::check_locks(job, &params, &spec.rules().limits).map_err(invalid)?;
        Ok(Some((job, params)))
    }

    /// Stores the current definition of a run's job with the run, unless it has one or runs no job.
    ///
    /// # Errors
    /// The job or the parameters have become invalid since the run's schedule was added.
    pub(super) fn copy_definition(&mut self, id: TaskId) -> Result<(), String> {
        let name = self.definition_entry(id);
        // The log can contain the definition without the record that was written with it.
        let stored = self.definition(id).filter(|it| !it.job.locks.is_empty());
        if let Some(Definition { job, params }) = stored {
            self.db
                .change(id, |task| task.run.get_or_insert_default().locks = jobs::run_locks(&job, &params));
        }
        let task = self.db.get(id).filter(|_| !self.db.has_entry(Owner::Task(id), &name));
        let resolved = task.map(|task| self.resolve_job(&task.spec)).transpose();
        let resolved = resolved.map_err(|error| error.message)?;
        if let Some((job, params)) = resolved.flatten() {
            let locks = jobs::run_locks(job, &params);
            let definition = Definition { job: job.clone(), params };
            if !locks.is_empty() {
                self.db.change(id, |task| task.run.get_or_insert_default().locks = locks);
            }
            self.db.put_entry(Owner::Task(id), &name, &definition);
            self.db.charge(id);
        }
        Ok(())
    }

    /// Returns the current jobs, in the order of their names.
    pub fn jobs(&self) -> impl Iterator<Item = (&JobName, &Job)> {
        self.jobs.iter().map(|(name, (job, _))| (name, job))
    }

    /// Returns the definition that is stored with a run.
    pub fn definition(&self, run: TaskId) -> Option<Definition> {
        self.db.entry(Owner::Task(run), &self.definition_entry(run))
    }

    fn definition_entry(&self, run: TaskId) -> String {
        Definition::entry_name(
            self.db.get(run).and_then(|task| task.run.as_ref()).map_or(0, |it| it.definition),
        )
    }
}
