//! The right that each call of the API needs.

use access::{Grants, Role};
use proto::api::{ApiError, ApiRequest, ApiResponse};
use proto::job::JobName;

/// Right that a call needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Need {
    /// The caller is a reader. Content of others' tasks is removed from the answer.
    Look,
    /// The caller is a reader, or has a `submit` or `run` grant and sees only its own tasks.
    LookOwn,
    /// The caller is a reader, or has a `submit` grant and sees only its own schedules.
    LookOwnSchedule,
    /// The caller is a reader, or has a `run` grant and sees only these jobs, their trends and its own runs of them.
    LookJobs,
    /// The caller is an operator, or has a `work` grant for all kinds in the request.
    Work,
    /// The caller is a submitter or has a `submit` or `run` grant. The call names no existing task or schedule.
    Submit,
    /// The caller owns the task, or is an operator.
    OwnTask,
    /// The call applies to those matching tasks that the caller owns, or to all if the caller is an operator.
    OwnTasks,
    /// The caller owns the schedule or adds a new one, or is an operator.
    OwnSchedule,
    /// The caller is an operator.
    Operate,
}

impl Need {
    /// Returns the lowest role that meets the need without a grant.
    pub(super) const fn role(self) -> Role {
        match self {
            Self::Look | Self::LookOwn | Self::LookOwnSchedule | Self::LookJobs => Role::Reader,
            Self::Submit | Self::OwnTask | Self::OwnTasks | Self::OwnSchedule => Role::Submitter,
            Self::Work | Self::Operate => Role::Operator,
        }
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
        self.role >= need.role()
            || match need {
                Need::Look | Need::Operate => false,
                Need::Work => !self.grants.work.is_empty(),
                Need::LookJobs => !self.grants.run.is_empty(),
                Need::LookOwnSchedule | Need::OwnTasks | Need::OwnSchedule => !self.grants.submit.is_empty(),
                Need::LookOwn | Need::Submit | Need::OwnTask => {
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

/// Writes the functions from one table, whose matches are exhaustive: a call without a row does not compile.
macro_rules! table {
    ($($call:ident: $need:ident,)*) => {
        /// Returns the right that a call needs.
        pub(super) const fn need(request: &ApiRequest) -> Need {
            match request {
                $(ApiRequest::$call { .. } => Need::$need,)*
            }
        }

        /// Returns the answer that refuses the call.
        pub(super) const fn refusal(request: &ApiRequest, error: ApiError) -> ApiResponse {
            match request {
                $(ApiRequest::$call { .. } => ApiResponse::$call(Err(error)),)*
            }
        }

        /// Returns the error with which a call was answered. None if it was carried out.
        pub(super) const fn failure(answer: &ApiResponse) -> Option<&ApiError> {
            match answer {
                $(ApiResponse::$call(answer) => match answer {
                    Ok(_) => None,
                    Err(error) => Some(error),
                },)*
            }
        }
    };
}

table! {
    Submit: Submit,
    CompareTasks: Submit,
    Show: LookOwn,
    List: LookJobs,
    Why: LookOwn,
    Cancel: OwnTask,
    Retry: OwnTask,
    RetryWithDependents: OwnTask,
    RetryIgnoringDependencies: OwnTask,
    // The caller chooses the permit.
    Restricted: Operate,
    Watch: LookOwn,
    ScheduleOrder: OwnSchedule,
    Schedule: LookOwnSchedule,
    Schedules: Look,
    Output: OwnTask,
    Status: Look,
    Handover: Operate,
    SetPriority: Operate,
    Vips: Look,
    VipWhy: Look,
    VipOrder: Operate,
    // Its text names commands with their arguments.
    ConfigGet: Operate,
    ConfigHistory: Look,
    ConfigApply: Operate,
    ConfigChange: Operate,
    Operate: Operate,
    Operations: Look,
    FinishUpgrade: Operate,
    AcceptRollback: Operate,
    ForgetNode: Operate,
    ReleaseNode: Operate,
    Incarnation: Look,
    Audit: Operate,
    Changes: Look,
    Bulk: OwnTasks,
    BulkIgnoringDependencies: OwnTasks,
    WorkerSync: Work,
    Workers: Look,
    PauseKind: Operate,
    Failures: Look,
    BulkGroup: OwnTasks,
    Wait: LookOwn,
    Jobs: LookJobs,
    Run: LookOwn,
    Acknowledge: OwnTask,
    NotifyTargets: Operate,
    NotifyTest: Operate,
    Trends: LookJobs,
    AdoptArchive: Operate,
}
