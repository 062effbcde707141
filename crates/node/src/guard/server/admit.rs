//! The checks that depend on the arguments of a call.

use std::time::Instant;

use access::Role;
use proto::api::{ApiError, ApiErrorKind, ApiRequest, ApiResponse, ListFilter, Submission, Via};
use proto::bulk::{BulkAction, BulkOrder};
use proto::job;
use proto::schedule::ScheduleOrder;
use proto::task::{ExecPayload, TaskSpec, TaskState, TaskView};
use proto::worker::ResultAccess;
use tarpc::context::Context;
use tarpc::server::Serve;

use super::{Bearer, Guard, Hop, mixed_up, owner};
use crate::guard::gate::Mode;
use crate::guard::requests::{Rights, need};
use crate::guard::{grants, redact};

/// Upper bound on the part of a request that an error message quotes, in bytes.
const QUOTED_BYTES_MAX: usize = 256;

impl<S> Guard<S>
where
    S: Serve<Req = ApiRequest, Resp = ApiResponse> + Clone,
{
    /// Checks a client's call. Completes its ids, and marks what it creates as the caller's.
    ///
    /// # Errors
    /// The caller may not make the call, or the task or schedule that it names cannot be found.
    pub(super) async fn admit(
        &self,
        rights: &Rights,
        context: Context,
        request: &mut ApiRequest,
    ) -> Result<(), ApiError> {
        if let Hop::Token(Bearer { secret, clock }) = &self.connection.hop {
            let known = self.gate.bearer(secret, clock.wall().0);
            known.map_err(|error| ApiError::forbidden(error.to_string()))?;
        }
        self.check_rights(rights, need(request))?;
        let role = rights.role;
        match request {
            ApiRequest::Submit { tasks, .. } => {
                let owner = owner(&self.connection.caller);
                for Submission { spec, .. } in tasks {
                    grants::check_submission(rights, self.who(), spec)?;
                    if role < Role::Submitter {
                        grants::scope_key(self.who(), spec)?;
                    }
                    self.take(role, owner.clone(), spec)?;
                }
            }
            ApiRequest::CompareTasks { tasks, .. } if role < Role::Operator => {
                for Submission { spec, .. } in tasks {
                    spec.owner = Some(self.who().into());
                    if role < Role::Submitter {
                        grants::scope_key(self.who(), spec)?;
                    }
                }
            }
            ApiRequest::ScheduleOrder { order, .. } => {
                if role < Role::Operator {
                    self.own_schedule(rights, context, order).await?;
                }
                if let ScheduleOrder::Add { spec, .. } = order {
                    grants::check_scheduled(rights, self.who(), &spec.task)?;
                    self.take(role, owner(&self.connection.caller), &mut spec.task)?;
                }
            }
            ApiRequest::Retry { id, .. } if role < Role::Operator => {
                self.admit_retry(rights, context, id, false).await?;
            }
            ApiRequest::RetryWithDependents { id, .. } if role < Role::Operator => {
                self.admit_retry(rights, context, id, true).await?;
            }
            ApiRequest::RetryIgnoringDependencies { id, with_dependents, .. } if role < Role::Operator => {
                self.admit_retry(rights, context, id, *with_dependents).await?;
            }
            ApiRequest::Cancel { id, .. } | ApiRequest::Output { id, .. } if role < Role::Operator => {
                *id = self.own_task(rights, context, id).await?.id.to_string();
            }
            ApiRequest::Acknowledge { id, said, .. } => {
                if role < Role::Operator {
                    *id = self.own_task(rights, context, id).await?.id.to_string();
                }
                said.by = Some(self.who().to_owned());
            }
            ApiRequest::Why { id, .. } | ApiRequest::Run { id, .. } if role == Role::Denied => {
                *id = self.own_task(rights, context, id).await?.id.to_string();
            }
            ApiRequest::Jobs { name: Some(job), .. } if role == Role::Denied => {
                grants::check_job(rights, self.who(), job)?;
            }
            ApiRequest::Trends { query, .. } if role == Role::Denied => {
                grants::limit_trends(rights, self.who(), query)?;
            }
            ApiRequest::List { filter, .. } if role == Role::Denied => {
                grants::check_list(self.who(), filter)?;
                if let Some(job) = &filter.job {
                    grants::check_job(rights, self.who(), job)?;
                }
                if let Some(run) = filter.run {
                    self.own_task(rights, context, &run.to_string()).await?;
                }
            }
            ApiRequest::WorkerSync { session, request, .. } => {
                if role < Role::Operator {
                    grants::check_work(&rights.grants.work, self.who(), &request.kinds)?;
                }
                // An open node does not authenticate, so its idea of the caller depends on the route of each request.
                let is_open = *self.gate.mode() == Mode::Open;
                session.principal = if is_open { None } else { owner(&self.connection.caller) };
            }
            ApiRequest::BulkGroup { order, scope, .. } => {
                if role < Role::Operator {
                    self.admit_bulk(rights, context, order).await?;
                }
                if let Some(said) = &mut scope.acknowledge {
                    said.by = Some(self.who().to_owned());
                }
            }
            ApiRequest::Wait { access, .. } => {
                *access = match self.owner() {
                    _ if role == Role::Operator => ResultAccess::All,
                    Some(owner) => ResultAccess::Owner(owner.into()),
                    None => ResultAccess::None,
                };
            }
            ApiRequest::Bulk { order, .. } | ApiRequest::BulkIgnoringDependencies { order, .. }
                if role < Role::Operator =>
            {
                self.admit_bulk(rights, context, order).await?;
            }
            _ => {}
        }
        Ok(())
    }

    async fn admit_retry(
        &self,
        rights: &Rights,
        context: Context,
        id: &mut String,
        with_dependents: bool,
    ) -> Result<(), ApiError> {
        let task = self.own_task(rights, context, id).await?;
        grants::check_retry(rights, self.who(), &task.spec)?;
        *id = task.id.to_string();
        if !with_dependents {
            return Ok(());
        }
        // Only the leader knows which of these tasks depend on the retried one, so all of them must be permitted.
        let candidates = ListFilter {
            state: Some(TaskState::Cancelled),
            since_ms: Some(task.submitted_ms),
            ..ListFilter::default()
        };
        self.check_retries(rights, context, candidates, |spec| !spec.rules().after.is_empty()).await
    }

    async fn admit_bulk(
        &self,
        rights: &Rights,
        context: Context,
        order: &mut BulkOrder,
    ) -> Result<(), ApiError> {
        if rights.role == Role::Denied {
            grants::check_bulk(&rights.grants.submit, self.who(), order)?;
        }
        order.owner = Some(self.who().to_owned());
        if order.action != BulkAction::Retry {
            return Ok(());
        }
        let mut candidates = ListFilter { history: false, ..order.filter.clone() };
        if candidates.state.is_none() && candidates.states.is_empty() {
            let can_be_retried = |state: &TaskState| state.is_final() && *state != TaskState::Succeeded;
            candidates.states = TaskState::ALL.into_iter().filter(can_be_retried).collect();
        }
        self.check_retries(rights, context, candidates, |spec| spec.rules().step.is_none()).await
    }

    /// Checks that the caller can retry each of its own tasks that match `filter` and `is_affected`.
    async fn check_retries(
        &self,
        rights: &Rights,
        context: Context,
        mut filter: ListFilter,
        is_affected: fn(&TaskSpec) -> bool,
    ) -> Result<(), ApiError> {
        // A caller with a role can retry all of its other tasks.
        if rights.role > Role::Denied && filter.kind.get_or_insert_with(|| job::KIND.to_owned()) != job::KIND
        {
            return Ok(());
        }
        filter.limit = Some(u32::MAX);
        while Instant::now() < context.deadline {
            let asked = ApiRequest::List { via: Via::Client, filter: filter.clone() };
            let ApiResponse::List(page) = self.ask(context, asked).await? else { return Err(mixed_up()) };
            let page = page?;
            let own = page.tasks.iter().filter(|task| self.viewer(rights).owns(&task.spec));
            for task in own.filter(|task| is_affected(&task.spec)) {
                grants::check_retry(rights, self.who(), &task.spec).map_err(|error| {
                    ApiError::forbidden(format!("{} (the request includes task {})", error.message, task.id))
                })?;
            }
            filter.after = page.next;
            if filter.after.is_none() {
                return Ok(());
            }
        }
        let message = "timed out checking the tasks; nothing was changed. Retry fewer tasks at a time";
        Err(ApiError::new(ApiErrorKind::Full, message))
    }

    /// Marks the description of a task as the caller's.
    ///
    /// # Errors
    /// The task is to run as another user, which only operators may order.
    fn take(&self, role: Role, owner: Option<Box<str>>, spec: &mut TaskSpec) -> Result<(), ApiError> {
        spec.owner = owner;
        if role >= Role::Operator {
            return Ok(());
        }
        let placed = spec.rules().placing.as_deref().and_then(|placing| placing.user.clone());
        let mut named: Vec<_> = placed.into_iter().collect();
        // The leader rejects a larger payload, and parsing it here would stall the runtime.
        if spec.kind == "exec" && spec.payload.len() <= proto::PAYLOAD_BYTES_MAX {
            let payload = serde_json::from_slice::<ExecPayload>(&spec.payload).map_err(|error| {
                let error = text::excerpt(&error.to_string(), QUOTED_BYTES_MAX);
                ApiError::new(ApiErrorKind::Invalid, format!("invalid exec payload: {error}"))
            })?;
            named.extend(payload.user);
        }
        match named.into_iter().find(|user| !self.gate.runs_as(user)) {
            Some(user) => Err(ApiError::forbidden(format!(
                "permission denied: {} cannot run commands as {}; only operators can, so omit --user",
                self.who(),
                text::excerpt(&user, QUOTED_BYTES_MAX)
            ))),
            None => Ok(()),
        }
    }

    /// Returns the task with this ID or prefix if it belongs to the caller.
    async fn own_task(&self, rights: &Rights, context: Context, id: &str) -> Result<TaskView, ApiError> {
        let mut task = self.task(context, id).await;
        if rights.role == Role::Denied {
            redact::hide_task(&mut task, self.viewer(rights));
        }
        let task = task?;
        if !self.viewer(rights).owns(&task.spec) {
            return Err(self.not_yours(rights.role, &format!("task {}", task.id), &task.spec));
        }
        Ok(task)
    }

    async fn own_schedule(
        &self,
        rights: &Rights,
        context: Context,
        order: &ScheduleOrder,
    ) -> Result<(), ApiError> {
        let name = order.name().clone();
        let asked = ApiRequest::Schedule { via: Via::Client, name: name.clone() };
        let found = match self.ask(context, asked).await? {
            ApiResponse::Schedule(found) => found,
            _ => return Err(mixed_up()),
        };
        match found {
            Ok(schedule) if self.viewer(rights).owns(&schedule.spec.task) => {
                // The schedule may date from a time when its owner had more rights.
                let starts_tasks = matches!(order, ScheduleOrder::Resume(_) | ScheduleOrder::Trigger { .. });
                if starts_tasks {
                    grants::check_scheduled(rights, self.who(), &schedule.spec.task)?;
                }
                Ok(())
            }
            Ok(_) if rights.role == Role::Denied => Err(ApiError::forbidden(format!(
                "permission denied: schedule {name} does not belong to {}; use another name",
                self.who()
            ))),
            Ok(schedule) => {
                Err(self.not_yours(rights.role, &format!("schedule {name}"), &schedule.spec.task))
            }
            Err(error)
                if error.kind == ApiErrorKind::NotFound && matches!(order, ScheduleOrder::Add { .. }) =>
            {
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    fn not_yours(&self, role: Role, what: &str, spec: &TaskSpec) -> ApiError {
        let of = spec.owner.as_deref().map(|owner| format!(" belongs to {owner}"));
        let of = of.unwrap_or_else(|| " has no known owner".to_owned());
        let may = if role == Role::Reader { "a reader" } else { "a submitter" };
        ApiError::forbidden(format!(
            "permission denied: {what}{of}, and {} is {may}; ask the owner or an operator",
            self.who()
        ))
    }
}
