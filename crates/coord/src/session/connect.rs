//! Opens a session on the client's own thread and hands it over to the caller.

use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use zookeeper_client as zk;

use super::ConnectError;
use crate::protection::Access;
use crate::relay::{Relay, Selector};
use crate::{ClientRuntime, Hosts, InvalidOptions, Layout, Options};

/// Time allowed for closing a session that was established after the caller stopped waiting.
const CLOSE_DEADLINE: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(super) struct Opened {
    pub(super) client: zk::Client,
    pub(super) release: CancellationToken,
}

pub(super) async fn open(options: &Options, runtime: &ClientRuntime) -> Result<Opened, ConnectError> {
    options.check()?;
    let hosts = runtime.describe(&options.hosts);
    let ensemble = options.hosts.parse::<Hosts>().map_err(InvalidOptions::Hosts)?;
    let begun = Instant::now();
    // A slow name lookup may leave too little time for a session. The next attempt then starts with the names known.
    let within = options.session_timeout.mul_f64(0.8);
    let endpoints = runtime.endpoints(&ensemble, within).await.map_err(|reason| {
        let reason = reason.unwrap_or_else(|| "no response from any name server".to_owned());
        ConnectError::Names { hosts: hosts.clone(), within: begun.elapsed(), reason }
    })?;
    let selector = match ensemble.servers.len() {
        1 => None,
        _ => Some(Selector::new(runtime.candidates(&endpoints.servers).await, options.head_start())),
    };
    let left = |of: Duration| of.saturating_sub(begun.elapsed());
    // Shorter than the client's own deadline, in case the resolver does not know the forms of `Server::not_literal`.
    let within = left(within);
    let mut connector = zk::Client::connector().with_session_timeout(options.session_timeout);
    if let Some(timeout) = options.connection_timeout() {
        connector = connector.with_connection_timeout(timeout);
    }
    if let Some((scheme, credentials)) = &options.auth {
        connector = connector.with_auth(scheme, credentials);
    }
    let release = CancellationToken::new();
    let (sender, receiver) = oneshot::channel();
    let released = release.clone();
    let client = move |hosts| host_session(connector, hosts, within, sender, released);
    runtime.run(Box::pin(with_relay(endpoints, selector, client))).map_err(ConnectError::Thread)?;
    let unreachable = async || ConnectError::Unreachable {
        hosts: hosts.clone(),
        within: options.session_timeout,
        closes: runtime.closes(&ensemble, left(options.session_timeout)).await,
    };
    match tokio::time::timeout(left(options.session_timeout), receiver).await {
        Ok(Ok(Ok(client))) if client.session_timeout() <= options.margin => {
            Err(ConnectError::TimeoutTooShort {
                hosts: hosts.clone(),
                // Dropping the client, its only handle, closes the session.
                granted: client.session_timeout(),
                margin: options.margin,
            })
        }
        Ok(Ok(Ok(client))) => Ok(Opened { client, release }),
        Ok(Ok(Err(zk::Error::AuthFailed))) => Err(ConnectError::AuthFailed { hosts: hosts.clone() }),
        // A server that assigns no ID to a new session is temporarily unavailable. No session of this process has expired.
        Ok(Ok(Err(
            zk::Error::Timeout | zk::Error::NoHosts | zk::Error::ConnectionLoss | zk::Error::SessionExpired,
        ))) => Err(unreachable().await),
        Ok(Ok(Err(other))) => Err(ConnectError::Other { hosts: hosts.clone(), reason: other.to_string() }),
        Ok(Err(_)) | Err(_) => Err(unreachable().await),
    }
}

/// Determines whether the cluster is open to all clients, before the session creates any node. Dropping the client, which closes
/// the session, is left to the caller.
pub(super) async fn learn_access(
    options: &Options,
    runtime: &ClientRuntime,
    client: &zk::Client,
) -> Result<(), ConnectError> {
    let path = Layout::of(options).cluster();
    let found = tokio::time::timeout(options.call_deadline, client.get_acl(&path)).await;
    match found.map(Access::of_cluster) {
        Ok(Ok(access)) => {
            options.protection.learn(access);
            Ok(())
        }
        Ok(Err(_)) | Err(_) => Err(ConnectError::Unreachable {
            hosts: runtime.describe(&options.hosts),
            within: options.call_deadline,
            closes: false,
        }),
    }
}

/// Runs `client` with the connect string of a relay, or with that of `endpoints` if there is no selector or
/// the relay cannot work on this machine.
async fn with_relay<F: Future<Output = ()>>(
    endpoints: Hosts,
    selector: Option<Selector>,
    client: impl FnOnce(String) -> F,
) {
    if let Some(selector) = selector {
        match Relay::open(selector).await {
            Ok(relay) => {
                let hosts = Hosts { servers: relay.servers(), ..endpoints };
                tokio::select! {
                    () = client(hosts.connect_string()) => return,
                    never = relay.run() => match never {},
                }
            }
            Err(error) => tracing::warn!(
                %error,
                "cannot use a loopback port; this session tries ZooKeeper servers in random order"
            ),
        }
    }
    client(endpoints.connect_string()).await;
}

/// Runs the ZooKeeper client of one session until the session terminates. Tasks spawned by the client terminate when this call
/// returns.
async fn host_session(
    connector: zk::Connector,
    hosts: String,
    within: Duration,
    sender: oneshot::Sender<Result<zk::Client, zk::Error>>,
    release: CancellationToken,
) {
    let connected = match tokio::time::timeout(within, connector.connect(&hosts)).await {
        Ok(connected) => connected,
        Err(_) => Err(zk::Error::Timeout),
    };
    let state = connected.as_ref().ok().map(zk::Client::state_watcher);
    let undelivered = sender.send(connected).err();
    let Some(state) = state else { return };
    if let Some(unwanted) = undelivered {
        // Dropping the last handle closes the session.
        drop(unwanted);
        let closed = tokio::time::timeout(CLOSE_DEADLINE, terminated(state)).await;
        tracing::debug!(
            closed = closed.is_ok(),
            "closing a session that was established after the request was abandoned"
        );
        return;
    }
    tokio::select! {
        () = release.cancelled() => {}
        _ = terminated(state) => {}
    }
}

/// Waits until the ZooKeeper client reaches a terminal state, and returns that state.
pub(super) async fn terminated(mut state: zk::StateWatcher) -> zk::SessionState {
    let mut now = state.peek_state();
    while !now.is_terminated() {
        now = state.changed().await;
    }
    now
}
