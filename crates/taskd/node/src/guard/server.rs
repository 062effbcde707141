//! The API for one connection: authorizes each call, and redacts its response.

mod admit;
mod response;

use std::fmt;
use std::sync::Arc;

use access::{Caller, Grants, Role};
use audit::Audit;
use client::net::Origin;
use clock::SharedClock;
use proto::api::{
    ApiError, ApiErrorKind, ApiRequest, ApiResponse, Declaration, Method, Need, Via, failure, rejection,
    unexpected_response, via,
};
use proto::audit::AuditAnswer;
use proto::permit::Permit;
use proto::task::TaskView;
use tarpc::ServerError;
use tarpc::context::Context;
use tarpc::server::Serve;
use web::{Intent, Permits};

use super::gate::{Gate, Mode};
use super::redact::Viewer;
use super::rights::Rights;
use super::{denial, references};

/// Serves the API to one connection. Cheap to clone: tarpc clones it for each request.
#[derive(Clone)]
pub(crate) struct Guard<S> {
    inner: S,
    gate: Gate,
    audit: Audit,
    connection: Arc<Connection>,
}

/// The peer of a connection.
#[derive(Clone, Debug)]
struct Connection {
    caller: Caller,
    /// The caller's name in the access rules and the audit log.
    named: audit::Caller,
    /// Whether the connection comes from a node, or from a user that could run one.
    proven_node: bool,
    hop: Hop,
    /// Whether the caller can tell a reference from a result.
    understands_references: bool,
}

/// The way in which a caller reached the node.
#[derive(Clone, Debug)]
pub(crate) enum Hop {
    /// The caller opened the connection itself.
    Direct,
    /// The caller, or the proxy that has authenticated it, presented this bearer token.
    Token(Bearer),
    /// The connection may come from a proxy, which can forward requests for any client. Proxies often run as root.
    PerhapsProxy,
    /// The caller is an unauthenticated client of the HTTPS port. It has no access, even on an open node.
    Stranger,
}

/// A bearer token. It is verified again on each call, because a caller may watch for changes after its token has expired.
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
    /// Wraps the server `inner` for a connection of `caller`, whose name in the audit log is `named`.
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
            connection: Arc::new(Connection {
                caller,
                named,
                proven_node,
                hop: Hop::Direct,
                understands_references: true,
            }),
        }
    }

    #[must_use]
    pub(crate) fn over(self, hop: Hop) -> Self {
        let connection = Connection { hop, ..Connection::clone(&self.connection) };
        Self { connection: Arc::new(connection), ..self }
    }

    /// Adapts the responses to an RPC client of this release.
    #[must_use]
    pub(crate) fn for_release(self, release: &str) -> Self {
        let understands_references = references::are_understood_by(release);
        let connection = Connection { understands_references, ..Connection::clone(&self.connection) };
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

    /// Returns true if the caller may be any client of a proxy that runs as root. Always false on an open node, where it does not
    /// matter.
    fn is_behind_root(&self) -> bool {
        let Connection { caller, hop, .. } = &*self.connection;
        matches!(hop, Hop::PerhapsProxy)
            && matches!(caller, Caller::User(user) if user.id == 0)
            && *self.gate.mode() != Mode::Open
    }

    fn who(&self) -> &str {
        &self.connection.named.who
    }

    /// Returns the owner name of the caller's tasks. `None` if the caller may be any client of a proxy.
    fn owner(&self) -> Option<&str> {
        (!self.is_behind_root()).then(|| self.who())
    }

    fn viewer<'a>(&'a self, rights: &'a Rights) -> Viewer<'a> {
        Viewer { owner: self.owner(), rights }
    }

    /// Checks that the caller's rights can meet a need.
    fn check_rights(&self, rights: &Rights, need: Need) -> Result<(), ApiError> {
        // A caller still owns its tasks after it has lost the right to submit new ones.
        let own_suffices = matches!(need, Need::OwnTask | Need::OwnTasks)
            && rights.role >= Role::Reader
            && self.owner().is_some();
        if rights.can_meet(need) || own_suffices {
            return Ok(());
        }
        Err(denial::too_low(&self.gate, &self.connection.caller, self.is_behind_root(), rights, need))
    }

    /// Returns the task with this ID or prefix.
    async fn task(&self, context: Context, id: &str) -> Result<TaskView, ApiError> {
        let request = ApiRequest::Show { via: Via::Client, id: id.to_owned() };
        match self.query(context, request).await? {
            ApiResponse::Show(found) => found,
            _ => Err(unexpected_response()),
        }
    }

    async fn query(&self, context: Context, request: ApiRequest) -> Result<ApiResponse, ApiError> {
        let response = Box::pin(self.inner.clone().serve(context, request)).await;
        response.map_err(|error| ApiError::new(ApiErrorKind::Internal, error.to_string()))
    }
}

/// Returns the owner of the objects that a caller creates, in the syntax of the access rules. `None` if the caller is
/// unidentified.
pub(crate) fn owner(caller: &Caller) -> Option<Box<str>> {
    (!matches!(caller, Caller::Elsewhere(_) | Caller::Unknown)).then(|| caller.to_string().into())
}

impl<S> Permits for Guard<S>
where
    S: Serve<Req = ApiRequest, Resp = ApiResponse> + Clone + Send + Sync,
{
    fn check(&self, intent: &Intent<'_>) -> Result<(), ApiError> {
        let rights = self.rights();
        let Declaration { name, need, .. } = *intent.method.declaration();
        // The body, which shows whether the session is that of a relay, has not been read yet.
        if need == Need::Work && rights.may_relay() {
            return Ok(());
        }
        self.check_rights(&rights, need).inspect_err(|error| {
            self.gate.requests().begin(intent.method).end(Some(error));
            let audit::Caller { who, from } = self.connection.named.clone();
            self.audit.record(audit::Entry {
                who,
                from,
                call: name.to_owned(),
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
        let denial = if via(&request) == Via::Peer {
            if self.connection.proven_node || *self.gate.mode() == Mode::Open {
                return self.inner.serve(context, request).await;
            }
            ApiError::forbidden(format!(
                "{} is not a node of this cluster; only nodes can forward requests",
                self.who()
            ))
        } else {
            let counted = call.insert(self.gate.requests().begin(Method::of(&request)));
            let rights = self.rights();
            match self.admit(&rights, context, &mut request).await {
                Ok(()) => {
                    let mut response = self.respond(&rights, context, request).await;
                    if let Ok(response) = &mut response {
                        if !self.connection.understands_references {
                            references::withhold(response);
                        }
                        counted.end(failure(response));
                    }
                    return response;
                }
                Err(error) => error,
            }
        };
        if let Some(counted) = call {
            counted.end(Some(&denial));
        }
        if denial.is_forbidden() {
            self.audit.record_denial(&self.connection.named, &request, &denial.message);
        }
        Ok(rejection(&request, denial))
    }
}
