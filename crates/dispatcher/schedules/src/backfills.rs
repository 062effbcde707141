//! Backfills: runs of a schedule for a past range of its ticks.
//!
//! A backfill is a position in the schedule's record. The leader creates a run for the next tick whenever fewer than `parallel` are
//! unfinished, so the queue never contains the whole range, and a regular tick waits for at most that many runs.
//!
//! **Invariant:** a tick has one run in each backfill. The run's ID follows from the tick, and the run is written before the record,
//! so a new leader that finds only the run adopts it.

use std::collections::{BTreeMap, BTreeSet};

use cron::Ticks;
use proto::TaskId;
use proto::api::{ApiError, ApiErrorKind};
use proto::backfill::{Backfill, BackfillPlan, BackfillRequest, NewBackfill, PARALLEL_MAX};
use proto::level::Feature;
use proto::schedule::{Overlap, ScheduleName};
use proto::task::{TaskSpec, TaskState};
use task_engine::{Control, Engine, Now, invalid};
use task_store::{BackfillRecord, EventCursor, Schedule, TaskEvent, backfill_task, schedule_key, unique_key};

use crate::commands::{check_manual_start, missing};
use crate::configure::awaits_job;
use crate::ticks::{UNAPPLIED, tick_spec};
use crate::{Schedules, TickRange};

/// Number of backfills that one turn advances.
const BACKFILLS_PER_TURN: usize = 16;

/// Number of failed ticks that a backfill lists.
const FAILED_MAX: usize = 20;

/// Upper bound on the size of a backfill in its schedule's record, in bytes.
const RECORD_BYTES: u64 = 1_536;

/// The backfills that have work, each identified by the key of its schedule.
#[derive(Debug, Default)]
pub(crate) struct Backfills {
    due: BTreeSet<u128>,
    /// The backfills that could not create their next run, each with the reason.
    postponed: BTreeMap<u128, String>,
    /// The unfinished runs.
    awaited: BTreeMap<TaskId, u128>,
    cursor: EventCursor,
}

impl Backfills {
    /// Continues the unfinished backfills of an earlier leader.
    pub(crate) fn recover(engine: &Engine) -> Self {
        let due = engine.db().schedules_after(None).filter(|it| unfinished(it).is_some()).map(Schedule::key);
        Self { due: due.collect(), ..Self::default() }
    }
}

impl Schedules {
    /// Starts, previews or cancels the backfill of a schedule. `range` has the ticks of a new one. `room` is as for
    /// [`execute`](Self::execute).
    ///
    /// # Errors
    /// The range is invalid, another backfill of the schedule is in progress, or there is no room.
    pub fn backfill(
        &mut self,
        engine: &mut Control<'_>,
        now: Now,
        name: &ScheduleName,
        request: &BackfillRequest,
        range: TickRange,
        room: &mut u64,
    ) -> Result<BackfillPlan, ApiError> {
        engine.require(Feature::Backfills)?;
        let schedule = engine.db().schedule(name).ok_or_else(|| missing(name))?;
        if matches!(request, BackfillRequest::Start(_)) {
            check_manual_start(engine, schedule)?;
        }
        let changed = match request {
            BackfillRequest::Start(new) if new.dry_run => {
                let (record, ticks_ms) = (plan(schedule, now, new, &range)?, range.ticks_ms);
                return Ok(BackfillPlan {
                    changed: false,
                    backfill: record.progress,
                    zone: record.zone,
                    ticks_ms,
                });
            }
            BackfillRequest::Start(new) => start(engine, now, name, new, &range, room)?,
            BackfillRequest::Cancel => cancel(engine, now, name)?,
        };
        self.backfills.due.insert(schedule_key(name));
        let schedule = engine.db().schedule(name).ok_or_else(|| missing(name))?;
        let backfill = self.backfill_view(schedule).ok_or_else(|| no_backfill(name))?;
        Ok(BackfillPlan { changed, backfill, zone: schedule.spec.zone.clone(), ticks_ms: Vec::new() })
    }

    /// Returns the current or latest backfill of a schedule.
    pub(crate) fn backfill_view(&self, schedule: &Schedule) -> Option<Backfill> {
        let mut view = schedule.backfill.as_ref()?.progress.clone();
        view.problem = self.backfills.postponed.get(&schedule.key()).cloned();
        Some(view)
    }

    /// Returns true if a backfill has work for [`advance`](Self::advance).
    pub fn has_due_backfills(&self) -> bool {
        !self.backfills.due.is_empty()
    }

    /// Reads the new events, and returns the position up to which the controller has read them.
    pub fn observe(&mut self, engine: &Engine) -> EventCursor {
        let Backfills { due, awaited, cursor, .. } = &mut *self.backfills;
        let events = engine.db().read_events(cursor);
        if !awaited.is_empty() {
            due.extend(events.iter().filter_map(|event| match event {
                TaskEvent::Finished(id, _) => awaited.remove(id),
                _ => None,
            }));
        }
        *cursor
    }

    /// Schedules a retry of the backfills that could not create a run. Call this periodically.
    pub fn retry_backfills(&mut self) {
        self.backfills.due.extend(self.backfills.postponed.keys());
    }

    /// Counts the finished runs of backfills, and creates the next ones.
    pub(crate) fn advance_backfills(&mut self, engine: &mut Control<'_>, now: Now, room: &mut u64) {
        self.observe(engine);
        // A run must not precede the start of its backfill in the log.
        let written = self.backfills.due.iter().filter(|key| !engine.db().is_schedule_unwritten(**key));
        let mut keys: Vec<u128> = written.copied().collect();
        // Backfills that cannot create a run must not use up the turns of the others.
        keys.sort_by_key(|key| self.backfills.postponed.contains_key(key));
        let mut slice = engine.settings().time_slices.start(BACKFILLS_PER_TURN);
        for key in keys {
            if slice.is_over() {
                return;
            }
            self.backfills.due.remove(&key);
            self.backfills.postponed.remove(&key);
            self.advance_backfill(engine, now, key, room);
            slice.spend(1);
        }
    }

    fn advance_backfill(&mut self, engine: &mut Control<'_>, now: Now, key: u128, room: &mut u64) {
        let Some(schedule) = engine.db().schedule_at(key).filter(|it| unfinished(it).is_some()).cloned()
        else {
            return;
        };
        let Some(mut record) = schedule.backfill.clone() else { return };
        count_finished(engine, &schedule, &mut record);
        // Regular ticks get the room in the queue first, because they can be missed.
        if record.next_ms.is_some() && self.has_stuck_tick(engine, &schedule.spec.task.kind) {
            let reason = "a schedule of the same kind is waiting for room in the queue";
            self.backfills.postponed.insert(key, reason.to_owned());
        } else if record.next_ms.is_some() && awaits_job(engine, key) {
            self.backfills.postponed.insert(key, UNAPPLIED.to_owned());
        } else if let Err(error) = create_runs(engine, now, &schedule, &mut record, room) {
            self.backfills.postponed.insert(key, error.message);
        }
        for id in record.active_ms.iter().map(|tick| backfill_task(schedule.id, record.id, *tick)) {
            if engine.db().state_of(id).is_some_and(|state| !state.is_final()) {
                self.backfills.awaited.insert(id, key);
            } else {
                // An adopted run can have finished already.
                self.backfills.due.insert(key);
            }
        }
        record.progress.active = u32::try_from(record.active_ms.len()).unwrap_or(u32::MAX);
        if record.active_ms.is_empty() && record.next_ms.is_none() {
            record.progress.finished_ms = Some(now.wall_ms);
        }
        if schedule.backfill.as_ref() != Some(&record) {
            engine.change_schedule(key, |schedule| schedule.backfill = Some(record));
        }
    }
}

fn unfinished(schedule: &Schedule) -> Option<&BackfillRecord> {
    schedule.backfill.as_deref().filter(|record| record.progress.finished_ms.is_none())
}

fn no_backfill(name: &ScheduleName) -> ApiError {
    ApiError::new(ApiErrorKind::Conflict, format!("schedule {name} has no backfill"))
}

/// Returns the number of runs that may be unfinished at the same time.
fn parallel(schedule: &Schedule, requested: u32) -> u32 {
    let is_exclusive = schedule.spec.overlap != Overlap::Allow || unique_key(&schedule.spec.task).is_some();
    if is_exclusive { 1 } else { requested }
}

/// Returns the backfill that a request would start.
fn plan(
    schedule: &Schedule,
    now: Now,
    new: &NewBackfill,
    range: &TickRange,
) -> Result<BackfillRecord, ApiError> {
    let TickRange { cron, zone, ticks_ms } = range;
    let is_current = (cron, zone) == (&schedule.spec.cron, &schedule.spec.zone);
    let Some((&first_ms, &last_ms)) = ticks_ms.first().zip(ticks_ms.last()).filter(|_| is_current) else {
        let message = format!("schedule {} has just been changed; try again", schedule.name());
        return Err(ApiError::new(ApiErrorKind::Conflict, message));
    };
    if !(1..=PARALLEL_MAX).contains(&new.parallel) {
        return Err(invalid(format!("parallel is out of range: expected 1 to {PARALLEL_MAX}")));
    }
    let mut progress = Backfill::default();
    (progress.first_ms, progress.last_ms, progress.started_ms) = (first_ms, last_ms, now.wall_ms);
    progress.total = u32::try_from(ticks_ms.len()).unwrap_or(u32::MAX);
    progress.parallel = parallel(schedule, new.parallel);
    let (cron, zone, next_ms) = (cron.clone(), zone.clone(), Some(first_ms));
    Ok(BackfillRecord { id: new.id, cron, zone, next_ms, active_ms: Vec::new(), progress })
}

/// Stores a new backfill. Returns false if the request repeats an earlier one.
fn start(
    engine: &mut Control<'_>,
    now: Now,
    name: &ScheduleName,
    new: &NewBackfill,
    range: &TickRange,
    room: &mut u64,
) -> Result<bool, ApiError> {
    let schedule = engine.db().schedule(name).ok_or_else(|| missing(name))?;
    if let Some(record) = schedule.backfill.as_ref().filter(|record| record.id == new.id) {
        if range.ticks_ms.first() != Some(&record.progress.first_ms) {
            let message = "the ID belongs to a backfill of another range; use a new ID";
            return Err(ApiError::new(ApiErrorKind::Conflict, message));
        }
        return Ok(false);
    }
    let record = plan(schedule, now, new, range)?;
    let settings = |it: &Backfill| (it.first_ms, it.last_ms, it.parallel, it.cancelled);
    match unfinished(schedule).map(|current| &current.progress) {
        Some(current) if settings(current) == settings(&record.progress) => return Ok(false),
        Some(_) => {
            let message = format!(
                "another backfill of schedule {name} has not finished; wait for it, or cancel it with taskd schedule \
                 backfill {name} --cancel"
            );
            return Err(ApiError::new(ApiErrorKind::Conflict, message));
        }
        None => {}
    }
    engine.admit_definition(room, RECORD_BYTES)?;
    engine.change_schedule(schedule_key(name), |schedule| schedule.backfill = Some(Box::new(record)));
    Ok(true)
}

/// Cancels the current backfill and its runs. Returns false if it has finished or was already cancelled.
fn cancel(engine: &mut Control<'_>, now: Now, name: &ScheduleName) -> Result<bool, ApiError> {
    let schedule = engine.db().schedule(name).ok_or_else(|| missing(name))?.clone();
    let mut record = schedule.backfill.clone().ok_or_else(|| no_backfill(name))?;
    if record.progress.cancelled || record.progress.finished_ms.is_some() {
        return Ok(false);
    }
    count_finished(engine, &schedule, &mut record);
    let task = |tick| backfill_task(schedule.id, record.id, tick);
    // An earlier leader may have written runs without the record.
    let ticks = Ticks::parse(&record.cron, &record.zone, record.progress.first_ms).ok();
    let following = std::iter::successors(record.next_ms, |tick| ticks.as_ref()?.next_after(*tick));
    let unrecorded =
        following.take(PARALLEL_MAX as usize).filter(|tick| engine.db().get(task(*tick)).is_some());
    let active_ms: Vec<u64> = record.active_ms.iter().copied().chain(unrecorded).collect();
    for id in active_ms.iter().map(|tick| task(*tick)) {
        // A second cancellation would declare that the processes on a lost node have exited.
        if engine.db().state_of(id).is_some_and(|state| !state.is_final() && state != TaskState::Cancelling) {
            engine.cancel(now, id)?;
        }
    }
    (record.active_ms, record.next_ms, record.progress.cancelled) = (active_ms, None, true);
    engine.change_schedule(schedule.key(), |schedule| schedule.backfill = Some(record));
    Ok(true)
}

/// Moves the runs that have finished from the active ones to the counts.
fn count_finished(engine: &Engine, schedule: &Schedule, record: &mut BackfillRecord) {
    let BackfillRecord { id, active_ms, progress, .. } = record;
    active_ms.retain(|tick| {
        match engine.db().state_of(backfill_task(schedule.id, *id, *tick)) {
            Some(state) if !state.is_final() => return true,
            Some(TaskState::Succeeded) => progress.succeeded += 1,
            Some(TaskState::Cancelled) if progress.cancelled => {}
            _ => {
                progress.failed += 1;
                progress.failed_ms.extend((progress.failed_ms.len() < FAILED_MAX).then_some(*tick));
            }
        }
        false
    });
}

/// Creates runs for the next ticks until `parallel` are unfinished.
///
/// # Errors
/// The next run cannot be created at the moment.
fn create_runs(
    engine: &mut Control<'_>,
    now: Now,
    schedule: &Schedule,
    record: &mut BackfillRecord,
    room: &mut u64,
) -> Result<(), ApiError> {
    let ticks = Ticks::parse(&record.cron, &record.zone, record.progress.first_ms).map_err(invalid)?;
    while let Some(tick) = record.next_ms
        && record.active_ms.len() < parallel(schedule, record.progress.parallel) as usize
    {
        let id = backfill_task(schedule.id, record.id, tick);
        if engine.db().state_of(id).is_none() {
            let mut spec = run_spec(schedule, tick);
            // The schedule's expression and zone may have changed since the backfill began.
            spec.nominal = crate::ticks::nominal_of(&ticks, &record.zone, tick);
            engine.admit(room, &spec)?;
            engine.create(now, id, spec);
        }
        record.active_ms.push(tick);
        record.next_ms = ticks.next_after(tick).filter(|next| *next <= record.progress.last_ms);
    }
    Ok(())
}

/// Returns the task for a past tick. Its delay has passed, and jitter is needed only to spread the nodes of one run.
pub(crate) fn run_spec(schedule: &Schedule, tick_ms: u64) -> TaskSpec {
    let mut spec = tick_spec(schedule, tick_ms, false);
    spec.origin.iter_mut().for_each(|origin| origin.backfill = true);
    if let Some(rules) = &mut spec.rules {
        rules.delay_ms = None;
        rules.jitter_ms = rules.jitter_ms.filter(|_| rules.fan_out.is_some());
    }
    spec
}
