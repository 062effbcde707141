//! The state of the engine. Each submodule holds the operations of one topic, or applies the decisions of one
//! of the [parts](crate#parts).

mod abandonment;
pub(crate) mod admission;
mod adoption;
mod archive;
mod cancellation;
mod clock_steps;
pub(crate) mod control;
mod dispatch;
mod fences;
mod gates;
mod heartbeats;
pub(crate) mod hook_dispatch;
pub(crate) mod hook_environment;
mod idempotency;
mod job_definitions;
mod kind_pause;
mod locks;
mod log_space;
pub(crate) mod maintenance;
mod node_shutdown;
pub(crate) mod operations;
mod outcomes;
mod payloads;
mod quotas;
pub(crate) mod reboots;
mod release;
mod reports;
pub(crate) mod requeue;
pub(crate) mod restore;
mod results;
mod reused_ids;
mod revocations;
mod run_now;
mod starts;
pub(crate) mod submission_batch;
mod tables;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod timers;
mod tolerance_limit;
mod unique;
mod unplaceable;
mod values;
mod waits;
mod why_queued;
mod workers;

use std::sync::Arc;
use std::time::Duration;

use attempts::{Attempts, Fence, Sent, attempt_id};
use coord::log::Change;
use lifecycle::Progress;
use placement::{
    Fleet, HookSlots, MemberInfo, Now, Queue, Waiting, extract_requirements, lacks_requirements,
};
use proto::TaskId;
use proto::api::ApiError;
use proto::level::Feature;
use proto::status::AbsentNode;
use proto::task::{TaskState, TaskView};
use rand::rngs::StdRng;
use task_store::{ArchiveGrace, Database, EventCursor, Tally, Task, Transition};

use self::clock_steps::ClockSteps;
use self::reboots::RebootGuard;
use crate::effect::Effect;
use crate::errors::Rejection;
use crate::fences::{FRESH_HEARTBEATS, Fences};
use crate::job_catalog::JobCatalog;
use crate::log_space::LogSpace;
use crate::settings::Settings;
use crate::start_conditions::StartConditions;
use crate::suspects::Suspects;
use crate::values::Values;
use crate::workers::Workers;

/// The tasks, attempts, nodes and workers of one term of leadership.
#[derive(Debug)]
pub struct Engine {
    settings: Settings,
    db: Database,
    queue: Queue,
    fleet: Fleet,
    workers: Box<Workers>,
    suspects: Box<Suspects>,
    attempts: Attempts,
    fences: Box<Fences>,
    waiting: Waiting,
    clock_steps: ClockSteps,
    start_conditions: Box<StartConditions>,
    jobs: JobCatalog,
    /// The position up to which task completions have been delivered to their dependents.
    cursor: EventCursor,
    hook_slots: Box<HookSlots>,
    log_space: Box<LogSpace>,
    /// `None` if the node has no storage for large values.
    values: Option<Box<Values>>,
    reboots: Box<RebootGuard>,
    archive_grace: Box<ArchiveGrace>,
    effects: Vec<Effect>,
    announcements: Vec<String>,
    rejections: Vec<Rejection>,
    /// For each task whose first attempt was started since the last commit, the time that it had waited for a slot.
    start_delays: Vec<Duration>,
    /// True if there may be a free slot for a waiting task, so that the queue has to be examined.
    dispatch_due: bool,
    rng: StdRng,
}

impl Engine {
    /// Builds the state of a new term from the database that was read from the log. Advances `progress` for each task.
    pub fn recover(
        settings: Settings,
        mut db: Database,
        fence: Fence,
        fresh: Duration,
        rng: StdRng,
        now: Now,
        progress: &Progress,
    ) -> Self {
        let epoch = settings.token.epoch;
        db.set_wall(now.wall_ms);
        db.granted(settings.fence_after);
        let fences = Box::new(Fences::recover(fence, &settings, fresh, db.meta()));
        let workers = Box::new(Workers::new(settings.fence_after, fresh));
        let values = settings.values.map(|limits| Box::new(Values::new(&settings, limits)));
        let mut engine = Self {
            settings,
            db,
            queue: Queue::default(),
            fleet: Fleet::new(epoch, fresh, now.at + fresh / FRESH_HEARTBEATS),
            workers,
            suspects: Box::default(),
            attempts: Attempts::default(),
            fences,
            waiting: Waiting::default(),
            clock_steps: ClockSteps::new(now),
            start_conditions: Box::default(),
            jobs: JobCatalog::default(),
            cursor: EventCursor::default(),
            hook_slots: Box::default(),
            log_space: Box::default(),
            values,
            reboots: Box::default(),
            archive_grace: Box::default(),
            effects: Vec::new(),
            announcements: Vec::new(),
            rejections: Vec::new(),
            start_delays: Vec::new(),
            dispatch_due: true,
            rng,
        };
        engine.db.begin(engine.settings.token.epoch);
        engine.db.begin_holds(now.wall_ms);
        _ = engine.large_values(now);
        engine.enable_archive();
        engine.db.set_hook_for_all(engine.settings.on_failure.command.is_some());
        engine.jobs = JobCatalog::recover(&engine.db);

        let mut waiting = Vec::new();
        let mut running = Vec::new();
        let (mut bare, mut rated) = (Vec::new(), Vec::new());
        let (mut scheduled, mut blocked) = (Vec::new(), Vec::new());
        let mut consumers = Vec::new();
        for task in engine.db.iter_for_recovery() {
            progress.step();
            engine.reboots.observe(task);
            rated.extend(task.rate().map(|_| task.id()));
            if task.is_for_worker() && !task.state().is_final() && !task.spec.rules().after.is_empty() {
                consumers.push(task.id());
            }
            let unended = task.attempts.iter().filter(|attempt| attempt.end.is_none());
            let before = running.len();
            running.extend(unended.map(|attempt| (attempt_id(task.id(), attempt.number), attempt.clone())));
            match task.state() {
                TaskState::Queued => waiting.push((task.id(), 0)),
                TaskState::Scheduled => scheduled.push(task.id()),
                TaskState::Blocked => blocked.push(task.id()),
                TaskState::Retrying => {
                    let left = task.not_before_ms.unwrap_or(0).saturating_sub(now.wall_ms);
                    // The wall clock may have jumped, so the delay is capped at the longest that was requested.
                    let ended_ms = task.attempts.last().and_then(|attempt| attempt.ended_ms);
                    let chosen =
                        task.not_before_ms.zip(ended_ms).map_or(0, |(at, from)| at.saturating_sub(from));
                    // A worker can request a delay beyond the backoff.
                    let longest = if task.is_for_worker() {
                        chosen
                    } else {
                        task.spec.retries.pause_ms(u32::MAX).max(task.spec.retries.backoff_ms_max)
                    };
                    waiting.push((task.id(), left.min(longest)));
                }
                TaskState::Running | TaskState::Cancelling if task.run.is_some() => {}
                TaskState::Running | TaskState::Cancelling if running.len() == before => bare.push(task.id()),
                _ => {}
            }
        }
        for id in consumers {
            progress.step();
            engine.db.retain_inputs(id);
        }
        for id in engine.db.iter_for_recovery().map(Task::id).collect::<Vec<_>>() {
            progress.step();
            engine.db.charge(id);
        }
        engine.recover_operations(now);
        engine.start_conditions.recover_rates(now, rated.iter().filter_map(|id| engine.db.get(*id)));
        for id in waiting.iter().map(|(id, _)| id).chain(&scheduled).chain(&blocked) {
            if engine.db.get(*id).is_some_and(|task| lacks_requirements(&task.spec)) {
                engine.db.change(*id, |task| extract_requirements(&mut task.spec));
            }
        }
        for (id, left_ms) in waiting {
            progress.step();
            engine.delay_start(id, now, Duration::from_millis(left_ms));
        }
        for id in scheduled {
            progress.step();
            engine.await_start(now, id);
        }
        for id in blocked {
            progress.step();
            engine.recover_blocked(id);
            engine.await_gate(now, id);
        }
        for (id, attempt) in running {
            progress.step();
            if !engine.db.get(id.task).is_some_and(Task::is_for_worker) {
                engine.fleet.ensure(&attempt.node);
            }
            engine.track_attempt(now, id, &attempt, Sent::Unsure);
        }
        for id in bare {
            tracing::error!(target: "dispatcher::core", task = %id, "task is recorded as running but has no attempt; treating it as not running");
            let requeue = engine.db.change(id, |task| {
                let requeue = task.state() == TaskState::Running;
                if requeue {
                    task.transition(Transition::Queue);
                } else {
                    task.finish(TaskState::Cancelled, now.wall_ms);
                }
                requeue
            });
            if requeue == Some(true) {
                engine.enqueue(now, id);
            }
        }
        engine
    }

    /// Checks that all members support `feature`. Otherwise an earlier release could become leader and reject or drop the
    /// feature's records.
    ///
    /// # Errors
    /// The cluster's level is too low; see [`Feature::require`].
    pub fn require(&self, feature: Feature) -> Result<(), ApiError> {
        feature.require(&self.settings.levels.get())
    }

    /// Updates the state with the current members of the cluster, and the nodes that have left it. `absent` must
    /// not be newer than `members`, or a node that has rejoined would be in neither, like one that was removed.
    pub fn members(&mut self, now: Now, members: &[MemberInfo], absent: Arc<Vec<AbsentNode>>) {
        self.settings.absent = absent;
        self.fleet.set_members(now.at, members);
        self.dispatch_due = true;
    }

    /// Returns the task database for queries. It includes changes that have not committed.
    pub const fn db(&self) -> &Database {
        &self.db
    }

    /// Sets the wall-clock time with which later changes are recorded, in milliseconds since 1970.
    pub fn set_wall(&mut self, wall_ms: u64) {
        self.db.set_wall(wall_ms);
    }

    /// Returns the changes that have to be appended to the log, in this order, and treats them as written.
    pub fn take_changes(&mut self) -> Vec<Change> {
        self.log_space.written();
        for key in self.log_space.lift_few_holds() {
            self.dispatch_due |= self.queue.release(&key);
        }
        self.db.take_changes()
    }

    /// Returns the actions to perform once the newest changes have committed.
    pub fn take_effects(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.effects)
    }

    /// Returns the settings of this term.
    #[inline]
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Returns the nodes and workers.
    #[inline]
    pub fn fleet(&self) -> &Fleet {
        &self.fleet
    }

    /// Returns the tasks that wait for a slot.
    #[inline]
    pub fn queue(&self) -> &Queue {
        &self.queue
    }

    /// Returns the unfinished attempts.
    #[inline]
    pub fn attempts(&self) -> &Attempts {
        &self.attempts
    }

    /// Returns the delays, the timers and the dependents of tasks.
    #[inline]
    pub fn waiting(&self) -> &Waiting {
        &self.waiting
    }

    /// Returns the waiting and running hooks.
    #[inline]
    pub fn hook_slots(&self) -> &HookSlots {
        &self.hook_slots
    }

    /// Returns true if all members support `feature`.
    pub fn has_feature(&self, feature: Feature) -> bool {
        feature.is_available_at(self.settings.levels.get().cluster)
    }

    /// Frees the events that the engine has read and that precede `cursor`, the position of the slowest other reader.
    pub fn discard_events(&mut self, cursor: EventCursor) {
        self.db.discard_events(cursor.min(self.cursor));
    }

    /// Returns the counts of changes, and the queue times of first attempts, since the last call.
    pub fn take_tally(&mut self) -> (Tally, Vec<Duration>) {
        (self.db.take_tally(), std::mem::take(&mut self.start_delays))
    }

    /// Returns the reason for each submission that was rejected since the last call.
    pub fn take_rejections(&mut self) -> Vec<Rejection> {
        std::mem::take(&mut self.rejections)
    }

    /// Returns the messages about pauses for the change feed since the last call.
    pub fn take_announcements(&mut self) -> Vec<String> {
        std::mem::take(&mut self.announcements)
    }

    /// Returns the view of a task, or an error if it is not retained.
    pub fn view(&self, id: TaskId) -> Result<TaskView, ApiError> {
        self.task(id).map(|task| task.view(true))
    }

    /// Returns a task, or an error if it is not retained.
    pub fn task(&self, id: TaskId) -> Result<&Task, ApiError> {
        let missing = || proto::message::task_not_found(id);
        self.db.get(id).ok_or_else(missing)
    }
}
