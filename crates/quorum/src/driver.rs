//! The owner loop of a running quorum: a single `select!` that never awaits a call or a component. Calls run as joined
//! tasks with deadlines, and report back as events of their session generation.

mod effects;
mod events;
mod excluding;
mod protecting;
mod publishing;
mod requests;
mod rollback;
mod tenure;
mod upkeep;

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use clock::Instant;
use coord::{Lease, Session, Term};
use election::{Election, Event, Generation, HandoverError, Seen};
use proto::finding::Advice;
use proto::status::AbsentNode;
use proto::{Epoch, NodeId};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant as Timer, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::calls::Calls;
use crate::config::Options;
use crate::exclusion::store::{PublishError, Updates};
use crate::handle::{Inbox, ReportedState};
use crate::join::{Membership, Uuids};
use crate::leave::{self, Report, ShutdownResources};
use crate::offset::Offset;
use crate::upgrade::OutdatedNodes;
use crate::view::{Member, Publisher, Readiness};
use crate::watchers::{self, Observation};

/// Upper bound on queued observations of the cluster. If the queue is full, the tasks that watch ZooKeeper wait.
const OBSERVATIONS_MAX: usize = 64;

/// Number of concurrent ZooKeeper calls at which the driver stops accepting the daemon's requests. The election itself needs only
/// a few calls at a time.
const TASKS_MAX: usize = 48;

/// State of the background loop that keeps this node a member and takes part in the election.
pub(crate) struct Driver {
    options: Arc<Options>,
    publisher: Publisher,
    inbox: Inbox,
    reported: ReportedState,
    marks: watch::Receiver<crate::rollback::Status>,
    /// The readiness last reported to the election.
    ready: bool,
    election: Election,
    uuids: Uuids,
    held: Option<Held>,
    watchers: JoinSet<()>,
    leading: Option<Leading>,
    /// This node's current term, or the term that it resigned from while that term's work is still running.
    term: Option<Term>,
    claim_sent: Option<Instant>,
    tasks: JoinSet<TaskResult>,
    observations: (watchers::Observations, mpsc::Receiver<Observation>),
    replies: BTreeMap<u64, oneshot::Sender<Result<NodeId, HandoverError>>>,
    tickets: u64,
    members: Arc<BTreeMap<String, Member>>,
    /// Recorded nodes that have left the cluster. Updated only while this node leads, or members have ZooKeeper credentials.
    absent: Vec<AbsentNode>,
    /// The nodes in maintenance, once they have been read.
    maintenance: Option<BTreeSet<NodeId>>,
    outdated: OutdatedNodes,
    excluding: excluding::Excluding,
    /// See [`View::exposed`](crate::View::exposed).
    exposed: Option<Advice>,
    offset: Offset,
    members_pending: bool,
    members_due: Timer,
    prune_due: Timer,
    audit_due: Option<Timer>,
    restore: upkeep::Restore,
    seen_epoch: Option<Epoch>,
    last_error: Option<String>,
    barrier: Option<Advice>,
    /// See [`View::is_replaced`](crate::View::is_replaced).
    is_replaced: bool,
    cancel: CancellationToken,
    stop: Option<StopBy>,
    left: bool,
}

/// The ZooKeeper session through which this node is a member.
struct Held {
    session: Session,
    calls: Calls,
}

/// State that exists only while this node leads.
struct Leading {
    epoch: Epoch,
    lease: Lease,
    watchers: JoinSet<()>,
    /// True if the cluster's data is protected, or is being protected.
    protects: bool,
}

#[derive(Clone, Copy)]
struct StopBy {
    /// Time at which a graceful shutdown is aborted.
    soft: Timer,
    hard: Timer,
}

/// Result of a background task that the loop has started.
pub(crate) enum TaskResult {
    Seen(Generation, Seen),
    Claimed(Generation, Seen, Instant),
    Joined(Generation, Result<Box<Membership>, crate::error::JoinError>),
    Members(Generation, Result<Listed, coord::CallError>),
    /// A request has changed the record of the cluster's known nodes.
    NodesChanged,
    /// This node has published its TLS state, or announced a conflict of the given state.
    TlsWritten(Generation, Result<Option<excluding::Published>, PublishError>),
    /// Paths of the ephemeral znodes that belong to this session. The number is the count of finished attempts to recreate the
    /// member znode when the list was requested, which shows whether the list is stale.
    Own(Generation, u64, Vec<String>),
    AuditFailed(Generation),
    Restored(Generation, String, u64),
    RestoreFailed(Generation),
    Nothing,
}

/// The members of the cluster, and the nodes that have left it. `absent` is `None` if the latter are not known.
pub(crate) struct Listed {
    members: BTreeMap<String, Member>,
    tls_updates: Updates,
    /// The term in which this node was the leader when it requested the list.
    leads: Option<Epoch>,
    absent: Option<Vec<AbsentNode>>,
}

impl Driver {
    pub(crate) fn new(
        options: Arc<Options>,
        publisher: Publisher,
        inbox: Inbox,
        membership: Membership,
        uuids: Uuids,
    ) -> Self {
        let generation = Generation(1);
        let election =
            Election::new(options.settings(), generation, membership.member.sequence, options.clock.now());
        let reported = inbox.reported.borrow().clone();
        let offset = Offset::new(options.clock_offset_max, options.verified_clock.clone());
        let mut driver = Self {
            marks: options.marks.status(),
            ready: false,
            options,
            publisher,
            inbox,
            reported: ReportedState::new(reported.readiness.clone()),
            election,
            uuids,
            held: None,
            watchers: JoinSet::new(),
            leading: None,
            term: None,
            claim_sent: None,
            tasks: JoinSet::new(),
            observations: mpsc::channel(OBSERVATIONS_MAX),
            replies: BTreeMap::new(),
            tickets: 0,
            members: Arc::default(),
            absent: Vec::new(),
            maintenance: None,
            outdated: OutdatedNodes::default(),
            excluding: excluding::Excluding::default(),
            exposed: None,
            offset,
            members_pending: false,
            members_due: Timer::now(),
            prune_due: Timer::now(),
            audit_due: None,
            restore: upkeep::Restore::default(),
            seen_epoch: None,
            last_error: None,
            barrier: None,
            is_replaced: false,
            cancel: CancellationToken::new(),
            stop: None,
            left: false,
        };
        driver.hold(membership);
        driver
    }

    /// Runs until the quorum is stopped. `stop` delivers the shutdown timeout.
    pub(crate) async fn run(mut self, mut stop: oneshot::Receiver<Duration>) -> Report {
        let (clock, failpoints) = (self.options.clock.clone(), self.options.coord.failpoints.clone());
        failpoints.record(clock.now(), || "open quorum id=1".to_owned());
        let mut tls = self.options.tls.clone();
        tls.mark_unchanged();
        self.ready = self.readiness() == Readiness::Ready;
        self.feed(Event::Ready(self.ready));
        self.take_reported();
        loop {
            self.options.coord.failpoints.hold("quorum.run").await;
            self.list_members_if_due();
            self.audit_if_due();
            self.publish();
            if self.left || self.stop.is_some_and(|stop| stop.soft <= Timer::now()) {
                break;
            }
            let wake = self.wake();
            tokio::select! {
                within = &mut stop, if self.stop.is_none() => {
                    self.begin_stop(within.unwrap_or(Duration::from_secs(5)));
                }
                Some(done) = self.tasks.join_next(), if !self.tasks.is_empty() => self.done(done),
                Some(observation) = self.observations.1.recv() => self.observed(observation),
                Ok(()) = self.inbox.reported.changed() => self.take_reported(),
                Ok(()) = self.marks.changed() => self.marks_changed(),
                Ok(()) = tls.changed() => self.tls_reloaded(),
                Some(request) = self.inbox.requests.recv(), if self.tasks.len() < TASKS_MAX => {
                    self.request(request);
                }
                () = sleep_until(wake) => self.feed(Event::Tick),
            }
        }
        let left = self.leave().await;
        failpoints.record(clock.now(), || "close quorum id=1".to_owned());
        left
    }

    fn spawn(&mut self, what: &'static str, work: impl Future<Output = TaskResult> + Send + 'static) {
        self.tasks.spawn(self.options.stalls.watch(what, lifecycle::boxed(work)));
    }

    /// Returns the time at which the loop must wake up if no event arrives earlier.
    fn wake(&self) -> Timer {
        let now = Timer::now();
        // At least 1 ms, so that a deadline that cannot be acted on yet does not make the loop spin.
        let due = self.election.deadline().map(|due| {
            let wait = due.since(self.options.clock.now()).max(Duration::from_millis(1));
            now + wait
        });
        let members = (!self.members_pending && self.held.is_some()).then_some(self.members_due);
        let far = now + Duration::from_secs(60);
        [due, members, self.audit_due, self.stop.map(|stop| stop.soft)]
            .into_iter()
            .flatten()
            .fold(far, Timer::min)
    }

    /// Passes an event to the election and executes the resulting effects.
    fn feed(&mut self, event: Event) {
        for effect in self.election.step(event, self.options.clock.now()) {
            self.perform(effect);
        }
    }

    fn calls(&self) -> Option<Calls> {
        self.held.as_ref().map(|held| held.calls.clone())
    }

    fn begin_stop(&mut self, within: Duration) {
        let now = Timer::now();
        // The remaining time is for deleting the member znode and closing the session.
        self.stop = Some(StopBy { soft: now + within.mul_f64(0.6), hard: now + within.mul_f64(0.95) });
        self.cancel.cancel();
        self.feed(Event::Stop);
    }

    async fn leave(mut self) -> Report {
        for (_, reply) in std::mem::take(&mut self.replies) {
            let _ = reply.send(Err(HandoverError::Stopped));
        }
        if let Some(leading) = &self.leading {
            leading.lease.flag().drop_now();
        }
        let effects = self.election.effects_may_live();
        let effects =
            effects.then(|| "the leader components from its last term did not stop in time".to_owned());
        let remains = ShutdownResources {
            options: self.options.clone(),
            keep: effects.or_else(|| self.inbox.reported.borrow().keep.clone()),
            held: self.held.take().map(|held| (held.session, held.calls)),
            lease: self.leading.take().map(|leading| leading.lease),
            tasks: self.tasks,
            watchers: self.watchers,
            hard: self.stop.map_or_else(Timer::now, |stop| stop.hard),
        };
        leave::leave(remains).await
    }
}
