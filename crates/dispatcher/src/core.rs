//! Decisions of the dispatcher, without IO. Events and the present time go in; changed records and the effects to carry out after
//! their commit come out.
//!
//! The state here is ahead of the log. The driver therefore releases nothing that is derived from it before all changes until
//! then have committed.
//!
//! The fields of [`Core`] are private to this module. Its `pub(crate)` methods are the whole interface of the driver:
//!
//! | direction | methods |
//! |---|---|
//! | events in | requests such as `submit` and `cancel`; reports such as `heartbeat`, `outcomes` and `started`; `tick_with`, `dispatch` |
//! | results out | `take_changes`, `take_effects`, `take_news`, `take_counted`; `next_batches` and `next_asks` for calls to runners |
//! | queries | `db`, which is read-only; `why`, `gauges`, `runners` and other views |
//!
//! Log messages in submodules name their target, such as `dispatcher::heartbeats`, because `log.level` filters refer to it.

mod abandonment;
mod adoption;
mod archive;
mod authorization;
mod backpressure;
mod bulk;
mod configure;
mod countdowns;
mod dispatch;
mod ends;
mod failure_groups;
mod farewells;
mod feed;
mod fences;
mod gauges;
mod heartbeats;
mod hook_dispatch;
mod hook_environment;
mod hooks;
mod kind_pause;
mod log_space;
mod notices;
mod operations;
mod rate_limits;
mod release;
mod reports;
mod requests;
mod requeue;
mod restore;
mod reused_ids;
mod revocations;
mod runs;
mod schedules;
mod stalled_work;
mod start_conditions;
mod starts;
#[cfg(test)]
mod tests;
mod timers;
mod tolerance_limit;
mod unique;
mod unplaceable;
mod why;
mod workers;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use clock::Instant;
use coord::log::Change;
use failpoints::Failpoints;
use lifecycle::Progress;
use promises::SharedLedger;
use proto::api::ApiError;
use proto::level::Levels;
use proto::status::{AbsentNode, LogStatus};
use proto::task::{Attempt, TaskState};
use proto::{AttemptId, FencingToken, NodeId, TaskId};
use rand::rngs::StdRng;
use task_store::{Database, Retention, Task};
use tokio::sync::watch;

use self::backpressure::Backpressure;
use self::feed::NodesSeen;
use self::notices::Notices;
use self::runs::Runs;
use self::schedules::loaded::Schedules;
use self::stalled_work::NodelessScan;
use crate::archive_grace::ArchiveGrace;
use crate::attempt::{Open, Sent, attempt_id};
use crate::attempts::Attempts;
use crate::changes::News;
use crate::config::OnFailure;
use crate::effect::{Effect, Now};
use crate::fence::Fence;
use crate::fleet::Fleet;
use crate::hook_slots::HookSlots;
use crate::members::MemberInfo;
use crate::metrics::{Counted, Metrics};
use crate::queue::Queue;
use crate::rates::Rates;
use crate::sessions::Sessions;
use crate::throughput::Throughput;
use crate::users;
use crate::waiting::Waiting;

pub(crate) use self::bulk::Bulk;
pub(crate) use self::configure::Step;
pub use self::configure::{Configuration, Examined};
pub use self::gauges::{Gauges, NodeGauge, RunnerSeen};
pub(crate) use self::log_space::LogState;
pub(crate) use self::requests::Located;
pub(crate) use self::requeue::Unmet;
pub use self::restore::RestoreOptions;
pub use self::schedules::stalls::StallCause;
pub(crate) use self::workers::{WorkerSync, superseded};

/// Number of heartbeat intervals after its last answered heartbeat for which a runner counts as present.
pub(crate) const FRESH_HEARTBEATS: u32 = 3;

/// The options on which decisions depend, and the token that identifies this term of leadership.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) token: FencingToken,
    pub(crate) fence_after: Duration,
    pub(crate) disconnect_tolerance_max: Duration,
    pub(crate) ledger: Option<SharedLedger>,
    pub(crate) retention: Retention,
    pub(crate) archive_backlog_bytes: Option<u64>,
    pub(crate) queue_tasks_max: usize,
    pub(crate) payload_inline_max: usize,
    pub(crate) priority_ageing: Duration,
    pub(crate) on_failure: OnFailure,
    pub(crate) levels: watch::Receiver<Arc<Levels>>,
    pub(crate) absent: watch::Receiver<Arc<Vec<AbsentNode>>>,
    pub(crate) metrics: Metrics,
    pub(crate) failpoints: Failpoints,
}

/// The leader's whole state in one term of leadership. Each field protects its own data; steps that change several fields at once
/// are methods of this type.
#[derive(Debug)]
pub(crate) struct Core {
    settings: Settings,
    db: Database,
    queue: Queue,
    fleet: Fleet,
    sessions: Box<Sessions>,
    attempts: Attempts,
    waiting: Waiting,
    rates: Box<Rates>,
    schedules: Schedules,
    runs: Box<Runs>,
    notices: Box<Notices>,
    /// Failed tasks for which the command to run after a failure has not been created yet.
    hooks_due: BTreeSet<TaskId>,
    hook_slots: Box<HookSlots>,
    throughput: Throughput,
    nodeless: Box<NodelessScan>,
    /// Size of the log at the last measurement, and the retention limits that follow from it. None before the first measurement.
    measured: Option<(LogStatus, Retention)>,
    /// Bytes beyond the log's budget that accounts share.
    reserve_bytes: u64,
    /// Size of the results that unfinished work needs and that have not been written yet.
    unwritten_result_bytes: u64,
    backpressure: Box<Backpressure>,
    archive_grace: Box<ArchiveGrace>,
    effects: Vec<Effect>,
    /// News for the feed of changes that the tasks' states do not tell.
    news: Vec<News>,
    nodes_seen: NodesSeen,
    /// For each task whose first attempt was started since the last commit, the time that it had waited for a slot.
    start_delays: Vec<Duration>,
    /// True if there may be a free slot for a waiting task, so that the queue has to be looked at.
    dispatch_due: bool,
    /// Time at which to check again for `requeue-now` tasks on nodes that are not members but may still be running.
    requeue_due: Option<Instant>,
    rng: StdRng,
}

impl Core {
    /// Builds the state of a new term of leadership from the database that was read from the log. Each task is a step of
    /// `progress`.
    pub(crate) fn recover(
        settings: Settings,
        db: Database,
        fence: Fence,
        fresh: Duration,
        rng: StdRng,
        now: Now,
        progress: &Progress,
    ) -> Self {
        let epoch = settings.token.epoch;
        let mut core = Self {
            settings,
            db,
            queue: Queue::default(),
            fleet: Fleet::new(epoch, fresh, now.at + fresh / FRESH_HEARTBEATS),
            sessions: Box::default(),
            attempts: Attempts::new(fence),
            waiting: Waiting::default(),
            rates: Box::default(),
            schedules: Schedules::new(now),
            runs: Box::default(),
            notices: Box::default(),
            hooks_due: BTreeSet::new(),
            hook_slots: Box::default(),
            throughput: Throughput::default(),
            nodeless: Box::new(NodelessScan::new(now)),
            measured: None,
            reserve_bytes: 0,
            unwritten_result_bytes: 0,
            backpressure: Box::default(),
            archive_grace: Box::default(),
            effects: Vec::new(),
            news: Vec::new(),
            nodes_seen: NodesSeen::new(now.at + fresh),
            start_delays: Vec::new(),
            dispatch_due: true,
            requeue_due: None,
            rng,
        };
        core.db.set_wall(now.wall_ms);
        core.db.granted(core.settings.fence_after);
        core.recover_fences();
        core.db.begin(core.settings.token.epoch);
        core.db.begin_holds(now.wall_ms);
        core.enable_archive();
        core.db.set_hook_for_all(core.settings.on_failure.command.is_some());
        core.recover_jobs();
        core.recover_notices();
        let mut waiting = Vec::new();
        let mut running = Vec::new();
        let (mut bare, mut rated, mut runs) = (Vec::new(), Vec::new(), Vec::new());
        let (mut scheduled, mut blocked) = (Vec::new(), Vec::new());
        let (mut made, mut consumers) = (Vec::new(), Vec::new());
        for task in core.db.iter() {
            progress.step();
            if task.hook_due() {
                core.hooks_due.insert(task.id());
            }
            made.extend(core.db.undecided_tick(task));
            rated.extend(task.rate().map(|_| task.id()));
            if task.is_for_worker() && !task.state.is_final() && !task.spec.rules().after.is_empty() {
                consumers.push(task.id());
            }
            let unended = task.attempts.iter().filter(|attempt| attempt.end.is_none());
            let before = running.len();
            running.extend(unended.map(|attempt| (attempt_id(task.id(), attempt.number), attempt.clone())));
            match task.state {
                TaskState::Queued => waiting.push((task.id(), 0)),
                TaskState::Scheduled => scheduled.push(task.id()),
                TaskState::Blocked => blocked.push(task.id()),
                TaskState::Retrying => {
                    let left = task.not_before_ms.unwrap_or(0).saturating_sub(now.wall_ms);
                    // The wall clock may have jumped: no pause is longer than the longest that was asked for.
                    let ended_ms = task.attempts.last().and_then(|attempt| attempt.ended_ms);
                    let chosen =
                        task.not_before_ms.zip(ended_ms).map_or(0, |(at, from)| at.saturating_sub(from));
                    // A worker can request a delay beyond the backoff.
                    let longest =
                        if task.is_for_worker() { chosen } else { task.spec.retries.backoff_ms_max };
                    waiting.push((task.id(), left.min(longest)));
                }
                TaskState::Running | TaskState::Cancelling if task.run.is_some() => runs.push(task.id()),
                TaskState::Running | TaskState::Cancelling if running.len() == before => bare.push(task.id()),
                _ => {}
            }
        }
        for id in consumers {
            progress.step();
            core.db.retain_inputs(id);
        }
        for id in core.db.iter().map(Task::id).collect::<Vec<_>>() {
            progress.step();
            core.db.charge(id);
        }
        core.recover_operations(now);
        core.recover_rates(now, &rated);
        for id in waiting.iter().map(|(id, _)| id).chain(&scheduled).chain(&blocked) {
            if core.db.get(*id).is_some_and(|task| users::is_hidden(&task.spec)) {
                core.db.change(*id, |task| users::take_out(&mut task.spec));
            }
        }
        for (id, left_ms) in waiting {
            progress.step();
            core.delay_start(id, now, Duration::from_millis(left_ms));
        }
        for id in scheduled {
            core.await_start(now, id);
        }
        for id in blocked {
            core.recover_blocked(id);
        }
        for (id, attempt) in running {
            if !core.db.get(id.task).is_some_and(Task::is_for_worker) {
                core.fleet.ensure(&attempt.node);
            }
            core.opened(now, id, &attempt, Sent::Unsure);
        }
        for id in bare {
            tracing::error!(task = %id, "task is recorded as running but has no attempt; treating it as not running");
            let requeue = core.db.change(id, |task| {
                let requeue = task.state == TaskState::Running;
                if requeue {
                    task.state = TaskState::Queued;
                } else {
                    task.finish(TaskState::Cancelled, now.wall_ms);
                }
                requeue
            });
            if requeue == Some(true) {
                core.enqueue(now, id);
            }
        }
        for id in runs {
            progress.step();
            core.activate_run(now, id);
        }
        core.watch_unfinished();
        for key in core.db.schedule_keys() {
            core.load_schedule(now, key);
        }
        for (key, tick_ms) in made {
            core.tick_was_made(key, tick_ms);
        }
        core
    }

    /// Checks that all members support the feature `what`, a plural such as "hooks", which came with `level`. Otherwise an
    /// earlier release could become leader and refuse or drop the feature's records.
    ///
    /// # Errors
    /// The cluster is below `level`; see [`Levels::require`].
    fn require(&self, level: u32, what: &str) -> Result<(), ApiError> {
        self.settings.levels.borrow().require(level, what)
    }

    /// Updates the state with the present members of the cluster.
    pub(crate) fn members(&mut self, now: Now, members: &[MemberInfo]) {
        self.fleet.set_members(now.at, members);
        self.dispatch_due = true;
    }

    /// Creates an attempt of a waiting task on a node that has room for it.
    fn assign(&mut self, now: Now, id: TaskId, node: NodeId) {
        let Some(runner) = self.fleet.get(&node) else { return };
        let Some(incarnation) = runner.incarnation else { return };
        let grant = runner.grant;
        let token = self.settings.token;
        let attempt = self.db.change(id, |task| {
            let attempt = Attempt {
                number: task.attempt_count + 1,
                node,
                incarnation,
                token,
                grant,
                assigned_ms: now.wall_ms,
                started_ms: None,
                ended_ms: None,
                end: None,
                leftovers: None,
                usage: None,
            };
            task.state = TaskState::Running;
            if !task.has_not_run() {
                // Until the first start the time is kept: it counts for the queue timeout if this start fails.
                task.not_before_ms = None;
            }
            task.push_attempt(attempt.clone());
            (attempt, task.step_of().is_some())
        });
        let Some((attempt, is_step)) = attempt else { return };
        if is_step || self.db.is_input(id) {
            // The next assignment has to see the space that is expected for this result.
            self.db.charge(id);
        }
        self.clear_queue_deadline(id);
        self.count_rate(now, id);
        let attempt_id = attempt_id(id, attempt.number);
        self.opened(now, attempt_id, &attempt, Sent::Unsent);
        if self.attempts.get(attempt_id).is_some_and(|open| open.is_on_worker) {
            // The response waits for the commit.
            self.sessions.wake(&attempt.node);
        } else {
            self.effects.push(Effect::Start(attempt_id));
        }
    }

    /// Starts to keep track of an attempt that may run.
    fn opened(&mut self, now: Now, id: AttemptId, attempt: &Attempt, sent: Sent) {
        let (node, incarnation) = (attempt.node.clone(), attempt.incarnation);
        let task = self.db.get(id.task);
        let slots = task.map_or(1, Task::slots);
        let is_on_worker = task.is_some_and(Task::is_for_worker);
        let tolerance = task.map_or(Duration::ZERO, Task::tolerance);
        // An earlier leader may have recorded such processes.
        let left = task.filter(|task| task.attempt_count == id.number).and_then(|task| task.left.clone());
        self.fleet.take_slots(&node, incarnation, slots, now.at);
        self.count(id, &node);
        let keys = self.hold_keys(id);
        let open = Open {
            node,
            incarnation,
            is_on_worker,
            tolerance,
            retry_after_ms: None,
            sent,
            slots,
            evicted: false,
            missing: 0,
            overdue_at: None,
            overdue: false,
            left,
            ending: false,
            keys,
        };
        self.attempts.insert(id, open);
        self.hook_opened(now, id);
        self.watch_duration(id.task);
        // A new leader starts the time anew, which makes this backstop later, never earlier.
        self.set_run_deadline(now.at, id);
    }

    /// Returns the task database for queries. It includes changes that have not committed.
    pub(crate) const fn db(&self) -> &Database {
        &self.db
    }

    /// Sets the wall-clock time with which later changes are recorded, in milliseconds since 1970.
    pub(crate) fn set_wall(&mut self, wall_ms: u64) {
        self.db.set_wall(wall_ms);
    }

    /// Returns the changes that have to be appended to the log, in this order, and treats them as written.
    pub(crate) fn take_changes(&mut self) -> Vec<Change> {
        self.unwritten_result_bytes = 0;
        self.recheck_few_holds();
        self.db.take_changes()
    }

    /// Returns the actions that have to follow once the newest changes have committed.
    pub(crate) fn take_effects(&mut self) -> Vec<Effect> {
        self.collect_failures();
        self.notice_outcomes();
        std::mem::take(&mut self.effects)
    }

    /// Returns what the metrics have to count once the newest changes have committed. None if nothing happened.
    pub(crate) fn take_counted(&mut self) -> Option<Counted> {
        let (tally, start_delays) = (self.db.take_tally(), std::mem::take(&mut self.start_delays));
        self.throughput.add(self.db.wall_ms(), &tally);
        (!tally.is_empty() || !start_delays.is_empty()).then_some(Counted { tally, start_delays })
    }
}
