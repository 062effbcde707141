//! The roles and grants that meet each [`Need`].

use access::{Grants, Role};
use proto::api::Need;
use proto::job::JobName;

/// Returns the lowest role that meets a need without a grant.
pub(super) const fn required_role(need: Need) -> Role {
    match need {
        Need::Read | Need::ReadOwn | Need::ReadOwnSchedule | Need::ReadJobs => Role::Reader,
        Need::Submit | Need::OwnTask | Need::OwnTasks | Need::OwnSchedule | Need::Signal => Role::Submitter,
        Need::Work | Need::Operate => Role::Operator,
    }
}

/// A caller's role and grants at the time of one call.
#[derive(Debug)]
pub(super) struct Rights {
    pub(super) role: Role,
    pub(super) grants: Grants,
}

impl Rights {
    /// Returns true if the rights can meet `need`, depending on the arguments of the call.
    pub(super) fn can_meet(&self, need: Need) -> bool {
        let is_for_approvers = matches!(need, Need::ReadOwn | Need::ReadJobs | Need::Signal);
        self.role >= required_role(need)
            || is_for_approvers && !self.grants.approve.is_empty()
            || match need {
                Need::Read | Need::Operate => false,
                Need::Work => !self.grants.work.is_empty(),
                Need::ReadJobs => !self.grants.run.is_empty(),
                Need::ReadOwnSchedule | Need::OwnTasks | Need::OwnSchedule | Need::Signal => {
                    !self.grants.submit.is_empty()
                }
                Need::ReadOwn | Need::Submit | Need::OwnTask => {
                    !self.grants.submit.is_empty() || !self.grants.run.is_empty()
                }
            }
    }

    /// Returns true if the caller can start the job. The submitter role does not suffice, because a job can run as any user.
    pub(super) fn may_run(&self, job: &JobName) -> bool {
        self.role == Role::Operator || self.grants.may_run(job.as_str())
    }

    /// Returns true if the caller's access to tasks is limited to runs.
    pub(super) fn has_only_runs(&self) -> bool {
        self.role == Role::Denied && self.grants.submit.is_empty()
    }
}
