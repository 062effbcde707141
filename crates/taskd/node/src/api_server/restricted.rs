//! Requests that the leader checks against the caller's permit.
//!
//! A leader before 0.4.0 cannot do that. The receiving node then checks every task that the request could start, and denies the whole
//! request if the permit does not cover one of them. The guard has already checked the task or schedule that the request names.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use proto::api::{Api, ApiError, ApiErrorKind, ApiResponse, ListFilter, Via};
use proto::bulk::BulkOrder;
use proto::level::Feature;
use proto::permit::{Action, Permit};
use proto::task::{TaskState, TaskView};
use tarpc::context::Context;
use task_spec::authorize;

use super::ApiServer;
use super::forward::{CallKind, at_leader};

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
        let is_schedule = matches!(*action, Action::ScheduleOrder(_) | Action::Backfill(..));
        self.leader(&context, via, if is_schedule { CallKind::Schedule } else { CallKind::Write }).await?;
        if via == Via::Client && self.leader_supports(Feature::Permits, "check permits").is_err() {
            Box::pin(self.check_for_old_leader(context, &permit, &mut action)).await?;
            return Box::pin(self.execute(context, via, *action)).await;
        }
        // `Via::Peer` prevents a deposed leader from forwarding the action without the permit.
        let here = || Box::pin(self.clone().execute(context, Via::Peer, Action::clone(&action)));
        if is_schedule {
            at_leader!(self, context, via, Schedule, restricted(permit, action), |_| here())
        } else {
            at_leader!(self, context, via, Write, restricted(permit, action), |_| here())
        }
    }

    async fn execute(self, context: Context, via: Via, action: Action) -> Response {
        Ok(Box::new(match action {
            Action::Retry(id) => ApiResponse::Retry(Ok(self.retry(context, via, id).await?)),
            Action::RetryWithDependents(id) => {
                ApiResponse::RetryWithDependents(Ok(self.retry_with_dependents(context, via, id).await?))
            }
            Action::RetryIgnoringDependencies(id, with_dependents) => {
                let ids = self.retry_ignoring_dependencies(context, via, id, with_dependents).await?;
                ApiResponse::RetryIgnoringDependencies(Ok(ids))
            }
            Action::Bulk(order) => ApiResponse::Bulk(Ok(self.bulk(context, via, order).await?)),
            Action::BulkIgnoringDependencies(order) => {
                let done = self.bulk_ignoring_dependencies(context, via, order).await?;
                ApiResponse::BulkIgnoringDependencies(Ok(done))
            }
            Action::BulkGroup(order, scope) => {
                ApiResponse::BulkGroup(Ok(self.bulk_group(context, via, order, scope).await?))
            }
            Action::ScheduleOrder(order) => {
                ApiResponse::ScheduleOrder(Ok(self.schedule_order(context, via, order).await?))
            }
            Action::Backfill(name, request) => {
                ApiResponse::Backfill(Ok(self.backfill(context, via, name, request).await?))
            }
        }))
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
            | Action::Backfill(..) => Ok(()),
        }
    }

    /// Checks the direct and indirect dependents of a task, including blocked ones, which could be cancelled before the retry.
    async fn check_dependents(&self, context: Context, permit: &Permit, id: String) -> Result<(), ApiError> {
        let root = self.clone().show(context, Via::Client, id).await?.id;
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
        let now_ms = self.clone().bulk(context, Via::Client, count).await?.as_of_ms;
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
            let page = self.clone().list(context, Via::Client, filter.clone()).await?;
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
