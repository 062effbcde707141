//! Warns before a run resumes without repeating the steps that precede a rollback. Only a user at a terminal
//! has to confirm, so that scripts keep working.

use client::{CallError, Client, JobCalls as _};
use proto::api::ApiErrorKind;
use proto::hint::names_kept_steps;
use proto::job::{Resume, ResumePlan};

use crate::bulk::{can_prompt, confirm};
use crate::failure::Failure;
use crate::output;

const ACTION: &str = "continue without repeating these steps";

/// Confirms a retry without options. It uses the task's hint, because only operators can request a plan.
pub(super) async fn confirm_retry(client: &Client, id: &str, is_confirmed: bool) -> Result<(), Failure> {
    let hint = match client.why(id).await {
        Ok(why) => why.remedy.filter(|hint| names_kept_steps(hint)),
        // The retry has a more specific error, or needs no permission to read the task.
        Err(CallError::Api(error)) if error.kind != ApiErrorKind::NoLeader => None,
        Err(error) => return Err(error.into()),
    };
    let Some(hint) = hint else { return Ok(()) };
    output::eprint_line(&format!("warning: {}", output::clean(&hint)));
    if is_confirmed || !can_prompt() { Ok(()) } else { confirm(ACTION) }
}

/// Resumes a run with options, after a confirmation if one is needed.
pub(super) async fn resume(
    client: &Client,
    id: &str,
    options: Resume,
    is_confirmed: bool,
) -> Result<ResumePlan, Failure> {
    if is_confirmed || options.dry_run || !can_prompt() {
        return Ok(client.resume_run(id, options).await.inspect(warn)?);
    }
    let preview = client.resume_run(id, Resume { dry_run: true, ..options.clone() }).await.inspect(warn)?;
    if !preview.kept_before_rollback.is_empty() {
        confirm(ACTION)?;
    }
    Ok(client.resume_run(id, options).await?)
}

fn warn(plan: &ResumePlan) {
    let steps = &plan.kept_before_rollback;
    if !steps.is_empty() {
        output::eprint_line(&output::clean(&format!(
            "warning: a rollback can restore outdated data, because the run does not repeat {} without --from {}",
            steps.join(", "),
            steps.join(" --from ")
        )));
    }
}
