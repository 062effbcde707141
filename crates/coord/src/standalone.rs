//! Detects standalone servers in a connect string that names several machines.
//!
//! A newly installed, unconfigured ZooKeeper server has no other members and accepts every client. Nodes that connect to
//! different standalone servers would each create a separate cluster.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::future::join_all;

use crate::resolve::srvr;
use crate::runtime::Host;
use crate::{ClientRuntime, Server};

/// Timeout for connecting to a server, and again for its response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Upper bound on a response to `srvr`, in bytes.
const RESPONSE_BYTES_MAX: u64 = 4 * 1024;

/// Upper bound on the number of servers that are queried.
const SERVERS_MAX: usize = 16;

impl ClientRuntime {
    /// Returns those of `servers` that report standalone mode. Empty if `servers` does not name at least two machines, apart from
    /// loopback addresses, or if no server reports it `within` the given time.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn standalone_servers(&self, servers: &[Server], within: Duration) -> Vec<Server> {
        let probes = servers.iter().take(SERVERS_MAX).map(|server| async move {
            Some((server.clone(), self.probe(server, within, ProbeResult::of).await?))
        });
        lone(join_all(probes).await.into_iter().flatten().collect())
    }
}

/// The result of probing one server of a connect string.
#[derive(Clone, Debug, Default)]
struct ProbeResult {
    /// IP addresses of the server; empty if its name cannot be resolved.
    addresses: Vec<IpAddr>,
    /// True if the server reports standalone mode.
    alone: bool,
}

impl ProbeResult {
    fn of(host: &dyn Host, server: &Server) -> Self {
        let addresses = host.look_up(server).unwrap_or_default();
        let alone = addresses.first().is_some_and(|address| host.reports_standalone(address));
        Self { addresses: addresses.iter().map(SocketAddr::ip).collect(), alone }
    }
}

/// Returns the standalone servers, if the connect string names several machines. Servers that share an address, or that are all
/// on this machine, may be intentionally standalone.
fn lone(responses: Vec<(Server, ProbeResult)>) -> Vec<Server> {
    let remote = |response: &ProbeResult| {
        !response.addresses.is_empty() && !response.addresses.iter().any(|address| address.is_loopback())
    };
    let apart = |one: &ProbeResult, other: &ProbeResult| {
        one.addresses.iter().all(|address| !other.addresses.contains(address))
    };
    let machines: Vec<&ProbeResult> =
        responses.iter().map(|(_, response)| response).filter(|one| remote(one)).collect();
    let several = machines.iter().any(|one| machines.iter().any(|other| apart(one, other)));
    if !several {
        return Vec::new();
    }
    responses.into_iter().filter(|(_, response)| response.alone).map(|(server, _)| server).collect()
}

/// Returns whether the server at `address` reports standalone mode in response to `srvr`, ZooKeeper's status command.
pub(crate) fn reports_standalone(address: &SocketAddr) -> bool {
    let Some(Ok(response)) = srvr(address, RESPONSE_TIMEOUT, RESPONSE_BYTES_MAX) else { return false };
    String::from_utf8_lossy(&response).lines().any(|line| line.trim_end() == "Mode: standalone")
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::TcpListener;

    use super::*;

    /// Runs `lone` on servers with the given addresses. Names that end in `!` are standalone.
    fn found(servers: &[(&str, &[&str])]) -> Vec<String> {
        let answers = servers.iter().map(|(name, addresses)| {
            let alone = name.ends_with('!');
            let server = Server { host: name.trim_end_matches('!').to_owned(), port: 2181 };
            let addresses = addresses.iter().map(|address| address.parse().unwrap()).collect();
            (server, ProbeResult { addresses, alone })
        });
        lone(answers.collect()).into_iter().map(|server| server.host).collect()
    }

    #[test]
    fn only_several_machines_should_be_an_ensemble() {
        let none: [&str; 0] = [];
        assert_eq!(found(&[("a!", &["10.0.0.1"]), ("b", &["10.0.0.2"]), ("c", &["10.0.0.3"])]), ["a"]);
        assert_eq!(found(&[("a!", &["10.0.0.1"]), ("b!", &["10.0.0.2"])]), ["a", "b"]);
        assert_eq!(found(&[("a", &["10.0.0.1"]), ("b", &["10.0.0.2"])]), none, "they belong together");
        assert_eq!(found(&[("a!", &["10.0.0.1"])]), none, "one server is meant to be alone");
        assert_eq!(found(&[("a!", &["127.0.0.1"]), ("b!", &["127.0.0.2"])]), none, "a trial on one machine");
        assert_eq!(found(&[("a!", &["10.0.0.1"]), ("b!", &["10.0.0.1", "fd00::1"])]), none, "one machine");
        assert_eq!(found(&[("a!", &["10.0.0.1"]), ("b", &[])]), none, "nobody knows where b is");
        // Debian's installer gives a machine's own name a loopback address.
        assert_eq!(found(&[("a!", &["127.0.1.1"]), ("b", &["10.0.0.2"]), ("c", &["10.0.0.3"])]), ["a"]);
    }

    #[test]
    fn a_server_says_whether_it_is_alone() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let answers = [
            ("Zookeeper version: 3.8.0\nMode: standalone\nNode count: 5\n", true),
            ("Zookeeper version: 3.8.0\nMode: follower\nNode count: 5\n", false),
            ("srvr is not executed because it is not in the whitelist.\n", false),
            ("", false),
        ];
        let server = std::thread::spawn(move || {
            for (answer, _) in answers {
                let (mut stream, _) = listener.accept().unwrap();
                stream.read_exact(&mut [0; 4]).unwrap();
                stream.write_all(answer.as_bytes()).unwrap();
            }
        });
        for (answer, alone) in answers {
            assert_eq!(reports_standalone(&address), alone, "{answer}");
        }
        server.join().unwrap();
        assert!(!reports_standalone(&address), "nothing listens there");
    }
}
