//! Schedules: orders about them, and what is shown of them. [`ticks`] makes their ticks into tasks.
//!
//! # The way of one tick
//!
//! 1. A schedule is a record in the task log, under a key that follows from its name. The record says until when every tick is
//!    decided (`until`). A release that knows of tasks alone refuses such a record.
//! 2. The leader has a timer for each schedule, set anew when the wall clock was. When a tick has come, and inside the lease only,
//!    it becomes a task, or is skipped for a counted reason: it is older than the grace and `--misfire` skips it, or another run of
//!    the schedule is not final and `--overlap` skips it.
//! 3. The task's id is a hash of the schedule's id and the tick. Task and schedule are written in one group of changes, tasks in
//!    front. A leader that finds the tasks and not the schedule's progress decides again, and comes to the same ids.
//! 4. From then on it is a task like any other; its `origin` names schedule and tick.
//!
//! **Invariant:** every tick between a schedule's beginning and its `until` is one task or a counted reason. Only pausing and
//! replacing a schedule give up, uncounted, ticks that had come and found no room yet.
//!
//! **Invariant:** `until` only grows, so that neither a new leader nor a clock that is set back decides a tick twice. Resuming a
//! schedule takes it back where a leader's clock was ahead; the tasks of that time keep their ids, and none of their ticks runs again.

mod boots;
pub(super) mod loaded;
mod overlap;
mod stall_report;
pub(super) mod stalls;
mod ticks;

use cron::Ticks;
use proto::api::{ApiError, ApiErrorKind};
use proto::schedule::{
    Origin, RECENT_MAX, RecentRun, SCHEDULES_MAX, ScheduleDone, ScheduleName, ScheduleOrder, SchedulePage,
    ScheduleSpec, ScheduleView, SchedulesAhead, TickEnd,
};
use proto::task::TaskSpec;
use proto::{FRAME_BYTES_MAX, ScheduleId, TaskId, level};
use task_store::{Owner, Schedule, Task, record_bytes, rules_bytes, schedule_key};

pub(super) use self::overlap::schedule_lock_key;
use super::Core;
use super::requests::full;
use crate::effect::Now;

/// Number of future due times that are shown for one schedule.
const SHOWN: usize = 5;

/// Number of past runs that are shown for one schedule.
const RUNS_SHOWN: usize = 100;

/// Number of milliseconds by which a schedule has to be ahead of the clock to be reported. Smaller differences between the clocks
/// of leaders are normal.
const AHEAD_MS: u64 = 60_000;

type Answer = Result<ScheduleDone, ApiError>;

pub(super) fn invalid(error: impl ToString) -> ApiError {
    ApiError::new(ApiErrorKind::Invalid, error.to_string())
}

fn missing(name: &ScheduleName) -> ApiError {
    ApiError::new(ApiErrorKind::NotFound, format!("schedule {name} not found; see taskd schedule list"))
}

impl Core {
    /// Adds, changes, triggers or removes a schedule. `room` is the number of bytes that new tasks may still occupy in the log,
    /// and is reduced accordingly.
    ///
    /// # Errors
    /// The order is invalid, or there is no room.
    pub(crate) fn schedule_order(&mut self, now: Now, order: ScheduleOrder, room: &mut u64) -> Answer {
        let key = schedule_key(order.name());
        match order {
            ScheduleOrder::Add { name, id, spec, replace } => {
                self.add_schedule(now, name, id, *spec, replace, room)
            }
            ScheduleOrder::Pause(name) => {
                // Ticks until now become tasks, as far as there is room. The others are skipped: a pause during a backlog
                // is meant to end it.
                self.decide_now(now, key, room);
                self.change_schedule(now, &name, |schedule| !std::mem::replace(&mut schedule.paused, true))
            }
            ScheduleOrder::Resume(name) => {
                let ahead = self.db.schedule_at(key).is_some_and(|schedule| self.is_ahead(now, schedule));
                if ahead {
                    self.disown_early_ticks(now, key);
                }
                self.change_schedule(now, &name, |schedule| {
                    let resumes = std::mem::take(&mut schedule.paused) || ahead;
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
                let schedule = self.schedule_view(now, &name)?;
                self.remove_schedule(key);
                Ok(ScheduleDone { changed: true, schedule: Box::new(schedule), task: None })
            }
            ScheduleOrder::Trigger { name, task } => self.trigger(now, &name, task, room),
        }
    }

    /// Removes a schedule. Its tasks remain.
    pub(super) fn remove_schedule(&mut self, key: u128) {
        let Some((id, name)) = self.db.schedule_at(key).map(|it| (it.id, it.name().clone())) else { return };
        self.forget_schedule(key);
        self.forget_boots(id);
        self.db.remove_entry(Owner::Failing, &format!("schedule {name}"));
        self.db.remove_schedule(key);
    }

    fn add_schedule(
        &mut self,
        now: Now,
        name: ScheduleName,
        id: ScheduleId,
        spec: ScheduleSpec,
        replace: bool,
        room: &mut u64,
    ) -> Answer {
        let ticks = self.check_schedule(now, &spec)?;
        // The owner does not count: a script that adds its schedules again may run as another user.
        let unowned = |spec: &ScheduleSpec| {
            let mut spec = spec.clone();
            spec.task.owner = None;
            spec
        };
        let before = self.db.schedule(&name).map(|schedule| unowned(&schedule.spec) == unowned(&spec));
        match before {
            Some(true) => return self.done(now, &name, false, None),
            Some(false) if !replace => {
                return Err(ApiError::new(
                    ApiErrorKind::Conflict,
                    format!(
                        "schedule {name} already exists with a different definition (see taskd \
                         schedule show {name}); to replace it, add --replace"
                    ),
                ));
            }
            _ => {}
        }
        self.put_schedule(now, &name, id, spec, &ticks, room)?;
        self.done(now, &name, true, None)
    }

    /// Checks a schedule like an order to add it, and returns its ticks.
    fn check_schedule(&self, now: Now, spec: &ScheduleSpec) -> Result<Ticks, ApiError> {
        spec.check().map_err(invalid)?;
        let ticks = Ticks::parse(&spec.cron, &spec.zone, now.wall_ms).map_err(invalid)?;
        self.check_schedule_task(spec)?;
        if self.resolve_job(&spec.task)?.is_some() && ticks.is_reboot() {
            return Err(invalid(
                "a @reboot schedule runs a task on the node that has booted, so it cannot run a job",
            ));
        }
        Ok(ticks)
    }

    /// Checks that every member that may become leader supports the schedule.
    pub(super) fn check_schedule_level(&self, spec: &ScheduleSpec) -> Result<(), ApiError> {
        level::of_schedule(spec).map_or(Ok(()), |(level, what)| self.require(level, what))
    }

    /// Checks the task of a schedule: whether this cluster can run it, and whether the schedule's record can hold it.
    pub(super) fn check_schedule_task(&self, spec: &ScheduleSpec) -> Result<(), ApiError> {
        self.check_schedule_level(spec)?;
        self.check_runnable(&spec.task)?;
        self.check_hook(&spec.task)?;
        self.check_abilities(&spec.task)?;
        if spec.task.origin.is_some() {
            return Err(invalid("origin can be set only on tasks created by a schedule"));
        }
        let (bytes, max) = (spec.task.payload.len(), self.settings.payload_inline_max);
        if bytes > max {
            return Err(invalid(format!(
                "the payload is {bytes} bytes, but a schedule allows at most {max}; put the data on \
                 shared storage and pass its path"
            )));
        }
        Ok(())
    }

    /// Adds a schedule, or replaces the one that has this name.
    ///
    /// # Errors
    /// There is no room. Nothing was changed.
    pub(super) fn put_schedule(
        &mut self,
        now: Now,
        name: &ScheduleName,
        id: ScheduleId,
        spec: ScheduleSpec,
        ticks: &Ticks,
        room: &mut u64,
    ) -> Result<(), ApiError> {
        let key = schedule_key(name);
        let before = self.db.schedule_at(key).is_some();
        if !before && self.db.schedules_len() >= SCHEDULES_MAX {
            return Err(ApiError::new(
                ApiErrorKind::Full,
                format!("the limit of {SCHEDULES_MAX} schedules has been reached; remove a schedule first"),
            ));
        }
        if self.db.get(TaskId::from_u128(key)).is_some() {
            return Err(invalid(
                "the storage key for this schedule name conflicts with a task ID; use another name",
            ));
        }
        if !self.admit_definition(room, schedule_bytes(&spec)) {
            return Err(full());
        }
        if before {
            // Ticks until now become tasks, as far as there is room.
            self.decide_now(now, key, room);
            self.db.change_schedule(key, |schedule| {
                schedule.spec = spec;
                schedule.progress.skip_until(now.wall_ms);
                schedule.progress.offset_s = ticks.offset_s(schedule.progress.until_ms);
            });
        } else {
            self.db.insert_schedule(Schedule::new(name.clone(), id, spec, now.wall_ms));
        }
        self.load_schedule(now, key);
        Ok(())
    }

    fn change_schedule(
        &mut self,
        now: Now,
        name: &ScheduleName,
        change: impl FnOnce(&mut Schedule) -> bool,
    ) -> Answer {
        let key = schedule_key(name);
        let mut schedule = self.db.schedule(name).ok_or_else(|| missing(name))?.clone();
        let changed = change(&mut schedule);
        if changed {
            self.db.change_schedule(key, |before| *before = schedule);
            self.arm(now, key);
        }
        self.done(now, name, changed, None)
    }

    /// Returns true if the schedule has already handled future due times, because the clock of an earlier leader was fast.
    fn is_ahead(&self, now: Now, schedule: &Schedule) -> bool {
        let until_ms = schedule.progress.until_ms;
        let Some(loaded) = self.schedules.loaded.get(&schedule.key()) else { return false };
        // A lead of a single tick does not count: that tick has run and comes no more in any case.
        until_ms > now.wall_ms.saturating_add(AHEAD_MS)
            && loaded.ticks.next_after(now.wall_ms).is_some_and(|next| next < until_ms)
    }

    /// Returns a summary of the schedules that create no tasks for now, because the clock of an earlier leader was fast. None if
    /// there are no such schedules.
    pub(super) fn schedules_ahead(&self, now: Now) -> Option<SchedulesAhead> {
        let all = self.db.schedules_after(None);
        let mut ahead = all.filter(|schedule| !schedule.paused && self.is_ahead(now, schedule));
        let first = ahead.next()?;
        let (count, until_ms) = ahead.fold((1, first.progress.until_ms), |(count, until_ms), schedule| {
            (count + 1, until_ms.max(schedule.progress.until_ms))
        });
        Some(SchedulesAhead { first: first.name().clone(), count, until_ms })
    }

    /// Changes the tasks that an earlier leader with a fast clock has created for future due times, so that no leader concludes
    /// from these tasks that the times have come. The tasks keep their ids, so that they are not created again.
    fn disown_early_ticks(&mut self, now: Now, key: u128) {
        if let Some(loaded) = self.schedules.loaded.get_mut(&key) {
            loaded.come_until_ms = 0;
        }
        let Some(schedule) = self.db.schedule_at(key) else { return };
        let is_early = |origin: &Origin| {
            !origin.triggered && origin.schedule == *schedule.name() && origin.tick_ms > now.wall_ms
        };
        let early = self.db.iter().filter(|task| task.spec.origin.as_deref().is_some_and(is_early));
        for id in early.map(|task| task.id()).collect::<Vec<_>>() {
            self.db.change(id, |task| {
                if let Some(origin) = &mut task.spec.origin {
                    origin.triggered = true;
                }
            });
        }
    }

    /// Creates a task of the schedule at once, no matter whether an earlier one still runs. This does not affect the schedule's
    /// due times.
    fn trigger(&mut self, now: Now, name: &ScheduleName, id: TaskId, room: &mut u64) -> Answer {
        let schedule = self.db.schedule(name).ok_or_else(|| missing(name))?;
        if let Some(task) = self.db.get(id) {
            let ours = task.spec.origin.as_ref().is_some_and(|origin| origin.schedule == *name);
            if ours {
                return self.done(now, name, false, Some(id));
            }
            return Err(invalid("the task ID is already in use; use a random ID"));
        }
        if self.db.state_of(id).is_some() {
            // A repeated request whose task has been purged since.
            return self.done(now, name, false, Some(id));
        }
        if self.db.is_reserved(id) {
            return Err(invalid("the task ID is reserved; use a random ID"));
        }
        let spec = tick_spec(schedule, now.wall_ms, true);
        if let Some(waiting) = self.db.waiting_duplicate(&spec) {
            return self.done(now, name, false, Some(waiting.id()));
        }
        self.check_room(&spec)?;
        *room = self.room_after(*room, &spec, spec.payload.len()).ok_or_else(full)?;
        self.create(now, id, spec, None);
        self.done(now, name, true, Some(id))
    }

    fn done(&self, now: Now, name: &ScheduleName, changed: bool, task: Option<TaskId>) -> Answer {
        Ok(ScheduleDone { changed, schedule: Box::new(self.schedule_view(now, name)?), task })
    }

    /// Returns a schedule with its payload, its next due times and its past runs.
    ///
    /// # Errors
    /// There is no schedule with this name.
    pub(crate) fn schedule_view(&self, now: Now, name: &ScheduleName) -> Result<ScheduleView, ApiError> {
        let schedule = self.db.schedule(name).ok_or_else(|| missing(name))?;
        let mut view = self.view_of(now, schedule);
        view.spec.task.payload.clone_from(&schedule.spec.task.payload);
        view.runs = self.db.last_runs(name).take(RUNS_SHOWN).filter_map(Task::as_run).collect();
        if let Some(loaded) = self.schedules.loaded.get(&schedule.key()) {
            while let Some(next) = view.next_ms.last().and_then(|last| loaded.ticks.next_after(*last))
                && view.next_ms.len() < SHOWN
            {
                view.next_ms.push(next);
            }
        }
        Ok(view)
    }

    fn recent_runs(&self, name: &ScheduleName) -> Vec<RecentRun> {
        let mut recent: Vec<_> =
            self.db.last_runs(name).take(RECENT_MAX).filter_map(Task::as_recent_run).collect();
        recent.reverse();
        recent
    }

    /// Returns as many schedules as fit into one answer, in the order of their names. The page starts after the name `after`, or
    /// with the first schedule.
    pub(crate) fn schedule_page(&self, now: Now, after: Option<&ScheduleName>) -> SchedulePage {
        // Names of the fields, numbers and recent runs, beside the texts.
        const VIEW: u64 = 800 + 60 * RECENT_MAX as u64;
        let mut left = FRAME_BYTES_MAX as u64 / 2;
        let mut schedules = Vec::new();
        for schedule in self.db.schedules_after(after) {
            let view = self.view_of(now, schedule);
            let trouble = view.trouble.as_ref().map_or(0, String::len) as u64;
            let bytes =
                VIEW + trouble + schedule_bytes(&schedule.spec) - schedule.spec.task.payload.len() as u64;
            let Some(rest) = left.checked_sub(bytes) else { break };
            left = rest;
            schedules.push(view);
        }
        SchedulePage { schedules, total: self.db.schedules_len() as u64 }
    }

    /// Returns a schedule as users see it, without its payload and past runs, and with only the next due time.
    fn view_of(&self, now: Now, schedule: &Schedule) -> ScheduleView {
        let key = schedule.key();
        let Schedule { id, spec, created_ms, paused, progress, configured, .. } = schedule;
        let name = schedule.name();
        let loaded = self.schedules.loaded.get(&key);
        let ahead = self.is_ahead(now, schedule).then(|| {
            format!(
                "suspended until {}: a former leader's clock was ahead, so runs up to that time were \
                 already processed. To resume now, run `taskd schedule resume {name}`; runs that started \
                 early are not repeated",
                cron::rfc3339(progress.until_ms)
            )
        });
        let last_task = progress.last.and_then(|tick| match tick.end {
            TickEnd::Task(task) => self.db.get(task),
            TickEnd::Overlapped(_) | TickEnd::Missed => None,
        });
        ScheduleView {
            name: name.clone(),
            id: *id,
            revision: schedule.revision(),
            spec: without_payload(spec),
            paused: *paused,
            configured: *configured,
            created_ms: *created_ms,
            last: progress.last,
            last_state: last_task.map(|task| task.state),
            next_ms: loaded.and_then(|loaded| loaded.next_ms).into_iter().collect(),
            counts: progress.counts,
            trouble: self
                .stall_sentence(now, schedule)
                .or_else(|| self.schedules.trouble.get(&key).cloned())
                .or(ahead),
            zone_data: Some(cron::zone_data().to_owned()),
            runs: Vec::new(),
            recent: self.recent_runs(name),
        }
    }

    /// Describes which schedule created a task, and for which due time. The text is the end of a sentence. It is empty if no
    /// schedule created the task.
    pub(super) fn origin_words(&self, task: &Task) -> String {
        let Some(origin) = task.spec.origin.as_deref() else { return String::new() };
        let Origin { schedule: name, tick_ms, triggered } = origin;
        let tick = cron::rfc3339(*tick_ms);
        if *triggered {
            return format!("; schedule {name} was triggered at {tick}");
        }
        let skipped = self.db.schedule(name).map(|schedule| schedule.progress);
        let skipped = skipped.filter(|it| it.last_task == Some(task.id()) && it.skipped_for_it > 0);
        let skipped = skipped.map_or_else(String::new, |progress| {
            format!(
                "; the next {} runs were skipped because this run had not finished",
                progress.skipped_for_it
            )
        });
        format!("; created by schedule {name} for the run due at {tick}{skipped}")
    }
}

/// Returns the task to create for a due time of the schedule. `triggered` is true if somebody has asked for the task instead.
fn tick_spec(schedule: &Schedule, tick_ms: u64, triggered: bool) -> TaskSpec {
    let mut spec = schedule.spec.task.clone();
    spec.name.get_or_insert_with(|| format!("{}@{}", schedule.name(), cron::rfc3339(tick_ms)));
    spec.origin = Some(Box::new(Origin { schedule: schedule.name().clone(), tick_ms, triggered }));
    spec
}

fn without_payload(spec: &ScheduleSpec) -> ScheduleSpec {
    let task = &spec.task;
    ScheduleSpec {
        cron: spec.cron.clone(),
        zone: spec.zone.clone(),
        task: TaskSpec {
            payload: Vec::new(),
            kind: task.kind.clone(),
            name: task.name.clone(),
            labels: task.labels.clone(),
            idempotency_key: None,
            rules: task.rules.clone(),
            origin: None,
            owner: task.owner.clone(),
            ..*task
        },
        ..*spec
    }
}

/// Returns an upper bound on the bytes that a schedule's record needs.
pub(super) fn schedule_bytes(spec: &ScheduleSpec) -> u64 {
    let texts = spec.cron.len() + spec.zone.len() + spec.task.kind.len() + rules_bytes(&spec.task);
    record_bytes(&spec.task) + (texts + spec.task.payload.len()) as u64
}
