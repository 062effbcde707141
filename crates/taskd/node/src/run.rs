//! The task of a running node: the supervisor, and the server of incoming connections.

use std::sync::Arc;
use std::time::Duration;

use access::{Opener, Role};
use audit::Recorded;
use client::net::{Duplex, Lane, Origin};
use clock::SharedClock;
use failpoints::Failpoints;
use listener::{Applicant, Incoming, serve, serve_metered};
use proto::hello::Service as Wanted;
use proto::leader::LeaderRpc;
use proto::runner::RunnerRpc;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tunnel::Tunnel;

use crate::api_server::ApiServer;
use crate::data_dir::DataDir;
use crate::encryption::Encryption;
use crate::guard::{self, Gate, Guard};
use crate::http::HttpArrival;
use crate::http_backend::{HttpConnection, NodeParts};
use crate::links::LeaderServer;
use crate::listeners::{Accepted, Listeners};
use crate::metrics::{Connections, ListenerKind, Metrics};
use crate::node_state::StateWatch;
use crate::notifier::Notifiers;
use crate::outage::OutageProbe;
use crate::reach::Prober;
use crate::settler::Reconciler;
use crate::standby::Reader;
use crate::supervisor::stall_detectors::StallDetectors;
use crate::supervisor::watchdog::Watchdog;
use crate::supervisor::{self, Components, StopReport, StopRequester, Supervisor};
use crate::vips::{AddressAccess, ConnectionResetter};

/// The maximum time to wait for the background tasks, such as the standby reader, after the rest of the node has stopped.
const BACKGROUND_STOP_TIMEOUT: Duration = Duration::from_millis(200);

/// The maximum time for notifying HTTP clients that the node is stopping.
const HTTP_STOP_TIMEOUT: Duration = Duration::from_millis(200);

/// Upper bound on writing the last entries of the audit log.
const AUDIT_STOP_TIMEOUT: Duration = Duration::from_millis(300);

/// A node with all its parts, ready to run.
#[derive(Debug)]
pub(crate) struct NodeTask {
    pub(crate) supervisor: Supervisor,
    pub(crate) components: Components,
    pub(crate) listeners: Listeners,
    pub(crate) servers: Servers,
    pub(crate) audit: audit::Writer,
    pub(crate) reader: Reader,
    pub(crate) reconciler: Reconciler,
    pub(crate) notifiers: Notifiers,
    pub(crate) prober: Prober,
    pub(crate) stalls: StallDetectors,
    pub(crate) clock: SharedClock,
    pub(crate) failpoints: Failpoints,
    pub(crate) watchdog: Watchdog,
    pub(crate) exclusive: Exclusive,
}

/// The locks that exclude other daemons from this node's data directory and this machine's virtual IPs, and the TLS tunnel to
/// ZooKeeper. They are released last.
#[derive(Debug)]
#[expect(dead_code, reason = "held, not read")]
pub(crate) struct Exclusive {
    pub(crate) data_dir: DataDir,
    pub(crate) vips: Option<AddressAccess>,
    pub(crate) tunnel: Option<Tunnel>,
}

impl NodeTask {
    /// Runs the supervisor, and serves connections until it exits.
    pub(crate) async fn run(self, stop: StopRequester) -> StopReport {
        let Self { supervisor, components, mut listeners, servers, reader, reconciler, prober, .. } = self;
        let Self { audit, notifiers, stalls, clock, failpoints, watchdog, exclusive, .. } = self;
        let (mut connections, mut visits) = (JoinSet::new(), JoinSet::new());
        // Leases, heartbeats and promises are served first.
        let clients = Lane::default();
        let http = servers.http.clone();
        let mut reading = JoinSet::new();
        let ending = CancellationToken::new();
        reading.spawn(
            stalls.dispatcher.watch("the standby reader", lifecycle::boxed(reader.run(ending.clone()))),
        );
        reading.spawn(
            stalls
                .dispatcher
                .watch("the configuration reconciler", lifecycle::boxed(reconciler.run(ending.clone()))),
        );
        let notifiers = notifiers.run(servers.api.options.status.clone(), ending.clone());
        reading.spawn(stalls.notifier.watch("the term monitor", lifecycle::boxed(notifiers)));
        reading.spawn(stalls.quorum.watch("the prober", lifecycle::boxed(prober.run(ending.clone()))));
        let monitor = servers.api.options.status.zookeeper.clone();
        let monitor =
            monitor.run(servers.node_state.clone(), servers.api.options.peers.clone(), ending.clone());
        reading.spawn(stalls.quorum.watch("the ensemble monitor", lifecycle::boxed(monitor)));
        let clocks = servers.leader.majority_clock.clone();
        let clocks =
            clocks.run(servers.node_state.clone(), servers.api.options.peers.clone(), ending.clone());
        reading.spawn(stalls.quorum.watch("the clock comparison", lifecycle::boxed(clocks)));
        let resetter = ConnectionResetter {
            node_state: servers.node_state.clone(),
            peers: servers.api.options.peers.clone(),
        };
        reading.spawn(
            stalls.vip.watch("the connection resetter", lifecycle::boxed(resetter.run(ending.clone()))),
        );
        reading.spawn(lifecycle::boxed(servers.encryption.clone().keep(Arc::clone(&clock), ending.clone())));
        supervisor::record(&failpoints, &clock, "open", "listener");
        stalls.listener.phase("Listening", clock.now());
        let supervise = supervisor.run(components, stop);
        tokio::pin!(supervise);
        let report = loop {
            tokio::select! {
                report = &mut supervise => break report,
                arrival = listeners.accept() => {
                    let servers = servers.clone();
                    match arrival {
                        Accepted::Rpc(incoming) => {
                            let is_client = incoming.service == Wanted::Api;
                            let served = stalls.listener.watch("a connection", servers.serve_while_accepted(*incoming));
                            if is_client {
                                connections.spawn(lifecycle::boxed(clients.run(served)));
                            } else {
                                connections.spawn(lifecycle::boxed(served));
                            }
                        }
                        Accepted::Http(arrival) => {
                            let served = servers.handle_http(arrival);
                            visits.spawn(lifecycle::boxed(clients.run(stalls.listener.watch("an HTTP connection", served))));
                        }
                    }
                }
                Some(_) = connections.join_next() => {}
                Some(_) = visits.join_next() => {}
            }
        };
        connections.shutdown().await;
        http.end();
        // Let streamed responses finish gracefully, so that their readers can distinguish a shutdown from a lost connection.
        let _ =
            tokio::time::timeout(HTTP_STOP_TIMEOUT, async { while visits.join_next().await.is_some() {} })
                .await;
        visits.shutdown().await;
        ending.cancel();
        // The standby's session fences nothing, so it may expire instead of being closed.
        let _ = tokio::time::timeout(BACKGROUND_STOP_TIMEOUT, async {
            while reading.join_next().await.is_some() {}
        })
        .await;
        reading.shutdown().await;
        // Stop the audit log after the connections, whose last calls are recorded as they close.
        audit.stop(AUDIT_STOP_TIMEOUT).await;
        drop(listeners);
        supervisor::record(&failpoints, &clock, "close", "listener");
        // The watchdog monitors the shutdown up to this point.
        drop(watchdog);
        drop(exclusive);
        report
    }
}

/// Servers for each kind of connection. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Servers {
    pub(crate) api: ApiServer,
    pub(crate) leader: LeaderServer,
    pub(crate) gate: Gate,
    pub(crate) encryption: Encryption,
    pub(crate) node_state: StateWatch,
    pub(crate) http: web::Server,
    pub(crate) connections: Connections,
    pub(crate) metrics: Metrics,
    pub(crate) outage: OutageProbe,
}

impl Servers {
    /// Serves one HTTP connection until its client disconnects or a new connection takes its slot.
    async fn handle_http(self, arrival: HttpArrival) {
        let HttpArrival { stream, origin, slot } = arrival;
        tokio::select! {
            biased;
            () = slot.evicted() => tracing::debug!(?origin, "closed an idle HTTP connection at the connection limit"),
            () = self.serve_http(stream, origin, &slot) => {}
        }
    }

    async fn serve_http(self, stream: Box<dyn Duplex>, origin: Origin, slot: &web::Slot) {
        let _open = self.connections.open(ListenerKind::Http);
        let Some((stream, encrypted)) = self.encryption.receive_http(stream, origin).await else { return };
        let opener = self.opener(origin);
        let server = match origin {
            Origin::Unix { .. } => self.http.clone().for_unix_socket(),
            Origin::Tcp { .. } | Origin::Other => self.http.clone(),
        };
        let parts = NodeParts {
            api: self.api,
            gate: self.gate,
            encryption: self.encryption,
            metrics: self.metrics,
            outage: self.outage,
        };
        server.serve(stream, Arc::new(HttpConnection::new(parts, opener, origin, encrypted)), slot).await;
    }

    /// Queries the kernel for the process that opened a connection.
    fn opener(&self, origin: Origin) -> Opener {
        guard::opener(origin).unwrap_or_else(|error| {
            if let Some(suppressed) = self.gate.warning_due() {
                tracing::warn!(%error, suppressed, "cannot identify the connecting user; the connection has no permissions");
            }
            Opener::Unknown
        })
    }

    /// Serves one connection until its client disconnects, or until it no longer meets the encryption requirements.
    async fn serve_while_accepted(self, incoming: Incoming) {
        let (encryption, origin) = (self.encryption.clone(), incoming.origin);
        let (certificate, node) = (incoming.certificate.clone(), incoming.peer.node.clone());
        let now_ms = self.api.options.clock.wall().0;
        let _in_use = certificate.as_ref().and_then(|it| encryption.observe_client(it, now_ms));
        let applicant = Applicant { origin, certificate: certificate.as_ref(), node: node.as_ref() };
        tokio::select! {
            biased;
            why = encryption.wait_for_rejection(applicant) => tracing::info!(?origin, "closed connection: {why}"),
            () = self.serve_rpc(incoming) => {}
        }
    }

    /// Serves one connection until its client disconnects.
    async fn serve_rpc(self, incoming: Incoming) {
        let opener = self.opener(incoming.origin);
        let Self { api, leader, gate, encryption, node_state, connections, http, .. } = self;
        let _open = connections.open(incoming.origin.into());
        let is_node = match &incoming.certificate {
            Some(certificate) => encryption.is_node(certificate),
            None => gate.is_node(opener, &incoming.peer),
        };
        let from = incoming.peer.from.map_or_else(|| "unix".to_owned(), |from| from.to_string());
        if incoming.service == Wanted::Api {
            let caller = match &incoming.certificate {
                Some(certificate) => encryption.caller(certificate),
                None => gate.caller(opener, incoming.origin).await,
            };
            let named = audit::Caller { who: caller.to_string(), from };
            let audit = api.options.audit.clone();
            let recorded = Recorded::new(api.of(&caller), audit.clone(), named.clone());
            // Callers that may not submit need no large requests, so they all use a single share of the budget.
            let may_submit = gate.role(&caller) >= Role::Submitter || !gate.grants(&caller).is_empty();
            let account = if may_submit { named.who.clone() } else { String::new() };
            let guard = Guard::new(recorded, gate, audit, (caller, named), is_node)
                .for_release(&incoming.peer.version);
            // Requests that a node forwards were charged there.
            if is_node && incoming.peer.node.is_some() {
                return serve(incoming, guard).await;
            }
            return serve_metered(incoming, guard, http.budget(), account).await;
        }
        let served = async {
            match incoming.service {
                Wanted::Api => {}
                Wanted::Leader => serve(incoming, leader.serve()).await,
                Wanted::Runner => {
                    // Until the runner has started, close such connections. The peer reconnects.
                    if let Some(runner) = node_state.runner() {
                        serve(incoming, runner.server().serve()).await;
                    }
                }
            }
        };
        if is_node {
            return served.await;
        }
        // A process that is not a node may act as one only while this node is open.
        tokio::select! {
            biased;
            () = gate.closed() => {
                if let Some(suppressed) = gate.warning_due() {
                    tracing::warn!(from, suppressed, "closed a peer connection that could not be attributed to a node");
                }
            }
            () = served => {}
        }
    }
}
