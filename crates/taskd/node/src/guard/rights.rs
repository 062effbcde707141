//! The roles and grants that meet each [`Need`].

use access::{Grants, Role};
use proto::api::Need;
use proto::job::JobName;

/// Returns the lowest role that meets a need without a grant.
pub(super) const fn required_role(need: Need) -> Role {
    match need {
        Need::Read | Need::ReadOwn | Need::ReadOwnSchedule | Need::ReadJobs | Need::Download => Role::Reader,
        Need::Submit | Need::OwnTask | Need::OwnTasks | Need::OwnSchedule | Need::Signal | Need::Upload => {
            Role::Submitter
        }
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
                Need::Upload => !self.grants.submit.is_empty() || !self.grants.work.is_empty(),
                Need::Download => self.can_meet(Need::ReadOwn) || self.can_meet(Need::Work),
                Need::ReadJobs => !self.grants.run.is_empty() || !self.grants.view.is_empty(),
                Need::ReadOwn => self.can_meet(Need::Submit) || self.can_meet(Need::ReadJobs),
                Need::ReadOwnSchedule | Need::OwnTasks | Need::OwnSchedule | Need::Signal => {
                    !self.grants.submit.is_empty()
                }
                Need::Submit | Need::OwnTask => !self.grants.submit.is_empty() || !self.grants.run.is_empty(),
            }
    }

    /// Returns true if the caller can start the job. The submitter role does not suffice, because a job can run as any user.
    pub(super) fn may_run(&self, job: &JobName) -> bool {
        self.role == Role::Operator || self.grants.may_run(job.as_str())
    }

    /// Returns true if a grant lets the caller see the job with this name.
    pub(super) fn sees_job(&self, job: &str) -> bool {
        self.grants.may_run(job) || self.grants.may_view(job) || self.grants.may_approve(job)
    }

    /// Returns true if the caller can submit worker tasks, and can therefore relay an outbox.
    pub(super) fn may_relay(&self) -> bool {
        self.role >= Role::Submitter || !self.grants.submit.is_empty()
    }

    /// Returns true if the caller's access to tasks is limited to runs.
    pub(super) fn has_only_runs(&self) -> bool {
        self.role == Role::Denied && self.grants.submit.is_empty()
    }
}
