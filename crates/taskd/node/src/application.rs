//! The handlers and leader services of an application that embeds the node.
//!
//! The handlers run in an ordinary worker, whose requests enter the node's API server directly. It stops
//! before the node's components, because it needs them to report its last attempts.

pub(crate) mod leader;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use clock::SharedClock;
use executor::{Executor, OnOverrun};
use futures::future::OptionFuture;
use tokio::sync::watch;
use tokio::task::JoinSet;
use worker::{Handlers, Links, Monitor, Session, Shutdown};

use self::leader::{Function, LeaderService};
use crate::config::Config;
use crate::node_state::StateWatch;

/// The functions that the application has registered.
#[derive(Debug, Default)]
pub(crate) struct Registered {
    pub(crate) handlers: Handlers,
    pub(crate) monitor: Monitor,
    pub(crate) leader_services: Vec<Function>,
}

impl Registered {
    /// Checks the handlers, and starts the executor. Returns `None` if there are no functions.
    pub(crate) fn prepare(
        self,
        config: &Config,
        clock: &SharedClock,
        on_overrun: OnOverrun,
    ) -> io::Result<Option<Prepared>> {
        let Self { handlers, monitor, leader_services } = self;
        if handlers.is_empty() && leader_services.is_empty() {
            return Ok(None);
        }
        let worker = (!handlers.is_empty()).then(|| worker::Options {
            name: config.node.id.to_string(),
            labels: node_config::all_labels(&config.node),
            slots: config.node.slots().min(proto::worker::SLOTS_MAX),
            stop_grace: config.tasks.kill_grace,
            handlers,
            clock: Arc::clone(clock),
            monitor,
        });
        worker.iter().try_for_each(worker::Options::check).map_err(io::Error::other)?;
        let executor = Executor::start(Arc::clone(clock), on_overrun)?;
        Ok(Some(Prepared { worker, leader_services, executor }))
    }
}

/// Functions that are ready to run.
#[derive(Debug)]
pub(crate) struct Prepared {
    worker: Option<worker::Options>,
    leader_services: Vec<Function>,
    executor: Executor,
}

impl Prepared {
    /// Starts the worker and the leader services. Both wait until the node has joined the cluster.
    pub(crate) fn start(self, links: Links, node_state: &StateWatch, clock: &SharedClock) -> Application {
        let stopping = watch::Sender::new(None);
        let mut leader_services = JoinSet::new();
        for function in self.leader_services {
            let service = LeaderService {
                function,
                node_state: node_state.clone(),
                executor: self.executor.clone(),
                clock: Arc::clone(clock),
                stopping: stopping.subscribe(),
            };
            leader_services.spawn(lifecycle::boxed(service.run()));
        }
        let worker = self.worker.map(|options| Session::start(options, self.executor, links));
        Application { worker, leader_services, stopping }
    }
}

/// The running functions. Dropping this value aborts them, and the executor still enforces their leases.
#[derive(Debug)]
pub(crate) struct Application {
    worker: Option<Session>,
    leader_services: JoinSet<()>,
    stopping: watch::Sender<Option<Duration>>,
}

impl Application {
    /// Makes the handlers accept no more tasks.
    pub(crate) fn drain(&self) {
        self.worker.iter().for_each(Session::drain);
    }

    /// Returns the number of running handlers.
    pub(crate) fn running(&self) -> usize {
        self.worker.as_ref().map_or(0, |worker| worker.report().running)
    }

    /// Stops all functions within `timeout`. Returns false if some of their code is still running.
    pub(crate) async fn stop(mut self, timeout: Duration) -> bool {
        let shutdown = Shutdown { finish: timeout / 4, grace: timeout / 2, report: timeout / 4 };
        self.stopping.send_replace(Some(shutdown.grace));
        let (report, services) = tokio::join!(
            OptionFuture::from(self.worker.as_mut().map(|worker| worker.stop(shutdown))),
            tokio::time::timeout(timeout, self.leader_services.join_all()),
        );
        let worker::Report { running, unacknowledged } = report.unwrap_or_default();
        if running + unacknowledged > 0 {
            tracing::error!(running, unacknowledged, "stopping with unfinished attempts of handlers");
        }
        if services.is_err() {
            tracing::error!("stopping with a leader service still running");
        }
        running == 0 && services.is_ok()
    }
}
