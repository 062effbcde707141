//! The runner's owner loop: handles one [`Event`] at a time, and is the only writer of the runner's state.
//!
//! The loop awaits only the next event. Slow work, such as a call to the leader, disk access or an attempt, runs as a task in one
//! of its two sets, and reports its result as an event.

mod adoption;
mod calls;
mod capacity;
mod deadlines;
mod durability;
mod ends;
mod failsafe;
mod health;
mod heartbeats;
mod outcomes;
mod slots;
mod stop;
mod surrender;
mod workspaces;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use clock::Instant;
use proto::leader::HeartbeatReply;
use proto::runner::Boot;
use proto::{AttemptId, FencingToken, Incarnation};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::{AbortHandle, Id, JoinError, JoinSet};
use tokio::time;

use self::durability::Unsynced;
use self::failsafe::Failsafe;
use self::heartbeats::Heartbeats;
use self::outcomes::{Cleanup, OutcomeReports};
use self::workspaces::Sweeps;
use crate::attempt::{EndRequest, Ended};
use crate::boot::BootState;
use crate::deadline::Deadline;
use crate::fault::Fault;
use crate::fence::Fence;
use crate::handle::{Closing, Handle, QUEUE_MAX, Request, Status};
use crate::in_process::{self, Begun};
use crate::isolation::{self, Isolation};
use crate::launcher::Launcher;
use crate::ledger::Ledger;
use crate::link::LinkError;
use crate::node_health::NodeHealth;
use crate::options::Options;
use crate::outbox::Outbox;
use crate::phase::{PhaseId, Report};
use crate::pids::Positions;
use crate::process::Shims;
use crate::rejections::Rejections;
use crate::secrets::{Listed, Secrets};
use crate::service::Reports;
use crate::users::Users;
use crate::workspaces::{Swept, WorkspaceDir};

/// Upper bound on the shims that are started at the same time, because each start blocks a thread.
const STARTING_MAX: usize = 8;
/// Time that a shim gets, beyond the grace period, to terminate its processes before the daemon kills them.
const SHIM_SLACK: Duration = Duration::from_secs(1);

/// The owner loop's policy for new and running attempts, set by the runner's phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    Running,
    Draining,
    /// The runner is stopping. With `leave`, the processes of attempts continue without the daemon.
    Stopping {
        deadline: time::Instant,
        leave: bool,
    },
}

/// An input of the owner loop.
#[derive(Debug)]
enum Event {
    Request(Request),
    Ended(Result<(Id, Ended), JoinError>),
    Job(Result<Job, JoinError>),
    Observed(FencingToken),
    Closing(Closing),
    Mode(Mode),
    /// A timer has expired.
    Due,
}

/// Result of a job, which runs in the background so that the owner loop never waits.
#[derive(Debug)]
enum Job {
    Begun(Begun),
    Heartbeat {
        sent: Instant,
        /// True if the heartbeat requested a longer deadline for attempts, because the daemon is about to stop.
        leaving: bool,
        /// True if the heartbeat carried this daemon's shutdown report.
        parting: bool,
        result: Result<HeartbeatReply, LinkError>,
    },
    Promises {
        /// The attempts that were running when the request was sent.
        attempts: Vec<AttemptId>,
        /// The expiry of the promises, or the reason for a denial.
        result: Result<Instant, String>,
    },
    OutcomesReported {
        attempts: Vec<AttemptId>,
        result: Result<Vec<AttemptId>, LinkError>,
    },
    LeaderChanged,
    /// Rejected attempts that were recorded on disk; empty if the disk write failed.
    Rejected {
        attempts: Vec<AttemptId>,
    },
    OutputRead {
        attempt: AttemptId,
        complete: bool,
    },
    CleanedUp,
    OutcomesSynced,
    /// True if a quick inspection suggests that the node cannot run tasks.
    Inspected(bool),
    /// Result of a check that performed the steps of a real start.
    Checked(Result<(), Fault>),
    /// Configured users that do not exist on this machine.
    UsersLookedUp(BTreeSet<String>),
    /// The files in the secrets directory.
    SecretsLookedUp(Listed),
    WorkspacesSwept(Swept),
}

/// A running attempt.
#[derive(Debug)]
struct LiveAttempt {
    /// Kind of the attempt's task.
    kind: String,
    end: watch::Sender<Option<EndRequest>>,
    deadline: Deadline,
    /// The reason for the latest denial of promises since the deadline was last extended.
    denial: Option<Arc<str>>,
    /// Time between SIGTERM and SIGKILL, unless the fence expires first.
    stop_grace: Duration,
    /// True if the work runs inside the daemon, and therefore cannot outlive it.
    in_process: bool,
    /// True for a hook, and for an adopted attempt, whose task is not known.
    may_be_hook: bool,
    /// The attempt's progress reports and checkpoints.
    reports: Reports,
    /// The token of the leader that has received this attempt's reports, and the number of reports that it has received.
    sent_reports: Option<(FencingToken, u64)>,
    workspace: Option<WorkspaceDir>,
}

#[derive(Debug)]
pub(crate) struct Driver {
    options: Options,
    shims: Arc<Shims>,
    /// Runs the work of the application's services, if there are any.
    executor: Option<executor::Executor>,
    ended_incarnations: Vec<Incarnation>,
    machine_boot: Option<Boot>,
    fence: Fence,
    failsafe: Failsafe,
    /// No attempt lapses or overruns before this time, so most iterations of the loop need not scan the attempts.
    deadlines_due_at: Option<Instant>,
    /// The value of [`Handle::may_run_until`].
    may_run_until: watch::Sender<Option<Instant>>,
    /// Deadlines, without tolerances, that running attempts hold from earlier grants, and that may be later than the current one.
    earlier_deadlines: HashMap<AttemptId, Instant>,
    ledger: Ledger,
    /// The output that is queued for the archive, if an archive is configured.
    outbox: Option<Arc<Outbox>>,
    rejections: Rejections,
    live: HashMap<AttemptId, LiveAttempt>,
    ids: HashMap<Id, AttemptId>,
    attempts: JoinSet<Ended>,
    jobs: JoinSet<Job>,
    mode: Mode,
    closing: Closing,
    /// Time at which the stop began.
    stopping_since: Option<time::Instant>,
    /// True once a leader has agreed to let attempts run longer while the daemon is stopped.
    extended: bool,
    /// True once a leader has recorded this daemon's shutdown report.
    parted: bool,
    heartbeats: Heartbeats,
    outcome_reports: OutcomeReports,
    cleanup: Cleanup,
    unsynced: Unsynced,
    /// Number of running jobs that read stored output.
    reading: usize,
    /// Number of running disk writes that record rejected attempts.
    rejection_writes: usize,
    requests: mpsc::Receiver<Request>,
    observed: watch::Receiver<Option<FencingToken>>,
    mode_seen: watch::Receiver<Mode>,
    closing_seen: watch::Receiver<Closing>,
    status: watch::Sender<Status>,
    node_health: NodeHealth,
    /// Time of the next quick inspection of the disk and the shim binary; none while an inspection is running.
    inspect_at: Option<Instant>,
    /// True once a task has needed a process, or if commands have a default user. Until then, checks skip the shim binary,
    /// because it may not be configured.
    processes: bool,
    users: Users,
    secrets: Secrets,
    sweeps: Sweeps,
    /// Generator of the names that other tasks must not guess.
    names: StdRng,
}

impl Driver {
    pub(crate) fn new(
        options: Options,
        booted: BootState,
        mode_seen: watch::Receiver<Mode>,
    ) -> (Self, Handle) {
        let (request_sender, requests) = mpsc::channel(QUEUE_MAX);
        let (observed_sender, observed) = watch::channel(None);
        let status = Status {
            phase: PhaseId::Running,
            slots: options.slots,
            running: 0,
            free: options.slots,
            unacknowledged: booted.ledger.unacknowledged(),
            output_bytes: booted.ledger.stored_bytes(),
            grant: None,
            floor: None,
            ended_incarnations: booted.ended.clone(),
            extended: false,
            parted: false,
            fault: None,
        };
        let (closing, closing_seen) = watch::channel(Closing::No);
        let (status, status_seen) = watch::channel(status);
        let Isolation { pid_namespace, groups, fallback } =
            isolation::choose(options.pid_namespace, isolation::namespaces(), booted.groups);
        if let Some(fallback) = fallback {
            tracing::info!("{fallback}");
        }
        let mut names = StdRng::from_seed(options.seed.unwrap_or_else(|| rand::rng().random()));
        let shims = Arc::new(Shims {
            launcher: Launcher::new(
                options.shim.clone(),
                options.withheld_variables.clone(),
                options.fork_shims,
                booted.store.root().to_owned(),
            ),
            node: options.node.clone(),
            store: booted.store,
            workspaces: Arc::new(booted.workspaces),
            output_bytes_max: options.output_bytes_max,
            fence_grace: options.fence_grace(),
            pid_namespace,
            pids: Positions::new(StdRng::from_rng(&mut names)),
            user: options.user.clone(),
            supplementary_groups: options.supplementary_groups,
            groups,
            limits: booted.limits,
            starting: Arc::new(Semaphore::new(STARTING_MAX)),
            launched: Default::default(),
            failpoints: options.drill.clone(),
        });
        let now = options.clock.now();
        let users = Users::new(options.services.users(), now);
        let runs_commands = options.services.get("exec").is_ok();
        let secrets = Secrets::new(options.secrets.clone().filter(|_| runs_commands), now);
        // Detect a nonexistent user before the first task arrives.
        let processes = runs_commands && options.user.is_some();
        let mut driver = Self {
            fence: Fence::new(options.incarnation, options.fence_grace(), options.drill.clone()),
            failsafe: Failsafe::new(&options, now),
            options,
            shims,
            executor: booted.executor,
            ended_incarnations: booted.ended,
            machine_boot: booted.machine_boot,
            deadlines_due_at: None,
            may_run_until: watch::channel(None).0,
            earlier_deadlines: HashMap::new(),
            ledger: booted.ledger,
            outbox: booted.outbox,
            rejections: booted.rejections,
            live: HashMap::new(),
            ids: HashMap::new(),
            attempts: JoinSet::new(),
            jobs: JoinSet::new(),
            mode: Mode::Running,
            closing: Closing::No,
            stopping_since: None,
            extended: false,
            parted: false,
            heartbeats: Heartbeats::new(),
            outcome_reports: OutcomeReports::new(),
            cleanup: Cleanup::default(),
            unsynced: Unsynced::default(),
            reading: 0,
            rejection_writes: 0,
            requests,
            observed,
            mode_seen,
            closing_seen,
            status,
            node_health: NodeHealth::default(),
            inspect_at: Some(now),
            processes,
            users,
            secrets,
            sweeps: Sweeps::default(),
            names,
        };
        // The previous daemon may have exited before it synced these outcomes.
        driver.ledger.unacknowledged_attempts().for_each(|attempt| driver.unsynced.push(attempt));
        driver.adopt(booted.adopted);
        driver.purge(booted.purged);
        let deadline = driver.may_run_until.subscribe();
        let handle = Handle {
            requests: request_sender,
            observed: observed_sender,
            closing,
            status: status_seen,
            deadline,
            outbox: driver.outbox.clone(),
        };
        (driver, handle)
    }

    /// Runs until the runner is stopped.
    pub(crate) async fn run(mut self) -> Report {
        tracing::info!(node = %self.options.node, incarnation = %self.options.incarnation, "runner started");
        let removals = Arc::clone(self.shims.store.trash()).run(self.options.metrics.clone());
        self.spawn_job("file removal", async move { match removals.await {} });
        loop {
            self.options.drill.hold("runner.run").await;
            self.run_due();
            self.publish();
            if self.is_finished() {
                return self.shut_down().await;
            }
            let event = self.next().await;
            self.handle(event);
        }
    }

    fn spawn_job(
        &mut self,
        what: &'static str,
        job: impl Future<Output = Job> + Send + 'static,
    ) -> AbortHandle {
        self.jobs.spawn(self.options.pulse.watch(what, lifecycle::boxed(job)))
    }

    /// Waits for the next event.
    ///
    /// # Cancel safety
    /// Cancel safe: an event is either returned or stays in its queue.
    async fn next(&mut self) -> Event {
        let next = self.next_timer();
        tokio::select! {
            Some(request) = self.requests.recv() => Event::Request(request),
            Some(ended) = self.attempts.join_next_with_id() => Event::Ended(ended),
            Some(job) = self.jobs.join_next() => Event::Job(job),
            Ok(()) = self.observed.changed() => {
                (*self.observed.borrow_and_update()).map_or(Event::Due, Event::Observed)
            }
            Ok(()) = self.closing_seen.changed() => Event::Closing(*self.closing_seen.borrow_and_update()),
            Ok(()) = self.mode_seen.changed() => Event::Mode(*self.mode_seen.borrow_and_update()),
            () = time::sleep_until(next) => Event::Due,
        }
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Request(request) => self.request(request),
            Event::Ended(Ok((id, ended))) => {
                self.ids.remove(&id);
                self.ended(ended);
            }
            Event::Ended(Err(error)) => self.crashed(error),
            Event::Job(Ok(job)) => self.job(job),
            Event::Job(Err(error)) => self.job_crashed(&error),
            Event::Observed(token) => {
                let before = self.fence.floor();
                if !self.fence.observe(token) {
                    tracing::error!(%token, "ignoring a fencing token from a different cluster in the coordination service");
                } else if self.fence.floor() != before {
                    self.heartbeat_now();
                }
            }
            Event::Closing(closing) => self.close(closing),
            Event::Mode(mode) => {
                self.mode = mode;
                if let Mode::Stopping { deadline, leave } = mode {
                    self.stopping_since = Some(time::Instant::now());
                    self.end_all(deadline, leave);
                }
                self.heartbeat_now();
            }
            Event::Due => {}
        }
    }

    fn job(&mut self, job: Job) {
        match job {
            Job::Begun(begun) => self.begun(begun),
            Job::Heartbeat { sent, leaving, parting, result } => {
                self.on_shutdown_report_reply(parting, &result);
                self.on_heartbeat_reply(sent, leaving, result);
            }
            Job::Promises { attempts, result } => self.on_promises_reply(&attempts, result),
            Job::OutcomesReported { attempts, result } => self.outcomes_reported(&attempts, result),
            Job::LeaderChanged => self.leader_changed(),
            Job::Rejected { attempts } => {
                self.rejection_writes -= 1;
                self.rejections.written(&attempts);
            }
            Job::OutputRead { attempt, complete } => self.output_read(attempt, complete),
            Job::CleanedUp => self.cleaned_up(),
            Job::OutcomesSynced => self.unsynced.synced(),
            Job::Inspected(is_unhealthy) => self.inspected(is_unhealthy),
            Job::Checked(result) => self.checked(result),
            Job::UsersLookedUp(unknown) => self.users_looked_up(unknown),
            Job::WorkspacesSwept(swept) => self.workspaces_swept(swept),
            Job::SecretsLookedUp(listed) => {
                if self.secrets.looked_up(self.options.clock.now(), listed) {
                    self.heartbeat_now();
                }
            }
        }
    }

    /// Handles a job that was aborted or has panicked, for example in the embedder's [`LeaderLink`](crate::LeaderLink).
    fn job_crashed(&mut self, error: &JoinError) {
        if error.is_cancelled() {
            return;
        }
        tracing::error!(%error, "a runner background job panicked");
        self.heartbeats.job_crashed(error.id());
        self.outcome_reports.job_crashed(error.id(), self.options.heartbeat);
    }

    /// Spawns the task that supervises one attempt until it finishes.
    fn supervise(
        &mut self,
        what: &'static str,
        attempt: AttemptId,
        run: impl Future<Output = Ended> + Send + 'static,
    ) {
        let spawned = self.attempts.spawn(self.options.pulse.watch(what, lifecycle::boxed(run)));
        self.ids.insert(spawned.id(), attempt);
    }

    /// Handles a finished attempt.
    fn ended(&mut self, mut ended: Ended) {
        if let Some(live) = self.live.remove(&ended.outcome.attempt) {
            if let Some(dir) = &live.workspace {
                self.shims.workspaces.release(dir, self.options.clock.wall().0);
            }
            live.explain(&mut ended.outcome.end);
            self.options.metrics.ended(&live.kind, &ended.outcome);
            // With a grant, the next heartbeat does this. Lapsed attempts finish together, so a scan for each would be quadratic.
            if self.fence.deadline().is_none() && live.deadline.is_extendable() {
                self.deadlines_changed();
            }
        }
        tracing::debug!(attempt = %ended.outcome.attempt, end = %ended.outcome.end, "attempt finished");
        self.update_health(&ended);
        // Do not wait for the acknowledgment: a leader may need the disk space to commit the outcome.
        if ended.on_disk.is_some() {
            self.shims.store.trash().discard_scratch(ended.outcome.attempt);
            self.unsynced.push(ended.outcome.attempt);
        }
        self.record_end(ended.outcome, ended.on_disk);
    }

    /// Handles the panic of the task that supervises an attempt: the attempt fails.
    fn crashed(&mut self, error: JoinError) {
        let Some(attempt) = self.ids.remove(&error.id()) else { return };
        // Attempt tasks are canceled only when this loop exits.
        if let Ok(panic) = error.try_into_panic() {
            let end = in_process::panicked(attempt, executor::panic_message(&*panic));
            self.ended(Ended::in_memory(attempt, end, None, &self.options.clock));
        }
    }

    /// Runs all work that is due. Idempotent.
    fn run_due(&mut self) {
        let now = self.options.clock.now();
        self.enforce_fence(now);
        self.check(now);
        self.send_heartbeat(now);
        self.send_outcomes();
        self.sync_outcomes();
        self.sweep_workspaces(now);
    }

    /// Returns the time of the next timer.
    fn next_timer(&self) -> time::Instant {
        let (now, clock_now) = (time::Instant::now(), self.options.clock.now());
        let fence = [self.fence.lapse_at(), self.deadlines_due_at, self.promises_due_at()];
        let looks = [self.users.look_up_at(), self.secrets.look_at()];
        let health = [self.inspect_at, self.node_health.check_at(), self.node_health.overdue_at()]
            .into_iter()
            .chain(looks);
        let timers = fence.into_iter().chain(health).flatten().map(|at| now + at.since(clock_now));
        let next = timers.min().unwrap_or(now + self.options.heartbeat);
        let heartbeat = self.heartbeats.due_at().filter(|_| self.fence.floor().is_some());
        let next = [heartbeat, self.outcomes_due_at(), self.unsynced.due_at()]
            .into_iter()
            .flatten()
            .fold(next, time::Instant::min);
        self.next_timer_of_stop(next).max(now)
    }
}
