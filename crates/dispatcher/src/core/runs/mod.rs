//! Runs: tasks without attempts, whose steps are further tasks. [`jobs::Run`] decides which steps start.
//!
//! ```text
//!  queued ──locks free──▶ running ──all steps finished──▶ succeeded, failed
//!    ▲                       └─cancel, timeout─▶ cancelling ──no step unfinished──▶ cancelled, timed_out
//!    └── retry: the next round
//! ```
//!
//! The log has the run's definition and the tasks of its steps. A new leader rebuilds everything else from these. ADR 23 has the
//! rationale.
//!
//! **Invariant:** a run acts only on changes that were handed to the log in an earlier turn. Whichever prefix of the log survives,
//! it contains the cause of each step and of the run's final state.
//!
//! **Invariant:** a run holds its locks, and counts as unfinished for its schedule, until all of its tasks have finished.

mod context;
mod definitions;
mod nodes;
mod steps;
mod views;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clock::Instant;
use proto::api::{ApiError, ApiErrorKind};
use proto::job::{Job, JobName};
use proto::task::{Limit, TaskState};
use proto::{AttemptId, TaskId};
use task_store::{Owner, Task};

pub(super) use self::context::TAIL;
use self::definitions::{DEFINITION, Definition};
use self::nodes::Roster;
use super::Core;
use super::schedules::schedule_lock_key;
use crate::effect::{Now, Timer};
use crate::queue::Place;

/// Number of tasks that all runs together create in one turn, and number of runs that it advances, so that other requests do not wait for long.
const WORK_MAX: usize = 1_000;

/// Number of a run's unfinished tasks that stall detection examines.
const EXAMINED_MAX: usize = 16;

/// Interval between checks of absent nodes, of boots, and of runs that could not create a task.
const SCAN_PAUSE: Duration = Duration::from_secs(1);

/// A run's position in the order of submission, and its ID.
type Position = (u64, TaskId);

/// The leader's in-memory state of jobs and runs.
#[derive(Debug, Default)]
pub(super) struct Runs {
    /// The jobs, each with the size of its definition in the log.
    jobs: BTreeMap<JobName, (Job, u64)>,
    active: BTreeMap<TaskId, Box<Active>>,
    /// Runs that may be able to start, to create a task or to finish.
    due: BTreeSet<Position>,
    /// Runs that are advanced again at the next scan.
    postponed: BTreeSet<Position>,
    /// Tasks of steps whose outcomes have not been passed on to their runs.
    ended: Vec<TaskId>,
    /// Queued runs, by the key of the lock that they wait for.
    parked: BTreeMap<String, BTreeSet<(Place, Position)>>,
    /// Keys in `parked` that have been released.
    released: BTreeSet<String>,
    roster: Roster,
    next_scan: Instant,
}

/// A run that has started and not finished.
#[derive(Debug)]
struct Active {
    run: jobs::Run,
    /// The keys of the locks that the run holds.
    keys: Vec<String>,
    deadline: Option<Instant>,
    /// The reason why the run cannot create its next task, and the time at which that began.
    obstacle: Option<(String, Instant)>,
}

impl Runs {
    /// Makes the runs that wait for a lock check it again.
    pub(super) fn release(&mut self, key: &str) {
        if self.parked.contains_key(key) {
            self.released.insert(key.to_owned());
        }
    }

    /// Records that the task of a step has finished.
    pub(super) fn step_ended(&mut self, id: TaskId) {
        self.ended.push(id);
    }

    /// Makes the next turn examine a run.
    pub(super) fn wake(&mut self, run: &Task) {
        self.due.insert((run.order(), run.id()));
    }

    /// Returns the unfinished tasks of an active run.
    pub(super) fn open_tasks(&self, run: TaskId) -> impl Iterator<Item = TaskId> {
        self.active.get(&run).into_iter().flat_map(|active| active.run.open()).map(|(id, _)| id)
    }

    /// Returns true if a job with this name exists.
    pub(super) fn has_job(&self, name: &str) -> bool {
        name.parse().is_ok_and(|name: JobName| self.jobs.contains_key(&name))
    }
}

/// Returns the ID under which a run holds its locks. No attempt has the number zero.
const fn lock_holder(run: TaskId) -> AttemptId {
    AttemptId { task: run, number: 0 }
}

impl Core {
    /// Returns true if [`advance_runs`](Self::advance_runs) has work.
    pub(crate) fn runs_are_due(&self, now: Now) -> bool {
        let Runs { due, ended, released, next_scan, .. } = &*self.runs;
        !due.is_empty() || !ended.is_empty() || !released.is_empty() || *next_scan <= now.at
    }

    /// Starts runs, creates the tasks of their steps, and finishes them. Call this only while this node is certainly the leader.
    /// `room` is the number of bytes that new tasks may still occupy in the log, and is reduced accordingly.
    pub(crate) fn advance_runs(&mut self, now: Now, room: &mut u64) {
        if self.runs.next_scan <= now.at {
            self.runs.next_scan = now.at + SCAN_PAUSE;
            self.runs.due.append(&mut self.runs.postponed);
            self.scan_nodes(now);
            self.run_boot_schedules(now, room);
        }
        self.pass_on_outcomes(now);
        for key in std::mem::take(&mut self.runs.released) {
            self.start_parked(now, &key);
        }
        let (mut work, mut last) = (WORK_MAX, None);
        while work > 0
            && let Some(position) = self.next_due_run(last)
        {
            last = Some(position);
            if !self.db.is_unwritten(position.1) {
                self.runs.due.remove(&position);
                work -= 1;
                match self.db.state_of(position.1) {
                    Some(TaskState::Queued) => _ = self.try_start(now, position),
                    _ => self.advance_run(now, position, room, &mut work),
                }
            }
        }
    }

    fn next_due_run(&self, after: Option<Position>) -> Option<Position> {
        use std::ops::Bound::{Excluded, Unbounded};
        self.runs.due.range((after.map_or(Unbounded, Excluded), Unbounded)).next().copied()
    }

    /// Starts the runs that wait for a lock, in the order of the queue, until one has to wait for it again.
    fn start_parked(&mut self, now: Now, key: &str) {
        while let Some((_, position)) = self.runs.parked.get_mut(key).and_then(BTreeSet::pop_first) {
            if self.try_start(now, position).is_some_and(|awaited| awaited == key) {
                return;
            }
        }
        self.runs.parked.remove(key);
    }

    /// Starts a queued run, or returns the key of the lock that it has to wait for.
    fn try_start(&mut self, now: Now, position: Position) -> Option<String> {
        let id = position.1;
        let task = self.db.get(id).filter(|task| task.state == TaskState::Queued)?;
        if self.db.settings().paused().is_some() {
            // The run's timeout must not begin while no step can start.
            self.runs.postponed.insert(position);
            return None;
        }
        if self.is_released_by_old_result(task) {
            self.check_dependencies_again(now, id);
            return None;
        }
        // A lock that was released in this turn goes to the runs that have waited for it.
        let keys = self.run_keys(task);
        let contended = || keys.into_iter().find(|key| self.runs.released.contains(key));
        if let Some(key) = self.run_lock(task).map(|lock| lock.key).or_else(contended) {
            let place = self.place(task);
            self.runs.parked.entry(key.clone()).or_default().insert((place, position));
            return Some(key);
        }
        self.clear_queue_deadline(id);
        if let Err(message) = self.copy_definition(id) {
            self.db.change(id, |task| {
                task.finish(TaskState::Failed, now.wall_ms);
                task.note = Some(message.into());
            });
            return None;
        }
        self.db.change(id, |task| {
            (task.state, task.not_before_ms) = (TaskState::Running, None);
            task.run.get_or_insert_default().started_ms = Some(now.wall_ms);
        });
        self.activate_run(now, id);
        None
    }

    /// Returns the locks and limits of a whole run. Those of a task on all nodes apply to each node instead.
    fn run_limits(&self, task: &Task) -> Vec<Limit> {
        let Some(name) = &task.spec.rules().job else { return Vec::new() };
        // The limit protects a resource, so the current definition applies and not the run's own.
        let max = self.runs.jobs.get(name).and_then(|(job, _)| job.concurrency).unwrap_or(u32::MAX);
        task.spec.rules().limits.iter().cloned().chain([Limit { key: concurrency_key(name), max }]).collect()
    }

    fn run_keys(&self, task: &Task) -> Vec<String> {
        self.run_limits(task).into_iter().map(|limit| limit.key).chain(schedule_lock_key(task)).collect()
    }

    /// Returns the first lock or limit that keeps a queued run from starting.
    pub(super) fn run_lock(&self, task: &Task) -> Option<Limit> {
        self.exhausted(&self.run_limits(task)).cloned().or_else(|| self.overlap_lock(task))
    }

    /// Builds the in-memory state of a run that has started, under this or an earlier leader.
    pub(super) fn activate_run(&mut self, now: Now, id: TaskId) {
        let Some(task) = self.db.get(id) else { return };
        let run = self.load_run(task);
        let keys = self.run_keys(task);
        for key in &keys {
            self.waiting.hold(key, lock_holder(id));
        }
        let elapsed_ms = now.wall_ms.saturating_sub(task.started_ms().unwrap_or(now.wall_ms));
        let deadline = timeout_ms(task, run.job())
            .map(|ms| now.at + Duration::from_millis(ms.saturating_sub(elapsed_ms)));
        if let Some(at) = deadline {
            self.waiting.set_timer(at, Timer::RunTimeout(id));
        }
        for step in run.open().filter_map(|(step, _)| self.db.get(step)) {
            self.runs.roster.watch(step);
        }
        self.runs.wake(task);
        self.runs.active.insert(id, Box::new(Active { run, keys, deadline, obstacle: None }));
        self.watch_duration(id);
        self.stop_steps(now, id);
    }

    /// Returns the duration after which a task or an active run is overlong, in milliseconds.
    pub(super) fn warn_after_ms(&self, task: &Task) -> Option<u64> {
        let of_job = || self.runs.active.get(&task.id())?.run.job().warn_after_ms;
        task.spec.rules().warn_after_ms.or_else(of_job)
    }

    /// Returns some of the unfinished tasks of an active run that are not bound to one node.
    pub(super) fn open_steps(&self, run: TaskId) -> impl Iterator<Item = &Task> {
        let open =
            self.runs.active.get(&run).into_iter().flat_map(|active| active.run.open().take(EXAMINED_MAX));
        open.filter_map(|(id, _)| self.db.get(id))
            .filter(|task| task.step_of().is_some_and(|of| of.node.is_none()))
    }

    /// Stops a running run. It finishes once all of its tasks have finished.
    pub(super) fn stop_run(&mut self, now: Now, id: TaskId, is_timed_out: bool) {
        let Some(task) = self.db.get(id).filter(|task| task.state == TaskState::Running) else { return };
        self.runs.wake(task);
        self.db.change(id, |task| {
            task.state = TaskState::Cancelling;
            task.run.get_or_insert_default().is_timed_out = is_timed_out;
        });
        // Otherwise the next leader could find a cancelled step in a running run, and start the step's failure handlers.
        self.db.write_first(id);
        self.stop_steps(now, id);
    }

    /// Releases everything that a run holds in memory.
    fn deactivate_run(&mut self, id: TaskId, active: &Active) {
        self.give_back(lock_holder(id), &active.keys);
        if let Some(at) = active.deadline {
            self.waiting.clear_timer(at, Timer::RunTimeout(id));
        }
    }

    /// Rejects the retry of a single step, because the decisions that followed from its outcome would no longer hold.
    pub(super) fn check_not_a_step(task: &Task) -> Result<(), ApiError> {
        let Some(step) = task.step_of() else { return Ok(()) };
        let message = format!(
            "task {} is a step of run {1}; resume the run with taskd task retry {1}",
            task.id(),
            step.run
        );
        Err(ApiError::new(ApiErrorKind::Conflict, message))
    }

    /// Begins the next round of a finished run that is being retried. The unsuccessful tasks no longer count, and neither does
    /// anything downstream of them. Has no effect on other tasks.
    pub(super) fn next_round(&mut self, now: Now, id: TaskId) {
        let Some(task) = self.db.get(id) else { return };
        let Some(mut record) = task.run.as_deref().cloned() else { return };
        if let Some(Definition { job, .. }) = self.db.entry(Owner::Task(id), DEFINITION) {
            let failed = self
                .db
                .steps_of(task)
                .filter(|step| step.first_outcome() != TaskState::Succeeded || step.has_lost_result());
            let failed = failed.filter_map(Task::step_of).filter(|step| step.round == record.round);
            let names: BTreeSet<&str> = failed.map(|step| step.step.as_str()).collect();
            let failed = (0..)
                .zip(&job.steps)
                .filter(|(_, step)| names.contains(step.name.as_str()))
                .map(|(id, _)| id);
            record.valid_from.resize(job.steps.len(), 0);
            for step in jobs::descendants(&job, failed) {
                record.valid_from[step] = record.round + 1;
            }
        }
        (record.round, record.started_ms, record.is_timed_out) = (record.round + 1, None, false);
        self.prune_nodes(now, id);
        self.db.change(id, |task| task.run = Some(Box::new(record)));
    }

    /// Returns the attempt that holds a lock, or the run that does, in words.
    pub(super) fn describe_holder(&self, holder: AttemptId) -> String {
        match self.attempts.get(holder) {
            Some(open) if open.is_on_worker => format!("task {} on worker {}", holder.task, open.node),
            Some(open) => format!("task {} on node {}", holder.task, open.node),
            None => format!("run {}", holder.task),
        }
    }
}

/// Returns the key under which the runs of a job are counted. It contains a control character, so no lock has it.
fn concurrency_key(job: &JobName) -> String {
    format!("\u{1}job {job}")
}

/// Returns the timeout of a whole run, in milliseconds. That of a task on all nodes applies to each node instead.
fn timeout_ms(task: &Task, job: &Job) -> Option<u64> {
    let own = task.spec.run_timeout_ms.filter(|_| task.spec.rules().job.is_some());
    own.into_iter().chain(job.timeout_ms).min()
}
