//! Queries the kind and version of the coordination service with ZooKeeper's `srvr` command. Best effort.

use std::time::Duration;

use ensemble::{KEEPER, Word};
use proto::status::{CoordinationKind, CoordinationService};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};

use client::net::SharedNetwork;

/// The timeout for querying one server.
const SERVER_WITHIN: Duration = Duration::from_millis(500);

/// The timeout for querying all servers.
const ALL_WITHIN: Duration = Duration::from_millis(1_500);

/// The maximum size of a server's response to `srvr`, in bytes.
const RESPONSE_BYTES_MAX: u64 = 4 * 1024;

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
