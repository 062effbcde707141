//! The API as one connection sees it: checks each call, and removes from the answers what the caller may not see.

use std::fmt;
use std::sync::Arc;

use access::{Caller, Grants, Role};
use audit::Audit;
use client::net::Origin;
use clock::SharedClock;
use proto::api::{ApiError, ApiErrorKind, ApiRequest, ApiResponse, Submission, Via};
use proto::audit::AuditAnswer;
use proto::schedule::ScheduleOrder;
use proto::task::{ExecPayload, TaskSpec, TaskView};
use proto::worker::ResultAccess;
use tarpc::ServerError;
use tarpc::context::Context;
use tarpc::server::Serve;
use web::{Intent, Permits, Right};

use super::gate::{Gate, Mode};
use super::redact::{self, owns, redact};
use super::requests::{Need, Rights, failure, need, refusal};
use super::{denial, grants};

/// Upper bound on the part of a request that an error message quotes, in bytes.
const QUOTED_BYTES_MAX: usize = 256;

/// Serves the API to one connection. Cheap to clone: tarpc clones it for each request.
#[derive(Clone)]
pub(crate) struct Guard<S> {
    inner: S,
    gate: Gate,
    audit: Audit,
    connection: Arc<Connection>,
}

/// The other end of a connection.
#[derive(Clone, Debug)]
struct Connection {
    caller: Caller,
    /// The caller as rules and records name it.
    named: audit::Caller,
    /// True if the connection comes from a node, or from a user who could be one.
    proven_node: bool,
    hop: Hop,
}

/// How a caller has reached the node.
#[derive(Clone, Debug)]
pub(crate) enum Hop {
    /// The caller is whoever has opened the connection.
    Direct,
    /// The caller is whoever has this bearer token.
    Token(Bearer),
    /// The connection may be a proxy's, which speaks for everybody. Proxies mostly run as root.
    PerhapsProxy,
    /// The caller is whoever reaches the port for HTTPS, so that it may do nothing, even where everybody may do everything.
    Stranger,
}

/// A bearer token that is checked again at each call, since a caller may follow what happens for longer than its token is good.
#[derive(Clone)]
pub(crate) struct Bearer {
    pub(crate) secret: String,
    pub(crate) clock: SharedClock,
}

impl fmt::Debug for Bearer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Bearer")
    }
}

impl Hop {
    /// Returns the hop of an HTTP connection without a token.
    pub(crate) fn of(origin: Origin) -> Self {
        match origin {
            Origin::Unix { .. } => Self::Direct,
            Origin::Tcp { .. } | Origin::Other => Self::PerhapsProxy,
        }
    }
}

impl<S> Guard<S>
where
    S: Serve<Req = ApiRequest, Resp = ApiResponse> + Clone,
{
    /// Wraps the server `inner` for a connection of `caller`, which is given with its name in records.
    pub(crate) fn new(
        inner: S,
        gate: Gate,
        audit: Audit,
        (caller, named): (Caller, audit::Caller),
        proven_node: bool,
    ) -> Self {
        Self {
            inner,
            gate,
            audit,
            connection: Arc::new(Connection { caller, named, proven_node, hop: Hop::Direct }),
        }
    }

    /// Sets how the caller has reached the node.
    #[must_use]
    pub(crate) fn over(self, hop: Hop) -> Self {
        let connection = Connection { hop, ..Connection::clone(&self.connection) };
        Self { connection: Arc::new(connection), ..self }
    }

    /// Returns the caller's role under the present rules.
    pub(crate) fn role(&self) -> Role {
        if matches!(self.connection.hop, Hop::Stranger) {
            return Role::Denied;
        }
        let role = self.gate.role(&self.connection.caller);
        if self.is_behind_root() { role.min(Role::Reader) } else { role }
    }

    fn rights(&self) -> Rights {
        let role = self.role();
        let is_anonymous = matches!(self.connection.hop, Hop::Stranger) || self.is_behind_root();
        let ignores_grants = role == Role::Operator || is_anonymous;
        let grants =
            if ignores_grants { Grants::default() } else { self.gate.grants(&self.connection.caller) };
        Rights { role, grants }
    }

    /// Returns true if the caller may be anybody behind a proxy that runs as root, which matters unless everybody may do everything.
    fn is_behind_root(&self) -> bool {
        let Connection { caller, hop, .. } = &*self.connection;
        matches!(hop, Hop::PerhapsProxy)
            && matches!(caller, Caller::User(user) if user.id == 0)
            && *self.gate.mode() != Mode::Open
    }

    fn who(&self) -> &str {
        &self.connection.named.who
    }

    /// Returns the owner whose tasks are the caller's own. None if the caller may be anybody.
    fn owner(&self) -> Option<&str> {
        (!self.is_behind_root()).then(|| self.who())
    }

    /// Checks that the caller's rights can meet a need.
    fn check_rights(&self, rights: &Rights, need: Need) -> Result<(), ApiError> {
        // The owner of a task stays its owner after it has lost the right to submit others.
        let own_suffices = need == Need::OwnTask && rights.role >= Role::Reader && self.owner().is_some();
        if rights.can_meet(need) || own_suffices {
            return Ok(());
        }
        Err(denial::too_low(&self.gate, &self.connection.caller, self.is_behind_root(), rights, need))
    }

    /// Checks a client's call. Completes its ids, and marks what it creates as the caller's.
    ///
    /// # Errors
    /// The caller may not make the call, or the task or schedule that it names cannot be found.
    async fn admit(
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
        let (role, granted) = (rights.role, &rights.grants.submit);
        match request {
            ApiRequest::Submit { tasks, .. } => {
                for Submission { spec, .. } in tasks {
                    if role < Role::Submitter {
                        if !grants::is_join(spec) {
                            grants::check_task(granted, self.who(), spec)?;
                        }
                        grants::scope_key(self.who(), spec)?;
                    }
                    self.take(role, spec)?;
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
                    if role < Role::Submitter {
                        grants::check_task(granted, self.who(), &spec.task)?;
                    }
                    self.take(role, &mut spec.task)?;
                }
            }
            // The task may date from a time when its owner had a role.
            ApiRequest::Retry { id, .. }
            | ApiRequest::RetryWithDependents { id, .. }
            | ApiRequest::RetryIgnoringDependencies { id, .. }
                if role == Role::Denied =>
            {
                let task = self.own_task(role, context, id).await?;
                if !grants::is_join(&task.spec) {
                    grants::check_task(granted, self.who(), &task.spec)?;
                }
                *id = task.id.to_string();
            }
            ApiRequest::Cancel { id, .. }
            | ApiRequest::Retry { id, .. }
            | ApiRequest::RetryWithDependents { id, .. }
            | ApiRequest::RetryIgnoringDependencies { id, .. }
            | ApiRequest::Output { id, .. }
                if role < Role::Operator =>
            {
                *id = self.own_task(role, context, id).await?.id.to_string();
            }
            ApiRequest::Why { id, .. } if role == Role::Denied => {
                *id = self.own_task(role, context, id).await?.id.to_string();
            }
            ApiRequest::WorkerSync { session, request, .. } => {
                if role < Role::Operator {
                    grants::check_work(&rights.grants.work, self.who(), &request.kinds)?;
                }
                // An open node does not authenticate, so its idea of the caller depends on the route of each request.
                let is_open = *self.gate.mode() == Mode::Open;
                session.principal = if is_open { None } else { owner(&self.connection.caller) };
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
                if role == Role::Denied {
                    grants::check_bulk(granted, self.who(), order)?;
                }
                order.owner = Some(self.who().to_owned());
            }
            _ => {}
        }
        Ok(())
    }

    /// Marks the description of a task as the caller's.
    ///
    /// # Errors
    /// The task is to run as another user, which only operators may order.
    fn take(&self, role: Role, spec: &mut TaskSpec) -> Result<(), ApiError> {
        spec.owner = owner(&self.connection.caller);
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
    async fn own_task(&self, role: Role, context: Context, id: &str) -> Result<TaskView, ApiError> {
        let mut task = self.task(context, id).await;
        if role == Role::Denied {
            redact::hide_task(&mut task, self.owner());
        }
        let task = task?;
        if !owns(&task.spec, self.owner()) {
            return Err(self.not_yours(role, &format!("task {}", task.id), &task.spec));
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
            Ok(schedule) if owns(&schedule.spec.task, self.owner()) => {
                // The schedule may date from a time when its owner had more rights.
                let starts_tasks = matches!(order, ScheduleOrder::Resume(_) | ScheduleOrder::Trigger { .. });
                if starts_tasks && rights.role < Role::Submitter {
                    grants::check_task(&rights.grants.submit, self.who(), &schedule.spec.task)?;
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

    /// Returns the task that a caller means by an id or its beginning.
    async fn task(&self, context: Context, id: &str) -> Result<TaskView, ApiError> {
        let asked = ApiRequest::Show { via: Via::Client, id: id.to_owned() };
        match self.ask(context, asked).await? {
            ApiResponse::Show(found) => found,
            _ => Err(mixed_up()),
        }
    }

    async fn ask(&self, context: Context, request: ApiRequest) -> Result<ApiResponse, ApiError> {
        let answer = Box::pin(self.inner.clone().serve(context, request)).await;
        answer.map_err(|error| ApiError::new(ApiErrorKind::Internal, error.to_string()))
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

    /// Serves a client's call that is permitted, and removes from the answer what the caller may not see.
    async fn answer(
        &self,
        role: Role,
        context: Context,
        request: ApiRequest,
    ) -> Result<ApiResponse, ServerError> {
        let explained = match &request {
            ApiRequest::Why { id, .. } if role < Role::Operator => Some(id.clone()),
            _ => None,
        };
        let mut answer = Box::pin(self.inner.clone().serve(context, request)).await?;
        if role == Role::Denied {
            redact::hide(&mut answer, self.owner());
        }
        if role < Role::Operator {
            redact(&mut answer, self.owner());
        }
        if let (Some(id), ApiResponse::Why(Ok(why))) = (explained, &mut answer) {
            let cause = why.cause.map(|cause| cause.to_string());
            for id in [Some(id), cause].into_iter().flatten() {
                match self.task(context, &id).await {
                    Ok(task) => redact::why(why, task, self.owner()),
                    Err(error) => return Ok(ApiResponse::Why(Err(error))),
                }
            }
        }
        Ok(answer)
    }
}

/// Returns the owner of what a caller creates, as access rules name it. `None` if it is unknown who calls.
pub(crate) fn owner(caller: &Caller) -> Option<Box<str>> {
    matches!(caller, Caller::User(_) | Caller::Token(_) | Caller::Certificate(_))
        .then(|| caller.to_string().into())
}

fn mixed_up() -> ApiError {
    ApiError::new(
        ApiErrorKind::Internal,
        "internal error: the response does not match the request; this is a bug in taskd",
    )
}

impl<S> Permits for Guard<S>
where
    S: Serve<Req = ApiRequest, Resp = ApiResponse> + Clone + Send + Sync,
{
    fn check(&self, intent: &Intent<'_>) -> Result<(), ApiError> {
        let need = match intent.right {
            Right::Submit => Need::Submit,
            Right::OwnTask => Need::OwnTask,
            Right::Wait => Need::LookOwn,
            Right::Work => Need::Work,
            Right::Operate => Need::Operate,
        };
        self.check_rights(&self.rights(), need).inspect_err(|error| {
            self.gate.requests().begin_named(intent.call).end(Some(error));
            let audit::Caller { who, from } = self.connection.named.clone();
            self.audit.record(audit::Entry {
                who,
                from,
                call: intent.call.to_owned(),
                on: intent.object.map(str::to_owned).into_iter().collect(),
                detail: Some(intent.request.to_owned()),
                answer: AuditAnswer::Refused,
                message: Some(error.message.clone()),
            });
        })
    }

    fn grants(&self) -> Grants {
        self.rights().grants
    }
}

impl<S> fmt::Debug for Guard<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Guard").field("connection", &self.connection).finish_non_exhaustive()
    }
}

impl<S> Serve for Guard<S>
where
    S: Serve<Req = ApiRequest, Resp = ApiResponse> + Clone,
{
    type Req = ApiRequest;
    type Resp = ApiResponse;

    async fn serve(self, context: Context, mut request: ApiRequest) -> Result<ApiResponse, ServerError> {
        let mut call = None;
        let refused = if audit::via(&request) == Via::Peer {
            if self.connection.proven_node || *self.gate.mode() == Mode::Open {
                return self.inner.serve(context, request).await;
            }
            ApiError::forbidden(format!(
                "{} is not a node of this cluster; only nodes can forward requests",
                self.who()
            ))
        } else {
            let counted = call.insert(self.gate.requests().begin(&request));
            let rights = self.rights();
            match self.admit(&rights, context, &mut request).await {
                Ok(()) => {
                    let answer = self.answer(rights.role, context, request).await;
                    if let Ok(answer) = &answer {
                        counted.end(failure(answer));
                    }
                    return answer;
                }
                Err(error) => error,
            }
        };
        if let Some(counted) = call {
            counted.end(Some(&refused));
        }
        if refused.is_forbidden() {
            self.audit.refused(&self.connection.named, &request, &refused.message);
        }
        Ok(refusal(&request, refused))
    }
}
