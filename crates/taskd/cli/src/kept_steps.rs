//! Warns before a run resumes without repeating the steps that precede a rollback. A user at a terminal gets
//! time to interrupt the command. There is no prompt, because it would block a script on that terminal.

use std::time::Duration;

use client::{CallError, Client, JobCalls as _};
use proto::api::ApiErrorKind;
use proto::hint::names_kept_steps;
use proto::job::{Resume, ResumePlan};

use crate::bulk::can_prompt;
use crate::failure::Failure;
use crate::output;

/// The time in which a user can read the warning and interrupt the command.
const PAUSE: Duration = Duration::from_secs(15);

/// Warns about a retry without options, also if it keeps an old definition or the run has been repaired.
/// The warning comes from the task's explanation, because only operators can request a plan.
pub(super) async fn announce_retry(client: &Client, id: &str, is_confirmed: bool) -> Result<(), Failure> {
    let hint = match client.why(id).await {
        Ok(why) => {
            if let Some(warning) = crate::outdated::warning(&why) {
                output::eprint_line(&warning);
            } else if let Some(id) = why.repaired_by {
                output::eprint_line(&format!("warning: run {id} has already repeated this run successfully"));
            }
            why.remedy.filter(|hint| names_kept_steps(hint))
        }
        // The retry has a more specific error, or needs no permission to read the task.
        Err(CallError::Api(error)) if error.kind != ApiErrorKind::NoLeader => None,
        Err(error) => return Err(error.into()),
    };
    let Some(hint) = hint else { return Ok(()) };
    output::eprint_line(&format!("warning: {}", output::clean(&hint)));
    if !is_confirmed && can_prompt() {
        pause().await;
    }
    Ok(())
}

/// Resumes a run with options, after a warning if one is needed.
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
        pause().await;
    }
    Ok(client.resume_run(id, options).await?)
}

async fn pause() {
    output::eprint_line(&format!("continuing in {} s; press Ctrl-C to change nothing", PAUSE.as_secs()));
    tokio::time::sleep(PAUSE).await;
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
