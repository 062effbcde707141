//! Ticks of schedules. Each becomes one task, or is skipped for a recorded reason.

use std::fmt;
use std::time::Duration;

use cron::Ticks;
use lifecycle::{TimeSlice, TimeSlices};
use placement::BackfillUsage;
use proto::TaskId;
use proto::notify::Event;
use proto::schedule::{Misfire, NominalTime, Origin, Overlap, TickEnd};
use proto::task::{Condition, Dependency, TaskSpec};
use task_engine::{Control, Engine, Now};
use task_store::{MissedTicks, Schedule, ScheduleProgress, TaskEvent, tick_task};

use crate::configure::awaits_job;
use crate::{Loaded, Schedules};

/// Maximum number of ticks of one schedule that are processed in one turn.
const TICKS_MAX: usize = 1_000;

/// Number of tasks that all schedules together may create in one turn.
const TASKS_MAX: usize = 2_048;

/// Maximum number of ticks of all schedules that are examined in one turn. This takes some tens of milliseconds.
const CHECKS_MAX: usize = 10_000;

/// Cost of the search for the newest of many missed ticks, as a number of examined ticks.
const NEWEST_CHECKS: usize = 64;

/// Number of missed ticks of one schedule that are counted individually. Of the rest, only the newest is examined.
const MISSED_COUNTED: usize = 100;

/// Maximum number of consecutive missed ticks for which tasks are created late. Further ones are left to an operator.
const CATCH_UP_MAX: u32 = 10_000;

/// Maximum number of tasks that a schedule creates when the configuration removes it.
const LAST_TASKS_MAX: usize = 10;

/// Maximum number of ticks that are examined for these tasks. It suffices to find the newest of missed ticks.
const LAST_CHECKS_MAX: usize = 2 * (MISSED_COUNTED + NEWEST_CHECKS);

/// Pause before a schedule tries again to create a task that was deferred or had no room.
const TRY_AGAIN: Duration = Duration::from_secs(1);

/// The remaining work that schedules may do in one turn. It bounds the delay of other requests.
#[derive(Debug)]
struct Budget {
    tasks: TimeSlice,
    checks: usize,
    backfills: BackfillUsage,
}

impl Budget {
    fn new(slices: &TimeSlices) -> Self {
        Self { tasks: slices.start(TASKS_MAX), checks: CHECKS_MAX, backfills: BackfillUsage::default() }
    }

    const fn is_spent(&self) -> bool {
        self.tasks.is_over() || self.checks == 0
    }
}

/// The error of a schedule that is [stuck](Turn::Stuck).
const NO_ROOM: &str = "cannot create the task: the queue is full, the quota for its kind is exhausted (see taskd quota \
    list), or the task log budget is exhausted";

/// The message of [`TickError::Unapplied`].
pub(crate) const UNAPPLIED: &str = "the schedule is waiting for the configuration to be fully applied";

/// The reason why a schedule creates no tasks.
#[derive(Debug)]
pub(crate) enum TickError {
    /// The next task exceeds a limit.
    NoRoom,
    /// A revision of the configuration has yet to remove the schedule, or to [give it a job](awaits_job).
    Unapplied,
    /// The expression or the time zone yields no ticks.
    Invalid(cron::Invalid),
}

impl fmt::Display for TickError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoRoom => f.write_str(NO_ROOM),
            Self::Unapplied => f.write_str(UNAPPLIED),
            Self::Invalid(error) => write!(f, "{error}"),
        }
    }
}

/// The remaining work of a schedule after its ticks were processed in one turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Turn {
    /// No work remains until the next tick.
    Done,
    /// Further ticks are already due.
    More,
    /// A task could not be created because there was no room, so it has to be tried again.
    Stuck,
}

impl Schedules {
    /// Creates the tasks of all schedules that are due. Call this only while this node is certainly the leader. `room` is the
    /// number of bytes that new tasks may still occupy in the log, and is reduced accordingly.
    pub fn advance(&mut self, engine: &mut Control<'_>, now: Now, room: &mut u64) {
        let mut budget = Budget::new(&engine.settings().time_slices);
        let mut again = Vec::new();
        let mut from = self.next_due.take().unwrap_or(0);
        while let Some(key) = self.due.range(from..).next().or(self.due.first()).copied() {
            if budget.is_spent() {
                self.next_due = Some(key);
                break;
            }
            self.due.remove(&key);
            from = key;
            if awaits_job(engine, key) {
                self.errors.insert(key, TickError::Unapplied);
                self.set_tick(key, Some(now.at + TRY_AGAIN));
                continue;
            }
            if let Some(end_ms) = self.transition.end_ms(engine, key) {
                if self.decide(engine, now, key, end_ms, room, &mut budget) == Turn::More {
                    again.push(key);
                }
                // The later ticks belong to the schedule's successor.
                self.errors.insert(key, TickError::Unapplied);
                self.set_tick(key, None);
                continue;
            }
            self.review_declaration(engine, now, key, room);
            self.skip_while_staged(engine, now, key, room);
            if self.withhold_ticks(engine, now, key, room) {
                self.set_tick(key, Some(now.at + TRY_AGAIN));
                continue;
            }
            // Deferred ticks are reviewed one at a time, because a replacement may be in effect for the later ones.
            let deferred_ms =
                self.loaded.get(&key).and_then(|it| Some(it.rename.deferred_at_ms?.max(it.next_ms?)));
            let until_ms = deferred_ms.map_or(now.wall_ms, |tick_ms| tick_ms.min(now.wall_ms));
            if self.decide(engine, now, key, until_ms, room, &mut budget) == Turn::More {
                again.push(key);
            }
        }
        self.due.extend(again);
        self.advance_backfills(engine, now, room);
    }

    /// Returns true if the previous turn did not reach all due schedules.
    pub fn is_behind(&self) -> bool {
        self.next_due.is_some() && !self.due.is_empty()
    }

    /// Returns true if a schedule whose tasks have this kind is waiting for room to create one.
    pub(crate) fn has_stuck_tick(&self, engine: &Engine, kind: &str) -> bool {
        let stuck = self.errors.iter().filter(|(_, error)| matches!(error, TickError::NoRoom));
        stuck
            .filter_map(|(key, _)| engine.db().schedule_at(*key))
            .any(|it| !it.paused && it.spec.task.kind == kind)
    }

    /// Creates the tasks of a schedule that are due, because the schedule is about to be changed.
    pub(crate) fn flush_ticks(&mut self, engine: &mut Control<'_>, now: Now, key: u128, room: &mut u64) {
        if !awaits_job(engine, key) {
            let until_ms = self.transition.end_ms(engine, key).unwrap_or(now.wall_ms);
            // The remaining ticks would be lost, so there is no time limit.
            self.decide(engine, now, key, until_ms, room, &mut Budget::new(&TimeSlices::default()));
        }
    }

    /// Creates the last tasks of a schedule that the configuration removes, and reports if ticks are left.
    pub(crate) fn flush_last_ticks(&mut self, engine: &mut Control<'_>, now: Now, key: u128, room: &mut u64) {
        let Some(end_ms) = self.transition.end_ms(engine, key) else { return };
        let mut budget = Budget {
            tasks: TimeSlices::default().start(LAST_TASKS_MAX),
            checks: if awaits_job(engine, key) { 0 } else { LAST_CHECKS_MAX },
            backfills: BackfillUsage::default(),
        };
        if self.decide(engine, now, key, end_ms, room, &mut budget) != Turn::Done {
            let reason = "at least one run was skipped because the schedule was removed while it was behind";
            report_ticks(engine, key, Event::Missed, 1, None, reason);
        }
    }

    /// Decides for each tick of a schedule up to `until_ms`, oldest first, whether to create a task.
    fn decide(
        &mut self,
        engine: &mut Control<'_>,
        now: Now,
        key: u128,
        until_ms: u64,
        room: &mut u64,
        budget: &mut Budget,
    ) -> Turn {
        // Taken out of the map, so that it can be read while tasks are created.
        let Some(mut loaded) = self.loaded.remove(&key) else { return Turn::Done };
        let Some(schedule) = engine.db().schedule_at(key).filter(|schedule| !schedule.paused) else {
            self.loaded.insert(key, loaded);
            return Turn::Done;
        };
        let before = schedule.progress;
        let mut progress = before;
        let due = DueTicks { loaded: &loaded, until_ms };
        let turn = decide_ticks(engine, now, key, due, &mut progress, room, budget);
        if turn == Turn::Stuck {
            // From now on, the delay counts against the grace period.
            loaded.rename.deferred_at_ms = None;
        }
        if progress != before {
            progress.offset_s = loaded.ticks.offset_s(progress.until_ms);
        }
        self.loaded.insert(key, loaded);
        if progress != before {
            engine.change_schedule(key, |schedule| schedule.progress = progress);
            report_skipped(engine, key, before, progress);
        }
        match turn {
            Turn::Done => self.arm(engine, now, key),
            Turn::More => {}
            Turn::Stuck => {
                if self.errors.insert(key, TickError::NoRoom).is_none() {
                    report_ticks(engine, key, Event::Late, 1, None, NO_ROOM);
                }
                self.set_tick(key, Some(now.at + TRY_AGAIN));
            }
        }
        turn
    }

    /// Returns true if an earlier leader has created tasks that are not recorded in their schedules yet. Until they are, no
    /// finished task may be purged, because it would be created again.
    pub fn has_pending_ticks(&self, engine: &Engine) -> bool {
        let undecided = |(key, loaded): (&u128, &Loaded)| {
            let until = engine.db().schedule_at(*key).map_or(u64::MAX, |schedule| schedule.progress.until_ms);
            loaded.due_until_ms > until
        };
        self.loaded.iter().any(undecided)
    }
}

/// Reports the ticks that were skipped between two states of a schedule.
fn report_skipped(engine: &mut Control<'_>, key: u128, before: ScheduleProgress, after: ScheduleProgress) {
    let missed = after.counts.missed - before.counts.missed;
    let reason = "a run was skipped because it could not be created within the misfire grace period";
    report_ticks(engine, key, Event::Missed, missed, None, reason);
    let run = engine.db().schedule_at(key).and_then(|schedule| engine.db().unfinished_run(schedule.name()));
    let reason = "a run was skipped because the previous run had not finished";
    report_ticks(engine, key, Event::Missed, after.counts.overlapped - before.counts.overlapped, run, reason);
}

/// The ticks of a schedule up to a time.
#[derive(Clone, Copy)]
struct DueTicks<'a> {
    loaded: &'a Loaded,
    until_ms: u64,
}

fn decide_ticks(
    engine: &mut Control<'_>,
    now: Now,
    key: u128,
    DueTicks { loaded, until_ms }: DueTicks<'_>,
    progress: &mut ScheduleProgress,
    room: &mut u64,
    budget: &mut Budget,
) -> Turn {
    let Some(schedule) = engine.db().schedule_at(key) else { return Turn::Done };
    let (id, spec) = (schedule.id, &schedule.spec);
    let ticks = &loaded.ticks;
    let due_until_ms = until_ms.max(loaded.due_until_ms);
    let (misfire, grace_ms) = (spec.misfire, spec.misfire_grace_ms);
    let late_before_ms = loaded.rename.deferred_at_ms.unwrap_or(now.wall_ms).saturating_sub(grace_ms);
    let is_late = |tick: u64| tick < late_before_ms;
    let mut uncounted = MISSED_COUNTED;
    for _ in 0..TICKS_MAX {
        let next = ticks.next_after(progress.until_ms).filter(|tick| *tick <= due_until_ms);
        let Some(tick) = next else { return Turn::Done };
        if budget.is_spent() {
            return Turn::More;
        }
        budget.checks = budget.checks.saturating_sub(1);
        let late = is_late(tick);
        // A task that an earlier leader has created counts, however late its tick is by now.
        let exists = engine.db().state_of(tick_task(id, tick)).is_some();
        let runs = !late
            || exists
            || match misfire {
                Misfire::Skip => false,
                Misfire::Once => !ticks.next_after(tick).is_some_and(is_late),
                Misfire::All => progress.made_good < CATCH_UP_MAX,
            };
        if runs {
            let due = DueTick { ticks, at_ms: tick };
            let Some(end) = create_for_tick(engine, now, key, due, progress, room, budget) else {
                return Turn::Stuck;
            };
            progress.made_good = if late { progress.made_good + u32::from(!exists) } else { 0 };
            progress.decided(tick, end);
            continue;
        }
        progress.decided(tick, TickEnd::Missed);
        uncounted = uncounted.saturating_sub(1);
        // Ticks whose tasks an earlier leader may have created are not skipped.
        if uncounted == 0 && progress.until_ms >= loaded.due_until_ms {
            // The other missed ticks need not be examined one by one.
            uncounted = MISSED_COUNTED;
            budget.checks = budget.checks.saturating_sub(NEWEST_CHECKS);
            match ticks.newest_between(progress.until_ms, late_before_ms) {
                Some(newest) if misfire == Misfire::Once => progress.until_ms = newest - 1,
                Some(newest) => progress.decided(newest, TickEnd::Missed),
                None => {}
            }
        }
    }
    Turn::More
}

/// One of the ticks of a schedule.
#[derive(Clone, Copy)]
struct DueTick<'a> {
    ticks: &'a Ticks,
    at_ms: u64,
}

/// Creates the task for a tick, unless it already exists, a task with its unique key is waiting, or another run is unfinished and
/// the schedule forbids overlaps. Returns the tick's outcome, or `None` if there was no room.
fn create_for_tick(
    engine: &mut Control<'_>,
    now: Now,
    key: u128,
    DueTick { ticks, at_ms: tick_ms }: DueTick<'_>,
    progress: &mut ScheduleProgress,
    room: &mut u64,
    budget: &mut Budget,
) -> Option<TickEnd> {
    let schedule = engine.db().schedule_at(key)?;
    let id = tick_task(schedule.id, tick_ms);
    let known = engine.db().state_of(id).is_some();
    let overlap = schedule.spec.overlap;
    if overlap == Overlap::Forbid
        && !known
        && let Some(run) = engine.db().unfinished_run(schedule.name())
    {
        return Some(TickEnd::Overlapped(run));
    }
    let before = progress.last_task.filter(|task| overlap == Overlap::Replace && *task != id);
    let busy = before.map(|task| unfinished_chain(engine, task)).unwrap_or_default();
    let running = busy.last().copied();
    if !known {
        let mut spec = tick_spec(schedule, tick_ms, false);
        spec.nominal = nominal_of(ticks, &schedule.spec.zone, tick_ms);
        if !busy.is_empty() {
            let after = busy.iter().map(|task| Dependency { task: *task, on: Condition::Always });
            spec.rules.get_or_insert_default().after.extend(after);
        }
        if let Some(waiting) = engine.db().waiting_duplicate(&spec) {
            return Some(TickEnd::Overlapped(waiting.id()));
        }
        if !admit_tick(engine, room, &spec, &mut budget.backfills) {
            return None;
        }
        engine.create(now, id, spec);
        budget.tasks.spend(1);
    }
    if let Some(run) = running.filter(|run| engine.db().get(*run).is_some_and(|run| !run.state().is_final()))
    {
        report_ticks(
            engine,
            key,
            Event::Missed,
            1,
            Some(run),
            "a run was cancelled because it had not finished when the next one was due",
        );
    }
    // This is repeated if an earlier leader created the task, because its cancellation of the previous run may have been lost.
    if let Some(running) = running
        && let Err(error) = engine.cancel(now, running)
    {
        tracing::warn!(target: "dispatcher::schedules::ticks", task = %running, %error, "cannot cancel the previous run of the schedule");
    }
    progress.last_task = Some(id);
    progress.skipped_for_it = 0;
    Some(TickEnd::Task(id))
}

/// Takes the space for the task of a regular tick from `room`. Returns false if it does not fit.
pub(crate) fn admit_tick(
    engine: &Engine,
    room: &mut u64,
    spec: &TaskSpec,
    backfills: &mut BackfillUsage,
) -> bool {
    engine.admit(room, spec).is_ok()
        || backfills.leaves_room(engine.db(), spec) && engine.admit_beyond_quota(room, spec).is_ok()
}

/// Returns the task and its dependencies, omitting those that have finished. The task itself comes last.
fn unfinished_chain(engine: &Engine, id: TaskId) -> Vec<TaskId> {
    let Some(task) = engine.db().get(id) else { return Vec::new() };
    let runs = |id: &TaskId| engine.db().get(*id).is_some_and(|task| !task.state().is_final());
    if !task.state().is_final() {
        let awaited = task.waits_for.iter().map(|dependency| dependency.task);
        awaited.filter(|it| *it != id).chain([id]).collect()
    } else if task.attempt_count == 0 {
        // The task was cancelled before it began, while its dependencies may still run.
        task.spec.rules().after.iter().map(|dependency| dependency.task).filter(runs).collect()
    } else {
        Vec::new()
    }
}

/// Returns the task to create for a tick of the schedule. `triggered` is true for a manual trigger.
pub(crate) fn tick_spec(schedule: &Schedule, tick_ms: u64, triggered: bool) -> TaskSpec {
    let mut spec = schedule.spec.task.clone();
    // Unless the caller sets it, the engine derives it from the origin.
    spec.nominal = None;
    spec.name.get_or_insert_with(|| format!("{}@{}", schedule.name(), cron::rfc3339(tick_ms)));
    spec.origin = Some(Box::new(Origin {
        schedule: schedule.name().clone(),
        tick_ms,
        triggered,
        backfill: false,
        repetition: false,
    }));
    spec
}

/// Returns the nominal time of one of the `ticks`, which are in `zone`.
pub(crate) fn nominal_of(ticks: &Ticks, zone: &str, tick_ms: u64) -> Option<Box<NominalTime>> {
    Some(Box::new(NominalTime::new(ticks.nominal_time(tick_ms)?, zone)))
}

/// Reports `count` ticks of the schedule with this key. `task` is the run that caused the event, if any.
fn report_ticks(
    engine: &mut Control<'_>,
    key: u128,
    event: Event,
    count: u64,
    task: Option<TaskId>,
    reason: &'static str,
) {
    if let Some(stored) = engine.db().schedule_at(key).filter(|_| count > 0) {
        let (schedule, spec) = (stored.name().clone(), stored.spec.task.clone());
        let ticks = MissedTicks { schedule, spec, event, count, task, reason };
        engine.publish(TaskEvent::TicksMissed(Box::new(ticks)));
    }
}
