//! The interface between the HTTP server and its node.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use access::{BadToken, Grants, Role, Verified};
use axum::http::{HeaderMap, HeaderValue};
use futures::future::BoxFuture;
use proto::api::{ApiError, ApiRequest, ApiResponse, Method};
use tarpc::ServerError;
use tarpc::context::Context;

use crate::proxy::{Proxied, ProxyError};

/// The reason why a health check fails. Each [`Backend`] has its own errors, and the server only displays them.
pub type CheckError = Box<dyn std::error::Error + Send + Sync>;

/// The node's operations that the server needs for one connection.
pub trait Backend: Send + Sync + 'static {
    /// Runs a health check. Both the result and the error are displayed as one line.
    fn check(&self, check: Check<'_>) -> Result<String, CheckError>;

    /// Returns the metrics in Prometheus' text format.
    fn metrics(&self) -> BoxFuture<'_, String>;

    /// Returns true if the connection uses TLS.
    fn is_encrypted(&self) -> bool;

    /// Returns the address of the connection's peer, if it has one.
    fn peer(&self) -> Option<IpAddr> {
        None
    }

    /// Returns the DNS names in the node's current certificates, in lower case. They may contain wildcards.
    fn certificate_names(&self) -> Vec<String> {
        Vec::new()
    }

    /// Checks that a request does not obtain the access of a proxy that has forwarded it.
    fn check_proxy(&self, _proxied: Proxied, _has_token: bool) -> BoxFuture<'_, Result<(), ProxyError>> {
        Box::pin(async { Ok(()) })
    }

    /// Verifies a delivery to the webhook `name`, and opens that webhook's session. `header` returns the value
    /// of a header. The reason for a rejection is only recorded, so that it cannot reach the sender.
    fn enter_webhook<'a>(
        &self,
        _name: &str,
        _header: &dyn Fn(&str) -> Option<&'a str>,
        _body: &[u8],
    ) -> Option<(Session, Verified)> {
        None
    }

    /// Opens a session with the rights of `token`, or else of the user that opened the connection. A forwarded request never has
    /// that user's identity. With the token of an authenticating proxy, `headers` name the user.
    fn enter<'a>(
        &'a self,
        token: Option<String>,
        proxied: Proxied,
        headers: Headers<'a>,
    ) -> BoxFuture<'a, Result<Session, BadToken>>;
}

/// The request headers in which an authenticating proxy can name a user. Empty by default.
#[derive(Clone, Copy, Default)]
pub struct Headers<'a>(pub(crate) Option<&'a HeaderMap>);

impl<'a> Headers<'a> {
    /// Returns all values of a header.
    pub fn values(self, name: &str) -> Vec<&'a [u8]> {
        self.0.into_iter().flat_map(|headers| headers.get_all(name)).map(HeaderValue::as_bytes).collect()
    }
}

/// Omits the values, which include credentials.
impl fmt::Debug for Headers<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Headers")
    }
}

/// A health check for load balancers, supervisors and orchestrators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check<'a> {
    /// Whether the process is responsive. This never depends on other machines, or a coordination outage would make supervisors
    /// restart the whole cluster.
    Live,
    /// Whether the node has joined the cluster and is not stopping.
    Ready,
    /// Whether the node is the leader and its lease is valid.
    Leader,
    /// Whether this node holds the addresses of the named virtual IP service.
    Holds(&'a str),
}

/// An authenticated caller, and an API client with its rights.
#[derive(Clone, Debug)]
pub struct Session {
    /// The caller's name in the access rules, such as `user:ada`.
    pub who: String,
    /// The caller's role.
    pub role: Role,
    /// The ID of the responding node.
    pub node: String,
    /// The node's API.
    pub api: Calls,
    /// The authorization check that runs before a request body is read.
    pub permits: Arc<dyn Permits>,
    /// Set if a proxy has authenticated the caller.
    pub sso: Option<Sso>,
}

/// The session of a user whom a proxy has authenticated.
#[derive(Clone, Debug, Default, serde::Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Sso {
    /// The groups that the proxy has reported.
    pub groups: Vec<String>,
    /// The address that ends the session. Null if the access rules name none.
    pub logout_url: Option<String>,
}

/// Checks a caller's role before the body of its request is read. The call itself is checked again, with its arguments.
pub trait Permits: fmt::Debug + Send + Sync {
    /// Checks that the caller's role can permit the call.
    ///
    /// # Errors
    /// The caller may not make the call, whatever its body is. The rejection is recorded.
    fn check(&self, intent: &Intent<'_>) -> Result<(), ApiError>;

    /// Returns the grants that the caller has in addition to its role.
    fn grants(&self) -> Grants;
}

/// The description of a call that is available from its method and path, before its body is read.
#[derive(Clone, Copy, Debug)]
pub struct Intent<'a> {
    /// The RPC that the request becomes.
    pub method: Method,
    /// The task, schedule, node or service in the path.
    pub object: Option<&'a str>,
    /// The request's method and path.
    pub request: &'a str,
}

/// The future response to an API request.
pub type ResponseFuture = BoxFuture<'static, Result<ApiResponse, ServerError>>;

/// The node's in-process API. Cheap to clone.
#[derive(Clone)]
pub struct Calls(Arc<dyn Fn(Context, ApiRequest) -> ResponseFuture + Send + Sync>);

impl Calls {
    /// Wraps a function that handles requests.
    pub fn new(handler: impl Fn(Context, ApiRequest) -> ResponseFuture + Send + Sync + 'static) -> Self {
        Self(Arc::new(handler))
    }

    pub(crate) fn send(&self, context: Context, request: ApiRequest) -> ResponseFuture {
        (self.0)(context, request)
    }
}

impl fmt::Debug for Calls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Calls")
    }
}
