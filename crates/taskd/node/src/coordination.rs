//! Queries the servers of the coordination service with ZooKeeper's `srvr` command: version, mode, and whether they serve.
//! Best effort.

use std::io;
use std::time::Duration;

use ensemble::{KEEPER, Srvr, Word};
use futures::future::join_all;
use proto::status::{CoordinationKind, CoordinationService, ServerState, ServerStatus};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};

use client::net::SharedNetwork;

/// The timeout for querying one server.
const SERVER_WITHIN: Duration = Duration::from_millis(500);

/// The timeout for querying all servers.
const ALL_WITHIN: Duration = Duration::from_millis(1_500);

/// The maximum size of a server's response to `srvr`, in bytes.
const RESPONSE_BYTES_MAX: u64 = 4 * 1024;

/// The mode that a ZooKeeper server reports when it has lost its quorum and serves only reads.
const READ_ONLY: &str = "read-only";

/// The maximum number of servers that are queried.
const SERVERS_MAX: usize = 16;

/// Queries the state of all servers in `hosts` concurrently.
pub(crate) async fn servers(network: &SharedNetwork, hosts: &str) -> Vec<ServerStatus> {
    let servers = hosts.split('/').next().unwrap_or_default().split(',').map(str::trim);
    let queries = servers.take(SERVERS_MAX).map(|address| async move {
        let state = state(network, address).await;
        ServerStatus { address: address.to_owned(), state }
    });
    join_all(queries).await
}

async fn state(network: &SharedNetwork, address: &str) -> ServerState {
    let stream = match tokio::time::timeout(SERVER_WITHIN, network.connect(address)).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => return unreachable(&error),
        Err(_) => return ServerState::NoAnswer,
    };
    let response = tokio::time::timeout(SERVER_WITHIN, srvr(stream)).await;
    response.map_or(ServerState::Silent, |response| state_from_response(&response.unwrap_or_default()))
}

/// Returns the state of a server to which the connection failed with `error`.
fn unreachable(error: &io::Error) -> ServerState {
    match error.kind() {
        io::ErrorKind::ConnectionRefused => ServerState::Refuses,
        io::ErrorKind::NetworkUnreachable | io::ErrorKind::HostUnreachable => ServerState::NoRoute,
        io::ErrorKind::ConnectionReset | io::ErrorKind::ConnectionAborted => ServerState::Closes,
        // Errors of the name resolver have no kind and no OS error number.
        _ if error.raw_os_error().is_none() => ServerState::UnknownName,
        _ => ServerState::NoAnswer,
    }
}

/// Derives the state of a server from its response to `srvr`.
fn state_from_response(response: &str) -> ServerState {
    if response.is_empty() {
        ServerState::Closes
    } else if Srvr::parse(response) == Srvr::NoQuorum || mode(response) == Some(READ_ONLY) {
        ServerState::NoQuorum
    } else {
        ServerState::Serves
    }
}

/// Returns the mode that a server reports: `leader`, `follower`, `standalone`, ….
fn mode(response: &str) -> Option<&str> {
    response.lines().find_map(|line| line.strip_prefix("Mode: ")).map(str::trim)
}

/// Queries the `hosts` sequentially until one reports its version and mode.
pub(crate) async fn query(network: &SharedNetwork, hosts: &str) -> Option<CoordinationService> {
    let all = async {
        for server in hosts.split(',') {
            let query = async { srvr(network.connect(server.trim()).await.ok()?).await };
            let response = tokio::time::timeout(SERVER_WITHIN, query).await;
            if let Some(service) = response.ok().flatten().as_deref().and_then(parse) {
                return Some(service);
            }
        }
        None
    };
    tokio::time::timeout(ALL_WITHIN, all).await.ok().flatten()
}

async fn srvr(stream: impl AsyncRead + AsyncWrite + Unpin) -> Option<String> {
    let mut response = Vec::new();
    let (reader, writer) = tokio::io::split(stream);
    Word::Srvr.send(tokio::io::join(reader.take(RESPONSE_BYTES_MAX), writer), &mut response).await.ok()?;
    String::from_utf8(response).ok()
}

/// Parses a server's response to `srvr`. Returns `None` if it lacks the version or the mode, for example because the command is
/// disabled.
fn parse(response: &str) -> Option<CoordinationService> {
    let value = |name: &str| response.lines().find_map(|line| line.strip_prefix(name));
    let version = value("Zookeeper version: ")?;
    let version: String =
        version.split([',', ' ']).next()?.chars().filter(|c| c.is_ascii_graphic()).take(64).collect();
    let standalone = mode(response)? == "standalone";
    // ZooKeeper's version is followed by its build: 3.8.0-6a76182b…
    let release = version.split('-').next()?;
    Some(match (standalone, version.contains(KEEPER)) {
        (true, true) => CoordinationService::new(CoordinationKind::Keeper, version),
        (true, false) => CoordinationService::new(CoordinationKind::StandaloneZookeeper, release),
        (false, _) => CoordinationService::new(CoordinationKind::Ensemble, release),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_servers_do() {
        use io::ErrorKind;
        for (kind, state) in [
            (ErrorKind::ConnectionRefused, ServerState::Refuses),
            (ErrorKind::NetworkUnreachable, ServerState::NoRoute),
            (ErrorKind::HostUnreachable, ServerState::NoRoute),
            (ErrorKind::ConnectionReset, ServerState::Closes),
            (ErrorKind::Other, ServerState::UnknownName),
        ] {
            assert_eq!(unreachable(&io::Error::from(kind)), state, "{kind:?}");
        }
        assert_eq!(state_from_response(""), ServerState::Closes);
        assert_eq!(
            state_from_response("This ZooKeeper instance is not currently serving requests\n"),
            ServerState::NoQuorum
        );
        assert_eq!(state_from_response("Zookeeper version: 3.8.0\nMode: follower\n"), ServerState::Serves);
        assert_eq!(state_from_response("Zookeeper version: 3.8.0\nMode: read-only\n"), ServerState::NoQuorum);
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
        let network: SharedNetwork = std::sync::Arc::new(client::net::Tcp);
        let hosts = ensemble.hosts();
        let states = async || {
            servers(&network, &hosts).await.into_iter().map(|server| server.state).collect::<Vec<_>>()
        };
        assert_eq!(states().await, [ServerState::Serves, ServerState::Serves]);
        ensemble.servers[1].kill().await;
        let read_only = async || {
            let answer = ensemble.servers[0].ask("srvr").await?;
            (mode(&answer) == Some(READ_ONLY)).then_some(())
        };
        harness::until("the other one is read-only", Duration::from_secs(30), read_only).await;
        assert_eq!(states().await, [ServerState::NoQuorum, ServerState::Refuses]);
    }

    #[test]
    fn answers() {
        let rows = [
            (
                "Zookeeper version: 3.8.0-6a76182b, built on 2022-02-25\nLatency min/avg/max: 0/0.0/0\nMode: standalone\n",
                "standalone ZooKeeper 3.8.0 (one machine, not highly available; use a ZooKeeper ensemble for high availability)",
            ),
            ("Zookeeper version: 3.6.3--6401e4a, built on x\nMode: follower\n", "ZooKeeper 3.6.3 ensemble"),
            (
                "Zookeeper version: 3.9.1, built on x\nMode: leader\nNode count: 5\n",
                "ZooKeeper 3.9.1 ensemble",
            ),
            (
                "Zookeeper version: 3.8.0-taskd-keeper-0.1.0, built on x\nMode: standalone\n",
                "keeper (one machine, not highly available; use a ZooKeeper ensemble for high availability)",
            ),
            ("This ZooKeeper instance is not currently serving requests\n", ""),
            ("srvr is not executed because it is not in the whitelist.\n", ""),
            ("SSH-2.0-OpenSSH_9.2\n", ""),
        ];
        for (answer, expected) in rows {
            let words = parse(answer).map_or_else(String::new, |service| service.to_string());
            assert_eq!(words, expected, "{answer:?}");
        }
    }
}
