//! Descriptions of responses for the audit log.

use proto::api::describe::TASKS_MAX;
use proto::api::{ApiError, ApiErrorKind, ApiResponse, Submitted};
use proto::audit::AuditAnswer;
use proto::task::TaskView;
use proto::{NodeId, TaskId, with_result};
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
    with_result!(response, |result| of(result))
}

fn of<T: Audited>(result: &Result<T, ApiError>) -> Outcome {
    result.as_ref().map_or_else(T::failed, T::succeeded)
}

/// The objects and the detail that a response adds to the description of its request.
trait Audited {
    fn succeeded(&self) -> Outcome {
        done(Vec::new(), None)
    }

    fn failed(error: &ApiError) -> Outcome {
        failed(error)
    }
}

impl Audited for Vec<Submitted> {
    fn succeeded(&self) -> Outcome {
        submission(self)
    }
}

impl Audited for Submitted {
    fn succeeded(&self) -> Outcome {
        submission(std::slice::from_ref(self))
    }
}

impl Audited for TaskView {
    fn succeeded(&self) -> Outcome {
        done([Some(self.id.to_string()), self.spec.name.clone()].into_iter().flatten().collect(), None)
    }
}

/// A retried task, followed by its dependents.
impl Audited for Vec<TaskId> {
    fn succeeded(&self) -> Outcome {
        let dependents = self.len().saturating_sub(1);
        let on = self.iter().take(TASKS_MAX).map(ToString::to_string).collect();
        done(on, (dependents > 0).then(|| format!("including dependents: {dependents}")))
    }
}

impl Audited for proto::job::ResumePlan {
    fn succeeded(&self) -> Outcome {
        done(vec![self.run.to_string()], None)
    }
}

impl Audited for proto::gate::SignalReceipt {
    fn succeeded(&self) -> Outcome {
        done(vec![self.run.to_string()], None)
    }
}

impl Audited for proto::workflow::MessageReceipt {
    fn succeeded(&self) -> Outcome {
        done(vec![self.run.to_string()], None)
    }
}

impl Audited for proto::workflow::Recipient {
    fn succeeded(&self) -> Outcome {
        done(vec![self.run.to_string()], None)
    }
}

impl Audited for proto::backfill::BackfillPlan {
    fn succeeded(&self) -> Outcome {
        detailed(format!("{} runs", self.backfill.total))
    }
}

impl Audited for Box<ApiResponse> {
    fn succeeded(&self) -> Outcome {
        outcome(self)
    }
}

impl Audited for NodeId {
    fn succeeded(&self) -> Outcome {
        done(vec![self.to_string()], None)
    }
}

impl Audited for proto::vip::Applied {
    fn succeeded(&self) -> Outcome {
        detailed(format!("revision {}", self.revision))
    }

    fn failed(error: &ApiError) -> Outcome {
        let mut outcome = failed(error);
        // The remaining lines list the errors in the file, and may quote arguments of commands.
        if let Some((first, _)) = error.message.split_once('\n') {
            outcome.message = Some(first.trim_end_matches(':').to_owned());
        }
        outcome
    }
}

impl Audited for proto::level::UpgradeFinished {
    fn succeeded(&self) -> Outcome {
        detailed(format!("level {}", self.level))
    }
}

impl Audited for proto::rollback::RollbackAccepted {
    fn succeeded(&self) -> Outcome {
        detailed(self.evidence.as_deref().unwrap_or("no rollback was pending").to_owned())
    }
}

impl Audited for proto::operate::NodeReleased {
    fn succeeded(&self) -> Outcome {
        detailed(format!("attempts released: {}", self.attempts))
    }
}

impl Audited for proto::worker::SyncResponse {
    fn succeeded(&self) -> Outcome {
        done(vec![self.worker.clone()], None)
    }
}

impl Audited for proto::bulk::BulkDone {
    fn succeeded(&self) -> Outcome {
        let rejected = self.refused.len() as u64 + self.refused_more;
        let rejected = (rejected > 0).then(|| format!(", {rejected} rejected"));
        detailed(format!("{} tasks{}", self.done, rejected.unwrap_or_default()))
    }
}

// The request describes these changes completely.
impl Audited for () {}
impl Audited for String {}
impl Audited for proto::maintenance::MaintenanceStatus {}
impl Audited for proto::operate::OperateDone {}
impl Audited for proto::schedule::ScheduleDone {}

// Successful reads are not recorded.
impl Audited for Vec<Option<bool>> {}
impl Audited for Vec<TaskView> {}
impl Audited for Vec<proto::notify::TargetStatus> {}
impl Audited for Vec<proto::vip::ConfigEntry> {}
impl Audited for proto::Incarnation {}
impl Audited for proto::api::TaskPage {}
impl Audited for proto::api::Why {}
impl Audited for proto::archive::Trends {}
impl Audited for proto::audit::AuditPage {}
impl Audited for proto::change::Changes {}
impl Audited for proto::failures::FailureList {}
impl Audited for proto::job::JobList {}
impl Audited for proto::job::RunView {}
impl Audited for proto::operate::Operations {}
impl Audited for proto::output::OutputResponse {}
impl Audited for proto::output::StreamResponse {}
impl Audited for proto::runner::OutputChunk {}
impl Audited for proto::schedule::SchedulePage {}
impl Audited for proto::schedule::ScheduleView {}
impl Audited for proto::status::ClusterStatus {}
impl Audited for proto::token::TokenList {}
impl Audited for proto::value::MissingValues {}
impl Audited for proto::value::Part {}
impl Audited for proto::value::Upload {}
impl Audited for proto::vip::ConfigText {}
impl Audited for proto::vip::VipPage {}
impl Audited for proto::vip::VipWhy {}
impl Audited for proto::worker::WaitResponse {}
impl Audited for proto::worker::WorkerList {}
impl Audited for Box<proto::worker::WorkerStart> {}

fn done(on: Vec<String>, detail: Option<String>) -> Outcome {
    Outcome { answer: AuditAnswer::Done, message: None, on, detail }
}

fn detailed(detail: String) -> Outcome {
    done(Vec::new(), Some(detail))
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

#[cfg(test)]
mod tests {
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
