//! Detection of stalled schedules: schedules that are due and whose runs do not start.
//!
//! A [`StallCause`] follows from the records and the state of the nodes. It is reported once it has lasted for its grace period,
//! measured on this leader's monotonic clock. The leader examines a bounded number of schedules in each tick, and a bounded number
//! of runs of each, so that the cost of status and metrics does not depend on the length of the queue.

use std::collections::BTreeMap;
use std::time::Duration;

use clock::Instant;
use placement::{Need, extract_requirements};
use proto::TaskId;
use proto::schedule::{Overlap, ScheduleName, TickEnd};
use proto::task::{TaskSpec, TaskState};
use task_engine::{Engine, Now, lock_key};
use task_store::{Schedule, Task};

use crate::Schedules;

/// Time for which a cause must last before it is reported. It covers a restart of a node and the start of a leader's term.
pub const GRACE: Duration = Duration::from_secs(15);

/// Time for which ticks may lack room in the queue or the log, because a burst of submissions can fill these briefly.
const NO_ROOM_GRACE: Duration = Duration::from_secs(60);

/// Time without a start after which a schedule that waits for a slot, a lock or its own run is stalled, in milliseconds.
const OVERDUE_MS: u64 = 300_000;

/// Number of consecutive ticks without a start from which a schedule is stalled, if a node could run it.
const TICKS_MIN: u64 = 2;

/// Multiple of the longest recent successful run after which a run without a run timeout counts as hung.
const HUNG_FACTOR: u64 = 3;

/// Upper bound on the runs or ticks of one schedule that are examined.
pub(crate) const RUNS_MAX: usize = 100;

/// Upper bound on the schedules that one tick examines. The maximum number of schedules takes four seconds.
pub(crate) const SCHEDULES_PER_TICK: usize = 256;

/// Pause between two examinations of all schedules.
pub const SCAN_PAUSE: Duration = Duration::from_millis(500);

/// Number of a run's unfinished tasks that stall detection examines.
const EXAMINED_MAX: usize = 16;

/// Reason why the runs of a schedule do not start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum StallCause {
    /// No node that accepts work meets the requirements.
    NoNode,
    /// Runs reach their queue timeout, or are replaced, before they start.
    Expired,
    /// Ticks are skipped because an earlier run does not finish.
    Hung,
    /// Runs wait for a slot, a lock or a quota.
    Waiting,
    /// Ticks create no tasks.
    NoTask,
}

/// The schedules that had a [`StallCause`] when they were last examined.
#[derive(Debug, Default)]
pub(crate) struct Stalls {
    /// The cause of each schedule, and the end of its grace period.
    found: BTreeMap<ScheduleName, (StallCause, Instant)>,
    /// The schedule that was examined last; `None` between two scans.
    cursor: Option<ScheduleName>,
    next_scan: Instant,
    /// Last time at which this leader saw the cluster paused, in milliseconds since 1970.
    paused_ms: u64,
}

impl Stalls {
    /// Discards the state of a schedule that is removed or replaced.
    pub(crate) fn remove(&mut self, name: &ScheduleName) {
        self.found.remove(name);
    }
}

impl Schedules {
    /// Examines the next schedules.
    pub fn scan_schedules(&mut self, engine: &Engine, now: Now) {
        if engine.db().settings().paused().is_some() {
            *self.stalls = Stalls { paused_ms: now.wall_ms, ..Stalls::default() };
            return;
        }
        if now.at < self.stalls.next_scan {
            return;
        }
        let restarting = engine.db().meta().extended().any(|(node, _)| {
            engine
                .fleet()
                .get(node)
                .is_none_or(|runner| !runner.drained() && !runner.ready(now.at, engine.fleet().fresh))
        });
        let batch = engine.db().schedules_after(self.stalls.cursor.as_ref()).take(SCHEDULES_PER_TICK);
        let cause = |schedule| self.stall(engine, now, schedule).map(|(cause, _)| cause);
        let batch: Vec<_> = batch.map(|schedule| (schedule.name().clone(), cause(schedule))).collect();
        let stalls = &mut self.stalls;
        stalls.cursor = batch.get(SCHEDULES_PER_TICK - 1).map(|(name, _)| name.clone());
        if stalls.cursor.is_none() {
            stalls.next_scan = now.at + SCAN_PAUSE;
        }
        for (name, cause) in batch {
            let Some(cause) = cause else {
                stalls.found.remove(&name);
                continue;
            };
            let from = now.at + if cause == StallCause::NoTask { NO_ROOM_GRACE } else { GRACE };
            // The node of an announced restart may be the missing one, so the grace period starts when the restart is over.
            let postponed = restarting && cause == StallCause::NoNode;
            let known = stalls.found.get(&name).map(|(_, at)| *at).filter(|at| !postponed || *at <= now.at);
            stalls.found.insert(name, (cause, known.map_or(from, |known| known.min(from))));
        }
    }

    /// Returns the stalled schedules in the order of their names.
    pub fn stalled_schedules<'a>(
        &self,
        engine: &'a Engine,
        now: Now,
    ) -> impl Iterator<Item = (&'a Schedule, StallCause)> {
        let schedules = self.stalls.found.keys().filter_map(|name| engine.db().schedule(name));
        schedules.filter_map(move |schedule| Some((schedule, self.reported_stall(engine, now, schedule)?)))
    }

    /// Returns the cause of a stalled schedule; `None` for any other schedule.
    pub(crate) fn reported_stall(
        &self,
        engine: &Engine,
        now: Now,
        schedule: &Schedule,
    ) -> Option<StallCause> {
        let (cause, from) = self.stalls.found.get(schedule.name())?;
        (*from <= now.at && !schedule.paused && engine.db().settings().paused().is_none()).then_some(*cause)
    }

    /// Returns the reason why a schedule's runs currently do not start, and the unfinished run that shows it.
    pub(crate) fn stall<'a>(
        &self,
        engine: &'a Engine,
        now: Now,
        schedule: &Schedule,
    ) -> Option<(StallCause, Option<&'a Task>)> {
        if schedule.paused {
            return None;
        }
        let name = schedule.name();
        // Under `forbid` the oldest run blocks all ticks, even if it has the requirements of a replaced schedule.
        let blocker =
            engine.db().unfinished_runs(name).next().filter(|_| schedule.spec.overlap == Overlap::Forbid);
        let waiting = waiting_runs(engine, name).next();
        let has_no_node = |spec: &TaskSpec| {
            spec.rules().job.is_none() && engine.fleet().available(&Need::of(spec), now.at).next().is_none()
        };
        if let Some(run) = blocker.filter(|run| is_waiting(engine, run) && has_no_node(&run.spec)) {
            return Some((StallCause::NoNode, Some(run)));
        }
        let steps = engine.db().unfinished_runs(name).take(1).flat_map(|run| open_steps(engine, run.id()));
        if let Some(step) = steps.filter(|step| is_waiting(engine, step)).find(|step| has_no_node(&step.spec))
        {
            return Some((StallCause::NoNode, Some(step)));
        }
        let dropped =
            engine.db().last_runs(name).next().filter(|run| run.state().is_failure() && run.has_not_run());
        let is_latest = |run: &Task| run.finished_ms > Some(last_start_ms(engine, name));
        if (waiting.is_some() || dropped.is_some_and(is_latest)) && has_no_node(&run_spec(schedule)) {
            return Some((StallCause::NoNode, None));
        }
        if let Some(run) = blocker.filter(|run| self.is_hung(engine, now, schedule, run)) {
            return Some((StallCause::Hung, Some(run)));
        }
        if self.runs_expire(engine, schedule) {
            return Some((StallCause::Expired, None));
        }
        if let Some(run) = waiting.filter(|run| self.is_overdue(engine, now, schedule, run)) {
            return Some((StallCause::Waiting, Some(run)));
        }
        // A schedule that is never due again has no tick to miss.
        let is_due = self.loaded.get(&schedule.key()).is_none_or(|loaded| loaded.next_ms.is_some());
        (is_due && self.errors.contains_key(&schedule.key())).then_some((StallCause::NoTask, None))
    }

    /// Returns true if the latest runs expired in the queue, and no run has started since.
    fn runs_expire(&self, engine: &Engine, schedule: &Schedule) -> bool {
        // A run that an operator has cancelled has no successor.
        let replaces = schedule.spec.overlap == Overlap::Replace
            && engine.db().unfinished_run(schedule.name()).is_some();
        let expired = |run: &&Task| {
            run.has_not_run()
                && (run.state() == TaskState::TimedOut || replaces && run.state() == TaskState::Cancelled)
        };
        let earliest = engine.db().last_runs(schedule.name()).take_while(expired).nth(TICKS_MIN as usize - 1);
        let since_ms = earliest.and_then(|run| run.finished_ms);
        since_ms.is_some_and(|ms| ms > self.stalls.paused_ms && ms > last_start_ms(engine, schedule.name()))
    }

    /// Returns true if a run has waited too long, further ticks have passed, and no other run has started meanwhile.
    fn is_overdue(&self, engine: &Engine, now: Now, schedule: &Schedule, run: &Task) -> bool {
        let is_long = |since_ms: u64| now.wall_ms.saturating_sub(since_ms) >= OVERDUE_MS;
        let since_ms = run.waits_since_ms().max(self.stalls.paused_ms);
        is_long(since_ms) && {
            let since_ms = since_ms.max(last_start_ms(engine, schedule.name()));
            is_long(since_ms) && self.ticks_after(schedule, since_ms, TICKS_MIN as usize) >= TICKS_MIN
        }
    }

    /// Returns true if ticks are skipped for a run that has taken much longer than expected.
    fn is_hung(&self, engine: &Engine, now: Now, schedule: &Schedule, run: &Task) -> bool {
        let expected_ms = || {
            let runs = engine.db().last_runs(schedule.name()).take(RUNS_MAX);
            let took = runs
                .filter(|run| run.state() == TaskState::Succeeded)
                // Unlike the reported duration, this includes the waits between steps.
                .filter_map(|run| Some(run.finished_ms?.saturating_sub(run.started_ms()?)));
            run.spec.run_timeout_ms.unwrap_or_else(|| took.max().unwrap_or(0).saturating_mul(HUNG_FACTOR))
        };
        let is_long = |since_ms: u64| {
            let took_ms = now.wall_ms.saturating_sub(since_ms);
            took_ms >= OVERDUE_MS && took_ms > expected_ms()
        };
        // A run that waits at a gate is not hung, however long that takes.
        let gates = engine.db().steps_of(run).filter(|step| step.gate().is_some());
        matches!(run.state(), TaskState::Running | TaskState::Cancelling)
            && is_long(assigned_ms(run))
            && self.ticks_skipped(engine, schedule) >= TICKS_MIN
            && gates.map(|gate| gate.finished_ms.unwrap_or(now.wall_ms)).max().is_none_or(is_long)
    }

    /// Returns the number of ticks that were skipped for a run that is still unfinished.
    pub(crate) fn ticks_skipped(&self, engine: &Engine, schedule: &Schedule) -> u64 {
        let progress = &schedule.progress;
        let unfinished = |id| engine.db().get(id).filter(|run| !run.state().is_final());
        match progress.last.map(|tick| tick.end) {
            // The record counts only the ticks behind the last tick's task, not those behind a triggered or retried run.
            Some(TickEnd::Overlapped(id)) if progress.last_task != Some(id) => unfinished(id)
                .map_or(0, |run| {
                    self.ticks_after(schedule, run.waits_since_ms().max(assigned_ms(run)), RUNS_MAX).max(1)
                }),
            _ => progress.last_task.and_then(unfinished).map_or(0, |_| progress.skipped_for_it),
        }
    }

    /// Returns the number of processed ticks after `since_ms`, but at most `max`.
    fn ticks_after(&self, schedule: &Schedule, since_ms: u64, max: usize) -> u64 {
        let Some(loaded) = self.loaded.get(&schedule.key()) else { return 0 };
        let ticks =
            std::iter::successors(loaded.ticks.next_after(since_ms), |tick| loaded.ticks.next_after(*tick));
        ticks.take_while(|tick| *tick <= schedule.progress.until_ms).take(max).count() as u64
    }
}

/// Returns true if a run is due and has no attempt. That includes a run that workers have declined.
fn is_waiting(engine: &Engine, run: &Task) -> bool {
    matches!(run.state(), TaskState::Queued | TaskState::Retrying | TaskState::Blocked)
        && run.gate().is_none()
        && (run.state() == TaskState::Queued || engine.waiting().delayed_until(run.id()).is_none())
}

/// Returns waiting runs of a schedule: those among its oldest unfinished runs in their order, then the newest run.
pub(crate) fn waiting_runs<'a>(engine: &'a Engine, name: &ScheduleName) -> impl Iterator<Item = &'a Task> {
    let mut runs = engine.db().unfinished_runs(name);
    let newest = runs.next_back();
    runs.take(RUNS_MAX - 1).chain(newest).filter(|run| is_waiting(engine, run))
}

/// Returns the time of the schedule's latest start, in milliseconds since 1970; zero if none is known.
fn last_start_ms(engine: &Engine, name: &ScheduleName) -> u64 {
    // The open attempts are bounded by the cluster's slots.
    let key = lock_key(name);
    let open = engine.start_conditions().holders(&key).filter_map(|attempt| engine.db().get(attempt.task));
    let runs = open
        .filter(|run| !run.is_backfill())
        .chain(engine.db().unfinished_runs(name).take(RUNS_MAX))
        .chain(engine.db().last_runs(name).take(RUNS_MAX));
    runs.filter(|run| !run.has_not_run()).map(assigned_ms).max().unwrap_or(0)
}

/// Returns the time at which a run last started, in milliseconds since 1970; zero if it has not.
pub(crate) fn assigned_ms(run: &Task) -> u64 {
    run.started_ms().unwrap_or(0)
}

/// Returns the task that the schedule's next tick would queue.
pub(crate) fn run_spec(schedule: &Schedule) -> TaskSpec {
    let mut spec = schedule.spec.task.clone();
    extract_requirements(&mut spec);
    spec
}

/// Returns some of the unfinished tasks of an active run that are not bound to one node.
fn open_steps(engine: &Engine, run: TaskId) -> impl Iterator<Item = &Task> {
    engine
        .db()
        .unfinished_steps(run)
        .take(EXAMINED_MAX)
        .filter_map(|id| engine.db().get(id))
        .filter(|task| task.step_of().is_some_and(|of| of.node.is_none()))
}
