//! The owner's loop: the only place that changes the state of a node's virtual IPs, driven by a closed set of [`Event`]s.
//!
//! The loop awaits nothing but the next event. Slow calls (coordination service, disk, network) run in tasks that it joins, and
//! their results come back as events. Writing and removing addresses are direct calls of about 50 µs each.

mod addresses;
mod cluster;
mod commands;
mod failsafe;
mod jobs;
mod lease;
mod local;
mod machine;
mod others;
mod prepare;
mod publish;
mod repeats;
mod routes;
mod states;
mod trial;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use clock::Instant;
use coord::{Generation, GroupLease, LeaseState, LinkState};
use ipnet::IpNet;
use proto::vip::{NodeReport, ServiceName, VipEvent};
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::sync::{mpsc, watch};
use tokio::task::{Id, JoinError, JoinSet};
use tokio::time;
use uuid::Uuid;

use crate::checks::{Checks, Fitnesses, Links};
use crate::guard::{self, Guard};
use crate::handle::{Handle, QUEUE_MAX, Request};
use crate::holder::Note;
use crate::holder::{Event as HolderEvent, Tickets};
use crate::hooks::{self, HookRunner};
use crate::local_db::LocalDb;
use crate::net::{Foreign, NetEvent, Watch};
use crate::options::{Control, Facts, Options};
use crate::phase::Report;
use crate::placer;
use crate::store::{Change, Followers, Store};
use crate::view::{EVENTS_MAX, View};

use cluster::Cluster;
use commands::ActivePlacer;
use failsafe::PromiseRequests;
use futures::future::OptionFuture;
use jobs::Job;
use local::Local;
use others::OtherAddresses;
pub(crate) use prepare::Prepared;

/// Upper bound on the queued messages about leases and address conflicts. The tasks that send them wait while the queue is full.
const NOTICES_MAX: usize = 64;

/// Interval at which a stop checks the connection to the coordination service. If it is lost, the stop does not wait for services
/// to be released.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Shortest time that running hooks get to finish during a stop, even after its deadline. The longest time is `HOOKS_WAIT_MAX`.
const HOOKS_WAIT_MIN: Duration = Duration::from_millis(50);
const HOOKS_WAIT_MAX: Duration = Duration::from_secs(1);

/// Pause before the machine's addresses and interfaces are listed again after a failure.
const RESCAN_DELAY: Duration = Duration::from_secs(1);

/// The loop's mode: holding services, or releasing them before a deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    Serving,
    Stopping { deadline: time::Instant },
}

/// Event that the loop of a node's virtual IPs waits for.
#[derive(Debug)]
enum Event {
    Mode(Mode),
    Request(Request),
    Control,
    Facts,
    Change(Option<Change>),
    /// The coordination service has confirmed this node's leases. The request was sent at this time.
    Commit(Instant),
    /// The connection to the coordination service was lost or restored.
    Connection,
    Notice(Notice),
    Net(Option<NetEvent>),
    Health,
    Guard,
    Hook(hooks::Failure),
    /// The hooks of a service have finished, or a retried hook has a new result.
    HooksIdle,
    Job(Result<(Id, Job), JoinError>),
    /// As the leader, this node has finished a write that assigns a service to nodes.
    Placed(placer::Event),
    /// The deadline of some service has passed.
    Due,
}

/// Message from a background task about a changed lease, or about another machine that claims an address.
#[derive(Debug)]
enum Notice {
    Lease(ServiceName, Uuid, LeaseState),
    Conflict(ServiceName, Foreign),
}

/// A session with the coordination service, and the state that lasts only as long as the session.
#[derive(Debug)]
struct Connected {
    generation: Generation,
    control: Control,
    store: Store,
    followers: Followers,
    lease: GroupLease,
    commits: watch::Receiver<Instant>,
    state: watch::Receiver<LinkState>,
    /// Number of the connection on which [`Driver::audit`] last listed the services that this session holds.
    audited: Option<u64>,
}

/// State of the loop that manages a node's virtual IPs.
#[derive(Debug)]
pub(crate) struct Driver {
    options: Options,
    rng: StdRng,
    mode: Mode,
    db: LocalDb,
    guard: Guard,
    guard_status: watch::Receiver<guard::Status>,
    links: watch::Sender<Arc<Links>>,
    watch: Option<Watch>,
    look_at: Option<time::Instant>,
    looking: bool,
    /// Number of changes of interfaces and other programs' addresses so far. A list that was requested before the latest change is
    /// discarded.
    link_events: u64,
    others: OtherAddresses,
    /// The addresses that this node has removed, until the kernel has reported their removal.
    own_removals: BTreeSet<(u32, IpNet)>,
    checks: Checks,
    health: watch::Receiver<Arc<Fitnesses>>,
    hooks: HookRunner,
    hook_failures: mpsc::Receiver<hooks::Failure>,
    connected: Option<Connected>,
    /// A session that is known to have terminated, although `control` still contains it. Nothing is read until the next session.
    ended: Option<Generation>,
    cluster: Cluster,
    services: BTreeMap<ServiceName, Local>,
    tickets: Tickets,
    promise_requests: PromiseRequests,
    active_placer: Option<ActivePlacer>,
    jobs: JoinSet<Job>,
    /// Number of operator commands in progress.
    commands_running: usize,
    trials_running: usize,
    /// Result to assume for each background task if it crashes.
    on_crash: HashMap<Id, Job>,
    passing_on: JoinSet<()>,
    notices: (mpsc::Sender<Notice>, mpsc::Receiver<Notice>),
    /// This node's report about itself, as last written to the coordination service.
    written: Option<NodeReport>,
    writing: bool,
    reports_fail: repeats::RepeatFilter,
    report_at: time::Instant,
    events: VecDeque<VipEvent>,
    dirty: bool,
    /// The time until which this node may add no address, because it may have made promises before its start.
    bound_until: Option<Instant>,
    requests: mpsc::Receiver<Request>,
    control: watch::Receiver<Option<Control>>,
    facts: watch::Receiver<Facts>,
    mode_seen: watch::Receiver<Mode>,
    view: watch::Sender<Arc<View>>,
}

impl Driver {
    fn new(prepared: Prepared, mode_seen: watch::Receiver<Mode>) -> (Self, Handle) {
        let Prepared { options, db, watch, links, cleaned } = prepared;
        let (request_sender, requests) = mpsc::channel(QUEUE_MAX);
        let (control_sender, control) = watch::channel(None);
        let (facts_sender, facts) = watch::channel(options.facts.clone());
        let dry = options.backend.kind() == crate::net::BackendKind::DryRun;
        let guard = Guard::start(options.guard.clone(), dry, &options.pulse);
        let guard_status = guard.handle().status();
        let (links, links_seen) = watch::channel(Arc::new(links));
        let checks = Checks::start(links_seen, options.pulse.clone())
            .with_script_user(options.script_user.clone())
            .withholding(options.withheld_variables.clone());
        let health = checks.fitness();
        let (hooks, hook_failures) = HookRunner::new(options.facts.hooks.clone(), options.pulse.clone());
        let cluster = Cluster::new();
        let (view, view_seen) = watch::channel(Arc::new(publish::first_view(&options, &cluster)));
        let mut driver = Self {
            rng: StdRng::seed_from_u64(options.rng_seed),
            options,
            mode: Mode::Serving,
            db,
            guard,
            guard_status,
            links,
            watch: Some(watch),
            look_at: Some(time::Instant::now()),
            looking: false,
            link_events: 0,
            others: OtherAddresses::default(),
            own_removals: BTreeSet::new(),
            checks,
            health,
            hooks,
            hook_failures,
            connected: None,
            ended: None,
            cluster,
            services: BTreeMap::new(),
            tickets: Tickets::default(),
            promise_requests: PromiseRequests::default(),
            active_placer: None,
            jobs: JoinSet::new(),
            commands_running: 0,
            trials_running: 0,
            on_crash: HashMap::new(),
            passing_on: JoinSet::new(),
            notices: mpsc::channel(NOTICES_MAX),
            written: None,
            writing: false,
            reports_fail: repeats::RepeatFilter::default(),
            report_at: time::Instant::now(),
            events: VecDeque::new(),
            dirty: true,
            bound_until: None,
            requests,
            control,
            facts,
            mode_seen,
            view,
        };
        for left in cleaned.removed {
            let what = format!(
                "removed stale address {} from {}, left by a previous taskd process",
                left.address, left.interface
            );
            driver.note(left.service.as_ref(), what);
        }
        let handle = Handle {
            requests: request_sender,
            control: control_sender,
            facts: facts_sender,
            view: view_seen,
        };
        (driver, handle)
    }

    pub(crate) async fn run(mut self) -> Report {
        tracing::info!(node = %self.options.node, backend = ?self.options.backend.kind(), "virtual IP manager started");
        loop {
            self.options.drill.hold("vip.run").await;
            self.request_promises_if_due();
            self.announce_due();
            self.review_promises();
            self.write_report();
            self.look_again();
            self.publish();
            if self.is_finished() {
                return self.shut_down().await;
            }
            let event = self.next().await;
            self.handle(event);
        }
    }

    /// Waits for the next event.
    ///
    /// # Cancel safety
    /// Safe: an event is either returned or stays in its source.
    async fn next(&mut self) -> Event {
        let wake = self.wake();
        let watch = OptionFuture::from(self.watch.as_mut().map(|watch| watch.next()));
        let coordination = async {
            let Some(Connected { followers, commits, state, .. }) = &mut self.connected else {
                return std::future::pending().await;
            };
            tokio::select! {
                change = followers.next(), if self.ended.is_none() => Event::Change(change),
                Ok(()) = commits.changed() => Event::Commit(*commits.borrow_and_update()),
                Ok(()) = state.changed() => Event::Connection,
                else => std::future::pending().await,
            }
        };
        let placed = OptionFuture::from(self.active_placer.as_mut().map(|active| active.placer.written()));
        // Kernel and lease events come first, since addresses may have to be removed because of them.
        tokio::select! {
            biased;
            Ok(()) = self.mode_seen.changed() => Event::Mode(*self.mode_seen.borrow_and_update()),
            Some(notice) = self.notices.1.recv() => Event::Notice(notice),
            Some(event) = watch => Event::Net(event),
            Some(job) = self.jobs.join_next_with_id() => Event::Job(job),
            event = coordination => event,
            Some(event) = placed => Event::Placed(event),
            Ok(()) = self.control.changed() => Event::Control,
            Ok(()) = self.health.changed() => Event::Health,
            Ok(()) = self.facts.changed() => Event::Facts,
            Some(request) = self.requests.recv() => Event::Request(request),
            Ok(()) = self.guard_status.changed() => Event::Guard,
            Some(failure) = self.hook_failures.recv() => Event::Hook(failure),
            () = self.hooks.became_idle() => Event::HooksIdle,
            () = time::sleep_until(wake) => Event::Due,
        }
    }

    fn handle(&mut self, event: Event) {
        // Forwarding tasks have no result.
        while self.passing_on.try_join_next().is_some() {}
        self.dirty |= !matches!(event, Event::Commit(_) | Event::Due);
        self.expire_hook_failures();
        match event {
            Event::Mode(mode) => {
                self.mode = mode;
                if let Mode::Stopping { .. } = mode {
                    self.stop_placer();
                    self.report_at = time::Instant::now();
                    // The report is written before the releases, so that a node that sees them does not wait for this node's
                    // turn.
                    self.write_report();
                    self.feed_all(&HolderEvent::Stop);
                }
            }
            Event::Request(Request::Order { order, reply }) => self.request(order, reply),
            Event::Request(Request::Trial { config, run_scripts, reply }) => {
                self.try_services(&config, run_scripts, reply)
            }
            Event::Control => self.take_control(),
            Event::Facts => self.take_facts(),
            Event::Change(Some(change)) => self.changes(change),
            Event::Change(None) => self.session_over(),
            Event::Commit(sent) => self.committed(sent),
            Event::Connection => self.connection_changed(),
            Event::Notice(Notice::Lease(service, id, state)) => self.lease(&service, id, &state),
            Event::Notice(Notice::Conflict(service, foreign)) => {
                self.feed(&service, HolderEvent::Conflict(foreign))
            }
            Event::Net(event) => self.net(event),
            Event::Health => self.refresh_health(),
            Event::Guard => self.guard_changed(),
            Event::Hook(failure) => self.hook_failed(failure),
            // Only the report changes.
            Event::HooksIdle => tracing::debug!("the state of a service's hooks has changed"),
            Event::Job(Ok((id, job))) => {
                self.on_crash.remove(&id);
                self.done(job);
            }
            Event::Job(Err(error)) => {
                tracing::error!(%error, "a virtual IP background job panicked");
                if let Some(job) = self.on_crash.remove(&error.id()) {
                    self.done(job);
                }
            }
            Event::Placed(event) => self.placed(event),
            Event::Due => self.due(),
        }
        self.place();
    }

    /// Returns the time at which the loop continues even if no event arrives.
    fn wake(&self) -> time::Instant {
        let (now, clock_now) = (time::Instant::now(), self.options.clock.now());
        let cores =
            self.services.values().flat_map(|local| [local.core.wake(), local.announcements.deadline()]);
        let placer = self.active_placer.as_ref().and_then(|active| active.placer.wake());
        // The minimum keeps the loop from spinning on a past deadline while a response is outstanding.
        let by_clock = cores
            .chain([placer, self.promise_request_due(), self.bound_until])
            .flatten()
            .map(|at| now + at.since(clock_now).max(Duration::from_millis(1)));
        let stop = match self.mode {
            Mode::Serving => None,
            // The connection may be lost in the meantime.
            Mode::Stopping { deadline } => Some(deadline.min(now + STOP_POLL_INTERVAL)),
        };
        let others = [self.look_at, self.report_due(), stop].into_iter().flatten();
        by_clock.chain(others).fold(now + Duration::from_secs(60), time::Instant::min)
    }

    /// Wakes the state machine of each service whose deadline has passed.
    fn due(&mut self) {
        let now = self.options.clock.now();
        let services = self.services_where(|local| local.core.wake().is_some_and(|at| at <= now));
        for service in services {
            self.feed(&service, HolderEvent::Tick);
        }
    }

    /// Returns the names of the services that `filter` selects.
    fn services_where(&self, filter: impl Fn(&Local) -> bool) -> Vec<ServiceName> {
        self.services.iter().filter(|(_, local)| filter(local)).map(|(name, _)| name.clone()).collect()
    }

    fn guard_changed(&mut self) {
        let status = self.guard_status.borrow_and_update().clone();
        if let guard::Status::Down(why) = status {
            self.note(None, format!("the address guard is down and is being restarted: {why}"));
        }
    }

    fn is_finished(&self) -> bool {
        let Mode::Stopping { deadline } = self.mode else { return false };
        if time::Instant::now() >= deadline {
            return true;
        }
        // Without a connection, no release can be written. The addresses are still removed, and the next holder waits for the
        // takeover grace.
        let is_connected = self
            .connected
            .as_ref()
            .filter(|_| self.ended.is_none())
            .is_some_and(|connected| connected.control.link.state().borrow().connection().is_some());
        let done = |local: &Local| local.core.is_finished() || (!is_connected && local.put.is_empty());
        self.services.values().all(done)
    }

    /// Completes a stop: aborts all tasks, and removes the remaining addresses. The report names those that could not be removed.
    async fn shut_down(mut self) -> Report {
        self.requests.close();
        self.stop_placer();
        let mut abandoned = Vec::new();
        for (service, local) in &mut self.services {
            local.retried_hooks = None;
            for (link, address) in local.put.drain(..) {
                if let Err(error) = self.options.backend.remove(link, address) {
                    tracing::error!(%service, %address, %error, "cannot remove the address");
                    abandoned.push(format!("{address} of service {service}: {error}"));
                }
            }
            if !local.core.is_finished() {
                tracing::warn!(%service, "stopped before releasing the service; the next holder must wait for the takeover grace");
            }
        }
        self.jobs.shutdown().await;
        self.passing_on.shutdown().await;
        self.checks.finish().await;
        let left = match self.mode {
            Mode::Serving => Duration::ZERO,
            Mode::Stopping { deadline } => deadline.saturating_duration_since(time::Instant::now()),
        };
        if !self.hooks.finish(left.clamp(HOOKS_WAIT_MIN, HOOKS_WAIT_MAX)).await {
            tracing::warn!("killed hooks that were still running at shutdown");
        }
        self.guard.finish(Duration::from_millis(100)).await;
        Report { abandoned, aborted: false }
    }

    /// Adds a message to the node's recent events and the log.
    fn note(&mut self, service: Option<&ServiceName>, what: String) {
        let is_loss = matches!(Note::parse(&what), Some(Note::Lapsed | Note::Denied(_)));
        match service {
            Some(service) if is_loss => tracing::warn!(%service, "{what}"),
            Some(service) => tracing::info!(%service, "{what}"),
            None => tracing::info!("{what}"),
        }
        if self.events.len() == EVENTS_MAX {
            self.events.pop_front();
        }
        self.events.push_back(VipEvent {
            at_ms: self.options.clock.wall().0,
            service: service.cloned(),
            what,
        });
        self.dirty = true;
    }
}
