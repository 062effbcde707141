//! State that a quorum has in every phase, and the implementation of its transitions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use coord::{LinkState, Session};
use election::{Generation, Terms};
use lifecycle::{Ended, OwnerLoop};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::config::Options;
use crate::driver::Driver;
use crate::error::{ConnectFailure, JoinFailure};
use crate::handle::{Handle, Inbox};
use crate::join::{self, Membership, Uuids};
use crate::leave::{self, Report};
use crate::phase::PhaseId;
use crate::view::{Publisher, Readiness, Role, View};

/// The state of a [`Quorum`](crate::Quorum) in every phase: its options, the published view, and its handle's channels.
#[derive(Debug)]
pub(crate) struct Base {
    options: Arc<Options>,
    publisher: Publisher,
    pub(crate) handle: Handle,
    /// Receiving ends of the handle's channels. `None` once the background loop has taken them.
    inbox: Option<Inbox>,
    uuids: Uuids,
}

impl Base {
    pub(crate) fn new(options: Options) -> Self {
        let now = options.clock.now();
        let publisher = Publisher::new(View {
            as_of: now,
            node: options.node.clone(),
            phase: PhaseId::Initializing,
            generation: Generation(0),
            cluster: options.expected_cluster,
            level: proto::level::FIRST,
            session: None,
            control: None,
            member: None,
            session_timeout: options.coord.session_timeout,
            link: LinkState::Disconnected { since: now },
            role: Role::Follower,
            term_recorded: false,
            readiness: Readiness::NotReady { why: "the node is starting".into() },
            me: None,
            members: Vec::new(),
            absent: Vec::new(),
            maintenance: None,
            exclusions: crate::Exclusions::default(),
            candidates: Vec::new(),
            line: Vec::new(),
            reports: BTreeMap::new(),
            held_down: Vec::new(),
            priorities: BTreeMap::new(),
            terms: Terms::default(),
            leader: None,
            leaderless_since: None,
            leader_since: None,
            successor: None,
            pause: None,
            sessionless: None,
            why_no_leader: Some(
                "the leader is unknown because this node has not joined the cluster yet".into(),
            ),
            seen_token: None,
            obstacle: None,
            rollback: None,
            unrecorded: None,
            last_error: None,
            barrier: None,
            is_restored: false,
            is_replaced: false,
            exposed: None,
            clock_off_ms: None,
            has_clock_majority: false,
            service_clock_off_ms: None,
        });
        // A handover waits for the term's work to stop and for another node to claim leadership.
        let request_timeout = options.serve_deadline + options.effect_deadline() * 3;
        let (handle, inbox) = Handle::new(&publisher, request_timeout);
        let uuids = Uuids::new(options.rng_seed);
        Self { options: Arc::new(options), publisher, handle, inbox: Some(inbox), uuids }
    }

    pub(crate) async fn connect(self, cancel: CancellationToken) -> Result<(Self, Session), ConnectFailure> {
        self.enter(PhaseId::Initializing);
        self.hold("quorum.connect", &cancel).await;
        tracing::info!(hosts = %self.options.coord.hosts, root = %self.options.coord.root, "connecting");
        match join::connect(&self.options, &cancel).await {
            Ok(session) => {
                let link = session.link();
                self.publisher.update(|view| {
                    view.session = Some(link.session_id());
                    view.session_timeout = link.session_timeout();
                    view.link = *link.state().borrow();
                });
                self.enter(PhaseId::Connected);
                Ok((self, session))
            }
            Err(failure) => {
                self.fail(&failure);
                Err(failure)
            }
        }
    }

    pub(crate) async fn join(
        mut self,
        session: Session,
        cancel: CancellationToken,
    ) -> Result<(Self, Membership), JoinFailure> {
        self.hold("quorum.join", &cancel).await;
        tracing::info!("joining the cluster");
        match join::join_first(&self.options, session, &mut self.uuids, &cancel).await {
            Ok(membership) => {
                // Readers trust the level as soon as the cluster is known.
                let cluster = membership.member.cluster;
                self.publisher
                    .update(|view| (view.cluster, view.level) = (Some(cluster.uuid), cluster.level));
                self.enter(PhaseId::Joined);
                Ok((self, membership))
            }
            Err(failure) => {
                self.fail(&failure);
                Err(failure)
            }
        }
    }

    pub(crate) fn run(
        mut self,
        membership: Membership,
    ) -> (Self, Option<OwnerLoop<Report>>, oneshot::Sender<Duration>) {
        let (stop, stopping) = oneshot::channel();
        self.enter(PhaseId::Running);
        let owner = self.inbox.take().map(|inbox| {
            let uuids = std::mem::replace(&mut self.uuids, Uuids::new(0));
            let driver = Driver::new(self.options.clone(), self.publisher.clone(), inbox, membership, uuids);
            let (stalls, clock) = (self.options.stalls.clone(), self.options.clock.clone());
            OwnerLoop::start(stalls, clock, Box::pin(driver.run(stopping)))
        });
        (self, owner, stop)
    }

    pub(crate) async fn close(self, session: Session, within: Duration) -> (Self, Report) {
        let report = leave::close(session, within).await;
        (self.stopped(), report)
    }

    pub(crate) async fn stop(
        self,
        owner: Option<OwnerLoop<Report>>,
        stop: oneshot::Sender<Duration>,
        within: Duration,
    ) -> (Self, Report) {
        self.options.coord.failpoints.hold("quorum.stop").await;
        // The send fails if the driver has already exited.
        let _ = stop.send(within);
        let report = match owner {
            None => Report::NoSession,
            Some(mut owner) => match owner.end(Instant::now() + within).await {
                Ended::Reported(report) => report,
                Ended::Crashed(error) => Report::Abandoned { why: format!("the driver failed: {error}") },
                Ended::Overdue => {
                    Report::Abandoned { why: format!("the driver did not stop within {within:?}") }
                }
            },
        };
        (self.stopped(), report)
    }

    /// Publishes that the quorum has stopped.
    pub(crate) fn stopped(self) -> Self {
        self.publisher.update(|view| {
            view.role = Role::Follower;
            view.control = None;
            view.member = None;
            view.readiness = Readiness::NotReady { why: "the node has stopped".into() };
        });
        self.enter(PhaseId::Stopped);
        self
    }

    fn enter(&self, phase: PhaseId) {
        let now = self.options.clock.now();
        self.options.stalls.phase(phase.as_str(), now);
        self.publisher.phase(phase, now);
    }

    /// Lets a test block startup at the failpoint `point`. Returns early if startup is cancelled.
    async fn hold(&self, point: &'static str, cancel: &CancellationToken) {
        tokio::select! {
            biased;
            () = cancel.cancelled() => {}
            () = self.options.coord.failpoints.hold(point) => {}
        }
    }

    fn fail(&self, failure: &(dyn std::error::Error + 'static)) {
        let message = text::with_causes(failure);
        self.publisher.update(|view| view.last_error = Some(message));
        self.enter(PhaseId::Stopped);
    }
}
