//! The composition root: builds each part of a node from its configuration, and passes it only the values that it uses.

mod options;

use std::sync::Arc;
use std::time::Duration;

use client::net::{Identity as NetIdentity, Peers, SharedNetwork};
use clock::SharedClock;
use failpoints::Failpoints;
use proto::Incarnation;
use rand::RngExt;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tunnel::Tunnel;

use crate::api_server::{self, ApiServer};
use crate::application;
use crate::archiving;
use crate::config::Config;
use crate::data_dir::DataDir;
use crate::dispatchers::Dispatchers;
use crate::encryption::Encryption;
use crate::guard::Gate;
use crate::handle::NodeHandle;
use crate::links::{LeaderServer, ToLeader};
use crate::listeners::Listeners;
use crate::metrics::{self, Counters, Metrics};
use crate::node_state::{NodeState, StateWatch};
use crate::notifier::{self, NotifierHandle};
use crate::outage::OutageProbe;
use crate::progress::{self, Heartbeats};
use crate::reach::{CoordinationProbe, MemberProbe, Prober};
use crate::reload::Reloader;
use crate::run::{Exclusive, NodeTask, Servers};
use crate::settler::{self, ReconcilerHandle};
use crate::standby::{self, StandbyHandle};
use crate::status;
use crate::supervisor::follow::MembershipFeed;
use crate::supervisor::stall_detectors::StallDetectors;
use crate::supervisor::watchdog::Watchdog;
use crate::supervisor::{self, Components, KeeperStart, StopRequester, Supervisor};
use crate::vips::{self, AddressAccess};
use crate::zookeeper;

/// Timeout of connecting to a peer.
const CONNECT_WITHIN: Duration = Duration::from_secs(1);

/// Everything from which a node is assembled: its configuration, and what was opened or created when it started.
#[derive(Debug)]
pub(crate) struct Resources {
    pub(crate) counters: Counters,
    pub(crate) gate: Gate,
    pub(crate) encryption: Encryption,
    /// The TLS tunnel to ZooKeeper. `None` if those connections are not encrypted.
    pub(crate) tunnel: Option<Tunnel>,
    pub(crate) config: Config,
    pub(crate) incarnation: Incarnation,
    pub(crate) owner: promises::Owner,
    /// Scheme and credentials for ZooKeeper.
    pub(crate) auth: Option<(String, Vec<u8>)>,
    /// Shared by all sessions of this node.
    pub(crate) protection: coord::Protection,
    pub(crate) data_dir: DataDir,
    pub(crate) audit: audit::Writer,
    /// `None` if the node has no archive.
    pub(crate) archive: Option<archiving::Settings>,
    /// The buffers for the output of handlers, which outlive a term of leadership.
    pub(crate) live_output: dispatcher::LiveOutput,
    pub(crate) clock: SharedClock,
    /// The network without node-to-node TLS, which ZooKeeper does not support.
    pub(crate) network: SharedNetwork,
    /// The network for promises, also without node-to-node TLS.
    pub(crate) promise_network: SharedNetwork,
    pub(crate) net_identity: NetIdentity,
    pub(crate) listeners: Listeners,
    pub(crate) runtime: Arc<coord::ClientRuntime>,
    pub(crate) services: runner::Services,
    pub(crate) shim: runner::ShimProgram,
    pub(crate) exit_policy: runner::ExitPolicy,
    pub(crate) application: Option<application::Prepared>,
    /// Access to this machine's addresses. `None` if the node does not manage virtual IPs.
    pub(crate) vips: Option<AddressAccess>,
    pub(crate) stalls: StallDetectors,
    pub(crate) watchdog: Watchdog,
    pub(crate) failpoints: Failpoints,
}

impl Resources {
    /// Builds every part and starts the node's task.
    pub(crate) fn assemble(self) -> NodeHandle {
        let (config, clock, address) = (&self.config, &self.clock, self.config.node.address());
        let web_url = crate::notifier::link(config).filter(|_| self.listeners.has_http_port());

        // Links between the parts.
        let hosts = self.ensemble();
        let (publisher, node_state) = watch::channel(NodeState { hosts, ..NodeState::default() });
        let node_state = StateWatch(node_state);
        let peers = Peers::new(self.encryption.network(), self.net_identity.clone(), CONNECT_WITHIN);
        let roster_network = self.encryption.over(Arc::clone(&self.promise_network));
        let roster_peers = Peers::new(roster_network, self.net_identity.clone(), CONNECT_WITHIN);
        let membership = MembershipFeed::new(self.net_identity.clone());
        let marks = self.marks();
        let facts = watch::Sender::new(vips::facts(config));
        let vips_gone = watch::Sender::new(false);
        let heartbeats = Heartbeats::new(self.archive.is_some());

        // The components.
        let mut rng = rand::rng();
        let rng_seed = rng.random();
        let archive = self
            .archive_options(&node_state, &heartbeats, rng.random())
            .map(|options| archive::Archive::new(options).start());
        let archive_handle = archive.as_ref().map(|archive| archive.handle());
        let failsafe_ready =
            failsafe::Failsafe::new(self.failsafe_options(roster_peers.clone(), &heartbeats, rng.random()));
        let failsafe = failsafe_ready.handle();
        let to_leader = ToLeader {
            node_state: node_state.clone(),
            peers: peers.clone(),
            address: address.clone(),
            clock: Arc::clone(clock),
            marks: Arc::clone(&marks),
        };
        let mut components = Components {
            application: None,
            failsafe: failsafe_ready,
            keeper: self.keeper_options().map(|options| KeeperStart {
                options,
                seed: rng.random(),
                clients: Arc::clone(&self.runtime),
            }),
            runner: runner::Runner::new(self.runner_options(to_leader, &failsafe)),
            vips: self.vip_options(rng_seed, &failsafe).map(vip::Vip::new),
            archive,
        };
        let quorum = quorum::Options {
            marks: Arc::clone(&marks),
            ..self.quorum_options(rng_seed, vips_gone.subscribe())
        };
        let dispatchers = Dispatchers {
            options: self.dispatcher_options(rng_seed, &membership, &failsafe, quorum.verified_clock.clone()),
            members: membership.members(),
            peers: peers.clone(),
            node_state: node_state.clone(),
        };
        let (standby, reader) = standby::new(dispatchers.clone(), Arc::clone(clock));
        let layout = coord::Layout::new(config.coordination.root.clone());
        let (settles, reconciler) =
            settler::new(node_state.clone(), layout, Arc::clone(clock), self.failpoints.clone());
        let (notifier, notifiers) = notifier::new(notifier::Options {
            node_state: node_state.clone(),
            targets: reconciler.targets(),
            secrets: config.exec.secrets.clone(),
            link: notifier::link(config),
            clock: Arc::clone(clock),
            stalls: self.stalls.notifier.clone(),
            heartbeat: heartbeats.notifier.clone(),
            failpoints: self.failpoints.clone(),
            metrics: self.counters.notify.clone(),
        });

        // Servers of incoming connections.
        let outage = OutageProbe::new(node_state.clone(), failsafe.clone(), Arc::clone(clock));
        let prober = self.prober(&node_state, heartbeats, outage);
        let zookeeper = zookeeper::Monitor::new(config, Arc::clone(&self.network), self.encryption.tls());
        let metrics = self.metrics(
            &node_state,
            &prober,
            reconciler.targets(),
            archive_handle.clone(),
            &failsafe,
            &zookeeper,
        );
        let handles = (standby.clone(), settles, notifier, &prober, &failsafe, zookeeper);
        let servers = self.servers(&node_state, &peers, handles, metrics.clone(), marks, archive_handle);
        components.application = self
            .application
            .map(|application| application.start(servers.api.worker_links(), &node_state, clock));

        // The supervisor, and the task that runs it.
        let on_stop = watch::Sender::new(config.tasks.on_stop);
        let stop = StopRequester { stop: CancellationToken::new(), on_stop };
        let requester = stop.clone();
        self.failpoints.on_stop(move || requester.request());
        let supervisor = Supervisor::new(
            supervisor::Options {
                settings: supervisor::Settings::of(config),
                clock: Arc::clone(clock),
                failpoints: self.failpoints.clone(),
                stalls: self.stalls.clone(),
                network: self.network,
                peers: peers.clone(),
                roster_peers: roster_peers.clone(),
                failsafe,
                quorum,
                dispatchers,
                standby,
                membership,
                vips_gone,
                facts: facts.subscribe(),
            },
            self.watchdog.handle(),
            publisher,
        );
        let pools = vec![peers.clone(), roster_peers];
        let reloader =
            Reloader::new(config.clone(), facts, self.gate.clone(), self.encryption.clone(), pools);
        let stop_within = config.stop.deadline;
        let reporter = servers.api.options.status.clone();
        let task = NodeTask {
            supervisor,
            components,
            listeners: self.listeners,
            servers,
            audit: self.audit,
            reader,
            reconciler,
            notifiers,
            prober,
            stalls: self.stalls.clone(),
            clock: self.clock,
            failpoints: self.failpoints,
            watchdog: self.watchdog,
            exclusive: Exclusive { data_dir: self.data_dir, vips: self.vips, tunnel: self.tunnel },
        };
        let mut tasks = JoinSet::new();
        tasks.spawn(self.stalls.supervisor.watch("its loop", lifecycle::boxed(task.run(stop.clone()))));
        NodeHandle {
            tasks,
            report: None,
            stop,
            node_state,
            address,
            web_url,
            stop_within,
            reloader,
            metrics,
            reporter,
        }
    }

    /// Returns the addresses at which this process reaches the coordination service.
    fn ensemble(&self) -> String {
        self.tunnel.as_ref().map_or_else(|| self.config.coordination.servers(), Tunnel::hosts)
    }

    fn servers(
        &self,
        node_state: &StateWatch,
        peers: &Peers,
        (standby, reconciler, notifier, prober, failsafe, zookeeper): (
            StandbyHandle,
            ReconcilerHandle,
            NotifierHandle,
            &Prober,
            &failsafe::Handle,
            zookeeper::Monitor,
        ),
        metrics: Metrics,
        marks: Arc<quorum::Marks>,
        archive: Option<archive::Handle>,
    ) -> Servers {
        let (config, clock) = (&self.config, &self.clock);
        let (node, address) = (config.node.id.clone(), config.node.address());
        let status = status::Reporter {
            identity: status::Identity::of(config),
            address: address.clone(),
            clock: Arc::clone(clock),
            zookeeper: zookeeper.clone(),
            peers: peers.clone(),
            requests: status::Requests::default(),
            node_state: node_state.clone(),
            gate: self.gate.clone(),
            encryption: self.encryption.clone(),
            ways: self.tunnel.as_ref().map(tunnel::routes).unwrap_or_default().into(),
            audit: self.audit.audit(),
            archive: archive.clone(),
            failsafe: failsafe.clone(),
            marks: Arc::clone(&marks),
            machine: status::Machine::default(),
            stalls: prober.stalls.subscribe(),
            progress: prober.progress.clone(),
            target_problems: notifier.problems.clone(),
        };
        let api = api_server::Options {
            node: node.clone(),
            address: address.clone(),
            incarnation: self.incarnation,
            clock: Arc::clone(clock),
            peers: peers.clone(),
            status,
            audit: self.audit.audit(),
            archive,
            failsafe: failsafe.clone(),
            coordination: config.coordination.clone(),
            reconciler,
            notifier,
            warm_standby: config.election.head_start,
            holds_vips: self.vips.is_some(),
            output_limits: api_server::OutputLimits::default(),
        };
        Servers {
            api: ApiServer {
                node_state: node_state.clone(),
                options: Arc::new(api),
                caller: None,
                permit: None,
            },
            leader: LeaderServer {
                node_state: node_state.clone(),
                node,
                address,
                standby,
                probe: prober.members.clone(),
                failsafe: failsafe.clone(),
                vip_connections: vip::connections::Table::default(),
                zookeeper,
                majority_clock: crate::clocks::MajorityClock::new(
                    Arc::clone(clock),
                    config.tasks.clock_offset_max,
                ),
                marks,
                clock: Arc::clone(clock),
            },
            gate: self.gate.clone(),
            encryption: self.encryption.clone(),
            node_state: node_state.clone(),
            http: web::Server::new(&crate::http::names(config), crate::http::limits()),
            connections: self.counters.connections.clone(),
            metrics,
            outage: prober.outage.clone(),
        }
    }

    fn prober(&self, node_state: &StateWatch, heartbeats: Heartbeats, outage: OutageProbe) -> Prober {
        let options = self.coord_options(&self.stalls.quorum);
        let (node, unit) = (self.config.node.id.clone(), reachability::unit(self.config.tasks.fence_after));
        Prober {
            unit,
            progress: progress::Monitor::new(
                node,
                unit,
                self.config.coordination.embedded,
                Arc::clone(&self.clock),
                heartbeats,
                self.failpoints.clone(),
            ),
            node_state: node_state.clone(),
            gate: self.gate.clone(),
            clock: Arc::clone(&self.clock),
            members: MemberProbe {
                network: self.encryption.network(),
                identity: self.net_identity.clone(),
                address: self.config.node.address(),
            },
            coordination: CoordinationProbe::new(options, Arc::clone(&self.runtime), Arc::clone(&self.clock)),
            stalls: watch::Sender::default(),
            outage,
        }
    }

    fn metrics(
        &self,
        node_state: &StateWatch,
        prober: &Prober,
        targets: watch::Receiver<notify::Targets>,
        archive: Option<archive::Handle>,
        failsafe: &failsafe::Handle,
        zookeeper: &zookeeper::Monitor,
    ) -> Metrics {
        let sources = metrics::Sources {
            leader_stalls: prober.stalls.subscribe(),
            progress: prober.progress.clone(),
            targets,
            zookeeper: zookeeper.clone(),
            archive,
            live_output: self.live_output.clone(),
            failsafe: failsafe.clone(),
            node_state: node_state.clone(),
            gate: self.gate.clone(),
            encryption: self.encryption.clone(),
            stalls: self.stalls.clone(),
            connections: self.counters.connections.clone(),
            clock: Arc::clone(&self.clock),
        };
        Metrics::new(&self.counters, sources)
    }
}
