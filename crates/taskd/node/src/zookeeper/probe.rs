//! Queries one server of the coordination service.
//!
//! Queries bypass the TLS tunnel, which turns every failure into a closed loopback connection.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use client::net::{Duplex, SharedNetwork};
use coord::Server;
use ensemble::{Mode, Silence, Srvr, Word};
use futures::future::select_ok;
use proto::status::{ServerState, ServerStatus};
use tls::Tls;
use tokio::time::timeout;

/// The timeouts of one query.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timeouts {
    connect: Duration,
    response: Duration,
}

impl Timeouts {
    /// The timeouts of a query for which a status waits.
    pub(super) const SHORT: Self =
        Self { connect: Duration::from_millis(500), response: Duration::from_millis(700) };
    /// The timeouts of other queries, which tolerate one lost packet and a JVM's first handshake.
    pub(super) const LONG: Self =
        Self { connect: Duration::from_millis(1_500), response: Duration::from_secs(3) };
}

/// The result of one query.
#[derive(Debug)]
pub(super) struct Response {
    pub(super) status: ServerStatus,
    /// Empty if the server did not respond.
    pub(super) text: String,
    /// The expiry of the server's certificate chain, in Unix milliseconds.
    pub(super) expires_ms: Option<u64>,
}

#[derive(Debug)]
pub(super) struct Probe {
    pub(super) network: SharedNetwork,
    /// `None` unless `coordination.tls` is set.
    pub(super) tls: Option<Tls>,
}

impl Probe {
    /// Connects to any of the `resolved` addresses, so that a failure of DNS is not one of the server.
    async fn connect(&self, server: &Server, resolved: &[IpAddr]) -> io::Result<Box<dyn Duplex>> {
        if resolved.is_empty() {
            return self.network.connect(&server.to_string()).await;
        }
        let connect = |ip: &IpAddr| self.network.connect(&SocketAddr::new(*ip, server.port).to_string());
        Ok(select_ok(resolved.iter().map(connect)).await?.0)
    }

    /// Sends `word` to `server`, whose certificate must be valid for `name`.
    pub(super) async fn query(
        &self,
        server: &Server,
        resolved: &[IpAddr],
        name: &str,
        word: Word,
        timeouts: Timeouts,
    ) -> Response {
        let address = server.to_string();
        let mut expires_ms = None;
        let mut tls_error = None;
        let exchange = async {
            let connected = timeout(timeouts.connect, self.connect(server, resolved)).await;
            let stream =
                connected.map_err(|_| ServerState::NoAnswer)?.map_err(|error| unreachable(&error))?;
            let response = async {
                let Some(tls) = &self.tls else {
                    let mut bytes = Vec::new();
                    // A server may reset the connection after its response.
                    drop(word.send(stream, &mut bytes).await);
                    return String::from_utf8_lossy(&bytes).into_owned();
                };
                let handshake = tls.connect_to_ensemble(stream, name).await;
                expires_ms = tls::server_expiry_ms(&handshake);
                let response = word.send_tls(handshake).await;
                if let Err(Silence::Tls(reason)) = &response {
                    tls_error = Some(reason.clone());
                }
                response.unwrap_or_default()
            };
            timeout(timeouts.response, Box::pin(response)).await.map_err(|_| ServerState::Silent)
        };
        let text = exchange.await;
        let state = text.as_deref().map_or_else(|state| *state, state_of);
        Response {
            status: ServerStatus { address, state, tls_error },
            text: text.unwrap_or_default(),
            expires_ms,
        }
    }
}

/// Returns the state of a server to which the connection failed with `error`.
fn unreachable(error: &io::Error) -> ServerState {
    match error.kind() {
        ErrorKind::ConnectionRefused => ServerState::Refuses,
        ErrorKind::NetworkUnreachable | ErrorKind::HostUnreachable => ServerState::NoRoute,
        ErrorKind::ConnectionReset | ErrorKind::ConnectionAborted => ServerState::Closes,
        // Errors of the name resolver have no kind and no OS error number.
        _ if error.raw_os_error().is_none() => ServerState::UnknownName,
        _ => ServerState::NoAnswer,
    }
}

/// Derives the state of a server from its response to `srvr`.
fn state_of(response: &str) -> ServerState {
    match Srvr::parse(response) {
        _ if response.is_empty() => ServerState::Closes,
        Srvr::NoQuorum | Srvr::Serves { mode: Mode::ReadOnly, .. } => ServerState::NoQuorum,
        _ => ServerState::Serves,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_servers_do() {
        for (kind, state) in [
            (ErrorKind::ConnectionRefused, ServerState::Refuses),
            (ErrorKind::NetworkUnreachable, ServerState::NoRoute),
            (ErrorKind::HostUnreachable, ServerState::NoRoute),
            (ErrorKind::ConnectionReset, ServerState::Closes),
            (ErrorKind::Other, ServerState::UnknownName),
        ] {
            assert_eq!(unreachable(&io::Error::from(kind)), state, "{kind:?}");
        }
        assert_eq!(state_of(""), ServerState::Closes);
        assert_eq!(
            state_of("This ZooKeeper instance is not currently serving requests\n"),
            ServerState::NoQuorum
        );
        assert_eq!(state_of("Zookeeper version: 3.8.0\nZxid: 0x1\nMode: follower\n"), ServerState::Serves);
        assert_eq!(state_of("Zookeeper version: 3.8.0\nZxid: 0x1\nMode: read-only\n"), ServerState::NoQuorum);
    }

    /// A read-only server still responds to `srvr`, and serves reads for clients that accept that mode.
    #[tokio::test]
    #[ignore = "long: starts ZooKeeper"]
    async fn a_server_without_a_quorum_that_answers_reads_does_not_serve() {
        if let Some(reason) = harness::missing() {
            return harness::skip(&reason);
        }
        let zoo = harness::Zoo { properties: &["readonlymode.enabled=true"], ..harness::Zoo::default() };
        let mut ensemble = harness::Ensemble::start_with(zoo, 2).await;
        let config = crate::config::Config::new("n1".parse().unwrap(), ensemble.hosts());
        let monitor = crate::zookeeper::Monitor::new(&config, client::net::Tcp::shared(), Tls::default());
        let hosts = ensemble.hosts();
        let states = async || Vec::from_iter(monitor.states(&hosts).await.into_iter().map(|it| it.state));
        assert_eq!(states().await, [ServerState::Serves, ServerState::Serves]);
        ensemble.servers[1].kill().await;
        let read_only = async || {
            let answer = ensemble.servers[0].ask("srvr").await?;
            answer.contains("Mode: read-only").then_some(())
        };
        harness::until("the other one is read-only", Duration::from_secs(30), read_only).await;
        assert_eq!(states().await, [ServerState::NoQuorum, ServerState::Refuses]);
    }
}
