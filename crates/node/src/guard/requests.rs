//! The right that each call of the API needs.

use proto::api::{ApiError, ApiRequest, ApiResponse};

/// Right that a call needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Need {
    /// The caller is a reader. Content of others' tasks is removed from the answer.
    Look,
    /// The caller is a submitter. The call names no existing task or schedule.
    Submit,
    /// The caller owns the task, or is an operator.
    OwnTask,
    /// The caller owns the schedule or adds a new one, or is an operator.
    OwnSchedule,
    /// The caller is an operator.
    Operate,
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
    Show: Look,
    List: Look,
    Why: Look,
    Cancel: OwnTask,
    Retry: OwnTask,
    RetryWithDependents: OwnTask,
    RetryIgnoringDependencies: OwnTask,
    Watch: Look,
    ScheduleOrder: OwnSchedule,
    Schedule: Look,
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
    Bulk: OwnTask,
    BulkIgnoringDependencies: OwnTask,
}
