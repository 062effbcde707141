//! Finds the run that an argument names.

use client::{CallError, Client, JobCalls as _};
use proto::api::ApiErrorKind::{Ambiguous, Invalid, NotFound};
use proto::job::RunView;

use crate::args::RunName;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::run;

/// Reads a run. The ID of a run takes precedence over a job with the same name.
pub(super) async fn read(client: &Client, name: &RunName) -> Result<RunView, Failure> {
    let (job, list) = match name {
        RunName::Id(id) => return Ok(run::read(client, id, None).await?),
        RunName::Latest(job) => (job, client.jobs(Some(job.clone())).await?),
        RunName::Either(id, job) => match run::read(client, id, None).await {
            Err(CallError::Api(error)) if matches!(error.kind, NotFound | Ambiguous | Invalid) => {
                (job, client.jobs(Some(job.clone())).await.or(Err(error))?)
            }
            read => return Ok(read?),
        },
    };
    let Some(latest) = list.jobs.first().and_then(|job| job.recent.first()) else {
        let failure = Failure::new(Exit::NotFound, format!("no run of job {job} was found"));
        return Err(failure.with_hint(&format!("start one with taskd job run {job}")));
    };
    Ok(run::read(client, &latest.id.to_string(), None).await?)
}
