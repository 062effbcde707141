//! The rights that accompany a request to the leader, so that the leader checks and changes a task in one step.

use serde::{Deserialize, Serialize};

use crate::api::{ApiRequest, Via};
use crate::backfill::{BackfillRequest, Repetition};
use crate::bulk::{BulkAction, BulkOrder};
use crate::failures::GroupScope;
use crate::schedule::{ScheduleName, ScheduleOrder};

/// The tasks that a caller other than an operator can submit, according to the node that received its request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Permit {
    /// The caller, as named in access rules.
    pub who: String,
    /// Whether the caller has the submitter role.
    pub is_submitter: bool,
    /// The patterns of the caller's `submit` grant.
    pub submit: Vec<String>,
    /// The patterns of the caller's `run` grant.
    pub run: Vec<String>,
    /// The user that commands run as by default, which is the only user that the caller can specify.
    pub default_user: Option<String>,
}

/// A request whose authorization depends on stored tasks or schedules. Each variant holds the arguments of the call with its name.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// A retry of one task.
    Retry(String),
    /// A retry of a task and its cancelled dependents.
    RetryWithDependents(String),
    /// A retry despite unmet dependencies, optionally with dependents.
    RetryIgnoringDependencies(String, bool),
    /// A bulk retry.
    Bulk(BulkOrder),
    /// A bulk retry despite unmet dependencies.
    BulkIgnoringDependencies(BulkOrder),
    /// A retry of a failure group.
    BulkGroup(BulkOrder, GroupScope),
    /// A change to a schedule.
    ScheduleOrder(ScheduleOrder),
    /// A backfill of a schedule.
    Backfill(ScheduleName, BackfillRequest),
    /// A repetition of a schedule's run.
    RepeatRun(ScheduleName, Box<Repetition>),
}

/// Returns the request as an action, or `None` if the leader does not need to check it.
pub fn action(request: &ApiRequest) -> Option<Action> {
    Some(match request {
        ApiRequest::Retry { id, .. } => Action::Retry(id.clone()),
        ApiRequest::RetryWithDependents { id, .. } => Action::RetryWithDependents(id.clone()),
        ApiRequest::RetryIgnoringDependencies { id, with_dependents, .. } => {
            Action::RetryIgnoringDependencies(id.clone(), *with_dependents)
        }
        ApiRequest::Bulk { order, .. } if order.action == BulkAction::Retry => Action::Bulk(order.clone()),
        ApiRequest::BulkIgnoringDependencies { order, .. } if order.action == BulkAction::Retry => {
            Action::BulkIgnoringDependencies(order.clone())
        }
        ApiRequest::BulkGroup { order, scope, .. } if order.action == BulkAction::Retry => {
            Action::BulkGroup(order.clone(), scope.clone())
        }
        ApiRequest::ScheduleOrder { order, .. } => Action::ScheduleOrder(order.clone()),
        ApiRequest::Backfill { name, request, .. } => Action::Backfill(name.clone(), request.clone()),
        ApiRequest::RepeatRun { name, request, .. } => Action::RepeatRun(name.clone(), request.clone()),
        _ => return None,
    })
}

/// Converts an action back to its request.
pub fn request(via: Via, action: Action) -> ApiRequest {
    match action {
        Action::Retry(id) => ApiRequest::Retry { via, id },
        Action::RetryWithDependents(id) => ApiRequest::RetryWithDependents { via, id },
        Action::RetryIgnoringDependencies(id, with_dependents) => {
            ApiRequest::RetryIgnoringDependencies { via, id, with_dependents }
        }
        Action::Bulk(order) => ApiRequest::Bulk { via, order },
        Action::BulkIgnoringDependencies(order) => ApiRequest::BulkIgnoringDependencies { via, order },
        Action::BulkGroup(order, scope) => ApiRequest::BulkGroup { via, order, scope },
        Action::ScheduleOrder(order) => ApiRequest::ScheduleOrder { via, order },
        Action::Backfill(name, request) => ApiRequest::Backfill { via, name, request },
        Action::RepeatRun(name, request) => ApiRequest::RepeatRun { via, name, request },
    }
}
