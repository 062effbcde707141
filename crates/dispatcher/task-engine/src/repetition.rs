//! Compares the parameters of a repeated run of a job with those of its schedule.

use proto::TaskId;
use proto::task::TaskSpec;
use task_store::Database;

use crate::job_catalog::{Definition, JobCatalog};

/// Returns true if a run repeats a scheduled one, and has either its parameters or those that the schedule
/// now passes. A parameter that the job has gained since must have its default.
pub(crate) fn has_same_params(db: &Database, jobs: &JobCatalog, id: TaskId) -> bool {
    let Some(spec) = db.get(id).map(|run| &run.spec) else { return false };
    let (Some(original), Some(origin)) = (spec.rules().repeats, &spec.origin) else { return false };
    let Ok(Some((job, params))) = jobs.resolve(spec) else { return false };
    let of_schedule = db.schedule(&origin.schedule).map(|schedule| schedule.spec.task.payload.clone());
    let of_original = db.get(original).filter(|run| db.has_schedule_params(run)).and_then(|_| {
        let mut params = Definition::of(db, original)?.params;
        params.retain(|name, _| job.params.iter().any(|param| param.name == *name));
        serde_json::to_vec(&params).ok()
    });
    of_schedule.into_iter().chain(of_original).any(|payload| {
        matches!(jobs.resolve(&TaskSpec { payload, ..spec.clone() }), Ok(Some((_, other))) if other == params)
    })
}
