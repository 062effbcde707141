//! The API as one connection sees it: checks each call, and removes from the answers what the caller may not see.

mod admit;
mod answer;

use std::fmt;
use std::sync::Arc;

use access::{Caller, Grants, Role};
use audit::Audit;
use client::net::Origin;
use clock::SharedClock;
use proto::api::{ApiError, ApiErrorKind, ApiRequest, ApiResponse, Need, Via, failure, rejection, via};
use proto::audit::AuditAnswer;
use proto::permit::Permit;
use proto::task::TaskView;
use tarpc::ServerError;
use tarpc::context::Context;
use tarpc::server::Serve;
use web::{Intent, Permits, Right};

use super::denial;
use super::gate::{Gate, Mode};
use super::redact::Viewer;
use super::rights::Rights;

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

    /// Returns the permit of a caller that is not an operator.
    fn permit(&self, rights: &Rights) -> Permit {
        Permit {
            who: self.who().to_owned(),
            is_submitter: rights.role >= Role::Submitter,
            submit: rights.grants.submit.iter().map(str::to_owned).collect(),
            run: rights.grants.run.iter().map(str::to_owned).collect(),
            default_user: self.gate.default_user().map(str::to_owned),
        }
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

    fn viewer<'a>(&'a self, rights: &'a Rights) -> Viewer<'a> {
        Viewer { owner: self.owner(), rights }
    }

    /// Checks that the caller's rights can meet a need.
    fn check_rights(&self, rights: &Rights, need: Need) -> Result<(), ApiError> {
        // The owner of a task stays its owner after it has lost the right to submit others.
        let own_suffices = matches!(need, Need::OwnTask | Need::OwnTasks)
            && rights.role >= Role::Reader
            && self.owner().is_some();
        if rights.can_meet(need) || own_suffices {
            return Ok(());
        }
        Err(denial::too_low(&self.gate, &self.connection.caller, self.is_behind_root(), rights, need))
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
        let rights = self.rights();
        let need = match intent.right {
            Right::Submit => Need::Submit,
            Right::OwnTask => Need::OwnTask,
            Right::Wait => Need::ReadOwn,
            // The body, which shows whether the session is that of a relay, has not been read yet.
            Right::Work if rights.may_relay() => return Ok(()),
            Right::Work => Need::Work,
            Right::Signal => Need::Signal,
            Right::Operate => Need::Operate,
        };
        self.check_rights(&rights, need).inspect_err(|error| {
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
        let refused = if via(&request) == Via::Peer {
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
                    let answer = self.answer(&rights, context, request).await;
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
        Ok(rejection(&request, refused))
    }
}
