//! The supervisor owns every component and awaits none of them.
//!
//! ```text
//!             ┌────────────── joined tasks return the typed values ─────────────┐
//!             ▼                                                                 │
//!  start ─► old addresses removed, runner boots, keeper starts ─► quorum connects, joins, runs ─► role Elected ─► dispatcher recovers
//!                                                                               ▲               │
//!                                                                effects ended ─┴─ role lost ◄──┘
//!  stop  ─► application stops ─► (leader: the successor preloads) ─► dispatcher stops ─► runner drains ─► virtual IPs are released ─► quorum leaves ─► keeper stops ─► listener closes
//! ```
//!
//! **Invariants**
//! - The loop only `select!`s. A transition runs as a task of `transitions` and returns its value as [`Returned`].
//! - The keeper exists only in a node with an embedded coordination service. It starts before the quorum and stops after it, so
//!   that the session can be closed. Its failure stops the node, which would otherwise be disconnected forever.
//! - The archive runs on its own thread from the start. It makes its last upload after the runner has stopped, while the other
//!   components stop. No component waits for it, and it fences nothing, so hung storage never keeps the session open.
//! - Failsafe mode starts as soon as stale addresses are removed, receives each session and term before any other component, and
//!   stops alongside the virtual IPs.
//! - Only [`Supervisor::run`] stops a component, and only once, because stopping consumes the value.
//! - An earlier daemon's addresses are removed before this node joins, and its own addresses before it leaves.
//! - A component that exceeds its share of the stop deadline is aborted. The session is then abandoned instead of closed, because
//!   work that it fences may still be running.
//! - A dispatcher whose term is over stops within the stop deadline, or the node stops. Otherwise the node would stay out of the
//!   election forever.
//! - Every loop iteration is reported to the [`Watchdog`](watchdog::Watchdog), which runs outside the runtime. Every transition,
//!   and the loop itself, runs under one of the [stall detectors](stall_detectors::StallDetectors), which report blocked threads
//!   to the watchdog.
//! - A shutdown finishes within its deadline (5 s by default), in the order dispatcher, runner, virtual IPs, quorum, keeper. Only
//!   a shutdown with `leave` leaves shims running. Each has its own fence, and the node's next daemon adopts it (`runner::adopt`)
//!   before it joins.
//! - Before joining, a starting node terminates or adopts the processes of the previous daemon, and removes its addresses.
//! - A task that blocks its thread makes the node resign after 1 s, and terminates the process after 4 s (`watchdog`). These
//!   limits and the dispatcher's deadline count only time in which the node could run, so a lack of CPU time never stops it.

pub(crate) mod decide;
pub(crate) mod follow;
mod roster;
pub(crate) mod slot;
pub(crate) mod stall_detectors;
mod stop;
mod stop_request;
mod transitions;
mod vip_moves;
mod vips;
pub(crate) mod watchdog;

use std::sync::Arc;
use std::time::Duration;

use client::net::{Peers, SharedNetwork};
use clock::{Instant, SharedClock};
use diagnosis::input::Work;
use failpoints::{Bug, Failpoints};
use proto::status::CoordinationService;
use proto::{Epoch, NodeId};
use tokio::sync::watch;
use tokio::task::{AbortHandle, Id, JoinSet};
use tokio_util::sync::CancellationToken;

use self::follow::MembershipFeed;
use self::slot::Slot;
use self::stall_detectors::StallDetectors;
pub use self::stop_request::{StopCause, StopReport, StopRequester};
use self::transitions::QuorumFailure;
use self::vip_moves::VipMoves;
use self::vips::VipSession;
use self::watchdog::{Limits, WatchdogHandle, Wedge};
use crate::application::Application;
use crate::config::{Config, OnStop};
use crate::dispatchers::Dispatchers;
use crate::node_state::{Ending, StateSender, Wedged};
use crate::standby::StandbyHandle;

type RunningRunner = runner::Runner<runner::Running>;
type RunningQuorum = quorum::Quorum<quorum::Running>;
type Dispatching = dispatcher::Dispatcher<dispatcher::Dispatching>;
type RunningArchive = archive::Archive<archive::Running>;
type RunningFailsafe = failsafe::Failsafe<failsafe::Running>;
type Keeper = keeper::server::Server;
type ServingVips = vip::Vip<vip::Serving>;

/// The maximum interval between iterations of the supervisor's loop. Each iteration checks deadlines and notifies the watchdog.
const TICK: Duration = Duration::from_millis(100);

/// Pause between two attempts to join the cluster.
const RECONNECT_PAUSE: Duration = Duration::from_millis(500);
/// The delay before retrying a join that cannot succeed until an operator has solved a problem.
const BARRED_PAUSE: Duration = Duration::from_secs(2);

/// The share of the stop deadline, in percent, for the application's handlers and leader services. The other
/// shares divide the time that they leave.
const APPLICATION_SHARE: u32 = 50;

/// The share of the stop deadline, in percent, for requests before any component stops: to the leader, to let tasks keep running,
/// and to the next leader, to preload the task log.
const EXTENDED_BY: u32 = 15;

/// The share of the stop deadline, in percent, by which the dispatcher must have stopped. The following constants do the same for
/// the other components.
const DISPATCHER_BY: u32 = 30;
const RUNNER_BY: u32 = 72;
const VIPS_BY: u32 = 84;
const QUORUM_BY: u32 = 93;
const KEEPER_BY: u32 = 97;

/// Part of the stop deadline, in percent, that the archive's last upload may take. The rest is uploaded after the next start.
const ARCHIVE_SHARE: u32 = 30;

/// Part of the time until a component is aborted, in percent, that its own stop may take. The rest is a reserve, so that the stop
/// can return first.
const GRACEFUL_SHARE: u32 = 85;

/// Result of a finished background task of the supervisor, such as the start or stop of a component.
enum Returned {
    KeeperStarted(Result<Box<Keeper>, keeper::server::StartError>),
    KeeperStopped { clean: bool },
    VipsCleaned(Result<Box<ServingVips>, vip::CleanFailure>),
    VipsStopped { clean: bool },
    RunnerBooted(Result<Box<RunningRunner>, runner::BootFailure>),
    RunnerStopped { clean: bool },
    QuorumBooted(Result<Box<RunningQuorum>, QuorumFailure>),
    QuorumStopped { clean: bool },
    DispatcherBooted(Epoch, Result<Box<Dispatching>, dispatcher::RecoverFailure>),
    DispatcherStopped,
    FailsafeStopped,
    ApplicationStopped { clean: bool },
    CoordinationQueried(Option<CoordinationService>),
    BackgroundDone,
}

/// The component to which a background task of the supervisor belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case", const_into_str)]
enum Part {
    #[strum(to_string = "embedded keeper")]
    Keeper,
    Runner,
    #[strum(to_string = "VIP driver")]
    Vips,
    Quorum,
    Dispatcher,
    #[strum(to_string = "failsafe mode")]
    Failsafe,
    /// No component. The task is a small request whose result is not needed.
    #[strum(to_string = "background call")]
    Background,
}

/// A requested stop that has not begun yet, because it waits for the application to stop, or for the next
/// leader to read the task log.
#[derive(Debug)]
struct DeferredStop {
    since: Instant,
    leave: bool,
    /// Canceled when that has succeeded or failed.
    done: CancellationToken,
}

/// A stop in progress.
#[derive(Debug)]
struct Stopping {
    since: Instant,
    cause: StopCause,
    abandoned: Vec<&'static str>,
    /// True if tasks keep running without this daemon, until the next daemon on this node takes them over.
    leave: bool,
}

/// Values of the node's configuration that the supervisor uses.
#[derive(Debug)]
pub(crate) struct Settings {
    /// Upper bound on the duration of a stop.
    pub(crate) stop_within: Duration,
    /// Treatment of running tasks when the node stops because of a failure.
    pub(crate) on_stop: OnStop,
    /// Upper bound on the time that a stop waits for running tasks, with [`OnStop::Drain`].
    pub(crate) drain_within: Duration,
    /// Extra time for which tasks may run without a daemon, with [`OnStop::Leave`].
    pub(crate) restart_extension: Duration,
    /// Whether the next leader preloads the task log before this node hands over its leadership.
    pub(crate) warm_standby: bool,
    /// Priority in the leader election, which this node sets when it first joins the cluster.
    pub(crate) priority: Option<i32>,
}

impl Settings {
    pub(crate) fn of(config: &Config) -> Self {
        Self {
            stop_within: config.stop.deadline,
            on_stop: config.tasks.on_stop,
            drain_within: config.tasks.drain_deadline,
            restart_extension: config.tasks.restart_extension,
            warm_standby: config.election.head_start,
            priority: config.node.priority,
        }
    }
}

#[derive(Debug)]
pub(crate) struct Options {
    pub(crate) settings: Settings,
    pub(crate) clock: SharedClock,
    pub(crate) failpoints: Failpoints,
    pub(crate) stalls: StallDetectors,
    pub(crate) network: SharedNetwork,
    pub(crate) peers: Peers,
    /// The connections of failsafe mode.
    pub(crate) roster_peers: Peers,
    pub(crate) failsafe: failsafe::Handle,
    /// Options for each attempt to join the cluster.
    pub(crate) quorum: quorum::Options,
    /// Builds a dispatcher each time that this node becomes the leader.
    pub(crate) dispatchers: Dispatchers,
    pub(crate) standby: StandbyHandle,
    pub(crate) membership: MembershipFeed,
    /// Becomes true when this machine certainly has no virtual IP left.
    pub(crate) vips_gone: watch::Sender<bool>,
    /// This node's settings for virtual IPs. They change when the configuration file is reloaded.
    pub(crate) facts: watch::Receiver<vip::Facts>,
}

/// Components that are built and that the supervisor has yet to start.
#[derive(Debug)]
pub(crate) struct Components {
    /// The application's handlers and leader services, which are already running.
    pub(crate) application: Option<Application>,
    pub(crate) failsafe: failsafe::Failsafe<failsafe::Ready>,
    /// The embedded coordination service. `None` if the node uses ZooKeeper.
    pub(crate) keeper: Option<KeeperStart>,
    pub(crate) runner: runner::Runner<runner::Booting>,
    /// The component for virtual IPs. `None` if `vip.backend` is `off`.
    pub(crate) vips: Option<vip::Vip<vip::Cleaning>>,
    /// The archive, which is already running. `None` if the node has no archive.
    pub(crate) archive: Option<RunningArchive>,
}

/// Arguments for starting the embedded coordination service.
#[derive(Debug)]
pub(crate) struct KeeperStart {
    pub(crate) options: keeper::server::Options,
    pub(crate) seed: [u8; 32],
    /// The runtime of the sessions that use the keeper.
    pub(crate) clients: Arc<coord::ClientRuntime>,
}

/// Starts, watches and stops the components of a node.
pub(crate) struct Supervisor {
    options: Options,
    clock: SharedClock,
    stop_within: Duration,
    watchdog: WatchdogHandle,
    published: StateSender,
    transitions: JoinSet<Returned>,
    under_way: Vec<(Id, Part)>,
    keeper: Slot<Box<Keeper>>,
    runner: Slot<Box<RunningRunner>>,
    vips: Slot<Box<ServingVips>>,
    quorum: Slot<Box<RunningQuorum>>,
    dispatcher: Slot<Box<Dispatching>>,
    /// Failsafe mode, until it is started.
    unstarted_failsafe: Option<failsafe::Failsafe<failsafe::Ready>>,
    failsafe: Slot<RunningFailsafe>,
    /// Time at which the pending nodes on the roster are read again.
    pending_due: Instant,
    /// The archive, until its stop begins.
    archive: Option<RunningArchive>,
    /// Term of leadership that the present dispatcher serves.
    term: Option<Epoch>,
    /// Last term of leadership from which this node has resigned.
    gave_up: Option<Epoch>,
    /// The time at which the dispatcher's stop was requested, until it has stopped.
    ending: Option<Instant>,
    /// The last term for which this node has confirmed that all its work has stopped.
    reported_ended: Option<Epoch>,
    view: Option<watch::Receiver<Arc<quorum::View>>>,
    /// Session, membership and term of leadership that were last passed to the component for virtual IPs.
    vips_fed: VipSession,
    vip_moves: VipMoves,
    /// Last query for the coordination service's version: the start of the connection that caused it, and a handle to cancel it.
    coordination_query: Option<(Instant, AbortHandle)>,
    /// The node that was requested to preload the task log, because it is about to take over the leadership.
    successor: Option<NodeId>,
    /// Time at which the node stops even if tasks still run. Set while a stop waits for running tasks.
    draining: Option<Instant>,
    /// The application's handlers and leader services, until their stop begins.
    application: Option<Application>,
    /// Set while a requested stop waits for them.
    awaiting_application: Option<DeferredStop>,
    /// True if their stop has left code running.
    is_application_abandoned: bool,
    handing: Option<DeferredStop>,
    stopping: Option<Stopping>,
}

impl std::fmt::Debug for Supervisor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Supervisor")
            .field("term", &self.term)
            .field("stopping", &self.stopping)
            .finish_non_exhaustive()
    }
}

impl Supervisor {
    pub(crate) fn new(options: Options, watchdog: WatchdogHandle, published: StateSender) -> Self {
        Self {
            clock: Arc::clone(&options.clock),
            stop_within: options.settings.stop_within,
            options,
            watchdog,
            published,
            transitions: JoinSet::new(),
            under_way: Vec::new(),
            keeper: Slot::Idle,
            runner: Slot::Idle,
            vips: Slot::Idle,
            quorum: Slot::Idle,
            dispatcher: Slot::Idle,
            unstarted_failsafe: None,
            failsafe: Slot::Idle,
            pending_due: Instant::default(),
            archive: None,
            term: None,
            gave_up: None,
            ending: None,
            reported_ended: None,
            view: None,
            vips_fed: VipSession::default(),
            vip_moves: VipMoves::default(),
            coordination_query: None,
            successor: None,
            draining: None,
            application: None,
            awaiting_application: None,
            is_application_abandoned: false,
            handing: None,
            stopping: None,
        }
    }

    /// Runs the node until a stop is requested or a component fails permanently. Then stops all components.
    ///
    /// # Cancel safety
    /// Not cancel safe: dropping the future aborts the components without stopping them.
    pub(crate) async fn run(mut self, components: Components, request: StopRequester) -> StopReport {
        let StopRequester { stop, on_stop } = request;
        self.options.stalls.supervisor.phase("Running", self.clock.now());
        self.unstarted_failsafe = Some(components.failsafe);
        self.archive = components.archive;
        self.application = components.application;
        self.start_keeper(components.keeper);
        self.clean_vips(components.vips);
        self.boot_runner(components.runner);
        let mut tick = tokio::time::interval(TICK);
        loop {
            let (work, stage) = self.stage();
            self.watchdog.turned(&stage);
            let (ending, now) = (self.ending_now(), self.clock.now());
            let wedged = self.wedged(now);
            let starved_since = self.watchdog.starved_since();
            self.published.send_if_modified(|published| {
                let is_changed = std::mem::replace(&mut published.wedged, wedged) != wedged;
                // Only the status reads this, so no task has to wake up.
                published.starved_since = starved_since;
                published.turn(stage, &work, ending, now) || is_changed
            });
            tokio::select! {
                () = stop.cancelled(), if self.no_stop_begun() => {
                    let policy = *on_stop.borrow();
                    self.stop_requested(policy);
                }
                Some(done) = self.transitions.join_next_with_id() => self.returned(done),
                () = view_changed(&mut self.view) => {}
                Ok(()) = self.options.facts.changed() => self.hand_over_facts(),
                failure = keeper_failed(&self.keeper), if self.stopping.is_none() => {
                    self.fail(Part::Keeper, &failure);
                }
                _ = tick.tick() => tick.reset_after(clock::until_tick(self.clock.now(), TICK)),
            }
            self.watchdog.woke();
            self.publish_vips_gone();
            self.report_vip_moves();
            self.follow_view();
            self.publish_leader_hint();
            self.publish_pending();
            self.check_components();
            let policy = *on_stop.borrow();
            self.stop_leaving_tasks(policy);
            self.advance_drain(policy);
            self.advance_application_stop();
            self.advance_handover();
            self.advance_stop();
            while self.options.failpoints.injects(Bug::InlineStop)
                && self.ends_a_component()
                && let Some(done) = self.transitions.join_next_with_id().await
            {
                self.returned(done);
            }
            if let Some(report) = self.finished() {
                self.options.peers.close().await;
                self.options.roster_peers.close().await;
                return report;
            }
        }
    }

    /// Returns what the node is doing, such as joining the cluster: as values for `taskd cluster status`, and as text for the
    /// watchdog's message.
    fn stage(&self) -> (Vec<Work>, String) {
        let all = [
            (matches!(self.keeper, Slot::Booting { .. }), Work::StartKeeper),
            (matches!(self.runner, Slot::Booting { .. }), Work::BootRunner),
            (matches!(self.vips, Slot::Booting { .. }), Work::CleanVips),
            (matches!(self.quorum, Slot::Booting { .. }), Work::Join),
            (matches!(self.dispatcher, Slot::Booting { .. }), Work::Recover),
            (matches!(self.dispatcher, Slot::Stopping { .. }), Work::EndDispatcher),
            (matches!(self.runner, Slot::Stopping { .. }), Work::DrainRunner),
            (matches!(self.vips, Slot::Stopping { .. }), Work::ReleaseVips),
            (matches!(self.quorum, Slot::Stopping { .. }), Work::LeaveQuorum),
            (matches!(self.keeper, Slot::Stopping { .. }), Work::StopKeeper),
        ];
        let work: Vec<_> = all.into_iter().filter(|(now, _)| *now).map(|(_, work)| work).collect();
        let parts = work.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        let stage = match (self.stopping.is_some(), work.is_empty()) {
            (true, true) => "stopping".to_owned(),
            (true, false) => format!("stopping: {parts}"),
            (false, true) => "running".to_owned(),
            (false, false) => parts,
        };
        (work, stage)
    }

    /// True if no stop was requested and no failure has started a stop.
    fn no_stop_begun(&self) -> bool {
        self.stopping.is_none()
            && self.draining.is_none()
            && self.awaiting_application.is_none()
            && self.handing.is_none()
    }

    /// True if the dispatcher or the runner is being stopped.
    fn ends_a_component(&self) -> bool {
        matches!(self.dispatcher, Slot::Stopping { .. }) || matches!(self.runner, Slot::Stopping { .. })
    }

    /// Returns the component that blocks its thread, according to the watchdog. `None` if no component does.
    fn wedged(&self, now: Instant) -> Option<Wedged> {
        let Some(Wedge::Component { component, phase, blocked_for, .. }) = self.watchdog.hang() else {
            return None;
        };
        let since = now - blocked_for;
        let known = self
            .published
            .borrow()
            .wedged
            .filter(|known| known.component == component && known.phase == phase);
        // Watchdog and loop run at different times, so an ongoing hang keeps the start that was recorded first.
        Some(known.unwrap_or(Wedged { component, phase, since, ends_at: since + Limits::default().end }))
    }

    fn ending_now(&self) -> Option<Ending> {
        self.stopping.as_ref().map(|stopping| Ending {
            since: stopping.since,
            by: stopping.since + self.stop_within,
            failure: match &stopping.cause {
                StopCause::Requested => None,
                StopCause::Failed(why) | StopCause::Refused(why) => Some(why.clone()),
            },
        })
    }
}

/// Records in the test history that the node opens or closes a resource. Does nothing outside of tests.
pub(crate) fn record(failpoints: &Failpoints, clock: &SharedClock, what: &str, resource: &str) {
    failpoints.record(clock.now(), || format!("{what} {resource} id=1"));
}

/// Returns the reason why a dispatcher cannot continue. `None` if it can.
fn failure_of(dispatcher: &dispatcher::Handle) -> Option<String> {
    let failed = dispatcher.failed();
    let failure = failed.borrow().clone();
    // A dropped sender means that the dispatcher's loop has exited.
    failure.or_else(|| {
        failed.has_changed().is_err().then(|| "the dispatcher loop exited unexpectedly".to_owned())
    })
}

/// Waits until the embedded coordination service fails. Waits forever if it does not run.
async fn keeper_failed(keeper: &Slot<Box<Keeper>>) -> keeper::server::Failure {
    match keeper {
        Slot::Running(keeper) => keeper.failed().await,
        _ => std::future::pending().await,
    }
}

async fn view_changed(view: &mut Option<watch::Receiver<Arc<quorum::View>>>) {
    if let Some(receiver) = view
        && receiver.changed().await.is_ok()
    {
        return;
    }
    std::future::pending().await
}
