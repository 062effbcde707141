//! The owner loop of a running quorum: a single `select!` that never awaits a call or a component. Calls run as joined
//! tasks with deadlines, and report back as events of their session generation.

mod excluding;
mod protecting;
mod rollback;
mod tenure;
mod upkeep;

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use clock::Instant;
use coord::{Lease, Session, Term};
use election::{Effect, Election, Event, Generation, HandoverError, Seen, Standing};
use proto::status::AbsentNode;
use proto::{Epoch, FencingToken, NodeId};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant as Timer, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use crate::calls::{Calls, epoch_of};
use crate::config::Options;
use crate::exclusion::store::{PublishError, Updates};
use crate::explain;
use crate::handle::{Inbox, ReportedState, Request};
use crate::join::{self, Membership, Uuids};
use crate::leave::{self, Remains, Report};
use crate::offset::Offset;
use crate::upgrade::OutdatedNodes;
use crate::view::{Member, Publisher, Readiness, Role};
use crate::watchers::{self, Observation};

/// Upper bound on queued observations of the cluster. If the queue is full, the tasks that watch ZooKeeper wait.
const OBSERVATIONS_MAX: usize = 64;

/// Number of running ZooKeeper calls from which on no further requests of the daemon are accepted. The election itself
/// needs only a few calls at a time.
const TASKS_MAX: usize = 48;

/// Three times the longest random delay before the members are read after a change of leader. The delay keeps all nodes
/// from reading at the same moment.
const MEMBERS_SPREAD: Duration = Duration::from_secs(3);

/// State of the background loop that keeps this node a member and takes part in the election.
pub(crate) struct Driver {
    options: Arc<Options>,
    publisher: Publisher,
    inbox: Inbox,
    reported: ReportedState,
    marks: watch::Receiver<crate::rollback::Status>,
    /// Readiness that the election was last told.
    ready: bool,
    election: Election,
    uuids: Uuids,
    held: Option<Held>,
    watchers: JoinSet<()>,
    leading: Option<Leading>,
    /// The term of leadership that this node has, or has given up without having ended everything yet.
    term: Option<Term>,
    claim_sent: Option<Instant>,
    tasks: JoinSet<TaskResult>,
    observations: (watchers::Observations, mpsc::Receiver<Observation>),
    replies: BTreeMap<u64, oneshot::Sender<Result<NodeId, HandoverError>>>,
    tickets: u64,
    members: Arc<BTreeMap<String, Member>>,
    /// Nodes that have left the cluster and are remembered. Only kept up to date while this node leads, or members have
    /// credentials for ZooKeeper.
    absent: Vec<AbsentNode>,
    outdated: OutdatedNodes,
    excluding: excluding::Excluding,
    /// See [`View::exposed`](crate::View::exposed).
    exposed: Option<String>,
    offset: Offset,
    members_pending: bool,
    members_due: Timer,
    audit_due: Option<Timer>,
    restore: upkeep::Restore,
    seen_epoch: Option<Epoch>,
    trouble: Option<String>,
    barrier: Option<String>,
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
    /// True if the cluster's data are protected, or are being protected.
    protects: bool,
}

#[derive(Clone, Copy)]
struct StopBy {
    /// Time at which an orderly shutdown is cut short.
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
    /// Paths of the ephemeral ZooKeeper nodes that belong to this session. The number says how often the member node
    /// had been created again when the list was requested, which shows whether the list is outdated.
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
    /// The term in which this node led when it made the list.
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
        let (reported, offset) = (inbox.reported.borrow().clone(), Offset::new(options.clock_offset_max));
        let mut driver = Self {
            marks: options.marks.status(),
            ready: false,
            options,
            publisher,
            inbox,
            reported: ReportedState {
                readiness: reported.readiness.clone(),
                given_up: None,
                serving: None,
                progress: None,
                ended: None,
                resign: None,
                keep: None,
                reach: None,
                slow_link: false,
            },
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
            outdated: OutdatedNodes::default(),
            excluding: excluding::Excluding::default(),
            exposed: None,
            offset,
            members_pending: false,
            members_due: Timer::now(),
            audit_due: None,
            restore: upkeep::Restore::default(),
            seen_epoch: None,
            trouble: None,
            barrier: None,
            cancel: CancellationToken::new(),
            stop: None,
            left: false,
        };
        driver.hold(membership);
        driver
    }

    /// Runs until the quorum is stopped. `stop` delivers the time allowed for that.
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
            self.look_at_members();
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
        self.tasks.spawn(self.options.stalls.watch(what, work));
    }

    /// Returns the time at which the loop has to continue, even if nothing happens before.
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

    /// Passes an event to the election and carries out what it decides.
    fn feed(&mut self, event: Event) {
        for effect in self.election.step(event, self.options.clock.now()) {
            self.perform(effect);
        }
    }

    fn feed_seen(&mut self, generation: Generation, seen: Seen) {
        // Surveys count, too, so that the epoch is known as a floor even while there is no leader.
        let epoch = match &seen {
            Seen::Leader(Some(leader)) => Some(leader.record.epoch),
            Seen::Surveyed(survey) if survey.obstacle.is_none() => Some(epoch_of(survey.epoch)),
            _ => None,
        };
        if generation == self.election.generation() {
            self.seen_epoch = self.seen_epoch.max(epoch);
        }
        if let Seen::Released { epoch } = &seen {
            let now = self.options.clock.now();
            self.options.coord.failpoints.record(now, || format!("released epoch={}", epoch.0));
        }
        if matches!(seen, Seen::Leader(_)) {
            self.members_due = self.members_due.min(Timer::now() + self.spread(MEMBERS_SPREAD));
        }
        if matches!(seen, Seen::RegisterRefused) {
            let max = self.options.eligible_max;
            self.trouble = Some(format!(
                "this node is not a candidate because the limit of {max} candidates has been reached"
            ));
        } else if matches!(seen, Seen::Registered) {
            self.trouble = None;
        }
        self.feed(Event::Seen(generation, seen));
    }

    fn perform(&mut self, effect: Effect) {
        match effect {
            Effect::Join { generation } => self.join_again(generation),
            Effect::Survey => {
                self.call(Seen::SurveyFailed, |calls| async move { calls.survey().await });
            }
            Effect::Register { clock_off } => {
                // A registration that timed out may still have been done. The next survey tells.
                self.call(Seen::Registered, move |calls| async move { calls.register(clock_off).await });
            }
            Effect::Withdraw => {
                self.call(Seen::WithdrawFailed, |calls| async move { calls.withdraw().await });
            }
            Effect::Claim { expect } => {
                let Some(calls) = self.calls() else { return };
                let (generation, within) = (self.election.generation(), self.options.effect_deadline());
                self.spawn("leadership claim", async move {
                    calls.options.coord.failpoints.hold("quorum.claim").await;
                    let asked = calls.options.clock.now();
                    let claimed = timeout(within, calls.claim(expect)).await;
                    let (seen, sent) = claimed.unwrap_or((Seen::ClaimFailed { unknown: true }, asked));
                    TaskResult::Claimed(generation, seen, sent)
                });
            }
            Effect::StartLease { epoch } => self.start_lease(epoch),
            Effect::DropLease { epoch } => self.drop_lease(epoch),
            Effect::CheckResume { epoch } => {
                let failed = Seen::ResumeChecked { epoch, unchanged: None };
                self.call(failed, move |calls| async move { calls.check_resume(epoch).await });
            }
            Effect::Release { epoch, how } => {
                let failed = Seen::ReleaseFailed { epoch };
                self.call(failed, move |calls| async move {
                    calls.options.coord.failpoints.hold("quorum.release").await;
                    calls.release(epoch, how).await
                });
            }
            Effect::WriteTerms { epoch, change } => {
                let failed = Seen::TermsWritten { ok: false };
                self.call(failed, move |calls| async move { calls.write_terms(epoch, change).await });
            }
            Effect::Audit => self.audit(),
            Effect::HandoverDone { ticket, outcome } => {
                if let Some(reply) = self.replies.remove(&ticket) {
                    // The caller may have given up.
                    let _ = reply.send(outcome);
                }
            }
            Effect::Leave => self.left = true,
        }
    }

    fn calls(&self) -> Option<Calls> {
        self.held.as_ref().map(|held| held.calls.clone())
    }

    fn call<F: Future<Output = Seen> + Send + 'static>(
        &mut self,
        failed: Seen,
        work: impl FnOnce(Calls) -> F,
    ) {
        let generation = self.election.generation();
        let within = self.options.effect_deadline();
        // Without a session there is no answer, and the election's own deadline applies.
        let Some(work) = self.calls().map(work) else { return };
        self.spawn("ZooKeeper request", async move {
            let seen = timeout(within, work).await.unwrap_or(failed);
            TaskResult::Seen(generation, seen)
        });
    }

    fn done(&mut self, done: Result<TaskResult, JoinError>) {
        match done {
            Ok(TaskResult::Seen(generation, seen)) => self.feed_seen(generation, seen),
            Ok(TaskResult::Claimed(generation, seen, sent)) => {
                self.claim_sent = Some(sent);
                self.feed_seen(generation, seen);
            }
            Ok(TaskResult::Joined(generation, joined)) => self.joined(generation, joined),
            Ok(TaskResult::Members(generation, members)) => self.take_members(generation, members),
            Ok(TaskResult::NodesChanged) => self.members_due = Timer::now(),
            Ok(TaskResult::TlsWritten(generation, written)) => self.tls_written(generation, written),
            Ok(TaskResult::Own(generation, asked, own)) => self.audited(generation, asked, &own),
            Ok(TaskResult::AuditFailed(generation)) if generation == self.election.generation() => {
                self.audit_due = Some(Timer::now() + Duration::from_secs(1));
            }
            Ok(TaskResult::RestoreFailed(generation)) if generation == self.election.generation() => {
                self.restore.ended();
                self.audit_due = Some(Timer::now() + Duration::from_secs(1));
            }
            Ok(TaskResult::Restored(generation, path, sequence))
                if generation == self.election.generation() =>
            {
                self.restore.ended();
                if let Some(held) = &mut self.held {
                    held.calls.member.path = path;
                    held.calls.member.sequence = sequence;
                }
                self.members_due = Timer::now();
                self.feed_seen(generation, Seen::Restored { sequence });
            }
            Ok(
                TaskResult::Restored(..)
                | TaskResult::RestoreFailed(_)
                | TaskResult::AuditFailed(_)
                | TaskResult::Nothing,
            ) => {}
            // The election's own deadline replaces the missing answer.
            Err(error) if error.is_panic() => tracing::error!(%error, "a quorum request panicked"),
            Err(_) => {}
        }
    }

    fn observed(&mut self, observation: Observation) {
        match observation {
            Observation::Seen(generation, seen) => self.feed_seen(generation, seen),
            Observation::Members(generation) if generation == self.election.generation() => {
                self.members_due = Timer::now();
            }
            Observation::Reports(generation) if self.election.may_be_candidate() => {
                self.feed_seen(generation, Seen::Stir);
            }
            Observation::Members(_) | Observation::Reports(_) => {}
            Observation::Cluster(generation, node) if generation == self.election.generation() => {
                self.take_cluster(node.as_ref());
            }
            Observation::Clock(generation, ahead_ms) if generation == self.election.generation() => {
                self.compare_clocks(ahead_ms);
            }
            Observation::Cluster(..) | Observation::Clock(..) => {}
        }
    }

    fn compare_clocks(&mut self, ahead_ms: i64) {
        let before = self.offset.off_ms().is_some();
        self.offset.compared(ahead_ms);
        let is_off = self.offset.off_ms().is_some();
        if is_off != before {
            self.feed(Event::ClockOff(is_off));
        }
    }

    /// Adopts the cluster's level from `node`, the cluster's record. If this node does not support the level, the next
    /// survey reports that.
    fn take_cluster(&mut self, node: Option<&coord::Node>) {
        let soon = Timer::now() + self.spread(MEMBERS_SPREAD);
        let Some(Held { calls, .. }) = &mut self.held else { return };
        let known = calls.member.cluster;
        match join::check_cluster(node, Some(known.uuid), calls.layout.cluster()) {
            Ok(seen) => {
                if seen.level != known.level {
                    tracing::info!("cluster feature level changed from {} to {}", known.level, seen.level);
                }
                calls.member.cluster = seen;
                // Whether the data are protected may have changed too.
                self.members_due = self.members_due.min(soon);
            }
            Err(_) => self.feed_seen(self.election.generation(), Seen::Stir),
        }
    }

    fn take_reported(&mut self) {
        let next = self.inbox.reported.borrow_and_update().clone();
        let before = std::mem::replace(&mut self.reported, next.clone());
        // Handled first, because the reports that follow would otherwise pass for an orderly end of the term.
        if let Some(reason) = next.given_up.clone().filter(|_| before.given_up.is_none()) {
            self.feed(Event::GiveUp { reason });
        }
        if let Some((epoch, _)) = next.progress.filter(|_| next.progress != before.progress) {
            self.feed(Event::Progress(epoch));
        }
        if let Some(epoch) = next.serving.filter(|_| next.serving != before.serving) {
            self.feed(Event::Serving(epoch));
        }
        if let Some((_, reason)) = next.resign.filter(|_| self.reported.resign != before.resign) {
            self.feed(Event::Resign { reason });
        }
        if let Some(epoch) = next.ended.filter(|_| next.ended != before.ended) {
            self.feed(Event::EffectsEnded(epoch));
        }
        if next.slow_link != before.slow_link {
            self.feed(Event::SlowLink(next.slow_link));
        }
        self.update_readiness();
    }

    fn request(&mut self, request: Request) {
        match request {
            Request::Handover { to, reply } => {
                self.tickets += 1;
                self.replies.insert(self.tickets, reply);
                self.feed(Event::Handover { ticket: self.tickets, to });
            }
            Request::SetPriority { node, priority, reply } => {
                let failed = crate::error::PriorityError::Failed("no session with ZooKeeper".into());
                let Some(calls) = self.calls() else {
                    let _ = reply.send(Err(failed));
                    return;
                };
                let generation = self.election.generation();
                self.spawn("priority update", async move {
                    // Each call inside has its own deadline.
                    let outcome = calls.set_priority(node, priority).await;
                    let _ = reply.send(outcome);
                    TaskResult::Seen(generation, Seen::Stir)
                });
            }
            Request::FinishUpgrade { without, reply } => {
                let Some(calls) = self.calls() else {
                    let failed = crate::error::UpgradeError::Failed("no session with ZooKeeper".into());
                    let _ = reply.send(Err(failed));
                    return;
                };
                let outdated = self.outdated.clone();
                self.spawn("upgrade completion", async move {
                    // Each call inside has its own deadline.
                    let outcome = calls.finish_upgrade(&outdated, &without).await;
                    let _ = reply.send(outcome);
                    TaskResult::Nothing
                });
            }
            Request::ForgetNode { node, reply } => {
                let Some(calls) = self.calls() else {
                    let failed = crate::error::ForgetError::Failed("no session with ZooKeeper".into());
                    let _ = reply.send(Err(failed));
                    return;
                };
                self.spawn("node removal", async move {
                    // Each call inside has its own deadline.
                    let _ = reply.send(calls.forget_node(&node).await);
                    TaskResult::NodesChanged
                });
            }
            Request::AcceptRollback { request, reply } => self.accept_rollback(request, reply),
            Request::Refresh => {
                self.members_due = Timer::now();
                self.feed_seen(self.election.generation(), Seen::Stir);
            }
        }
    }

    fn publish(&mut self) {
        let now = self.options.clock.now();
        let standing = self.election.standing();
        if standing == Standing::Follower {
            self.term = None;
        }
        let role = match (standing, self.term.clone()) {
            (Standing::Elected(_), Some(term)) => Role::Elected(term),
            (Standing::Suspended(_), Some(term)) => Role::Suspended(term),
            (Standing::Resigning(_), Some(term)) => Role::Resigning(term),
            (_, _) => Role::Follower,
        };
        let before = self.publisher.get();
        self.publisher.update(|view| {
            view.term_recorded = role.term().is_some_and(|term| self.is_open(term.token.epoch));
            view.role = role;
            view.readiness = self.readiness();
            view.rollback.clone_from(&self.marks.borrow().rollback);
            view.unrecorded.clone_from(&self.marks.borrow().unrecorded);
            view.trouble.clone_from(&self.trouble);
            view.barrier.clone_from(&self.barrier);
            view.exposed.clone_from(&self.exposed);
            let limit = self.held.as_ref().and_then(|held| *held.calls.limit.borrow());
            if let Some(limit) = limit {
                view.trouble = Some(format!("it cannot perform the writes required of a leader: {limit}"));
            }
            view.clock_off_ms = self.offset.off_ms();
            view.members = self.members.values().cloned().collect();
            view.members.sort_by_key(|member| member.sequence);
            view.exclusions.clone_from(&self.excluding.exclusions);
            view.absent = if self.leading.is_some() { self.absent.clone() } else { Vec::new() };
            view.session = None;
            view.control = None;
            view.member = None;
            if let Some(held) = &self.held {
                let link = &held.calls.link;
                if link.state().borrow().ended().is_none() {
                    view.control = Some(link.clone());
                    view.member = Some(held.calls.member.path.clone());
                }
                view.session = Some(link.session_id());
                view.session_timeout = link.session_timeout();
                view.link = *link.state().borrow();
                let cluster = held.calls.member.cluster;
                (view.cluster, view.level) = (Some(cluster.uuid), cluster.level);
                view.me = Some(held.calls.me());
            }
            let epoch = self.seen_epoch;
            view.seen_token = view.cluster.zip(epoch).map(|(cluster, epoch)| FencingToken { cluster, epoch });
            explain::fill(view, &self.election, now);
        });
        explain::log_changes(&before, &self.publisher.get());
    }

    fn begin_stop(&mut self, within: Duration) {
        let now = Timer::now();
        // The remaining time is for deleting the member node and closing the session.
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
        let remains = Remains {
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
