//! Builds a node from its configuration and starts it.

use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use clock::{BootClock, SharedClock};
use failpoints::Failpoints;
use futures::future::BoxFuture;
use instruments::Counter;
use proto::Incarnation;
use proto::placement::NODE_LABEL;
use rand::RngExt;
use worker::{Context, Kind};

use crate::application::Registered;
use crate::application::leader::{Function, Leadership};
use crate::archiving;
use crate::config::{Config, Problem};
use crate::data_dir::{DataDir, DataDirError};
use crate::encryption::Encryption;
use crate::error::StartError;
use crate::guard::{self, Gate};
use crate::handle::NodeHandle;
use crate::listeners::Listeners;
use crate::metrics::Counters;
use crate::owner::Owner;
use crate::service::{Service, Typed};
use crate::supervisor::stall_detectors::StallDetectors;
use crate::supervisor::watchdog::{HangPolicy, Limits, Watchdog, Wedge};
use crate::telemetry;
use crate::vips;
use crate::wiring::Resources;
use client::net::{Identity, SharedNetwork, Tcp, UrgentTcp};

/// The timeout for acquiring the data directory's lock. A child process of a killed daemon can hold the lock briefly.
const LOCK_WITHIN: Duration = Duration::from_millis(500);

/// Pause between two attempts to lock the data directory.
const LOCK_RETRY: Duration = Duration::from_millis(20);

/// A [`HangPolicy`] that only logs the hang and leaves the response to the embedding process.
#[derive(Clone, Copy, Debug)]
pub struct LogOnly;

impl HangPolicy for LogOnly {
    fn abandon(&self, wedge: &Wedge) {
        tracing::error!(%wedge, "node is hung and cannot shut down; terminate this process");
    }
}

/// The policy of [`Builder::exit_on_hang`].
#[derive(Clone, Copy, Debug)]
struct ExitProcess;

impl HangPolicy for ExitProcess {
    fn abandon(&self, wedge: &Wedge) {
        executor::terminate(&wedge.to_string());
    }
}

/// Configures and starts a node. Created by [`Node::builder`].
#[derive(Debug)]
pub struct Builder {
    config: Config,
    services: runner::Services,
    application: Registered,
    shim: Option<runner::ShimProgram>,
    vip_guard: Option<vip::GuardProgram>,
    clock: SharedClock,
    network: SharedNetwork,
    promise_network: SharedNetwork,
    on_hang: Arc<dyn HangPolicy>,
    exits_after_stop: bool,
    log_lines_dropped: Counter,
    failpoints: Failpoints,
}

/// Declares that the caller exits as soon as the node has stopped. That ends an abandoned session, so a stop
/// that could not release the leadership returns its report without calling the [`HangPolicy`]. This is not a
/// method, so that it stays out of the public API.
pub fn exits_after_stop(builder: Builder) -> Builder {
    Builder { exits_after_stop: true, ..builder }
}

/// Entry point for running a node. See [`Node::builder`].
#[derive(Debug)]
pub struct Node(());

impl Node {
    /// Returns a builder that uses the built-in task services, the system clock and the system network.
    pub fn builder(config: Config) -> Builder {
        let exec = if config.exec.allow { runner::ExecPolicy::Any } else { runner::ExecPolicy::Off };
        let mut services = runner::Services::built_in(exec.clone());
        if config.exec.allow {
            // Explicitly requesting the default user grants no additional access.
            let users = config.exec.users.iter().chain(&config.exec.user).cloned();
            services = services.with("exec", runner::Exec::new(exec).with_users(users));
        }
        Builder {
            config,
            services,
            application: Registered::default(),
            shim: None,
            vip_guard: None,
            clock: BootClock::shared(),
            network: Tcp::shared(),
            promise_network: Arc::new(UrgentTcp),
            on_hang: Arc::new(LogOnly),
            exits_after_stop: false,
            log_lines_dropped: Counter::default(),
            failpoints: Failpoints::none(),
        }
    }
}

impl Builder {
    /// Runs the handler of the kind `K` inside this node, as [`Worker::handler`](worker::Worker::handler) does
    /// in a separate process. The handlers have `node.slots` slots of their own, and share the node's labels
    /// and its drain.
    #[must_use]
    pub fn handler<K, F, E>(mut self, handler: impl Fn(Context, K) -> F + Send + Sync + 'static) -> Self
    where
        K: Kind,
        F: Future<Output = Result<K::Output, E>> + Send + 'static,
        E: Into<Box<dyn Error + Send + Sync>> + 'static,
    {
        self.application.handlers.add(handler);
        self
    }

    /// Like [`handler`](Self::handler), but passes a clone of `state` as the first argument.
    #[must_use]
    pub fn handler_with<S, K, F, E>(
        self,
        state: S,
        handler: impl Fn(S, Context, K) -> F + Send + Sync + 'static,
    ) -> Self
    where
        S: Clone + Send + Sync + 'static,
        K: Kind,
        F: Future<Output = Result<K::Output, E>> + Send + 'static,
        E: Into<Box<dyn Error + Send + Sync>> + 'static,
    {
        self.handler(move |context, request| handler(state.clone(), context, request))
    }

    /// Returns a handle that reads the health and the counters of the worker that runs the
    /// [handlers](Self::handler), also after the node has started. Without handlers, it is never connected.
    pub fn worker_monitor(&self) -> worker::Monitor {
        self.application.monitor.clone()
    }

    /// Adds a function that runs only while this node leads. Register it on every node that can lead.
    ///
    /// The function starts about two seconds after an election. When the node loses its leadership or stops,
    /// the function is [cancelled](Leadership::cancelled). If it blocks a thread instead of stopping, the
    /// [`HangPolicy`] is called before the function starts on the next leader.
    ///
    /// After an error or a panic, the function is restarted with a delay of 1 to 30 seconds. After it has
    /// returned `Ok` without being cancelled, it runs again only after the next election.
    #[must_use]
    pub fn while_leader<F, E>(mut self, function: impl Fn(Leadership) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Into<Box<dyn Error + Send + Sync>> + 'static,
    {
        self.application.leader_services.push(Function::new(function));
        self
    }

    /// Registers a task kind, replacing any existing kind with the same name. Submit tasks of this kind with
    /// [`client::Task::new`](client::Task::new).
    #[must_use]
    pub fn service(self, kind: impl Into<String>, service: impl Service) -> Self {
        let kind = kind.into();
        let service = Typed::new(kind.clone(), service);
        self.task_service(kind, service)
    }

    /// Like [`service`](Self::service), for a service that needs the raw payload bytes or runs processes.
    #[doc(hidden)]
    #[must_use]
    pub fn task_service(
        mut self,
        kind: impl Into<String>,
        service: impl runner::TaskService + 'static,
    ) -> Self {
        self.services = self.services.with(kind, service);
        self
    }

    /// Sets the executable that supervises process tasks. Default: this executable with the argument `shim`.
    #[must_use]
    pub fn shim(mut self, shim: runner::ShimProgram) -> Self {
        self.shim = Some(shim);
        self
    }

    /// Sets the executable that removes this node's virtual IPs if the node's process dies. It must call
    /// [`guard::main`](vip::guard::main). Without a guard, the kernel removes the addresses a few seconds later, when their
    /// lifetime expires.
    #[must_use]
    pub fn vip_guard(mut self, guard: vip::GuardProgram) -> Self {
        self.vip_guard = Some(guard);
        self
    }

    /// Sets the policy that terminates the process if the node hangs. Default: [`LogOnly`].
    #[must_use]
    pub fn on_hang(mut self, on_hang: Arc<dyn HangPolicy>) -> Self {
        self.on_hang = on_hang;
        self
    }

    /// Sets a [`HangPolicy`] that prints the cause to standard error and exits immediately with code 70. A
    /// thread cannot be killed, so only an exit keeps blocked code from overlapping with its successor.
    #[must_use]
    pub fn exit_on_hang(self) -> Self {
        self.on_hang(Arc::new(ExitProcess))
    }

    /// Sets the process's log queue, so that the node's metrics include the number of dropped log lines.
    #[must_use]
    pub fn log(mut self, log: &telemetry::Queue) -> Self {
        self.log_lines_dropped = log.dropped();
        self
    }

    /// Alias of [`on_hang`](Self::on_hang), kept for compatibility with the first release.
    #[doc(hidden)]
    #[must_use]
    pub fn last_rung(self, policy: Arc<dyn HangPolicy>) -> Self {
        self.on_hang(policy)
    }

    /// Replaces the system clock, for example with a simulated clock in tests.
    #[doc(hidden)]
    #[must_use]
    pub fn clock(mut self, clock: SharedClock) -> Self {
        self.clock = clock;
        self
    }

    /// Replaces the TCP network, for example with a simulated network in tests.
    #[doc(hidden)]
    #[must_use]
    pub fn network(mut self, network: SharedNetwork) -> Self {
        self.promise_network = Arc::clone(&network);
        self.network = network;
        self
    }

    /// Sets the faults to inject in tests. Has no effect in a normal build.
    #[doc(hidden)]
    #[must_use]
    pub fn failpoints(mut self, failpoints: Failpoints) -> Self {
        self.failpoints = failpoints;
        self
    }

    /// Alias of [`failpoints`](Self::failpoints), kept for compatibility with the first release.
    #[doc(hidden)]
    #[must_use]
    pub fn drill(self, failpoints: Failpoints) -> Self {
        self.failpoints(failpoints)
    }

    /// Locks the data directory, binds the listeners, and starts the node in the background. If the port in `node.listen` is 0,
    /// the operating system assigns one; [`NodeHandle::address`] returns it.
    ///
    /// # Errors
    /// See [`StartError`]. An unreachable ZooKeeper is not an error: the node keeps trying to connect.
    pub async fn start(self) -> Result<NodeHandle, StartError> {
        self.boxed_start().await
    }

    /// Boxes the future, so that the node is compiled in this crate. An async function is compiled where it is awaited, so every
    /// binary that starts a node would otherwise compile all of it again.
    fn boxed_start(self) -> BoxFuture<'static, Result<NodeHandle, StartError>> {
        Box::pin(self.start_here())
    }

    async fn start_here(self) -> Result<NodeHandle, StartError> {
        let Self { mut config, services, shim, vip_guard, clock, network, on_hang, .. } = self;
        let Self { application, promise_network, log_lines_dropped, failpoints, .. } = self;
        config.check().map_err(StartError::Config)?;
        if let Some(other) =
            config.node.labels.get(NODE_LABEL).filter(|other| *other != config.node.id.as_str())
        {
            let id = &config.node.id;
            tracing::warn!(
                "ignoring {NODE_LABEL}={other} in node.labels: this label is always the node ID \
                 ({NODE_LABEL}={id})"
            );
        }
        let auth = config.coordination.auth().map_err(|problem| StartError::Config(vec![problem]))?;
        let encryption = Encryption::new(Arc::clone(&network), &config)
            .map_err(|problem| StartError::Config(vec![problem]))?;
        let data_dir = open_data_dir(&config.node.data_dir).await;
        // A running original takes precedence, because the other error explains how to adopt the directory.
        if matches!(data_dir, Ok(_) | Err(DataDirError::OtherMachine { .. })) {
            Owner::check(&config.node.data_dir, &encryption.network()).await.map_err(|copied| {
                StartError::System {
                    action: "claim the data directory",
                    source: std::io::Error::other(copied),
                }
            })?;
        }
        let data_dir = data_dir.map_err(StartError::DataDir)?;
        // Free space before the first write that needs it. The embedded keeper starts concurrently with the runner.
        runner::make_room(data_dir.path().to_owned()).await;
        data_dir.settle_access(&mut config.access).map_err(StartError::DataDir)?;
        let archive = archiving::Settings::choose(&config, data_dir.path())
            .map_err(|problem| StartError::Config(vec![problem]))?;
        let rules = guard::Mode::of(&config.access, config.exec.secrets.as_deref()).map_err(|error| {
            StartError::Config(vec![Problem::at("access.file", text::with_causes(&error))])
        })?;
        let shim = match shim {
            Some(shim) => shim,
            None => runner::ShimProgram {
                program: std::env::current_exe().map_err(|source| StartError::System {
                    action: "locate the current executable",
                    source,
                })?,
                args: vec!["shim".to_owned()],
            },
        };
        let machine = vips::machine(&config, &clock, vip_guard)
            .await
            .map_err(|problem| StartError::Config(vec![problem]))?;
        let runtime = coord::ClientRuntime::start()
            .map_err(|source| StartError::System { action: "start the ZooKeeper client thread", source })?;
        let net_identity = Identity::node(config.node.id.clone());
        encryption.deny(&rules);
        let listeners = Listeners::open(&network, &mut config, &net_identity, encryption.door()).await?;
        let policy = Arc::clone(&on_hang);
        let on_overrun = move |what: &str| policy.abandon(&Wedge::Overrun { what: what.to_owned() });
        let exit_policy = runner::ExitPolicy::new(on_overrun.clone());
        let application = application
            .prepare(&config, &clock, Box::new(on_overrun))
            .map_err(|source| StartError::System { action: "start the application's handlers", source })?;
        let stalls = StallDetectors::new(&failpoints);
        let watchdog = Watchdog::start(Arc::clone(&clock), Limits::default(), stalls.clone(), on_hang)
            .map_err(|source| StartError::System { action: "start the watchdog thread", source })?;
        if self.exits_after_stop {
            watchdog.expect_exit();
        }

        let tunnel = tunnel::open(&config, encryption.tls()).await;
        let tunnel = tunnel.map_err(|problem| StartError::Config(vec![problem]))?;
        runtime.set_routes(&tunnel.as_ref().map(tunnel::routes).unwrap_or_default());
        let incarnation = Incarnation::from_u128(rand::rng().random());
        let daemon = promises::Owner {
            node: config.node.id.clone(),
            address: config.node.address(),
            lock: data_dir.lock_id(),
            machine: crate::hardware::identifiers(),
            has_keeper: config.coordination.embedded,
        };
        let owner = Owner { daemon, incarnation, directory: data_dir.path().to_owned() };
        owner
            .detach_from_original(data_dir.path())
            .map_err(|source| StartError::System { action: "claim the data directory", source })?;
        if let Err(error) = owner.write(data_dir.path()) {
            tracing::warn!(%error, "cannot record this node as the owner of its data directory; a node \
                 started from a copy of the directory will not be detected");
        }
        let audit = audit::Writer::start(
            config.node.id.clone(),
            data_dir.path().join("audit"),
            Arc::clone(&clock),
            audit::Limits::default(),
        )
        .map_err(|source| StartError::System { action: "start the audit log thread", source })?;
        let gate = Gate::new(rules, &config).await;
        gate.certify(encryption.is_required());
        let access = gate.status().words;
        if *gate.mode() == guard::Mode::Open {
            tracing::warn!("access: {access}");
        } else {
            tracing::info!("access: {access}");
        }
        let protection = node_config::protection(&config.coordination);
        let resources = Resources {
            counters: Counters::new(&services.kinds(), log_lines_dropped),
            gate,
            encryption,
            tunnel,
            config,
            incarnation,
            owner: owner.daemon,
            auth,
            protection,
            data_dir,
            audit,
            archive,
            live_output: dispatcher::LiveOutput::default(),
            clock,
            network,
            promise_network,
            net_identity,
            listeners,
            runtime,
            services,
            shim,
            exit_policy,
            application,
            vips: machine,
            stalls,
            watchdog,
            failpoints,
        };
        Ok(resources.assemble())
    }
}

/// Opens the data directory, and retries briefly while it is locked. A child process that a killed daemon was just starting can
/// still hold the lock.
async fn open_data_dir(path: &Path) -> Result<DataDir, DataDirError> {
    let give_up = tokio::time::Instant::now() + LOCK_WITHIN;
    loop {
        match DataDir::open(path) {
            Err(DataDirError::InUse { .. }) if tokio::time::Instant::now() < give_up => {
                tokio::time::sleep(LOCK_RETRY).await;
            }
            opened => return opened,
        }
    }
}
