//! The checks that depend on the arguments of a call.

use access::{Caller, Role};
use proto::api::{
    self, ApiError, ApiErrorKind, ApiRequest, ApiResponse, ListFilter, Method, Need, Submission, TaskAction,
    Via,
};
use proto::backfill::OriginalRun;
use proto::bulk::{BulkAction, BulkOrder};
use proto::schedule::{Origin, ScheduleName, ScheduleOrder};
use proto::search::Viewer;
use proto::task::{TaskSpec, TaskView};
use proto::value::UploadStep;
use proto::worker::{ResultAccess, SyncRequest};
use tarpc::context::Context;
use tarpc::server::Serve;
use task_spec::authorize;

use super::{Bearer, Guard, Hop, owner, unexpected_response};
use crate::guard::gate::Mode;
use crate::guard::rights::Rights;
use crate::guard::{grants, redact, signals};

/// Upper bound on the chain of repetitions that is followed to the first run.
const REPETITIONS_MAX: usize = 32;

impl<S> Guard<S>
where
    S: Serve<Req = ApiRequest, Resp = ApiResponse> + Clone,
{
    /// Authorizes a client's call. Expands ID prefixes, and sets the caller as the owner of the objects that the call creates.
    ///
    /// # Errors
    /// The call is denied, or the task or schedule that it names cannot be found.
    pub(super) async fn admit(
        &self,
        rights: &Rights,
        context: Context,
        request: &mut ApiRequest,
    ) -> Result<(), ApiError> {
        if let Hop::Token(Bearer { secret, clock }) = &self.connection.hop {
            let known = self.gate.bearer(secret, clock.wall().0);
            let bearer = known.map_err(|error| ApiError::forbidden(error.to_string()))?;
            if matches!(self.connection.caller, Caller::Sso(_))
                && bearer.is_some_and(|bearer| self.gate.proxy_of(&bearer).is_none())
            {
                return Err(ApiError::forbidden("the access rules no longer accept this proxy".to_owned()));
            }
        }
        if let Caller::Webhook(name) = &self.connection.caller {
            return self.admit_webhook(name, request);
        }
        let needed = api::declaration(request).need;
        match request {
            ApiRequest::WorkerSync { request: SyncRequest { relay: Some(relay), .. }, .. } => {
                grants::limit_relay(rights, self.who(), relay)?;
            }
            _ => self.check_rights(rights, needed)?,
        }
        let role = rights.role;
        if needed == Need::OwnTask && role < Role::Operator {
            Box::pin(self.admit_owner(rights, context, request)).await?;
        }
        match request {
            ApiRequest::Submit { tasks, .. } => {
                let (owner, permit) = (owner(&self.connection.caller), self.permit(rights));
                let is_single = tasks.len() == 1;
                for Submission { spec, .. } in tasks {
                    if spec.rules().repeats.is_some() {
                        spec.origin = None;
                    }
                    if role < Role::Operator {
                        authorize::task(&permit, spec)?;
                    }
                    if role < Role::Submitter {
                        grants::scope_key(self.who(), spec)?;
                    }
                    spec.owner.clone_from(&owner);
                    if let Some(run) = spec.rules().repeats {
                        if !is_single {
                            let message = "a run that repeats another run must be submitted alone";
                            return Err(ApiError::new(ApiErrorKind::Invalid, message));
                        }
                        self.repeat(rights, context, run, spec).await?;
                    }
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
                    let is_new = |error: &ApiError| {
                        error.kind == ApiErrorKind::NotFound && matches!(order, ScheduleOrder::Add { .. })
                    };
                    match self.own_schedule(rights, context, order.name()).await {
                        Ok(stored) => authorize::schedule_order(&self.permit(rights), order, &stored)?,
                        Err(error) if is_new(&error) => {}
                        Err(error) => return Err(error),
                    }
                }
                if let ScheduleOrder::Add { spec, .. } = order {
                    if role < Role::Operator {
                        authorize::schedule(&self.permit(rights), &spec.task)?;
                    }
                    spec.task.owner = owner(&self.connection.caller);
                    // Its runs would receive the delivery of that run without the checks of `repeat`.
                    spec.task.rules.iter_mut().for_each(|rules| rules.repeats = None);
                }
            }
            ApiRequest::Backfill { name, request, .. } if role < Role::Operator => {
                let stored = self.own_schedule(rights, context, name).await?;
                authorize::backfill(&self.permit(rights), name, request, &stored)?;
            }
            ApiRequest::RepeatRun { name, request, .. } => {
                if role < Role::Operator {
                    let stored = self.own_schedule(rights, context, name).await?;
                    authorize::repeat_run(&self.permit(rights), name, &stored)?;
                }
                let TaskView { id, mut spec, .. } = self.visible_task(rights, context, &request.run).await?;
                let node = spec.labels.remove(proto::placement::NODE_LABEL);
                request.run = id.to_string();
                request.original =
                    spec.origin.map(|origin| OriginalRun { origin: *origin, nominal: spec.nominal, node });
            }
            ApiRequest::Output { id, .. } if role < Role::Operator => {
                let task = self.visible_task(rights, context, id).await?;
                if !self.viewer(rights).views(&task.spec) {
                    self.check_owner(rights, &task)?;
                }
                *id = task.id.to_string();
            }
            ApiRequest::Replay { id, .. } if role < Role::Operator => {
                let task = self.visible_task(rights, context, id).await?;
                // A worker of the kind receives the same data with each decision.
                if !rights.grants.work.matches(&task.spec.kind) {
                    self.check_owner(rights, &task)?;
                }
                *id = task.id.to_string();
            }
            ApiRequest::Acknowledge { said: annotation, .. } => {
                annotation.by = Some(self.who().to_owned());
            }
            ApiRequest::Signal { id, signal, .. } => {
                signal.by = self.admit_sender(rights, context, id).await?;
            }
            ApiRequest::SendMessage { id, message, .. } => {
                message.by = self.admit_sender(rights, context, id).await?;
            }
            ApiRequest::SendOrStart { task, message, .. } => {
                if role < Role::Operator {
                    authorize::task(&self.permit(rights), task)?;
                }
                // A unique key is scoped by its owner, so the message reaches only the caller's workflows.
                task.owner = owner(&self.connection.caller);
                message.by = task.owner.clone().map(Into::into);
            }
            ApiRequest::Why { id, .. } | ApiRequest::Run { id, .. } if role == Role::Denied => {
                *id = self.visible_task(rights, context, id).await?.id.to_string();
            }
            ApiRequest::Jobs { name: Some(job), .. }
                if role == Role::Denied && !rights.sees_job(job.as_str()) =>
            {
                authorize::job(&self.permit(rights), job)?;
            }
            ApiRequest::Trends { query, .. } if role == Role::Denied => {
                grants::limit_trends(rights, self.who(), query)?;
            }
            ApiRequest::List { filter, .. } if role == Role::Denied => {
                self.admit_list(rights, context, filter).await?;
            }
            ApiRequest::Search { filter, conditions, .. } => {
                if role == Role::Denied {
                    self.admit_list(rights, context, filter).await?;
                }
                conditions.viewer = self.viewer(rights).for_search();
            }
            ApiRequest::BulkSearch { order, conditions, .. } => {
                if role < Role::Operator {
                    self.admit_bulk(rights, order)?;
                }
                let viewer = self.viewer(rights).for_search();
                conditions.viewer = viewer.map(|viewer| Viewer { permit: self.permit(rights), ..viewer });
            }
            ApiRequest::WorkerSync { session, request, .. } => {
                if role < Role::Operator {
                    grants::check_work(&rights.grants.work, self.who(), &request.kinds)?;
                    grants::check_decisions(|| self.permit(rights), &mut request.ends);
                }
                session.principal = self.principal();
            }
            // The leader accepts only the output of attempts that it has given to this principal's session.
            ApiRequest::WriteOutput { session, .. } => session.principal = self.principal(),
            ApiRequest::ReadStreams { access, .. } => *access = self.viewer(rights).for_output(),
            ApiRequest::UploadValue { step, .. } => {
                if let UploadStep::Begin { kind, attempt, caller, .. } = &mut **step {
                    grants::check_upload(rights, self.who(), kind.as_deref(), attempt.is_some())?;
                    *caller = owner(&self.connection.caller);
                }
            }
            ApiRequest::BulkGroup { order, scope, .. } => {
                if role < Role::Operator {
                    self.admit_bulk(rights, order)?;
                }
                if let Some(annotation) = &mut scope.acknowledge {
                    annotation.by = Some(self.who().to_owned());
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
                self.admit_bulk(rights, order)?;
            }
            // A new RPC on owned objects must not be admitted without a check of the owner.
            _ if role < Role::Operator && matches!(needed, Need::OwnTasks | Need::OwnSchedule) => {
                return Err(no_ownership_check());
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks that the webhook `name` only starts its own job under its own name, or looks that job up.
    fn admit_webhook(&self, name: &str, request: &ApiRequest) -> Result<(), ApiError> {
        let job = match request {
            ApiRequest::DeliverWebhook { request, .. } if request.delivery.webhook == name => {
                Some(&request.job)
            }
            ApiRequest::Jobs { name: job, .. } => job.as_ref(),
            _ => None,
        };
        if job.is_some_and(|job| self.gate.mode().webhooks().job(name) == Some(job.as_str())) {
            return Ok(());
        }
        Err(ApiError::forbidden(format!("permission denied: {} can only start its job", self.who())))
    }

    /// Returns the principal of the caller's worker sessions. An open node does not authenticate, so there
    /// the caller's identity would vary with the route of each request.
    fn principal(&self) -> Option<Box<str>> {
        owner(&self.connection.caller).filter(|_| *self.gate.mode() != Mode::Open)
    }

    /// Checks that the caller may send signals and messages to a task, and returns the name under which they are stored.
    async fn admit_sender(
        &self,
        rights: &Rights,
        context: Context,
        id: &mut String,
    ) -> Result<Option<String>, ApiError> {
        if rights.role < Role::Operator {
            let task = self.visible_task(rights, context, id).await?;
            signals::check(self.viewer(rights), self.who(), &task.spec)?;
            *id = task.id.to_string();
        }
        Ok(owner(&self.connection.caller).map(Into::into))
    }

    /// Checks that the caller owns the task that a request names, and may apply the declared action to it.
    async fn admit_owner(
        &self,
        rights: &Rights,
        context: Context,
        request: &mut ApiRequest,
    ) -> Result<(), ApiError> {
        let method = Method::of(request);
        let id = api::task_id(request).ok_or_else(no_ownership_check)?;
        let task = self.own_task(rights, context, id).await?;
        let is_cleanup = task.spec.rules().step.as_ref().is_some_and(|step| step.undoes.is_some());
        match method.declaration().task {
            Some(TaskAction::Cancel) if is_cleanup => {
                let message = "permission denied: only an operator can cancel a cleanup step";
                return Err(ApiError::forbidden(message));
            }
            Some(TaskAction::Retry | TaskAction::Resume) => {
                authorize::retry(&self.permit(rights), &task.spec)?
            }
            Some(TaskAction::Cancel | TaskAction::Other(_)) | None => {}
        }
        *id = task.id.to_string();
        if method == Method::RunNow {
            self.admit_run_now(rights, context, task).await?;
        }
        Ok(())
    }

    /// Checks that the caller could submit its task, or the outermost run of which that is a step.
    async fn admit_run_now(
        &self,
        rights: &Rights,
        context: Context,
        mut task: TaskView,
    ) -> Result<(), ApiError> {
        let is_of_job = task.spec.rules().step.as_ref().is_some_and(|step| step.job.is_some());
        if is_of_job && task.attempt_count == 0 {
            let message = "permission denied: only an operator can skip the delay of a job's step";
            return Err(ApiError::forbidden(message));
        }
        while let Some(run) = task.spec.rules().step.as_ref().map(|step| step.run) {
            task = self.own_task(rights, context, &run.to_string()).await?;
        }
        authorize::retry(&self.permit(rights), &task.spec)
    }

    /// Checks that a caller without a role lists only a job or a run that it may see.
    async fn admit_list(
        &self,
        rights: &Rights,
        context: Context,
        filter: &ListFilter,
    ) -> Result<(), ApiError> {
        grants::check_list(self.who(), filter)?;
        if let Some(job) = filter.job.as_ref().filter(|job| !rights.sees_job(job.as_str())) {
            authorize::job(&self.permit(rights), job)?;
        }
        if let Some(run) = filter.run {
            self.visible_task(rights, context, &run.to_string()).await?;
        }
        Ok(())
    }

    fn admit_bulk(&self, rights: &Rights, order: &mut BulkOrder) -> Result<(), ApiError> {
        if order.action == BulkAction::Retry {
            self.check_rights(rights, Need::Submit)?;
        }
        if rights.role == Role::Denied {
            grants::check_bulk(&rights.grants.submit, self.who(), order)?;
        }
        order.owner = Some(self.who().to_owned());
        Ok(())
    }

    /// Returns the task with this ID or prefix if the caller may know that it exists.
    async fn visible_task(&self, rights: &Rights, context: Context, id: &str) -> Result<TaskView, ApiError> {
        let mut task = self.task(context, id).await;
        if rights.role == Role::Denied {
            redact::hide_task(&mut task, self.viewer(rights));
        }
        task
    }

    /// Gives the run `spec` the origin of `run`, which it repeats, and the locks and timeout that `run` has from its schedule.
    async fn repeat(
        &self,
        rights: &Rights,
        context: Context,
        run: proto::TaskId,
        spec: &mut TaskSpec,
    ) -> Result<(), ApiError> {
        let TaskView { spec: repeated, archived, .. } =
            self.visible_task(rights, context, &run.to_string()).await?;
        if repeated.rules().job != spec.rules().job {
            return Err(ApiError::new(ApiErrorKind::Invalid, format!("task {run} is not a run of this job")));
        }
        if archived && self.had_delivery(context, &repeated).await? {
            let message = format!(
                "the delivery of run {run} is no longer stored; send a new one, or repeat it at its sender \
                 after tasks.idempotency_retention has passed"
            );
            return Err(ApiError::new(ApiErrorKind::Conflict, message));
        }
        // The caller would have replaced the hidden parameters with their defaults.
        if rights.role < Role::Operator && !self.viewer(rights).reads(&repeated) {
            return Err(ApiError::forbidden(format!(
                "permission denied: {} cannot read the parameters of run {run}; repeating it requires a view grant",
                self.who()
            )));
        }
        if repeated.origin.is_some() {
            spec.run_timeout_ms = spec.run_timeout_ms.or(repeated.run_timeout_ms);
            if spec.rules().limits.is_empty() {
                spec.rules.get_or_insert_default().limits.clone_from(&repeated.rules().limits);
            }
        }
        spec.origin =
            repeated.origin.map(|origin| Box::new(Origin { backfill: true, repetition: true, ..*origin }));
        spec.nominal = repeated.nominal;
        Ok(())
    }

    /// Returns true if a webhook has started `run`, or a run that it repeats directly or indirectly.
    async fn had_delivery(&self, context: Context, run: &TaskSpec) -> Result<bool, ApiError> {
        let mut run = run.clone();
        for _ in 0..REPETITIONS_MAX {
            // A webhook never starts the run of a schedule.
            let Some(earlier) = run.rules().repeats.filter(|_| run.origin.is_none()) else { break };
            run = match self.task(context, &earlier.to_string()).await {
                Err(error) if error.kind == ApiErrorKind::NotFound => break,
                found => found?.spec,
            };
        }
        Ok(proto::webhook::has_started(&run))
    }

    /// Returns the task with this ID or prefix if it belongs to the caller.
    async fn own_task(&self, rights: &Rights, context: Context, id: &str) -> Result<TaskView, ApiError> {
        let task = self.visible_task(rights, context, id).await?;
        self.check_owner(rights, &task).map(|()| task)
    }

    fn check_owner(&self, rights: &Rights, task: &TaskView) -> Result<(), ApiError> {
        // A `view` or `approve` grant makes a run visible, but does not restore a `run` grant that its owner has lost.
        if rights.role == Role::Denied && grants::job_of(&task.spec).is_some_and(|job| !rights.may_run(job)) {
            let message =
                format!("permission denied: {} has no run grant for the job of this run", self.who());
            return Err(ApiError::forbidden(message));
        }
        if !self.viewer(rights).owns(&task.spec) {
            return Err(self.not_yours(rights.role, &format!("task {}", task.id), &task.spec));
        }
        Ok(())
    }

    /// Returns the task of a schedule that belongs to the caller.
    async fn own_schedule(
        &self,
        rights: &Rights,
        context: Context,
        name: &ScheduleName,
    ) -> Result<TaskSpec, ApiError> {
        let request = ApiRequest::Schedule { via: Via::Client, name: name.clone() };
        let found = match self.query(context, request).await? {
            ApiResponse::Schedule(found) => found,
            _ => return Err(unexpected_response()),
        };
        match found {
            Ok(schedule) if self.viewer(rights).owns(&schedule.spec.task) => Ok(schedule.spec.task),
            Ok(_) if rights.role == Role::Denied => Err(ApiError::forbidden(format!(
                "permission denied: schedule {name} does not belong to {}; use another name",
                self.who()
            ))),
            Ok(schedule) => {
                Err(self.not_yours(rights.role, &format!("schedule {name}"), &schedule.spec.task))
            }
            Err(error) => Err(error),
        }
    }

    fn not_yours(&self, role: Role, what: &str, spec: &TaskSpec) -> ApiError {
        let of = spec.owner.as_deref().map(|owner| format!(" belongs to {owner}"));
        let of = of.unwrap_or_else(|| " has no known owner".to_owned());
        let may = match role {
            Role::Denied => "has no role",
            Role::Reader => "is a reader",
            _ => "is a submitter",
        };
        ApiError::forbidden(format!(
            "permission denied: {what}{of}, and {} {may}; ask the owner or an operator",
            self.who()
        ))
    }
}

fn no_ownership_check() -> ApiError {
    let message = "internal error: the request has no ownership check; this is a bug in taskd";
    ApiError::new(ApiErrorKind::Internal, message)
}
