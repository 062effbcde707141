//! The composition root: builds each part of a node from its configuration, and passes it only the values that it uses.

use std::path::absolute;
use std::sync::Arc;
use std::time::Duration;

use client::net::{Identity as NetIdentity, Peers, SharedNetwork};
use clock::SharedClock;
use failpoints::Failpoints;
use lifecycle::StallDetector;
use proto::Incarnation;
use proto::schedule::ScheduleSpec;
use rand::RngExt;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tunnel::Tunnel;

use crate::api_server::{self, ApiServer};
use crate::archiving;
use crate::config::{Config, PidNamespace};
use crate::data_dir::DataDir;
use crate::dispatchers::Dispatchers;
use crate::encryption::Encryption;
use crate::guard::{Gate, Mode};
use crate::handle::NodeHandle;
use crate::links::{LeaderServer, ToLeader};
use crate::listeners::Listeners;
use crate::metrics::{self, Counters, Metrics};
use crate::node_state::{NodeState, StateWatch};
use crate::notifier::{self, NotifierHandle};
use crate::reach::{CoordinationProbe, MemberProbe, Prober};
use crate::reload::Reloader;
use crate::run::{Exclusive, NodeTask, Servers};
use crate::settler::{self, SettlerHandle};
use crate::standby::{self, StandbyHandle};
use crate::status;
use crate::supervisor::follow::MembershipFeed;
use crate::supervisor::stall_detectors::StallDetectors;
use crate::supervisor::watchdog::Watchdog;
use crate::supervisor::{self, Components, KeeperStart, StopRequester, Supervisor};
use crate::vips::{self, AddressAccess};

/// Largest payload that is stored inside of the task log, in bytes. Larger payloads are stored separately, which schedules cannot
/// do.
const PAYLOAD_INLINE_MAX: usize = ScheduleSpec::PAYLOAD_BYTES_MAX;

/// Timeout of connecting to a peer.
const CONNECT_WITHIN: Duration = Duration::from_secs(1);

/// Everything from which a node is assembled: its configuration, and what was opened or created when it started.
#[derive(Debug)]
pub(crate) struct Resources {
    pub(crate) counters: Counters,
    pub(crate) gate: Gate,
    pub(crate) encryption: Encryption,
    /// Encrypted ways to ZooKeeper. `None` if the connections are not encrypted.
    pub(crate) tunnel: Option<Tunnel>,
    pub(crate) config: Config,
    pub(crate) incarnation: Incarnation,
    /// Scheme and credentials for ZooKeeper.
    pub(crate) auth: Option<(String, Vec<u8>)>,
    /// Shared by all sessions of this node.
    pub(crate) protection: coord::Protection,
    pub(crate) data_dir: DataDir,
    pub(crate) audit: audit::Writer,
    /// `None` if the node has no archive.
    pub(crate) archive: Option<archiving::Settings>,
    pub(crate) clock: SharedClock,
    /// Without the encryption of nodes, which ZooKeeper does not speak.
    pub(crate) network: SharedNetwork,
    pub(crate) net_identity: NetIdentity,
    pub(crate) listeners: Listeners,
    pub(crate) runtime: Arc<coord::ClientRuntime>,
    pub(crate) services: runner::Services,
    pub(crate) shim: runner::ShimProgram,
    pub(crate) exit_policy: runner::ExitPolicy,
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

        // Links between the parts.
        let hosts = self.ensemble();
        let (publisher, node_state) = watch::channel(NodeState { hosts, ..NodeState::default() });
        let node_state = StateWatch(node_state);
        let peers = Peers::new(self.encryption.network(), self.net_identity.clone(), CONNECT_WITHIN);
        let membership = MembershipFeed::new(self.net_identity.clone());
        let marks = self.marks();
        let facts = watch::Sender::new(vips::facts(config));
        let vips_gone = watch::Sender::new(false);

        // The components.
        let mut rng = rand::rng();
        let rng_seed = rng.random();
        let archive = self
            .archive_options(&node_state, rng.random())
            .map(|options| archive::Archive::new(options).start());
        let archive_handle = archive.as_ref().map(|archive| archive.handle());
        let components = Components {
            keeper: self.keeper_options().map(|options| KeeperStart { options, seed: rng.random() }),
            runner: runner::Runner::new(self.runner_options(ToLeader::new(
                node_state.clone(),
                peers.clone(),
                address.clone(),
                Arc::clone(clock),
                Arc::clone(&marks),
            ))),
            vips: self.vip_options(rng_seed).map(vip::Vip::new),
            archive,
        };
        let quorum = quorum::Options {
            marks: Arc::clone(&marks),
            ..self.quorum_options(rng_seed, vips_gone.subscribe())
        };
        let dispatchers = Dispatchers::new(
            self.dispatcher_options(rng_seed, &membership),
            membership.members(),
            peers.clone(),
            node_state.clone(),
        );
        let (standby, reader) = standby::new(dispatchers.clone(), Arc::clone(clock));
        let layout = coord::Layout::new(config.coordination.root.clone());
        let (settles, settler) =
            settler::new(node_state.clone(), layout, Arc::clone(clock), self.failpoints.clone());
        let (notifier, notifiers) = notifier::new(notifier::Options {
            node_state: node_state.clone(),
            targets: settler.targets(),
            secrets: config.exec.secrets.clone(),
            link: notifier::link(config),
            clock: Arc::clone(clock),
            stalls: self.stalls.dispatcher.clone(),
            metrics: self.counters.notify.clone(),
        });

        // Servers of incoming connections.
        let prober = self.prober(&node_state);
        let metrics = self.metrics(&node_state, &prober, settler.targets(), archive_handle.clone());
        let handles = (standby.clone(), settles, notifier, &prober);
        let servers = self.servers(&node_state, &peers, handles, metrics.clone(), marks, archive_handle);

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
        let reloader =
            Reloader::new(config.clone(), facts, self.gate.clone(), self.encryption.clone(), peers.clone());
        let stop_within = config.stop.deadline;
        let reporter = servers.api.options.status.clone();
        let task = NodeTask {
            supervisor,
            components,
            listeners: self.listeners,
            servers,
            audit: self.audit,
            reader,
            settler,
            notifiers,
            prober,
            stalls: self.stalls.clone(),
            clock: self.clock,
            failpoints: self.failpoints,
            watchdog: self.watchdog,
            exclusive: Exclusive { data_dir: self.data_dir, vips: self.vips, tunnel: self.tunnel },
        };
        let mut tasks = JoinSet::new();
        tasks.spawn(self.stalls.supervisor.watch("its loop", task.run(stop.clone())));
        NodeHandle { tasks, stop, node_state, address, stop_within, reloader, metrics, reporter }
    }

    /// Returns the addresses at which this process reaches the coordination service.
    fn ensemble(&self) -> String {
        self.tunnel.as_ref().map_or_else(|| self.config.coordination.servers(), Tunnel::hosts)
    }

    /// Builds the servers for each kind of connection.
    fn servers(
        &self,
        node_state: &StateWatch,
        peers: &Peers,
        (standby, settler, notifier, prober): (StandbyHandle, SettlerHandle, NotifierHandle, &Prober),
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
            network: Arc::clone(&self.network),
            peers: peers.clone(),
            node_state: node_state.clone(),
            gate: self.gate.clone(),
            encryption: self.encryption.clone(),
            ways: self.tunnel.as_ref().map(tunnel::routes).unwrap_or_default().into(),
            audit: self.audit.audit(),
            archive: archive.clone(),
            machine: status::Machine::default(),
            stalls: prober.stalls.subscribe(),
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
            coordination: config.coordination.clone(),
            settler,
            notifier,
            warm_standby: config.election.head_start,
            holds_vips: self.vips.is_some(),
        };
        Servers {
            api: ApiServer { node_state: node_state.clone(), options: Arc::new(api), caller: None },
            leader: LeaderServer {
                node_state: node_state.clone(),
                node,
                address,
                standby,
                probe: prober.members.clone(),
                marks,
                clock: Arc::clone(clock),
            },
            gate: self.gate.clone(),
            encryption: self.encryption.clone(),
            node_state: node_state.clone(),
            http: web::Server::new(&crate::http::names(config), crate::http::limits()),
            connections: self.counters.connections.clone(),
            metrics,
        }
    }

    fn prober(&self, node_state: &StateWatch) -> Prober {
        let options = self.coord_options(&self.stalls.quorum);
        Prober {
            unit: reachability::unit(self.config.tasks.fence_after),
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
            failpoints: self.failpoints.clone(),
        }
    }

    fn metrics(
        &self,
        node_state: &StateWatch,
        prober: &Prober,
        targets: watch::Receiver<notify::Targets>,
        archive: Option<archive::Handle>,
    ) -> Metrics {
        let sources = metrics::Sources {
            leader_stalls: prober.stalls.subscribe(),
            targets,
            archive,
            node_state: node_state.clone(),
            gate: self.gate.clone(),
            encryption: self.encryption.clone(),
            stalls: self.stalls.clone(),
            connections: self.counters.connections.clone(),
            clock: Arc::clone(&self.clock),
        };
        Metrics::new(&self.counters, sources)
    }

    fn keeper_options(&self) -> Option<keeper::server::Options> {
        let coordination = &self.config.coordination;
        coordination.embedded.then(|| {
            let data_dir = self.data_dir.path().join("keeper");
            let mut options = keeper::server::Options::new(data_dir, coordination.embedded_listen);
            options.tick = coordination.tick;
            // Whoever reads the tasks there sees what the API hides.
            options.private = *self.gate.mode() != Mode::Open;
            options
        })
    }

    fn archive_options(&self, node_state: &StateWatch, rng_seed: u64) -> Option<archive::Options> {
        let settings = self.archive.as_ref()?;
        Some(archive::Options {
            node: self.config.node.id.clone(),
            location: settings.location.clone(),
            data_dir: self.data_dir.path().to_owned(),
            retention_age: self.config.archive.retention_age,
            retention_bytes: settings.retention_bytes,
            flush_interval: self.config.archive.flush_interval,
            sources: Arc::new(archiving::Sources {
                node_state: node_state.clone(),
                audit: self.audit.audit(),
            }),
            clock: Arc::clone(&self.clock),
            rng_seed,
            metrics: self.counters.archive.clone(),
        })
    }

    fn runner_options(&self, leader: ToLeader) -> runner::Options {
        let tasks = &self.config.tasks;
        runner::Options {
            slots: self.config.node.slots(),
            labels: node_config::all_labels(&self.config.node),
            output_bytes_max: tasks.output_bytes_max,
            retention: runner::Retention {
                attempts_max: tasks.output_retention_count,
                bytes_max: tasks.output_retention_bytes,
                age_max: tasks.output_retention_age,
            },
            archives_output: self.archive.is_some(),
            kill_grace: tasks.kill_grace,
            heartbeat: tasks.heartbeat,
            pid_namespace: match self.config.exec.pid_namespace {
                PidNamespace::Auto => runner::PidNamespace::Auto,
                PidNamespace::Never => runner::PidNamespace::Never,
            },
            machine_processes: self.config.exec.machine_processes,
            user: self.config.exec.user.clone(),
            supplementary_groups: self.config.exec.supplementary_groups,
            // Supervisors of tasks have another working directory.
            secrets: self
                .config
                .exec
                .secrets
                .as_ref()
                .map(|dir| absolute(dir).unwrap_or_else(|_| dir.clone())),
            seed: Some(rand::rng().random()),
            exit_policy: Some(self.exit_policy.clone()),
            pulse: self.stalls.runner.clone(),
            drill: self.failpoints.clone(),
            metrics: self.counters.runner.clone(),
            ..runner::Options::new(
                self.config.node.id.clone(),
                self.config.node.address(),
                self.incarnation,
                self.data_dir.machine_id().to_owned(),
                self.data_dir.path().to_owned(),
                self.services.clone(),
                self.shim.clone(),
                Arc::clone(&self.clock),
                Arc::new(leader),
            )
        }
    }

    fn vip_options(&self, rng_seed: u64) -> Option<vip::Options> {
        let machine = self.vips.as_ref()?;
        let config = &self.config.vip;
        Some(vip::Options {
            node: self.config.node.id.clone(),
            incarnation: self.incarnation,
            data_dir: self.data_dir.path().to_owned(),
            backend: Arc::clone(&machine.backend),
            why_dry: machine.why_dry.clone(),
            announcer: Arc::clone(&machine.announcer),
            facts: vips::facts(&self.config),
            probe: vip::announce::ProbePolicy { count: config.probe_count, interval: config.probe_interval },
            announce: vip::AnnouncePolicy {
                refresh: config.announce_refresh,
                jitter: config.announce_refresh / 10,
                ..vip::AnnouncePolicy::default()
            },
            clock: Arc::clone(&self.clock),
            rng_seed,
            pulse: self.stalls.vip.clone(),
            drill: self.failpoints.clone(),
            guard: machine.guard.clone(),
            script_user: self.config.exec.user.clone(),
            metrics: self.counters.vip.clone(),
        })
    }

    fn marks(&self) -> Arc<quorum::Marks> {
        let tasks = &self.config.tasks;
        // Only a restarting node and its leader know of an extension, and both may be absent after a rollback.
        let fence = tasks.fence_after + tasks.restart_extension;
        Arc::new(quorum::Marks::new(self.data_dir.path().join("mark"), fence, tasks.drift))
    }

    fn quorum_options(&self, rng_seed: u64, vips_gone: watch::Receiver<bool>) -> quorum::Options {
        let election = &self.config.election;
        let identity_file = self.data_dir.path().join("identity.json");
        quorum::Options {
            labels: node_config::all_labels(&self.config.node),
            version: client::net::VERSION.to_owned(),
            eligible: self.config.node.eligible,
            eligible_max: election.eligible_max,
            claim_grace: election.claim_grace,
            serve_deadline: election.serve_deadline,
            hold_down: quorum::HoldDown { first: election.hold_down, max: election.hold_down_max },
            clock_offset_max: self.config.tasks.clock_offset_max,
            join_deadline: self.config.coordination.join_deadline,
            tls: self.encryption.state(),
            vips_gone,
            stalls: self.stalls.quorum.clone(),
            ..quorum::Options::new(
                self.config.node.id.clone(),
                self.config.node.address(),
                self.incarnation,
                self.coord_options(&self.stalls.quorum),
                Arc::clone(&self.clock),
                rng_seed,
                Arc::new(quorum::FileIdentity::new(identity_file)),
                Arc::clone(&self.runtime),
            )
        }
    }

    fn dispatcher_options(&self, rng_seed: u64, membership: &MembershipFeed) -> dispatcher::Options {
        let tasks = &self.config.tasks;
        dispatcher::Options {
            node: self.config.node.id.clone(),
            fence_after: tasks.fence_after,
            drift: tasks.drift,
            heartbeat: tasks.heartbeat,
            retention: dispatcher::Retention {
                count: tasks.retention_count,
                age: tasks.retention_age,
                // The other half is reserved for unfinished tasks.
                bytes: tasks.retention_bytes.min(tasks.log_bytes_budget / 2),
                failed_count: tasks.failed_retention_count,
                failed_age: tasks.failed_retention_age,
                schedule_count: tasks.schedule_retention_count,
                idempotency_age: tasks.idempotency_retention,
                idempotency_count: tasks.idempotency_count,
                state_count: tasks.state_retention_count,
                state_age: tasks.state_retention_age,
            },
            archive_backlog_bytes: self.archive.as_ref().map(|archive| archive.backlog_bytes),
            queue_tasks_max: tasks.queue_tasks_max,
            priority_ageing: tasks.priority_ageing,
            on_failure: dispatcher::OnFailure {
                command: tasks.on_failure.clone().filter(|command| !command.is_empty()),
                retries: tasks.on_failure_retries,
            },
            levels: membership.levels(),
            absent: membership.absent(),
            payload_inline_max: PAYLOAD_INLINE_MAX,
            log: coord::log::LogOptions {
                budget_bytes: tasks.log_bytes_budget,
                reserve_bytes: tasks.log_bytes_reserve,
                ..coord::log::LogOptions::default()
            },
            coord: self.coord_options(&self.stalls.dispatcher),
            runtime: Arc::clone(&self.runtime),
            clock: Arc::clone(&self.clock),
            rng_seed,
            stalls: self.stalls.dispatcher.clone(),
            metrics: self.counters.dispatcher.clone(),
        }
    }

    fn coord_options(&self, stalls: &StallDetector) -> coord::Options {
        let coordination = &self.config.coordination;
        coord::Options {
            auth: self.auth.clone(),
            protection: self.protection.clone(),
            failpoints: self.failpoints.clone(),
            stalls: stalls.clone(),
            metrics: self.counters.coord.clone(),
            ..coordination.options(self.ensemble(), coordination.root.clone())
        }
    }
}
