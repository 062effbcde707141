//! Starts and stops components. Each transition is a joined task that returns the typed value.

use std::convert::Infallible;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use clock::Instant;
use coord::Term;
use lifecycle::Progress;
use proto::Epoch;
use proto::status::{CoordinationKind, CoordinationService};
use tokio::task::{Id, JoinError};
use tokio_util::sync::CancellationToken;

use super::slot::Slot;
use super::{
    ARCHIVE_SHARE, BARRED_PAUSE, DISPATCHER_BY, GRACEFUL_SHARE, KEEPER_BY, KeeperStart, Part, QUORUM_BY,
    RECONNECT_PAUSE, RUNNER_BY, Returned, RunningQuorum, StopCause, Supervisor,
};
use crate::coordination;
use crate::embedded::EmbeddedKeeper;
use client::net;
use proto::finding::Advice;

/// Interval at which the progress of the dispatcher's recovery is reported.
const PROGRESS: Duration = Duration::from_millis(250);

/// Reasons why the node could not join the cluster.
#[derive(Debug, thiserror::Error)]
pub(crate) enum QuorumFailure {
    #[error("failed to connect")]
    Connect(#[source] quorum::ConnectFailure),
    #[error("failed to join")]
    Join(#[source] quorum::JoinFailure),
}

impl QuorumFailure {
    /// True if every further attempt would fail too.
    fn is_permanent(&self) -> bool {
        match self {
            Self::Connect(quorum::ConnectFailure::Failed { source, .. }) => !source.is_transient(),
            Self::Connect(quorum::ConnectFailure::Cancelled) => false,
            Self::Join(failure) => failure.is_foreign_cluster(),
        }
    }

    /// Returns the problem that an operator must solve first, with a hint.
    fn barrier(&self) -> Option<Advice> {
        match self {
            Self::Connect(_) => None,
            Self::Join(failure) => failure.barrier(),
        }
    }
}

/// Connects to the coordination service and joins the cluster. Leaves nothing behind if that fails or is cancelled.
async fn boot_quorum(
    options: quorum::Options,
    cancel: CancellationToken,
) -> Result<RunningQuorum, QuorumFailure> {
    let initializing = quorum::Quorum::new(options);
    let connected = initializing.connect(cancel.clone()).await.map_err(QuorumFailure::Connect)?;
    let joined = connected.join(cancel).await.map_err(QuorumFailure::Join)?;
    Ok(joined.run())
}

/// Reports the recovery progress of a new term's dispatcher, so that this node can stay the leader beyond
/// `election.serve_deadline`. If the recovery hangs, nothing is reported, and another node takes over.
async fn report_progress(quorum: Option<quorum::Handle>, epoch: Epoch, progress: Progress) -> Infallible {
    let mut seen = 0;
    loop {
        tokio::time::sleep(PROGRESS).await;
        let steps = progress.steps();
        if let Some(quorum) = quorum.as_ref().filter(|_| steps != seen) {
            quorum.progress(epoch);
        }
        seen = steps;
    }
}

/// Returns the address at which this machine reaches its own server: `address`, or the loopback address if the server listens on
/// all addresses.
fn reach(mut address: SocketAddr) -> SocketAddr {
    if address.ip().is_unspecified() {
        address.set_ip(if address.is_ipv4() {
            Ipv4Addr::LOCALHOST.into()
        } else {
            Ipv6Addr::LOCALHOST.into()
        });
    }
    address
}

impl Supervisor {
    /// Records in the test history that the node opens or closes a resource. Does nothing outside of tests.
    pub(super) fn record(&self, what: &str, resource: &str) {
        super::record(&self.options.failpoints, &self.clock, what, resource);
    }

    /// Starts a background task for a component. The component's stall detector watches whether the task blocks a thread.
    pub(super) fn begin<F>(
        &mut self,
        part: Part,
        what: &'static str,
        transition: F,
    ) -> tokio::task::AbortHandle
    where
        F: Future<Output = Returned> + Send + 'static,
    {
        let stalls = &self.options.stalls;
        let stalls = match part {
            Part::Keeper => &stalls.keeper,
            Part::Runner => &stalls.runner,
            Part::Vips => &stalls.vip,
            Part::Quorum => &stalls.quorum,
            Part::Failsafe => &stalls.failsafe,
            Part::Dispatcher => &stalls.dispatcher,
            Part::Background => &stalls.supervisor,
        };
        let abort = self.transitions.spawn(stalls.watch(what, lifecycle::boxed(transition)));
        self.under_way.push((abort.id(), part));
        abort
    }

    pub(super) fn start_keeper(&mut self, keeper: Option<KeeperStart>) {
        let Some(KeeperStart { options, seed, clients }) = keeper else {
            self.keeper = Slot::Done;
            return;
        };
        let clock = Arc::clone(&self.clock);
        self.options.stalls.keeper.phase("Starting", self.clock.now());
        let abort = self.begin(Part::Keeper, "startup", async move {
            let started = keeper::server::Server::start(options, clock, seed).await;
            if let Ok(server) = &started {
                clients.set_direct_writer(Arc::new(EmbeddedKeeper(server.local_writer())));
            }
            Returned::KeeperStarted(started.map(Box::new))
        });
        // Dropping the future cleans up everything that it started, so the token is unused.
        self.keeper = Slot::Booting { cancel: CancellationToken::new(), abort };
    }

    pub(super) fn boot_runner(&mut self, booting: runner::Runner<runner::Booting>) {
        let cancel = CancellationToken::new();
        let token = cancel.clone();
        let abort = self.begin(Part::Runner, "startup", async move {
            Returned::RunnerBooted(booting.boot(token).await.map(Box::new))
        });
        self.runner = Slot::Booting { cancel, abort };
    }

    /// Joins the cluster as soon as that is possible. The coordination service must be reachable, and everything that an earlier
    /// daemon left on this machine must be gone, because joining deletes that daemon's records.
    pub(super) fn boot_quorum_if_due(&mut self) {
        // Before a shutdown, `Done` means that this node has no keeper.
        if matches!(self.keeper, Slot::Running(_) | Slot::Done)
            && matches!((&self.runner, &self.quorum), (Slot::Running(_), Slot::Idle))
            && matches!(self.vips, Slot::Running(_) | Slot::Done)
            && self.stopping.is_none()
        {
            self.boot_quorum(Duration::ZERO);
        }
    }

    pub(super) fn boot_quorum(&mut self, pause: Duration) {
        let cancel = CancellationToken::new();
        let (mut options, token) = (self.options.quorum.clone(), cancel.clone());
        options.coord.hosts.clone_from(&self.published.borrow().hosts);
        let abort = self.begin(Part::Quorum, "startup", async move {
            // A stop cuts the pause short; the start itself checks the token.
            drop(tokio::time::timeout(pause, token.cancelled()).await);
            Returned::QuorumBooted(boot_quorum(options, token).await.map(Box::new))
        });
        self.quorum = Slot::Booting { cancel, abort };
    }

    /// Sets this node's configured priority in the leader election. Does nothing when called again.
    pub(super) fn set_priority(&mut self, quorum: &quorum::Handle) {
        let Some(priority) = self.options.settings.priority.take() else { return };
        let (quorum, node) = (quorum.clone(), self.options.quorum.node.clone());
        self.begin(Part::Background, "a priority update", async move {
            if let Err(error) = quorum.set_priority(node, priority).await {
                tracing::warn!(%error, priority, "cannot set the configured priority");
            }
            Returned::BackgroundDone
        });
    }

    pub(super) fn boot_dispatcher(&mut self, term: Term) {
        let epoch = term.token.epoch;
        let cancel = CancellationToken::new();
        self.watchdog.guard(Some(term.lease.clone()));
        let (dispatchers, standby) = (self.options.dispatchers.clone(), self.options.standby.clone());
        let token = cancel.clone();
        let quorum = match &self.quorum {
            Slot::Running(quorum) => Some(quorum.handle()),
            _ => None,
        };
        let abort = self.begin(Part::Dispatcher, "recovery", async move {
            let recovering = dispatchers.build(term, standby.take().await);
            let progress = recovering.progress();
            tokio::select! {
                recovered = recovering.recover(token) => {
                    Returned::DispatcherBooted(epoch, recovered.map(Box::new))
                }
                never = report_progress(quorum, epoch, progress) => match never {},
            }
        });
        self.term = Some(epoch);
        self.dispatcher = Slot::Booting { cancel, abort };
    }

    /// Stops the dispatcher, or cancels its start.
    pub(super) fn stop_dispatcher(&mut self) {
        self.published.send_if_modified(|published| published.dispatcher.take().is_some());
        self.ending.get_or_insert(self.clock.now());
        if let Slot::Booting { cancel, .. } = &self.dispatcher {
            cancel.cancel();
        }
        if let Some(dispatching) = self.dispatcher.take_running() {
            let within = self.stop_timeout(DISPATCHER_BY);
            let abort = self.begin(Part::Dispatcher, "shutdown", async move {
                let stopped = dispatching.drain().stop(within).await;
                for problem in &stopped.report().problems {
                    tracing::warn!(%problem, "dispatcher did not stop cleanly");
                }
                Returned::DispatcherStopped
            });
            self.dispatcher = Slot::Stopping { abort };
        }
    }

    pub(super) fn stop_runner(&mut self) {
        if let Some(running) = self.runner.take_to_stop() {
            let within = self.stop_timeout(RUNNER_BY);
            let leave = self.stopping.as_ref().is_some_and(|stopping| stopping.leave);
            let abort = self.begin(Part::Runner, "shutdown", async move {
                let draining = running.drain();
                let stopped = if leave { draining.leave(within).await } else { draining.stop(within).await };
                let report = stopped.report();
                tracing::info!(undelivered = report.undelivered, left = report.left.len(), "runner stopped");
                Returned::RunnerStopped { clean: report.is_clean() }
            });
            self.runner = Slot::Stopping { abort };
        }
    }

    /// Lets the archive upload the remaining output and audit entries, and stops it. A stopped runner still supplies its output.
    pub(super) fn stop_archive(&mut self) {
        let Some(archive) = self.archive.take() else { return };
        let within = self.share(ARCHIVE_SHARE).min(self.remaining(QUORUM_BY));
        self.begin(Part::Background, "the archive's shutdown", async move {
            if tokio::time::timeout(within, archive.stop(within * GRACEFUL_SHARE / 100)).await.is_err() {
                tracing::warn!("the archive did not stop in time; its uploads resume at the next start");
            }
            Returned::BackgroundDone
        });
    }

    pub(super) fn stop_quorum(&mut self) {
        if let Some(running) = self.quorum.take_to_stop() {
            let within = self.stop_timeout(QUORUM_BY);
            let abort = self.begin(Part::Quorum, "shutdown", async move {
                let stopped = running.stop(within).await;
                let clean = match stopped.report() {
                    quorum::Report::Closed | quorum::Report::NoSession => true,
                    // All work has stopped and nothing renews the session, so the missing confirmation does not make the stop
                    // unclean.
                    quorum::Report::Unconfirmed { why } => {
                        tracing::warn!(%why, "ZooKeeper did not confirm that the session was closed; leaving it to expire");
                        true
                    }
                    quorum::Report::Abandoned { .. } => false,
                };
                Returned::QuorumStopped { clean }
            });
            self.quorum = Slot::Stopping { abort };
        }
    }

    pub(super) fn stop_keeper(&mut self) {
        match &self.keeper {
            Slot::Booting { abort, .. } => abort.abort(),
            Slot::Idle => self.keeper = Slot::Done,
            Slot::Running(_) | Slot::Stopping { .. } | Slot::Done => {}
        }
        if let Some(running) = self.keeper.take_running() {
            let within = self.stop_timeout(KEEPER_BY);
            self.options.stalls.keeper.phase("Stopping", self.clock.now());
            let abort = self.begin(Part::Keeper, "shutdown", async move {
                let clean = match tokio::time::timeout(within, running.stop()).await {
                    // A keeper that had failed before is the cause of this stop.
                    Ok(Ok(()) | Err(keeper::server::StopError::Ended(_))) => true,
                    Ok(Err(error)) => {
                        tracing::warn!(error = %text::with_causes(&error), "embedded keeper did not stop cleanly");
                        false
                    }
                    Err(_) => false,
                };
                Returned::KeeperStopped { clean }
            });
            self.keeper = Slot::Stopping { abort };
        }
    }

    /// Queries the kind and version of the coordination service. This happens once per connection, because the service may have
    /// been replaced in between.
    pub(super) fn query_coordination(&mut self, connected: Instant) {
        let embedded = matches!(self.keeper, Slot::Running(_));
        if embedded || self.coordination_query.as_ref().is_some_and(|(queried, _)| *queried == connected) {
            return;
        }
        let (network, hosts) = (Arc::clone(&self.options.network), self.published.borrow().hosts.clone());
        let abort = self.begin(Part::Background, "a coordination service query", async move {
            Returned::CoordinationQueried(coordination::query(&network, &hosts).await)
        });
        if let Some((_, former)) = self.coordination_query.replace((connected, abort)) {
            former.abort();
        }
    }

    /// Publishes and logs the coordination service's kind and version if they are new.
    fn publish_service(&mut self, service: CoordinationService) {
        if self.published.borrow().service.as_ref() != Some(&service) {
            tracing::info!(version = %service.version, hosts = %self.published.borrow().hosts, "coordination: {service}");
            self.published.send_modify(|published| published.service = Some(service));
        }
    }

    pub(super) fn returned(&mut self, done: Result<(Id, Returned), JoinError>) {
        let (id, returned) = match done {
            Ok((id, returned)) => (id, Ok(returned)),
            Err(error) => (error.id(), Err(error)),
        };
        let Some(at) = self.under_way.iter().position(|(known, _)| *known == id) else { return };
        let (_, part) = self.under_way.swap_remove(at);
        match returned {
            Ok(returned) => self.arrived(returned),
            Err(error) => self.lost(part, &error),
        }
    }

    pub(super) fn arrived(&mut self, returned: Returned) {
        match returned {
            Returned::KeeperStarted(Ok(running)) => {
                let hosts = reach(running.address()).to_string();
                self.published.send_modify(|published| published.hosts = hosts);
                self.publish_service(CoordinationService::new(
                    CoordinationKind::EmbeddedKeeper,
                    net::VERSION,
                ));
                self.options.stalls.keeper.phase("Running", self.clock.now());
                self.record("open", "keeper");
                self.keeper = Slot::Running(running);
                self.boot_quorum_if_due();
            }
            Returned::KeeperStarted(Err(failure)) => {
                self.keeper = Slot::Done;
                if self.stopping.is_none() {
                    let why = match &failure {
                        keeper::server::StartError::Listen { address: listen, source } => format!(
                            "the embedded keeper cannot listen on {listen}: {source}; if ZooKeeper is \
                             running at that address, use --coordination {listen} instead of \
                             --embedded; otherwise set coordination.embedded_listen to a different \
                             IP:PORT"
                        ),
                        _ => format!("the embedded keeper failed: {}", text::with_causes(&failure)),
                    };
                    self.begin_stop(StopCause::Failed(why));
                }
            }
            Returned::KeeperStopped { clean } => {
                self.record("close", "keeper");
                if !clean {
                    self.abandon(Part::Keeper);
                }
                self.keeper = Slot::Done;
            }
            Returned::VipsCleaned(cleaned) => self.vips_cleaned(cleaned),
            Returned::VipsStopped { clean } => {
                self.record("close", "vips");
                if !clean {
                    self.abandon(Part::Vips);
                }
                self.vips_gone();
            }
            Returned::RunnerBooted(Ok(running)) => {
                let handle = running.handle();
                self.published.send_modify(|published| published.runner = Some(handle));
                self.runner = Slot::Running(running);
                self.boot_quorum_if_due();
            }
            Returned::RunnerBooted(Err(failure)) => {
                self.runner = Slot::Done;
                self.fail(Part::Runner, &failure);
            }
            Returned::RunnerStopped { clean } => {
                if !clean {
                    self.abandon(Part::Runner);
                }
                self.runner = Slot::Done;
            }
            Returned::QuorumBooted(Ok(running)) => {
                let handle = running.handle();
                self.view = Some(handle.view());
                self.watchdog.quorum(handle.clone());
                // A node that joined while it was stopping must not become a candidate.
                if self.stopping.is_none() {
                    handle.set_ready(quorum::Readiness::Ready);
                    self.set_priority(&handle);
                }
                self.published.send_modify(|published| {
                    published.quorum = Some(handle);
                    (published.last_error, published.barrier) = (None, None);
                    published.joins_failed = 0;
                });
                self.quorum = Slot::Running(running);
            }
            Returned::QuorumBooted(Err(failure)) if failure.is_permanent() || self.stopping.is_some() => {
                self.quorum = Slot::Done;
                self.report_failed_join(&failure);
                if self.stopping.is_none() {
                    self.begin_stop(StopCause::Refused(text::with_causes(&failure)));
                }
            }
            Returned::QuorumBooted(Err(failure)) => {
                // Nothing has been claimed yet, so there is nothing to release. Report the error and retry.
                let problem = text::with_causes(&failure);
                if self.published.borrow().last_error.as_deref() != Some(&*problem) {
                    tracing::warn!(error = %problem, "cannot join the cluster yet; retrying");
                }
                self.published.send_modify(|published| {
                    published.last_error = Some(problem);
                    published.barrier = failure.barrier();
                    published.joins_failed = published.joins_failed.saturating_add(1);
                });
                self.quorum = Slot::Idle;
                self.boot_quorum(if failure.barrier().is_some() { BARRED_PAUSE } else { RECONNECT_PAUSE });
            }
            Returned::QuorumStopped { clean } => {
                if !clean {
                    self.abandon(Part::Quorum);
                }
                self.quorum = Slot::Done;
            }
            Returned::DispatcherBooted(epoch, Ok(dispatching)) => {
                let handle = dispatching.handle();
                self.dispatcher = Slot::Running(dispatching);
                if self.stopping.is_none() {
                    self.published.send_modify(|published| {
                        published.dispatcher = Some((epoch, handle));
                        published.dispatching_since = self.clock.now();
                    });
                    if let Slot::Running(quorum) = &self.quorum {
                        quorum.handle().serving(epoch);
                    }
                }
            }
            // Cancelled on request.
            Returned::DispatcherBooted(_, Err(dispatcher::RecoverFailure::Cancelled)) => {
                self.dispatcher_gone()
            }
            Returned::DispatcherBooted(epoch, Err(failure)) => {
                self.dispatcher_gone();
                tracing::warn!(%epoch, error = %text::with_causes(&failure), "dispatcher recovery failed");
                self.resign(epoch, &format!("dispatcher recovery failed: {}", text::with_causes(&failure)));
                if let dispatcher::RecoverFailure::Newer(why) = failure {
                    self.stand_aside(&why);
                }
            }
            Returned::DispatcherStopped => self.dispatcher_gone(),
            Returned::ApplicationStopped { clean } => self.is_application_abandoned = !clean,
            Returned::FailsafeStopped => self.failsafe = Slot::Done,
            Returned::CoordinationQueried(Some(service)) => self.publish_service(service),
            Returned::CoordinationQueried(None) => {
                tracing::debug!("cannot determine the type of the coordination service");
            }
            Returned::BackgroundDone => {}
        }
    }

    /// Handles a background task of a component that was aborted or has panicked.
    pub(super) fn lost(&mut self, part: Part, error: &JoinError) {
        match part {
            Part::Keeper => self.keeper = Slot::Done,
            Part::Runner => self.runner = Slot::Done,
            Part::Vips => self.vips_gone(),
            Part::Quorum => self.quorum = Slot::Done,
            Part::Dispatcher => self.dispatcher_gone(),
            Part::Failsafe => self.failsafe = Slot::Done,
            Part::Background => {}
        }
        if error.is_panic() {
            self.begin_stop(StopCause::Failed(format!("the {} panicked: {error}", part.into_str())));
            if !matches!(part, Part::Failsafe | Part::Background) {
                self.abandon(part);
            }
        }
    }

    pub(super) fn dispatcher_gone(&mut self) {
        self.dispatcher = Slot::Idle;
        self.term = None;
        self.ending = None;
        self.watchdog.guard(None);
        self.published.send_modify(|published| published.dispatcher = None);
    }

    pub(super) fn fail(&mut self, part: Part, failure: &(dyn std::error::Error + 'static)) {
        if self.stopping.is_none() {
            self.begin_stop(StopCause::Failed(format!(
                "the {} failed: {}",
                part.into_str(),
                text::with_causes(failure)
            )));
        }
    }

    /// Excludes this node from the election until it is restarted, because a later release has written entries to the task log
    /// that this release cannot read. Normally the cluster's feature level prevents such entries.
    fn stand_aside(&mut self, why: &str) {
        let why = format!("it cannot read the task log because {why}");
        if let Slot::Running(quorum) = &self.quorum {
            quorum.handle().set_ready(quorum::Readiness::NotReady { why: why.clone() });
        }
        self.published.send_modify(|published| published.last_error = Some(why));
    }

    pub(super) fn resign(&mut self, epoch: Epoch, reason: &str) {
        self.gave_up = Some(epoch);
        if let Slot::Running(quorum) = &self.quorum {
            quorum.handle().request_resign(reason.to_owned());
        }
    }
}
