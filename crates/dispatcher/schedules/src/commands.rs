//! Commands that add, change, trigger and remove schedules.

use cron::Ticks;
use proto::api::{ApiError, ApiErrorKind};
use proto::schedule::{Origin, SCHEDULES_MAX, ScheduleDone, ScheduleName, ScheduleOrder, ScheduleSpec};
use proto::{TaskId, level};
use task_engine::{Annotation, Control, Engine, Now, invalid};
use task_store::{Schedule, TaskEvent, record_bytes, rules_bytes, schedule_key};

use crate::Schedules;
use crate::boots::remove_boots;
use crate::configure::awaits_job;
use crate::evidence::{self, Evidence};
use crate::ticks::{UNAPPLIED, tick_spec};

/// The lead over the clock beyond which a schedule is reported as ahead, in milliseconds. Smaller differences between the clocks
/// of leaders are normal.
const AHEAD_MS: u64 = 60_000;

type Response = Result<ScheduleDone, ApiError>;

impl Schedules {
    /// Adds, changes, triggers or removes a schedule. `room` is the number of bytes that new tasks may still occupy in the log,
    /// and is reduced accordingly.
    ///
    /// # Errors
    /// The command is invalid, or there is no room.
    pub fn execute(
        &mut self,
        engine: &mut Control<'_>,
        now: Now,
        command: ScheduleOrder,
        room: &mut u64,
    ) -> Response {
        let key = schedule_key(command.name());
        match command {
            ScheduleOrder::Add { name, id, spec, replace } => {
                self.add_schedule(engine, now, Schedule::new(name, id, *spec, now.wall_ms), replace, room)
            }
            ScheduleOrder::Pause(name) => {
                // Due ticks become tasks while there is room. The rest are skipped, because a pause during a backlog is meant to
                // clear it. Deferred ticks are skipped too, because a renamed schedule may have run them.
                if !self.has_deferred_ticks(key) {
                    self.flush_ticks(engine, now, key, room);
                }
                self.change_schedule(engine, now, &name, |schedule| schedule.set_paused(true))
            }
            ScheduleOrder::Resume(name) => {
                let ahead = engine.db().schedule_at(key).is_some_and(|schedule| self.is_ahead(now, schedule));
                if ahead {
                    self.mark_early_ticks_triggered(engine, now, key);
                }
                let paused = engine.db().schedule_at(key).filter(|schedule| schedule.paused);
                // The operator wants an undeclared schedule to run, so it must not be paused again.
                let is_kept = paused.is_some_and(|schedule| {
                    schedule.is_paused_automatically()
                        || matches!(evidence::about(engine, now, schedule), Evidence::Omitted(_))
                });
                if paused.is_some() {
                    self.mark_active(now, key);
                }
                self.change_schedule(engine, now, &name, |schedule| {
                    if is_kept && let Some(declaration) = &mut schedule.declaration {
                        declaration.may_pause = false;
                    }
                    let resumes = schedule.set_paused(false) || ahead;
                    if ahead {
                        schedule.progress.until_ms = now.wall_ms;
                    }
                    if resumes {
                        schedule.progress.skip_until(now.wall_ms);
                    }
                    resumes
                })
            }
            ScheduleOrder::Remove(name) => {
                let schedule = self.schedule_view(engine, now, &name)?;
                if let Some(stored) = engine.db().schedule_at(key) {
                    engine.check_undeclared(now, stored)?;
                }
                self.remove_schedule(engine, key);
                Ok(ScheduleDone { changed: true, schedule: Box::new(schedule), task: None })
            }
            ScheduleOrder::Trigger { name, task } => self.trigger(engine, now, &name, task, room),
        }
    }

    /// Removes a schedule. Its tasks remain.
    pub(crate) fn remove_schedule(&mut self, engine: &mut Control<'_>, key: u128) {
        let Some((id, name)) = engine.db().schedule_at(key).map(|it| (it.id, it.name().clone())) else {
            return;
        };
        self.unload_schedule(engine, key);
        remove_boots(engine, id);
        engine.publish(TaskEvent::ScheduleRemoved(name));
        engine.remove_schedule(key);
    }

    fn add_schedule(
        &mut self,
        engine: &mut Control<'_>,
        now: Now,
        new: Schedule,
        replace: bool,
        room: &mut u64,
    ) -> Response {
        let (name, ticks) = (new.name().clone(), check_schedule(engine, now, &new.spec)?);
        // The owner is ignored, because a script that adds its schedules again may run as another user.
        let unowned = |spec: &ScheduleSpec| {
            let mut spec = spec.clone();
            spec.task.owner = None;
            spec
        };
        let before =
            engine.db().schedule(&name).map(|schedule| unowned(&schedule.spec) == unowned(&new.spec));
        let key = new.key();
        match before {
            Some(true) => {}
            Some(false) if !replace => {
                return Err(ApiError::new(
                    ApiErrorKind::Conflict,
                    format!(
                        "schedule {name} already exists with a different definition (see taskd \
                         schedule show {name}); to replace it, add --replace"
                    ),
                ));
            }
            _ => self.put_schedule(engine, now, new, &ticks, room)?,
        }
        // After a rollback to an older SDK, this request is the only sign that the schedule is declared again.
        let is_resumed = replace && self.end_automatic_pause(engine, now, key);
        self.review_applied(engine, now, key, before.is_none(), room);
        self.done(engine, now, &name, before != Some(true) || is_resumed, None)
    }

    /// Adds a schedule, or replaces the one that has this name.
    ///
    /// # Errors
    /// There is no room. Nothing was changed.
    pub(crate) fn put_schedule(
        &mut self,
        engine: &mut Control<'_>,
        now: Now,
        mut new: Schedule,
        ticks: &Ticks,
        room: &mut u64,
    ) -> Result<(), ApiError> {
        let key = schedule_key(new.name());
        let before = engine.db().schedule_at(key).is_some();
        if !before && engine.db().schedules_len() >= SCHEDULES_MAX {
            return Err(ApiError::new(
                ApiErrorKind::Full,
                format!("the limit of {SCHEDULES_MAX} schedules has been reached; remove a schedule first"),
            ));
        }
        engine.db().check_storage_key(key)?;
        engine.admit_definition(room, schedule_bytes(&new.spec))?;
        if before {
            self.review_declaration(engine, now, key, room);
            self.skip_while_staged(engine, now, key, room);
            // Due ticks become tasks while there is room.
            self.flush_ticks(engine, now, key, room);
            // Ticks that have waited for a job run with the new definition.
            let next_ms = self.loaded.get(&key).and_then(|it| it.next_ms).filter(|_| awaits_job(engine, key));
            let start_ms = next_ms.map_or(now.wall_ms, |ms| ms.saturating_sub(1).min(now.wall_ms));
            engine.change_schedule(key, |schedule| {
                schedule.spec = new.spec;
                schedule.progress.skip_until(start_ms);
                schedule.progress.offset_s = ticks.offset_s(schedule.progress.until_ms);
            });
        } else {
            new.skew_ms = engine.db().newest_ms().saturating_sub(new.created_ms);
            engine.insert_schedule(new);
        }
        self.load_schedule(engine, now, key);
        self.mark_active(now, key);
        Ok(())
    }

    pub(crate) fn change_schedule(
        &mut self,
        engine: &mut Control<'_>,
        now: Now,
        name: &ScheduleName,
        change: impl FnOnce(&mut Schedule) -> bool,
    ) -> Response {
        let key = schedule_key(name);
        let mut schedule = engine.db().schedule(name).ok_or_else(|| missing(name))?.clone();
        let changed = change(&mut schedule);
        if changed {
            engine.change_schedule(key, |before| *before = schedule);
            self.arm(engine, now, key);
        }
        self.done(engine, now, name, changed, None)
    }

    /// Returns true if the schedule has already processed future ticks, because the clock of an earlier leader was fast.
    pub(crate) fn is_ahead(&self, now: Now, schedule: &Schedule) -> bool {
        let until_ms = schedule.progress.until_ms;
        let Some(loaded) = self.loaded.get(&schedule.key()) else { return false };
        // A lead of a single tick is ignored, because that tick has run and would not be repeated anyway.
        until_ms > now.wall_ms.saturating_add(AHEAD_MS)
            && loaded.ticks.next_after(now.wall_ms).is_some_and(|next| next < until_ms)
    }

    /// Marks the tasks that a leader with a fast clock created for future ticks as triggered, so that no leader infers from them
    /// that those ticks are due. The tasks keep their IDs, so that they are not created again.
    fn mark_early_ticks_triggered(&mut self, engine: &mut Control<'_>, now: Now, key: u128) {
        if let Some(loaded) = self.loaded.get_mut(&key) {
            loaded.due_until_ms = 0;
        }
        let Some(schedule) = engine.db().schedule_at(key) else { return };
        let is_early = |origin: &Origin| {
            !origin.triggered
                && !origin.backfill
                && origin.schedule == *schedule.name()
                && origin.tick_ms > now.wall_ms
        };
        let early =
            engine.db().iter_scheduled().filter(|task| task.spec.origin.as_deref().is_some_and(is_early));
        for id in early.map(|task| task.id()).collect::<Vec<_>>() {
            engine.annotate(id, Annotation::Triggered);
        }
    }

    /// Creates a task of the schedule immediately, even if an earlier one is still running. The schedule's ticks are not
    /// affected.
    fn trigger(
        &mut self,
        engine: &mut Control<'_>,
        now: Now,
        name: &ScheduleName,
        id: TaskId,
        room: &mut u64,
    ) -> Response {
        let schedule = engine.db().schedule(name).ok_or_else(|| missing(name))?;
        if was_created(engine, name, id)? {
            return self.done(engine, now, name, false, Some(id));
        }
        check_manual_start(engine, schedule)?;
        let spec = tick_spec(schedule, now.wall_ms, true);
        if let Some(waiting) = engine.db().waiting_duplicate(&spec) {
            return self.done(engine, now, name, false, Some(waiting.id()));
        }
        engine.admit(room, &spec)?;
        engine.create(now, id, spec);
        self.done(engine, now, name, true, Some(id))
    }

    pub(crate) fn done(
        &self,
        engine: &Engine,
        now: Now,
        name: &ScheduleName,
        changed: bool,
        task: Option<TaskId>,
    ) -> Response {
        Ok(ScheduleDone { changed, schedule: Box::new(self.schedule_view(engine, now, name)?), task })
    }
}

/// Returns true if an earlier request has already created the schedule's task with this ID.
///
/// # Errors
/// The ID is not available to the schedule.
pub(crate) fn was_created(engine: &Engine, name: &ScheduleName, id: TaskId) -> Result<bool, ApiError> {
    match engine.db().get(id) {
        Some(task) if task.spec.origin.as_ref().is_some_and(|origin| origin.schedule == *name) => Ok(true),
        Some(_) => Err(invalid("the task ID is already in use; use a random ID")),
        // The task has been purged since.
        None if engine.db().state_of(id).is_some() => Ok(true),
        None if engine.db().is_reserved(id) => Err(invalid("the task ID is reserved; use a random ID")),
        None => Ok(false),
    }
}

/// Rejects a trigger or a backfill that would let its caller approve its own run, which belongs to the
/// schedule's owner. Also rejects them while the schedule [awaits its job](awaits_job).
pub(crate) fn check_manual_start(engine: &Engine, schedule: &Schedule) -> Result<(), ApiError> {
    let Some(name) = &schedule.spec.task.rules().job else { return Ok(()) };
    if awaits_job(engine, schedule.key()) {
        return Err(ApiError::new(ApiErrorKind::Conflict, format!("{UNAPPLIED}; try again later")));
    }
    let mut gates =
        engine.jobs().find(name).into_iter().flat_map(|job| &job.steps).flat_map(|step| &step.gate);
    if !gates.any(|gate| gate.excludes_owner) {
        return Ok(());
    }
    Err(invalid(format!(
        "job {name} has a step with self_approval = false, so a run must belong to the caller who starts it; use \
         taskd job run {name}"
    )))
}

pub(crate) fn missing(name: &ScheduleName) -> ApiError {
    ApiError::new(ApiErrorKind::NotFound, format!("schedule {name} not found; see taskd schedule list"))
}

/// Checks a schedule like a request to add it, and returns its ticks.
fn check_schedule(engine: &Engine, now: Now, spec: &ScheduleSpec) -> Result<Ticks, ApiError> {
    spec.check().map_err(invalid)?;
    let ticks = Ticks::parse(&spec.cron, &spec.zone, now.wall_ms).map_err(invalid)?;
    check_schedule_task(engine, spec)?;
    if engine.jobs().resolve(&spec.task)?.is_some() && ticks.is_reboot() {
        return Err(invalid(
            "a @reboot schedule runs a task on the node that has booted, so it cannot run a job",
        ));
    }
    Ok(ticks)
}

/// Checks that every member that may become leader supports the schedule.
pub(crate) fn check_schedule_level(engine: &Engine, spec: &ScheduleSpec) -> Result<(), ApiError> {
    level::of_schedule(spec).map_or(Ok(()), |feature| engine.require(feature))
}

/// Checks that this cluster can run a schedule's task, and that the task fits into the schedule's record.
pub fn check_schedule_task(engine: &Engine, spec: &ScheduleSpec) -> Result<(), ApiError> {
    task_engine::reject_reference(&spec.task, "a schedule")?;
    check_schedule_level(engine, spec)?;
    engine.check_runnable(&spec.task)?;
    engine.check_hook(&spec.task)?;
    engine.check_capabilities(&spec.task)?;
    if spec.task.origin.is_some() {
        return Err(invalid("origin can be set only on tasks created by a schedule"));
    }
    let (bytes, max) = (spec.task.payload.len(), engine.settings().payload_inline_max);
    if bytes > max {
        return Err(invalid(format!(
            "the payload is {bytes} bytes, but a schedule allows at most {max}; put the data on \
                 shared storage and pass its path"
        )));
    }
    Ok(())
}

/// Returns an upper bound on the bytes that a schedule's record needs.
pub fn schedule_bytes(spec: &ScheduleSpec) -> u64 {
    let texts = spec.cron.len() + spec.zone.len() + spec.task.kind.len() + rules_bytes(&spec.task);
    record_bytes(&spec.task) + (texts + spec.task.payload.len()) as u64
}
