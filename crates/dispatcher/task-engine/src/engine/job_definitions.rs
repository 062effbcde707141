//! Copies the definition of a job into each of its runs.

use proto::TaskId;
use task_store::Owner;

use super::Engine;
use crate::job_catalog::{Definition, JobCatalog};

impl Engine {
    /// Returns the jobs of the configuration.
    #[inline]
    pub const fn jobs(&self) -> &JobCatalog {
        &self.jobs
    }

    /// Stores the current definition of a run's job with the run, unless it has one or runs no job.
    ///
    /// # Errors
    /// The job or the parameters have become invalid since the run's schedule was added.
    pub(super) fn copy_definition(&mut self, id: TaskId) -> Result<(), String> {
        let name = Definition::current_entry(&self.db, id);
        // The log can contain the definition without the record that was written with it.
        let stored = Definition::without_steps(&self.db, id).filter(|it| !it.job.locks.is_empty());
        if let Some(Definition { job, params }) = stored {
            self.db
                .change(id, |task| task.run.get_or_insert_default().locks = jobs::run_locks(&job, &params));
        }
        let task = self.db.get(id).filter(|_| !self.db.has_entry(Owner::Task(id), &name));
        let nominal = task.and_then(|task| crate::nominal_time(&self.db, task));
        let resolved = task.map(|task| self.jobs.resolve_at(&task.spec, nominal.as_ref())).transpose();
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
}
