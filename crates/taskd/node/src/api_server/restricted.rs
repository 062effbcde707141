//! Requests that the leader checks against the caller's permit.
//!
//! A leader before 0.4.0 cannot do that. The receiving node then checks every task that the request could start, and denies the whole
//! request if the permit does not cover one of them. The guard has already checked the task or schedule that the request names.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use proto::api::{ApiError, ApiErrorKind, ApiResponse, ListFilter, Method, Via, call};
use proto::bulk::BulkOrder;
use proto::permit::{Action, Permit};
use proto::task::{TaskState, TaskView};
use tarpc::context::Context;
use task_spec::authorize;

use super::ApiServer;
use super::forward::{into_result, kind_of_action};

type Response = Result<Box<ApiResponse>, ApiError>;

impl ApiServer {
    pub(super) async fn serve_restricted(
        mut self,
        context: Context,
        via: Via,
        permit: Permit,
        mut action: Box<Action>,
    ) -> Response {
        self.permit = Some(Arc::new(permit.clone()));
        self.leader(&context, via, kind_of_action(&action)).await?;
        let since = Method::Restricted.declaration().since.level();
        if via == Via::Client && self.leader_supports(since, "check permits").is_err() {
            Box::pin(self.check_for_old_leader(context, &permit, &mut action)).await?;
            return self.execute_action(context, via, *action).await;
        }
        self.call_leader(context, via, call::restricted(permit, action)).await
    }

    pub(super) async fn execute_action(&self, context: Context, via: Via, action: Action) -> Response {
        into_result(self.clone().respond(context, proto::permit::request(via, action)).await).map(Box::new)
    }

    async fn check_for_old_leader(
        &self,
        context: Context,
        permit: &Permit,
        action: &mut Action,
    ) -> Result<(), ApiError> {
        match action {
            Action::RetryWithDependents(id) | Action::RetryIgnoringDependencies(id, true) => {
                self.check_dependents(context, permit, id.clone()).await
            }
            Action::Bulk(order) | Action::BulkIgnoringDependencies(order) => {
                self.check_matches(context, permit, order).await
            }
            Action::BulkGroup(..) => Err(ApiError::new(
                ApiErrorKind::Conflict,
                "the leader cannot group failures; upgrade it first",
            )),
            Action::Retry(_)
            | Action::RetryIgnoringDependencies(_, false)
            | Action::ScheduleOrder(_)
            | Action::Backfill(..)
            | Action::RepeatRun(..) => Ok(()),
        }
    }

    /// Checks the direct and indirect dependents of a task, including blocked ones, which could be cancelled before the retry.
    async fn check_dependents(&self, context: Context, permit: &Permit, id: String) -> Result<(), ApiError> {
        let root = self.call(context, call::show(id)).await?.id;
        let filter =
            ListFilter { states: vec![TaskState::Blocked, TaskState::Cancelled], ..ListFilter::default() };
        // The tasks on which a denied task depends. Lists are newest first, so each task precedes its dependencies.
        let mut denied = BTreeSet::new();
        self.for_each_task(context, filter, |task| {
            if denied.contains(&task.id) || authorize::task(permit, &task.spec).is_err() {
                denied.extend(task.spec.rules().after.iter().map(|dependency| dependency.task));
            }
            if denied.contains(&root) {
                return Err(ApiError::forbidden(format!(
                    "permission denied: {} cannot submit one of the dependent tasks; retry without dependents",
                    permit.who
                )));
            }
            Ok(())
        })
        .await
    }

    /// Checks the tasks that match a bulk retry, and limits the retry to tasks that finished before the check.
    async fn check_matches(
        &self,
        context: Context,
        permit: &Permit,
        order: &mut BulkOrder,
    ) -> Result<(), ApiError> {
        let count = BulkOrder { expect: None, as_of_ms: None, ..order.clone() };
        let now_ms = self.call(context, call::bulk(count)).await?.as_of_ms;
        order.as_of_ms = Some(order.as_of_ms.map_or(now_ms, |ms| ms.min(now_ms)));
        let mut filter = ListFilter { without_steps: true, ..order.filter.clone() };
        if filter.state.is_none() && filter.states.is_empty() {
            filter.states = TaskState::ALL
                .into_iter()
                .filter(|state| state.is_final() && *state != TaskState::Succeeded)
                .collect();
        }
        self.for_each_task(context, filter, |task| {
            if task.spec.owner.as_deref() != Some(&permit.who) {
                return Ok(());
            }
            authorize::task(permit, &task.spec).map_err(|error| {
                ApiError::forbidden(format!("{error} (the request includes task {})", task.id))
            })
        })
        .await
    }

    async fn for_each_task(
        &self,
        context: Context,
        mut filter: ListFilter,
        mut check: impl FnMut(&TaskView) -> Result<(), ApiError>,
    ) -> Result<(), ApiError> {
        filter.limit = Some(u32::MAX);
        while Instant::now() < context.deadline {
            let page = self.call(context, call::list(filter.clone())).await?;
            page.tasks.iter().try_for_each(&mut check)?;
            filter.after = page.next;
            if filter.after.is_none() {
                return Ok(());
            }
        }
        let message = "timed out checking the tasks; nothing was changed. Retry fewer tasks at a time";
        Err(ApiError::new(ApiErrorKind::Full, message))
    }
}
