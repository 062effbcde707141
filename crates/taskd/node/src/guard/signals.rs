//! The permission to send signals and messages, and the view that an `approve` grant gives.

use access::Role;
use proto::api::ApiError;
use proto::gate::accepts_approval;
use proto::job::RunView;
use proto::task::TaskSpec;

use super::grants::job_of;
use super::redact::Viewer;

impl Viewer<'_> {
    /// Returns true if the caller's `approve` grant covers the job of this run or step.
    pub(super) fn approves(self, spec: &TaskSpec) -> bool {
        job_of(spec).is_some_and(|job| self.rights.grants.may_approve(job.as_str()))
    }

    /// Returns true if the caller may send signals to this run or step. A signal starts further steps of a workflow, so its owner
    /// must still be able to submit it.
    fn may_signal(self, spec: &TaskSpec) -> bool {
        let step = spec.rules().step.as_ref().filter(|_| !spec.rules().workflow);
        let kind = step.and_then(|of| of.workflow.as_deref()).unwrap_or(&spec.kind);
        let may_submit = self.rights.role >= Role::Submitter || self.rights.grants.submit.matches(kind);
        self.rights.role == Role::Operator
            || self.approves(spec)
            || job_of(spec).is_none() && self.owns(spec) && may_submit
    }
}

/// Checks that the caller `who` may send signals to a run or step.
pub(super) fn check(caller: Viewer<'_>, who: &str, spec: &TaskSpec) -> Result<(), ApiError> {
    let reason = match job_of(spec) {
        _ if caller.may_signal(spec) => return Ok(()),
        Some(job) => format!(
            "cannot approve runs of job {job}; ask an operator to do so, or to grant approve = [\"{job}\"] in the \
             access rules"
        ),
        None => "can signal only workflows that it owns and may submit".to_owned(),
    };
    Err(ApiError::forbidden(format!("permission denied: {who} {reason}")))
}

/// Marks the open gates that the caller may approve. `by` is the name under which its signals are stored.
pub(super) fn mark(run: &mut RunView, caller: Viewer<'_>, by: Option<&str>) {
    let (is_permitted, owner) = (caller.may_signal(&run.task.spec), run.task.spec.owner.as_deref());
    for task in run.steps.iter_mut().flat_map(|step| &mut step.tasks) {
        task.may_signal = is_permitted
            && !task.state.is_final()
            && task.gate.as_ref().is_some_and(|it| it.signal.is_some() && accepts_approval(it, owner, by));
    }
}
