//! Descriptions of responses for the audit log.

use proto::api::describe::TASKS_MAX;
use proto::api::{ApiError, ApiErrorKind, ApiResponse, Submitted, failure};
use proto::audit::AuditAnswer;
use proto::task::TaskView;
use text::and;

/// The outcome of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Outcome {
    pub(crate) answer: AuditAnswer,
    /// Text of the error, if there is one.
    pub(crate) message: Option<String>,
    /// IDs and names of objects that only the response names in full.
    pub(crate) on: Vec<String>,
    /// Additional details of what was done.
    pub(crate) detail: Option<String>,
}

/// Describes the response to a request.
pub(crate) fn outcome(response: &ApiResponse) -> Outcome {
    match response {
        ApiResponse::Submit(result) => result.as_ref().map_or_else(failed, |tasks| submission(tasks)),
        ApiResponse::Cancel(result)
        | ApiResponse::CancelWaiting(result)
        | ApiResponse::CancelWithoutCleanup(result)
        | ApiResponse::Retry(result)
        | ApiResponse::RunNow(result)
        | ApiResponse::Wake(result)
        | ApiResponse::Acknowledge(result) => of(result, |task| (task_names(task), None)),
        ApiResponse::RetryWithDependents(result) | ApiResponse::RetryIgnoringDependencies(result) => {
            of(result, |tasks| {
                let dependents = tasks.len().saturating_sub(1);
                let on = tasks.iter().take(TASKS_MAX).map(ToString::to_string).collect();
                (on, (dependents > 0).then(|| format!("including dependents: {dependents}")))
            })
        }
        ApiResponse::ResumeRun(result) => of(result, |plan| (vec![plan.run.to_string()], None)),
        ApiResponse::Signal(result) => of(result, |receipt| (vec![receipt.run.to_string()], None)),
        ApiResponse::SendMessage(result) => of(result, |receipt| (vec![receipt.run.to_string()], None)),
        ApiResponse::Backfill(result) => {
            of(result, |plan| (Vec::new(), Some(format!("{} runs", plan.backfill.total))))
        }
        ApiResponse::Restricted(result) => result.as_deref().map_or_else(failed, outcome),
        ApiResponse::Handover(result) => of(result, |leader| (vec![leader.to_string()], None)),
        ApiResponse::ConfigApply(result) | ApiResponse::ConfigChange(result) => {
            let mut outcome =
                of(result, |applied| (Vec::new(), Some(format!("revision {}", applied.revision))));
            // The remaining lines list the errors in the file, and may quote arguments of commands.
            if let Some((first, _)) = outcome.message.as_deref().and_then(|message| message.split_once('\n'))
            {
                outcome.message = Some(first.trim_end_matches(':').to_owned());
            }
            outcome
        }
        ApiResponse::FinishUpgrade(result) => {
            of(result, |finished| (Vec::new(), Some(format!("level {}", finished.level))))
        }
        ApiResponse::AcceptRollback(result) => of(result, |accepted| {
            (Vec::new(), Some(accepted.evidence.as_deref().unwrap_or("no rollback was pending").to_owned()))
        }),
        ApiResponse::ReleaseNode(result) => {
            of(result, |released| (Vec::new(), Some(format!("attempts released: {}", released.attempts))))
        }
        ApiResponse::WorkerSync(result) => of(result, |synced| (vec![synced.worker.clone()], None)),
        ApiResponse::Bulk(result)
        | ApiResponse::BulkGroup(result)
        | ApiResponse::BulkSearch(result)
        | ApiResponse::BulkIgnoringDependencies(result) => of(result, |done| {
            let rejected = done.refused.len() as u64 + done.refused_more;
            let rejected = (rejected > 0).then(|| format!(", {rejected} rejected"));
            (Vec::new(), Some(format!("{} tasks{}", done.done, rejected.unwrap_or_default())))
        }),
        _ => failure(response).map_or_else(|| done((Vec::new(), None)), failed),
    }
}

/// The objects and the detail that a response adds to the description of its request.
type Additions = (Vec<String>, Option<String>);

fn of<T>(result: &Result<T, ApiError>, additions: impl FnOnce(&T) -> Additions) -> Outcome {
    result.as_ref().map(additions).map_or_else(failed, done)
}

fn done((on, detail): Additions) -> Outcome {
    Outcome { answer: AuditAnswer::Done, message: None, on, detail }
}

fn failed(error: &ApiError) -> Outcome {
    let outcome = match error.kind {
        _ if error.is_forbidden() => AuditAnswer::Refused,
        ApiErrorKind::Unknown => AuditAnswer::Unknown,
        ApiErrorKind::Invalid
        | ApiErrorKind::NotFound
        | ApiErrorKind::Ambiguous
        | ApiErrorKind::Conflict
        | ApiErrorKind::Full
        | ApiErrorKind::NoLeader
        | ApiErrorKind::Internal => AuditAnswer::Failed,
    };
    Outcome { answer: outcome, message: Some(error.message.clone()), on: Vec::new(), detail: None }
}

/// Describes the response to a submission, whose tasks are accepted or rejected individually.
fn submission(tasks: &[Submitted]) -> Outcome {
    let (mut on, mut existing, mut rejected, mut message) = (Vec::new(), 0, 0, None);
    for task in tasks {
        match task {
            Submitted::Accepted { .. } => {}
            Submitted::Existing { id, .. } => {
                existing += 1;
                on.push(id.to_string());
            }
            Submitted::Refused(error) => {
                rejected += 1;
                message.get_or_insert_with(|| error.message.clone());
            }
        }
    }
    on.truncate(TASKS_MAX);
    let counted = |count, what| match (count, tasks.len()) {
        (0, _) => None,
        (_, 1) => Some(what),
        _ => Some(format!("{count} {what}")),
    };
    let parts: Vec<_> =
        [counted(existing, "already existed".to_owned()), counted(rejected, "rejected".to_owned())]
            .into_iter()
            .flatten()
            .collect();
    let outcome =
        if rejected > 0 && rejected == tasks.len() { AuditAnswer::Failed } else { AuditAnswer::Done };
    Outcome { answer: outcome, message, on, detail: (!parts.is_empty()).then(|| and(&parts)) }
}

fn task_names(task: &TaskView) -> Vec<String> {
    [Some(task.id.to_string()), task.spec.name.clone()].into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use proto::TaskId;
    use proto::task::TaskState;

    use super::*;

    #[test]
    fn mistakes_in_a_configuration_are_counted_as_one_failure_without_its_text() {
        let message = "the configuration cannot be applied:\nline 3: schedule.a.command: write [\"x\", \"--password=y\"]";
        let refused = ApiResponse::ConfigChange(Err(ApiError::new(ApiErrorKind::Invalid, message)));
        let Outcome { answer, message, .. } = outcome(&refused);
        assert_eq!(answer, AuditAnswer::Failed);
        assert_eq!(message.as_deref(), Some("the configuration cannot be applied"));
    }

    #[test]
    fn a_submission_is_done_if_any_task_was_accepted() {
        let id = TaskId::from_u128(7);
        let accepted = Submitted::Accepted { id };
        let existing = Submitted::Existing { id, state: TaskState::Queued };
        let refused = Submitted::Refused(ApiError::new(ApiErrorKind::Full, "the queue is full"));
        let told = |tasks: &[&Submitted]| {
            let tasks = tasks.iter().map(|task| (*task).clone()).collect();
            let Outcome { answer, message, on, detail } = outcome(&ApiResponse::Submit(Ok(tasks)));
            (answer, message.unwrap_or_default(), on.len(), detail.unwrap_or_default())
        };
        let full = || "the queue is full".to_owned();
        assert_eq!(told(&[&accepted]), (AuditAnswer::Done, String::new(), 0, String::new()));
        assert_eq!(told(&[&existing]), (AuditAnswer::Done, String::new(), 1, "already existed".to_owned()));
        assert_eq!(told(&[&refused]), (AuditAnswer::Failed, full(), 0, "rejected".to_owned()));
        assert_eq!(
            told(&[&accepted, &refused, &existing]),
            (AuditAnswer::Done, full(), 1, "1 already existed and 1 rejected".to_owned())
        );
    }
}
