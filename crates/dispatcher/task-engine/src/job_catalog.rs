//! The definitions of jobs: those of the configuration, and the copy that each run keeps.

use std::collections::BTreeMap;

use proto::TaskId;
use proto::api::{ApiError, ApiErrorKind};
use proto::job::{self, Job, JobName};
use proto::schedule::NominalTime;
use proto::task::TaskSpec;
use serde::{Deserialize, Serialize};
use task_store::{Database, Owner};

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
    /// Returns the name of a run's entry that contains its definition after this number of replacements. Each
    /// has its own name, so that the run's record switches to it atomically.
    pub fn entry_name(version: u32) -> String {
        if version == 0 { "definition".to_owned() } else { format!("definition/{version}") }
    }

    /// Returns the definition that is stored with a run.
    pub fn of(db: &Database, run: TaskId) -> Option<Self> {
        db.entry(Owner::Task(run), &Self::current_entry(db, run))
    }

    /// Like [`of`](Self::of), but much faster for a large job: of the job, only `warn_after_ms`,
    /// `concurrency` and `locks` are set.
    pub fn without_steps(db: &Database, run: TaskId) -> Option<Self> {
        #[derive(Default, Deserialize)]
        #[serde(default)]
        struct Options {
            warn_after_ms: Option<u64>,
            concurrency: Option<u32>,
            locks: Vec<String>,
        }
        #[derive(Deserialize)]
        struct Partial {
            job: Options,
            params: Params,
        }
        let Partial { job: Options { warn_after_ms, concurrency, locks }, params } =
            db.entry(Owner::Task(run), &Self::current_entry(db, run))?;
        Some(Self { job: Job { warn_after_ms, concurrency, locks, ..Job::default() }, params })
    }

    /// Returns the name of the entry for a run's current definition.
    pub(crate) fn current_entry(db: &Database, run: TaskId) -> String {
        Self::entry_name(db.get(run).and_then(|task| task.run.as_ref()).map_or(0, |it| it.definition))
    }
}

/// The jobs of the configuration, decoded from their entries in the log.
#[derive(Debug, Default)]
pub struct JobCatalog {
    jobs: BTreeMap<JobName, Stored>,
}

#[derive(Debug)]
struct Stored {
    job: Job,
    /// The size of the job's entry in the log.
    bytes: u64,
}

impl JobCatalog {
    /// Reads the jobs from the log.
    pub(crate) fn recover(db: &Database) -> Self {
        let mut catalog = Self::default();
        for (name, job) in db.entries::<Job>(Owner::Jobs) {
            if let Ok(name) = name.parse() {
                catalog.insert(name, job);
            }
        }
        catalog
    }

    pub(crate) fn insert(&mut self, name: JobName, job: Job) {
        let bytes = Database::entry_bytes(&job);
        self.jobs.insert(name, Stored { job, bytes });
    }

    pub(crate) fn remove(&mut self, name: &JobName) {
        self.jobs.remove(name);
    }

    /// Returns the jobs, in the order of their names.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&JobName, &Job)> {
        self.jobs.iter().map(|(name, stored)| (name, &stored.job))
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &JobName> {
        self.jobs.keys()
    }

    /// Returns true if the job exists.
    pub fn contains(&self, name: &JobName) -> bool {
        self.jobs.contains_key(name)
    }

    pub(crate) fn get(&self, name: &JobName) -> Option<&Job> {
        self.jobs.get(name).map(|stored| &stored.job)
    }

    /// Returns the size of a job's definition in the log, in bytes.
    pub(crate) fn definition_bytes(&self, name: &JobName) -> Option<u64> {
        self.jobs.get(name).map(|stored| stored.bytes)
    }

    /// Returns the current definition of a job, or an error if there is none.
    pub fn find(&self, name: &JobName) -> Result<&Job, ApiError> {
        // The message names no other job, because the caller may not be allowed to see these.
        let missing =
            || ApiError::new(ApiErrorKind::NotFound, format!("job {name} not found; see taskd job list"));
        self.get(name).ok_or_else(missing)
    }

    /// Returns the job that a task runs, and its parameters with the defaults. Returns `None` if the task
    /// runs no job.
    ///
    /// # Errors
    /// The job does not exist, a parameter is invalid, or a step would wait for a lock of its own run.
    pub fn resolve(&self, spec: &TaskSpec) -> Result<Option<(&Job, Params)>, ApiError> {
        self.resolve_at(spec, spec.nominal.as_deref())
    }

    /// Like [`resolve`](Self::resolve), for a run with this nominal time.
    pub(crate) fn resolve_at(
        &self,
        spec: &TaskSpec,
        nominal: Option<&NominalTime>,
    ) -> Result<Option<(&Job, Params)>, ApiError> {
        let Some(name) = &spec.rules().job else { return Ok(None) };
        let job = self.find(name)?;
        let given = job::params(&spec.payload).map_err(|error| invalid(format!("job {name}: {error}")))?;
        let params = jobs::params::resolve(job, &given, nominal)
            .map_err(|error| invalid(format!("job {name}: {error}")))?;
        jobs::check_locks(job, &params, &spec.rules().limits).map_err(invalid)?;
        Ok(Some((job, params)))
    }
}
