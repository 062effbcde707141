//! The decision for each response type about what callers other than operators may see.

use proto::api::{ApiError, ApiErrorKind, ApiResponse, TaskPage};
use proto::archive::Trends;
use proto::failures::FailureList;
use proto::job::{JobList, RunView};
use proto::output::StreamResponse;
use proto::schedule::{ScheduleDone, SchedulePage, ScheduleView};
use proto::task::TaskView;
use proto::with_result;

use super::{Viewer, definition, failures, run, schedule, view};

/// The errors for callers that see only their own tasks and schedules.
const NO_TASK: &str =
    "task not found: it does not exist, has been purged or belongs to another owner; use the full ID";
const NO_SCHEDULE: &str = "schedule not found: it does not exist or belongs to another owner";

/// Removes the content of all tasks and schedules that the caller does not own, and the content of jobs.
pub(in crate::guard) fn redact(response: &mut ApiResponse, caller: Viewer<'_>) {
    with_result!(response, |result| redact_result(result, caller));
}

/// Omits the tasks, schedules and jobs that a caller without a role may not see, or reports them as missing.
pub(in crate::guard) fn hide(response: &mut ApiResponse, caller: Viewer<'_>) {
    with_result!(response, |result| Redact::hide(result, caller));
}

/// Like [`hide`], for one task.
pub(in crate::guard) fn hide_task(found: &mut Result<TaskView, ApiError>, caller: Viewer<'_>) {
    conceal(found, |task| !caller.sees(task), NO_TASK);
}

/// Makes a hidden object indistinguishable from a missing one. The leader's messages can name other tasks.
fn conceal<T>(found: &mut Result<T, ApiError>, is_hidden: impl FnOnce(&T) -> bool, message: &str) {
    let is_missing =
        |error: &ApiError| matches!(error.kind, ApiErrorKind::NotFound | ApiErrorKind::Ambiguous);
    if found.as_ref().map_or_else(is_missing, is_hidden) {
        *found = Err(ApiError::new(ApiErrorKind::NotFound, message));
    }
}

fn redact_result<T: Redact>(result: &mut Result<T, ApiError>, caller: Viewer<'_>) {
    match result {
        Ok(_) if T::IS_FOR_OPERATORS => {
            *result = Err(ApiError::forbidden("permission denied: only an operator can read this response"));
        }
        Ok(response) => response.redact(caller),
        Err(_) => {}
    }
}

/// The response type of an RPC.
#[diagnostic::on_unimplemented(
    message = "the response type `{Self}` has no decision about redaction",
    note = "implement `Redact`, or list the type as public, checked or only for operators"
)]
trait Redact: Sized {
    /// Whether the response is withheld, even if its RPC admits other callers by mistake.
    const IS_FOR_OPERATORS: bool = false;

    /// Implements [`redact`].
    fn redact(&mut self, caller: Viewer<'_>);

    /// Implements [`hide`], for the types that a caller without a role can read before any ownership check.
    fn hide(_: &mut Result<Self, ApiError>, _: Viewer<'_>) {}
}

impl Redact for TaskView {
    fn redact(&mut self, caller: Viewer<'_>) {
        view(self, caller);
    }

    fn hide(result: &mut Result<Self, ApiError>, caller: Viewer<'_>) {
        hide_task(result, caller);
    }
}

impl Redact for Vec<TaskView> {
    fn redact(&mut self, caller: Viewer<'_>) {
        self.iter_mut().for_each(|task| view(task, caller));
    }

    fn hide(result: &mut Result<Self, ApiError>, caller: Viewer<'_>) {
        conceal(result, |tasks| !tasks.iter().all(|task| caller.sees(task)), NO_TASK);
    }
}

impl Redact for StreamResponse {
    // The leader has checked each reader against the rights that `Guard::admit` has attached.
    fn redact(&mut self, _: Viewer<'_>) {}

    fn hide(result: &mut Result<Self, ApiError>, _: Viewer<'_>) {
        let pages = result.iter_mut().flat_map(|response| &mut response.pages);
        let errors = pages.filter_map(|page| page.error.as_mut());
        for error in errors.filter(|error| error.kind == ApiErrorKind::NotFound) {
            *error = ApiError::new(ApiErrorKind::NotFound, NO_TASK);
        }
    }
}

impl Redact for TaskPage {
    fn redact(&mut self, caller: Viewer<'_>) {
        self.tasks.redact(caller);
    }

    fn hide(result: &mut Result<Self, ApiError>, caller: Viewer<'_>) {
        let Ok(page) = result else { return };
        page.tasks.retain(|task| caller.sees(task));
        page.total = None;
    }
}

impl Redact for ScheduleView {
    fn redact(&mut self, caller: Viewer<'_>) {
        schedule(self, caller);
    }

    fn hide(result: &mut Result<Self, ApiError>, caller: Viewer<'_>) {
        conceal(result, |found| !caller.owns(&found.spec.task), NO_SCHEDULE);
    }
}

impl Redact for SchedulePage {
    fn redact(&mut self, caller: Viewer<'_>) {
        self.schedules.iter_mut().for_each(|found| schedule(found, caller));
    }
}

impl Redact for ScheduleDone {
    fn redact(&mut self, caller: Viewer<'_>) {
        schedule(&mut self.schedule, caller);
    }
}

impl Redact for JobList {
    fn redact(&mut self, caller: Viewer<'_>) {
        self.jobs.iter_mut().for_each(|job| definition(job, caller));
    }

    fn hide(result: &mut Result<Self, ApiError>, caller: Viewer<'_>) {
        let Ok(list) = result else { return };
        list.jobs.retain(|job| caller.rights.sees_job(job.name.as_str()));
        for job in &mut list.jobs {
            job.schedules.clear();
            job.recent.retain(|run| caller.reads_summary(&job.name, run));
            job.awaiting_approval.retain(|run| caller.reads_summary(&job.name, run));
        }
    }
}

impl Redact for RunView {
    fn redact(&mut self, caller: Viewer<'_>) {
        run(self, caller);
    }
}

impl Redact for FailureList {
    fn redact(&mut self, caller: Viewer<'_>) {
        self.groups.iter_mut().for_each(|group| failures(group, caller));
    }
}

impl Redact for Trends {
    fn redact(&mut self, _: Viewer<'_>) {}

    fn hide(result: &mut Result<Self, ApiError>, caller: Viewer<'_>) {
        let Ok(trends) = result else { return };
        trends.series.retain(|series| caller.rights.sees_job(&series.name));
    }
}

/// Implements [`Redact`] for responses that a caller receives either whole or not at all.
macro_rules! whole {
    (is_for_operators = $is_for_operators:literal; $($type:ty,)*) => {$(
        impl Redact for $type {
            const IS_FOR_OPERATORS: bool = $is_for_operators;

            fn redact(&mut self, _: Viewer<'_>) {}
        }
    )*};
}

// Public: these have no content of tasks.
whole! {
    is_for_operators = false;
    (),
    Vec<proto::TaskId>,
    Vec<proto::vip::ConfigEntry>,
    proto::Incarnation,
    proto::NodeId,
    proto::change::Changes,
    proto::maintenance::MaintenanceStatus,
    proto::operate::Operations,
    proto::status::ClusterStatus,
    proto::vip::VipPage,
    proto::vip::VipWhy,
    proto::worker::WorkerList,
}

// Checked: `Guard::admit` limits the request to the caller's objects. A new RPC that returns one of these
// types needs the same check.
whole! {
    is_for_operators = false;
    Box<proto::worker::WorkerStart>,
    Vec<Option<bool>>,
    proto::backfill::BackfillPlan,
    proto::bulk::BulkDone,
    proto::gate::SignalReceipt,
    proto::output::OutputResponse,
    proto::runner::OutputChunk,
    proto::value::Part,
    proto::value::Upload,
    proto::worker::SyncResponse,
    proto::worker::WaitResponse,
    proto::workflow::MessageReceipt,
    proto::workflow::Recipient,
    proto::api::Submitted,
    // `Guard::respond` redacts these, because it has to query the tasks first.
    Vec<proto::api::Submitted>,
    proto::api::Why,
}

whole! {
    is_for_operators = true;
    Box<ApiResponse>,
    String,
    Vec<proto::notify::TargetStatus>,
    proto::audit::AuditPage,
    proto::job::ResumePlan,
    proto::level::UpgradeFinished,
    proto::operate::NodeReleased,
    proto::operate::OperateDone,
    proto::value::MissingValues,
    proto::rollback::RollbackAccepted,
    proto::token::TokenList,
    proto::vip::Applied,
    proto::vip::ConfigText,
}

#[cfg(test)]
mod tests {
    use access::{Grants, Role};
    use proto::api::{Method, Need, failure};

    use super::*;
    use crate::guard::rights::Rights;

    fn is_for_operators<T: Redact>(_: &Result<T, ApiError>) -> bool {
        T::IS_FOR_OPERATORS
    }

    #[test]
    fn responses_for_operators_belong_to_rpcs_for_operators() {
        for method in Method::ALL {
            let response = method.rejection(ApiError::forbidden(""));
            if with_result!(&response, |result| is_for_operators(result)) {
                assert_eq!(method.declaration().need, Need::Operate, "{method:?}");
            }
        }
    }

    #[test]
    fn responses_for_operators_are_withheld_from_other_callers() {
        let rights = Rights { role: Role::Submitter, grants: Grants::default() };
        let mut response = ApiResponse::NotifyTest(Ok("s3cret".to_owned()));
        redact(&mut response, Viewer { owner: None, rights: &rights });
        assert!(failure(&response).is_some_and(ApiError::is_forbidden), "{response:?}");
    }
}
