//! Resolves the names of ZooKeeper servers outside of the ZooKeeper client.
//!
//! The client applies one short timeout to a lookup and all the addresses that it returns. An unresponsive address or name server
//! consumes that timeout on every attempt. This module therefore resolves names on dedicated threads, which may take as long as
//! the system's resolver does. A late result is used by the next attempt, and the last successful result is cached until a newer
//! one replaces it.
//!
//! Each address becomes a separate endpoint. An unresponsive address is omitted if other addresses of the same name respond:
//! after a lost connection, the client would wait for it longer than a lease lasts. If all addresses respond, the name itself is
//! added as the last endpoint, so that a session survives address changes.

use std::collections::BTreeMap;
use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::watch;

use crate::runtime::Host;
use crate::{Hosts, Server};

/// Longest duration of a name lookup that is left to the ZooKeeper client, whose own timeout is short. Names that take
/// longer are replaced by their addresses.
pub(crate) const PROMPT_WITHIN: Duration = Duration::from_millis(300);

/// Timeout for connecting to each address of a server that has several. Unresponsive addresses are omitted.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(250);

/// Age at which a running lookup is considered hung, so that another one is started.
const LOST_AFTER: Duration = Duration::from_secs(60);

/// Upper bound on concurrent lookups of one name. Needed because a hanging lookup cannot be canceled.
const PENDING_MAX: u32 = 4;

type Names = BTreeMap<Server, Name>;

/// Resolves server names and caches the last results.
#[derive(Debug, Default)]
pub(crate) struct Resolver {
    names: Arc<watch::Sender<Names>>,
}

/// Lookup state of one server name.
#[derive(Clone, Debug, Default)]
struct Name {
    /// Addresses of the last successful lookup, in the resolver's order.
    addresses: Vec<SocketAddr>,
    /// Error of the last lookup, if it found no address.
    failure: Option<String>,
    /// True if the ZooKeeper client can resolve the name itself, because the last lookup was fast and found a single address.
    client_can_resolve: bool,
    /// True if a server responded at every address that the last lookup found.
    all_responsive: bool,
    /// Number of finished lookups.
    responses: u64,
    /// Start of the newest pending lookup.
    requested: Option<Instant>,
    /// Number of pending lookups.
    pending: u32,
}

impl Resolver {
    /// Returns the endpoints for a session. Server names that the client might fail to resolve are replaced by
    /// their addresses.
    ///
    /// # Errors
    /// Fails if no server has an address `within` the given time. Returns the resolver's reason, if there is one.
    pub(crate) async fn endpoints(
        &self,
        host: &Arc<dyn Host>,
        hosts: &Hosts,
        within: Duration,
    ) -> Result<Hosts, Option<String>> {
        let named = || hosts.servers.iter().filter(|server| !server.is_address());
        let awaited: Vec<(&Server, u64)> =
            named().map(|server| (server, self.start_lookup(host, server))).collect();
        let responds = |names: &Names, (server, lookup): &(&Server, u64)| {
            names.get(*server).is_some_and(|name| name.responses >= *lookup)
        };
        let all = |names: &Names| awaited.iter().all(|awaited| responds(names, awaited));
        let mut known = self.names.subscribe();
        // A timeout is not an error: cached results are used instead.
        let _ = tokio::time::timeout(PROMPT_WITHIN.min(within), known.wait_for(all)).await;
        if awaited.len() == hosts.servers.len() {
            let found =
                |names: &Names, server| names.get(server).is_some_and(|name| !name.addresses.is_empty());
            let some = |names: &Names| named().any(|server| found(names, server)) || all(names);
            let _ = tokio::time::timeout(within.saturating_sub(PROMPT_WITHIN), known.wait_for(some)).await;
        }
        let known = known.borrow().clone();
        let mut found = awaited.len() < hosts.servers.len();
        let mut endpoints = Vec::with_capacity(hosts.servers.len());
        for server in &hosts.servers {
            let in_time = || {
                awaited.iter().filter(|awaited| awaited.0 == server).all(|awaited| responds(&known, awaited))
            };
            match known.get(server).filter(|name| !name.addresses.is_empty()) {
                // The client looks the name up again at each reconnect, so it finds a server that has moved.
                Some(name) if name.client_can_resolve && in_time() => {
                    found = true;
                    endpoints.push(server.clone());
                }
                Some(name) => {
                    found = true;
                    endpoints.extend(name.addresses.iter().map(endpoint));
                    // The name comes last: all servers may have moved before the session needs another endpoint.
                    endpoints.extend((name.all_responsive && in_time()).then(|| server.clone()));
                }
                // Either an IP address, or a name that may be resolvable by the time the client tries it.
                None => endpoints.push(server.clone()),
            }
        }
        if !found {
            return Err(named().find_map(|server| known.get(server)?.failure.clone()));
        }
        Ok(Hosts { servers: endpoints, path: hosts.path.clone() })
    }

    /// Returns the known addresses of `server`, without a lookup.
    pub(crate) fn addresses(&self, server: &Server) -> Vec<SocketAddr> {
        match server.to_string().parse() {
            Ok(address) => vec![address],
            Err(_) => self.names.borrow().get(server).map(|name| name.addresses.clone()).unwrap_or_default(),
        }
    }

    /// Starts a lookup of `server`, unless one is running. The lookup is done once [`Name::responses`] has reached the
    /// returned value.
    fn start_lookup(&self, host: &Arc<dyn Host>, server: &Server) -> u64 {
        let mut lookup = 0;
        let begins = self.names.send_if_modified(|names| {
            let name = names.entry(server.clone()).or_default();
            lookup = name.responses + 1;
            let lost = |at: Instant| at.elapsed() > LOST_AFTER && name.pending < PENDING_MAX;
            let begins = name.requested.is_none_or(lost);
            if begins {
                (name.requested, name.pending) = (Some(Instant::now()), name.pending + 1);
            }
            begins
        });
        if begins {
            let (names, host, requested) = (Arc::clone(&self.names), Arc::clone(host), server.clone());
            let look_up = move || {
                let began = Instant::now();
                let found = host.look_up(&requested);
                let client_can_resolve =
                    began.elapsed() <= PROMPT_WITHIN && found.as_ref().is_ok_and(|found| found.len() == 1);
                let count = found.as_ref().map_or(0, Vec::len);
                let found = found.map(|found| host.responsive(found));
                let all_responsive = found.as_ref().is_ok_and(|found| found.len() == count);
                learn(&names, &requested, found, client_can_resolve, all_responsive);
            };
            // Not joined: a lookup cannot be canceled and may last as long as the resolver's own timeouts.
            if let Err(error) = std::thread::Builder::new().name("resolver".into()).spawn(look_up) {
                learn(&self.names, server, Err(error), false, false);
            }
        }
        lookup
    }
}

/// Records the result of a lookup. If it has failed, the last known addresses stay in use.
fn learn(
    names: &watch::Sender<Names>,
    server: &Server,
    lookup: io::Result<Vec<SocketAddr>>,
    client_can_resolve: bool,
    all_responsive: bool,
) {
    names.send_modify(|names| {
        let name = names.entry(server.clone()).or_default();
        (name.responses, name.requested) = (name.responses + 1, None);
        (name.client_can_resolve, name.all_responsive) = (client_can_resolve, all_responsive);
        name.pending = name.pending.saturating_sub(1);
        match lookup {
            Ok(addresses) if !addresses.is_empty() => (name.addresses, name.failure) = (addresses, None),
            Ok(_) => name.failure = Some(format!("{} has no address", server.host)),
            Err(error) => {
                tracing::warn!(%server, %error, last = ?name.addresses, "failed to resolve a ZooKeeper server");
                name.failure = Some(format!("{}: {error}", server.host));
            }
        }
    });
}

/// Returns the addresses at which a server responds, or all of them if none does. A refused connection counts as a response,
/// because the server may be about to restart.
pub(crate) fn responsive(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    if addresses.len() < 2 {
        return addresses;
    }
    let responds = |address| match TcpStream::connect_timeout(address, RESPONSE_TIMEOUT) {
        Ok(_) => true,
        Err(error) => error.kind() == io::ErrorKind::ConnectionRefused,
    };
    let responsive: Vec<bool> = std::thread::scope(|scope| {
        let attempt = |address| {
            std::thread::Builder::new().name("resolver".into()).spawn_scoped(scope, move || responds(address))
        };
        let tries: Vec<_> = addresses.iter().map(attempt).collect();
        // If no thread can be started, the address counts as responsive.
        tries.into_iter().map(|tried| tried.map_or(true, |tried| tried.join().unwrap_or(false))).collect()
    });
    if !responsive.contains(&true) {
        return addresses;
    }
    addresses
        .into_iter()
        .zip(responsive)
        .filter(|(_, responds)| *responds)
        .map(|(address, _)| address)
        .collect()
}

/// Returns whether the server at `address` closes a connection without responding to `srvr`, ZooKeeper's status command.
pub(crate) fn closes(address: &SocketAddr) -> bool {
    srvr(address, RESPONSE_TIMEOUT, 1).is_some_and(|response| match response {
        Ok(bytes) => bytes.is_empty(),
        Err(error) => matches!(error.kind(), io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe),
    })
}

/// Returns the first `bytes_max` bytes of a server's response to `srvr`, or `None` if it accepts no connection. Blocks.
pub(crate) fn srvr(address: &SocketAddr, timeout: Duration, bytes_max: u64) -> Option<io::Result<Vec<u8>>> {
    let mut stream = TcpStream::connect_timeout(address, timeout).ok()?;
    let sent = stream.set_read_timeout(Some(timeout)).and_then(|()| stream.write_all(b"srvr"));
    let mut response = Vec::new();
    Some(sent.and_then(|()| stream.take(bytes_max).read_to_end(&mut response)).map(|_| response))
}

/// Converts an address to an endpoint, with the zone of a link-local IPv6 address.
fn endpoint(address: &SocketAddr) -> Server {
    let host = match address {
        SocketAddr::V6(v6) if v6.scope_id() != 0 => format!("{}%{}", v6.ip(), v6.scope_id()),
        address => address.ip().to_string(),
    };
    Server { host, port: address.port() }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;
    use std::sync::mpsc::{Receiver, Sender, channel};

    use futures::future::BoxFuture;

    use super::*;

    /// A host whose lookups block until the test supplies a result.
    #[derive(Debug)]
    struct Scripted(Mutex<Receiver<io::Result<Vec<SocketAddr>>>>);

    impl Host for Scripted {
        fn run(&self, _: BoxFuture<'static, ()>) -> io::Result<()> {
            Err(io::Error::other("no client runs here"))
        }

        fn look_up(&self, _: &Server) -> io::Result<Vec<SocketAddr>> {
            self.0.lock().unwrap().recv().unwrap_or_else(|_| Err(io::Error::other("no answer")))
        }

        fn responsive(&self, addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
            addresses
        }
    }

    impl Resolver {
        async fn connect_string(
            &self,
            host: &Arc<dyn Host>,
            hosts: &Hosts,
            within: Duration,
        ) -> Result<String, Option<String>> {
            Ok(self.endpoints(host, hosts, within).await?.connect_string())
        }
    }

    fn scripted() -> (Sender<io::Result<Vec<SocketAddr>>>, Arc<dyn Host>) {
        let (answers, script) = channel();
        (answers, Arc::new(Scripted(Mutex::new(script))))
    }

    fn addresses(of: &[&str]) -> io::Result<Vec<SocketAddr>> {
        Ok(of.iter().map(|address| address.parse().unwrap()).collect())
    }

    const WITHIN: Duration = Duration::from_secs(5);

    #[tokio::test]
    async fn each_address_is_an_endpoint_and_the_last_answer_is_kept() {
        let (answers, host) = scripted();
        let resolver = Resolver::default();
        let hosts: Hosts = "zk:2182/r".parse().unwrap();
        let given = async |within| resolver.connect_string(&host, &hosts, within).await;

        answers.send(addresses(&["[2001:db8::1]:2182", "10.0.0.1:2182"])).unwrap();
        let both = "[2001:db8::1%0]:2182,167772161:2182/r";
        let and_the_name = "[2001:db8::1%0]:2182,167772161:2182,zk:2182/r";
        assert_eq!(given(WITHIN).await.as_deref(), Ok(and_the_name), "the client finds them if they move");
        answers.send(Err(io::Error::other("the name server is down"))).unwrap();
        assert_eq!(given(WITHIN).await.as_deref(), Ok(both));
        // An unresponsive name server does not block the caller.
        assert_eq!(given(WITHIN).await.as_deref(), Ok(both));
        // The late result is used by the next attempt. The lookup of the final attempt completes immediately.
        answers.send(addresses(&["10.0.0.2:2182"])).unwrap();
        let mut known = resolver.names.subscribe();
        known.wait_for(|known| known.values().next().unwrap().responses == 3).await.unwrap();
        assert_eq!(given(WITHIN).await.as_deref(), Ok("167772162:2182/r"));
        answers.send(addresses(&["10.0.0.2:2182"])).unwrap();
        known.wait_for(|known| known.values().next().unwrap().responses == 4).await.unwrap();
        answers.send(addresses(&["10.0.0.2:2182"])).unwrap();
        assert_eq!(given(WITHIN).await.as_deref(), Ok("zk:2182/r"), "the client may follow it");
    }

    #[tokio::test]
    async fn a_late_first_answer_is_waited_for_unless_another_server_is_known() {
        let (answers, host) = scripted();
        let resolver = Resolver::default();
        let hosts: Hosts = "zk:2182,10.0.0.1".parse().unwrap();
        let given = resolver.connect_string(&host, &hosts, WITHIN).await;
        assert_eq!(given.as_deref(), Ok("zk:2182,167772161:2181"), "not held up by a silent name server");

        let alone: Hosts = "zk:2182".parse().unwrap();
        let short = Duration::from_millis(10);
        assert_eq!(resolver.connect_string(&host, &alone, short).await, Err(None));
        let late = async {
            tokio::time::sleep(PROMPT_WITHIN * 2).await;
            answers.send(addresses(&["10.0.0.2:2182"])).unwrap();
        };
        let (given, ()) = tokio::join!(resolver.connect_string(&host, &alone, WITHIN), late);
        assert_eq!(
            given.as_deref(),
            Ok("167772162:2182,zk:2182"),
            "the client alone would not wait for as long"
        );
    }

    #[tokio::test]
    async fn a_name_that_leads_nowhere_is_said_at_once() {
        let (answers, host) = scripted();
        answers.send(Err(io::Error::other("no such name"))).unwrap();
        let hosts: Hosts = "zk".parse().unwrap();
        let given = Resolver::default().connect_string(&host, &hosts, Duration::from_secs(60)).await;
        assert_eq!(given, Err(Some("zk: no such name".to_owned())));
    }
}
