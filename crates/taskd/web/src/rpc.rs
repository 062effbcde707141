//! `GET /v1/rpc`: upgrades a connection to the RPC protocol, which the Rust SDK uses.
//!
//! **Invariant** an upgraded connection grants nothing that its token lacks over HTTP. Each call is
//! authenticated like an HTTP request, and none counts as forwarded by a node. Calls about the cluster itself
//! are rejected, because some of them have no HTTP endpoint.

use std::sync::Arc;
use std::time::Duration;

use access::Role;
use axum::Router;
use axum::http::request::Parts;
use axum::http::{Method, StatusCode, Version, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use client::net::Duplex;
use client::net::upgrade::{PATH, PROTOCOL};
use headers::authorization::Bearer;
use headers::{Authorization, HeaderMapExt as _};
use proto::NodeId;
use proto::api::{self, ApiError, ApiRequest, ApiResponse, Need, Via};
use tarpc::ServerError;
use tarpc::context::Context;
use tarpc::server::Serve;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::activity::Poller;
use crate::backend::{Backend, Headers, Session};
use crate::caller::{Caller, authenticate};
use crate::problem::{ApiResult, Problem};
use crate::proxy::Proxied;
use crate::server::Site;

/// The time for which a connection stays open after its token was rejected, so that the client learns why.
const REJECTION_LINGER: Duration = Duration::from_secs(1);

pub(crate) fn routes() -> Router {
    Router::new().route(PATH, get(upgrade))
}

/// Authenticates the request, and makes the connection serve RPCs after the response.
async fn upgrade(request: Parts) -> ApiResult<Response> {
    let site = Site::of(&request)?;
    let credentials = Credentials {
        backend: Arc::clone(&site.backend),
        token: token(&request)?,
        proxied: Proxied::of(&request),
    };
    let session = credentials.enter().await?;
    let grants = session.permits.grants();
    if session.role == Role::Denied && grants.is_empty() {
        let message = format!("access denied for {}: ask an operator to grant the token access", session.who);
        return Err(ApiError::forbidden(message).into());
    }
    // The purpose of the connection is unknown, but a caller that cannot be a worker must not displace one.
    let may_work = session.role == Role::Operator || !grants.work.is_empty();
    site.admit(if may_work { Poller::Worker } else { Poller::Waiter }, &Caller(session.clone()))?;
    // As on the RPC port, the callers that may not submit share one part of the budget.
    let may_submit = session.role >= Role::Submitter || !grants.is_empty();
    let account = if may_submit { session.who } else { String::new() };
    *site.upgrade.lock() = session.node.parse().ok().map(|node| Upgrade { credentials, node, account });
    let headers = [(header::CONNECTION, "upgrade"), (header::UPGRADE, PROTOCOL)];
    Ok((StatusCode::SWITCHING_PROTOCOLS, headers).into_response())
}

/// Checks that a request is an upgrade by a program, and returns its bearer token. A cookie never counts.
fn token(request: &Parts) -> ApiResult<String> {
    let Parts { method, version, headers, .. } = request;
    if headers.contains_key(header::ORIGIN) || headers.contains_key("sec-fetch-site") {
        return Err(ApiError::forbidden(format!("browsers cannot use {PATH}: see /openapi.json")).into());
    }
    let is_upgrade = headers.get(header::UPGRADE).is_some_and(|protocol| protocol == PROTOCOL);
    if !is_upgrade || method != Method::GET || *version != Version::HTTP_11 {
        return Err(Problem::invalid(format!(
            "expected an HTTP/1.1 request with the header Upgrade: {PROTOCOL}; if this node is behind a \
             proxy, configure it to forward upgrades"
        )));
    }
    let bearer = headers.typed_get::<Authorization<Bearer>>();
    let missing = || Problem::new(StatusCode::UNAUTHORIZED, "unauthorized", "a bearer token is required");
    Ok(bearer.ok_or_else(missing)?.token().trim().to_owned())
}

/// The parts of the upgrade request that identify the caller.
struct Credentials {
    backend: Arc<dyn Backend>,
    token: String,
    proxied: Proxied,
}

impl Credentials {
    async fn enter(&self) -> ApiResult<Session> {
        authenticate(&*self.backend, Some(self.token.clone()), self.proxied, Headers::default()).await
    }
}

/// An accepted upgrade, which takes effect when its response has been sent.
pub(crate) struct Upgrade {
    credentials: Credentials,
    node: NodeId,
    /// The caller's name in the budget for large requests.
    account: String,
}

impl Upgrade {
    /// Serves calls until the client disconnects, its token is rejected, or it makes none for `idle_max`.
    pub(crate) async fn serve(self, stream: Box<dyn Duplex>, budget: listener::Budget, idle_max: Duration) {
        let Self { credentials, node, account } = self;
        let Some(wire) = listener::accept_upgraded(stream, node).await else { return };
        let (calls, rejected) = Default::default();
        let service = Service(Arc::new(Connection { credentials, calls, rejected }));
        let connection = Arc::clone(&service.0);
        let rejected = async {
            connection.rejected.cancelled().await;
            sleep(REJECTION_LINGER).await;
        };
        tokio::select! {
            () = listener::serve_wire(wire, service, budget, account) => {}
            () = rejected => {}
            () = connection.idle(idle_max) => {}
        }
    }
}

/// The state of an upgraded connection.
struct Connection {
    credentials: Credentials,
    /// Has a receiver for each call in progress, and changes when one begins.
    calls: watch::Sender<()>,
    rejected: CancellationToken,
}

impl Connection {
    /// Completes when no call has been in progress for `idle_max`.
    async fn idle(&self, idle_max: Duration) {
        loop {
            self.calls.closed().await;
            if timeout(idle_max, self.calls.subscribe().changed()).await.is_err() {
                return;
            }
        }
    }
}

#[derive(Clone)]
struct Service(Arc<Connection>);

impl Serve for Service {
    type Req = ApiRequest;
    type Resp = ApiResponse;

    async fn serve(self, context: Context, request: ApiRequest) -> Result<ApiResponse, ServerError> {
        let Connection { credentials, calls, rejected } = &*self.0;
        let _in_progress = calls.subscribe();
        calls.send_replace(());
        let denial = match credentials.enter().await {
            // The guard of an open node would serve a forwarded request without any check.
            Ok(_) if api::via(&request) == Via::Peer => "only nodes can forward requests".to_owned(),
            Ok(_) if matches!(api::declaration(&request).need, Need::Read | Need::Operate) => {
                format!("{PATH} serves only applications: use the HTTP API or the RPC port")
            }
            Ok(session) => return session.api.send(context, request).await,
            Err(problem) => {
                rejected.cancel();
                problem.detail
            }
        };
        Ok(api::rejection(&request, ApiError::forbidden(denial)))
    }
}
