//! The node's backend for the `web` crate: health checks, metrics and the guarded API for one HTTP connection.

use std::net::IpAddr;
use std::sync::Arc;

use access::{BadToken, Caller, Opener, Verified};
use audit::Recorded;
use client::net::Origin;
use futures::future::BoxFuture;
use proto::api::Method;
use proto::audit::AuditAnswer;
use tarpc::server::Serve;
use tokio::sync::OnceCell;
use web::{Backend, Calls, Check, CheckError, Headers, Proxied, ProxyError, Session, Sso};

use crate::api_server::ApiServer;
use crate::encryption::Encryption;
use crate::guard::{Bearer, Gate, Guard, Hop, proxy};
use crate::metrics::Metrics;
use crate::outage::OutageProbe;

/// Parts of the node that serve HTTP requests.
#[derive(Debug)]
pub(crate) struct NodeParts {
    pub(crate) api: ApiServer,
    pub(crate) gate: Gate,
    pub(crate) encryption: Encryption,
    pub(crate) metrics: Metrics,
    pub(crate) outage: OutageProbe,
}

/// The backend for one HTTP connection.
#[derive(Debug)]
pub(crate) struct HttpConnection {
    node: NodeParts,
    opener: Opener,
    origin: Origin,
    encrypted: bool,
    /// The origin of the connection, for the audit log.
    from: String,
    /// Whether the opener runs a proxy. One check suffices, because a proxy exists before its connections.
    runs_proxy: OnceCell<bool>,
    /// The evidence of forwarding that applies to every request.
    proxied: Proxied,
}

impl HttpConnection {
    pub(crate) fn new(node: NodeParts, opener: Opener, origin: Origin, encrypted: bool) -> Self {
        let from = match origin {
            Origin::Tcp { remote, .. } => format!("http {remote}"),
            Origin::Unix { .. } => "http unix".to_owned(),
            Origin::Other => "http".to_owned(),
        };
        let proxied = match (opener, origin) {
            (Opener::User(_), Origin::Tcp { local, remote, .. })
                if access::is_from_proxy_service(local, remote) =>
            {
                Proxied::Likely
            }
            _ => Proxied::Unknown,
        };
        Self { node, opener, origin, encrypted, from, proxied, runs_proxy: OnceCell::new() }
    }

    /// Returns the session of an identified caller.
    fn session(&self, caller: Caller, hop: Hop, sso: Option<Sso>) -> Session {
        let NodeParts { api, gate, .. } = &self.node;
        let named = audit::Caller { who: caller.to_string(), from: self.from.clone() };
        let audit = api.options.audit.clone();
        let recorded = Recorded::new(api.clone().of(&caller), audit.clone(), named.clone());
        let guard = Guard::new(recorded, gate.clone(), audit, (caller, named.clone()), false).over(hop);
        let role = guard.role();
        let permits = Arc::new(guard.clone());
        let calls = Calls::new(move |context, request| Box::pin(guard.clone().serve(context, request)));
        let node = api.options.node.to_string();
        Session { who: named.who, role, node, api: calls, permits, sso }
    }
}

impl Backend for HttpConnection {
    fn check(&self, check: Check<'_>) -> Result<String, CheckError> {
        let NodeParts { api, outage, .. } = &self.node;
        if matches!(check, Check::Ready) && outage.is_outage() {
            return Ok(format!(
                "{} accepts workers' renewals during an outage of ZooKeeper",
                api.options.node
            ));
        }
        api.options.status.check(check)
    }

    fn metrics(&self) -> BoxFuture<'_, String> {
        Box::pin(self.node.metrics.text())
    }

    fn is_encrypted(&self) -> bool {
        self.encrypted
    }

    fn certificate_names(&self) -> Vec<String> {
        self.node.encryption.http_names()
    }

    fn check_proxy(&self, proxied: Proxied, has_token: bool) -> BoxFuture<'_, Result<(), ProxyError>> {
        let gate = &self.node.gate;
        let runs_proxy =
            move |user| async move { *self.runs_proxy.get_or_init(|| proxy::runs_proxy(user)).await };
        Box::pin(proxy::check(gate, proxied.max(self.proxied), has_token, async move {
            proxy::is_proxy(gate, &gate.caller(self.opener, self.origin).await, runs_proxy).await
        }))
    }

    fn peer(&self) -> Option<IpAddr> {
        match self.origin {
            Origin::Tcp { remote, .. } => Some(remote.ip()),
            Origin::Unix { .. } | Origin::Other => None,
        }
    }

    fn enter_webhook<'a>(
        &self,
        name: &str,
        header: &dyn Fn(&str) -> Option<&'a str>,
        body: &[u8],
    ) -> Option<(Session, Verified)> {
        let NodeParts { api, gate, .. } = &self.node;
        match gate.mode().webhooks().verify(name, header, body, api.options.clock.wall().0) {
            Ok(verified) => {
                Some((self.session(Caller::Webhook(name.to_owned()), Hop::Direct, None), verified))
            }
            Err(error) => {
                // All senders share one name, and therefore one limit on recorded denials.
                api.options.audit.record(audit::Entry {
                    who: Caller::Unknown.to_string(),
                    from: self.from.clone(),
                    call: Method::DeliverWebhook.declaration().name.to_owned(),
                    on: proto::webhook::is_label(name).then(|| name.to_owned()).into_iter().collect(),
                    detail: None,
                    answer: AuditAnswer::Refused,
                    message: Some(error.to_string()),
                });
                None
            }
        }
    }

    fn enter<'a>(
        &'a self,
        token: Option<String>,
        proxied: Proxied,
        headers: Headers<'a>,
    ) -> BoxFuture<'a, Result<Session, BadToken>> {
        Box::pin(async move {
            let NodeParts { api, gate, encryption, .. } = &self.node;
            let now_ms = api.options.clock.wall().0;
            let proven = token.as_ref().map(|token| gate.bearer(token, now_ms)).transpose()?.flatten();
            let mut sso = None;
            let (caller, hop) = match (proven, token) {
                (Some(mut caller), Some(secret)) => {
                    if let Some(proxy) = gate.proxy_of(&caller) {
                        let user = proxy.user(|name| headers.values(name))?;
                        let groups = user.groups.iter().cloned().collect();
                        sso = Some(Sso { groups, logout_url: proxy.logout_url });
                        caller = Caller::Sso(user);
                    }
                    (caller, Hop::Token(Bearer { secret, clock: Arc::clone(&api.options.clock) }))
                }
                _ => {
                    // An open node accepts forwarded requests, and treats them like those from other machines.
                    let caller = match gate.caller(self.opener, self.origin).await {
                        Caller::User(_) if proxied.max(self.proxied) != Proxied::Unknown => Caller::Unknown,
                        caller => caller,
                    };
                    let is_known = matches!(caller, Caller::User(_)) || encryption.trusts_http_callers();
                    let hop = if is_known { Hop::of(self.origin) } else { Hop::Stranger };
                    (caller, hop)
                }
            };
            Ok(self.session(caller, hop, sso))
        })
    }
}
