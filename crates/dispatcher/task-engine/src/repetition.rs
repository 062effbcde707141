//! Compares the parameters of a repeated run of a job with those of its schedule or its original.

use proto::TaskId;
use proto::task::TaskSpec;
use task_store::Database;

use crate::job_catalog::{Definition, JobCatalog};

/// Returns true if a run repeats another one, and has either its parameters or those that their schedule
/// now passes. A parameter that the job has gained since must have its default.
pub(crate) fn has_same_params(db: &Database, jobs: &JobCatalog, id: TaskId) -> bool {
    let Some(spec) = db.get(id).map(|run| &run.spec) else { return false };
    let Some(original) = spec.rules().repeats else { return false };
    let Ok(Some((job, params))) = jobs.resolve(spec) else { return false };
    let schedule = spec.origin.as_ref().and_then(|origin| db.schedule(&origin.schedule));
    let of_schedule = schedule.map(|schedule| schedule.spec.task.payload.clone());
    let comparable = db.get(original).filter(|run| spec.origin.is_none() || db.has_schedule_params(run));
    let of_original = comparable.and_then(|_| {
        let mut params = Definition::without_steps(db, original)?.params;
        params.retain(|name, _| job.params.iter().any(|param| param.name == *name));
        serde_json::to_vec(&params).ok()
    });
    of_schedule.into_iter().chain(of_original).any(|payload| {
        matches!(jobs.resolve(&TaskSpec { payload, ..spec.clone() }), Ok(Some((_, other))) if other == params)
    })
}
