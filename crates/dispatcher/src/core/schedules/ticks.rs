//! Ticks of schedules. Each becomes one task, or is skipped for a recorded reason.

use std::time::Duration;

use cron::Ticks;
use proto::TaskId;
use proto::notify::Event;
use proto::schedule::{Misfire, Overlap, TickEnd};
use proto::task::{Condition, Dependency};
use task_store::{ScheduleProgress, tick_task};

use super::loaded::Loaded;
use crate::core::Core;
use crate::effect::{Now, Timer};

/// Number of due times of one schedule that are handled at once.
const TICKS_MAX: usize = 1_000;

/// Number of tasks that all schedules together may create at once.
const TASKS_MAX: usize = 2_048;

/// Number of due times of all schedules together that are examined at once. This takes some tens of milliseconds.
const LOOKS_MAX: usize = 10_000;

/// Effort of the search for the newest of many missed due times. It counts like this number of examined due times.
const NEWEST_LOOKS: usize = 64;

/// Number of missed due times of one schedule that are counted one by one. Of the rest, only the newest is examined.
const MISSED_COUNTED: usize = 100;

/// Number of consecutive missed due times for which tasks are created late. If a schedule has missed more, an operator has to
/// decide what to do.
const MADE_GOOD_MAX: u32 = 10_000;

/// Pause before a schedule tries again to create a task for which there was no room.
const TRY_AGAIN: Duration = Duration::from_secs(1);

/// Difference between wall clock and monotonic clock from which all timers of schedules are set again, in milliseconds.
const WALL_DRIFT_MS: u64 = 200;

/// How much work the schedules may still do at once, so that other requests do not wait for long.
#[derive(Debug)]
struct Budget {
    tasks: usize,
    looks: usize,
}

impl Default for Budget {
    fn default() -> Self {
        Self { tasks: TASKS_MAX, looks: LOOKS_MAX }
    }
}

impl Budget {
    const fn is_spent(&self) -> bool {
        self.tasks == 0 || self.looks == 0
    }
}

/// What is left to do for a schedule after a round in which its due times were handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Turn {
    /// Nothing, until its next due time comes.
    Done,
    /// Further due times have already come.
    More,
    /// A task could not be created because there was no room, so it has to be tried again.
    Stuck,
}

impl Core {
    /// Parses the cron expression of a schedule and sets its timer.
    pub(in crate::core) fn load_schedule(&mut self, now: Now, key: u128) {
        self.forget_schedule(key);
        let Some(schedule) = self.db.schedule_at(key) else { return };
        let progress = schedule.progress;
        match Ticks::parse(&schedule.spec.cron, &schedule.spec.zone, progress.until_ms) {
            Ok(mut ticks) => {
                if let Some(tick) = progress.last.filter(|tick| tick.at_ms == progress.until_ms) {
                    // During an upgrade the earlier leader may have had other time zone data. By the instant alone, a decided
                    // tick could come again an hour later, or another one be skipped.
                    ticks.take_over(tick.at_ms, progress.offset_s);
                }
                self.schedules
                    .loaded
                    .insert(key, Loaded { ticks, timer: None, come_until_ms: 0, next_ms: None });
                self.arm(now, key);
            }
            Err(error) => {
                tracing::error!(target: "dispatcher::schedules::ticks", schedule = %schedule.name(), %error, "cannot compute the run times of the schedule");
                self.schedules.trouble.insert(key, error.to_string());
            }
        }
    }

    /// Handles that an earlier leader has created a task for the due time `tick_ms`, but has not recorded this in the schedule.
    /// The schedule then catches up to this time before any task is assigned, because its tasks may have to wait for each other.
    pub(in crate::core) fn tick_was_made(&mut self, key: u128, tick_ms: u64) {
        if let Some(loaded) = self.schedules.loaded.get_mut(&key) {
            loaded.come_until_ms = loaded.come_until_ms.max(tick_ms);
            self.schedules.due.insert(key);
        }
    }

    /// Removes the parsed cron expression and the timer of a schedule.
    pub(in crate::core) fn forget_schedule(&mut self, key: u128) {
        self.recheck_overlaps(key);
        if let Some(schedule) = self.db.schedule_at(key) {
            self.schedules.stalls.forget(schedule.name());
        }
        self.schedules.due.remove(&key);
        self.schedules.trouble.remove(&key);
        if let Some(at) = self.schedules.loaded.remove(&key).and_then(|loaded| loaded.timer) {
            self.waiting.clear_timer(at, Timer::Tick(key));
        }
    }

    /// Sets the timer of a schedule to its next due time.
    pub(super) fn arm(&mut self, now: Now, key: u128) {
        self.schedules.due.remove(&key);
        let Some(schedule) = self.db.schedule_at(key) else { return };
        let Some(loaded) = self.schedules.loaded.get_mut(&key) else { return };
        self.schedules.trouble.remove(&key);
        let next_ms = loaded.ticks.next_after(schedule.progress.until_ms).filter(|_| !schedule.paused);
        loaded.next_ms = next_ms;
        if next_ms.is_none() && !schedule.paused && !loaded.ticks.is_reboot() {
            let never = cron::Invalid::Never(schedule.spec.cron.clone());
            self.schedules.trouble.insert(key, never.to_string());
        }
        let come_until_ms = now.wall_ms.max(loaded.come_until_ms);
        let at = next_ms.map(|next| now.at + Duration::from_millis(next.saturating_sub(come_until_ms)));
        self.set_tick(key, at);
    }

    fn set_tick(&mut self, key: u128, at: Option<clock::Instant>) {
        let Some(loaded) = self.schedules.loaded.get_mut(&key) else { return };
        if let Some(before) = std::mem::replace(&mut loaded.timer, at) {
            self.waiting.clear_timer(before, Timer::Tick(key));
        }
        if let Some(at) = at {
            self.waiting.set_timer(at, Timer::Tick(key));
        }
    }

    /// Sets the timers of all schedules again if the wall clock has been changed.
    pub(in crate::core) fn watch_wall(&mut self, now: Now) {
        let set = self.schedules.wall;
        let passed = u64::try_from(now.at.since(set.at).as_millis()).unwrap_or(u64::MAX);
        if set.wall_ms.saturating_add(passed).abs_diff(now.wall_ms) > WALL_DRIFT_MS {
            self.schedules.wall = now;
            for key in self.schedules.loaded.keys().copied().collect::<Vec<_>>() {
                self.arm(now, key);
            }
        }
    }

    pub(in crate::core) fn schedule_is_due(&mut self, key: u128) {
        if let Some(loaded) = self.schedules.loaded.get_mut(&key) {
            loaded.timer = None;
            self.schedules.due.insert(key);
        }
    }

    pub(crate) fn schedules_are_due(&self) -> bool {
        !self.schedules.due.is_empty()
    }

    /// Creates the tasks of all schedules that are due. Call this only while this node is certainly the leader. `room` is the
    /// number of bytes that new tasks may still occupy in the log, and is reduced accordingly.
    pub(crate) fn run_schedules(&mut self, now: Now, room: &mut u64) {
        let mut budget = Budget::default();
        let mut again = Vec::new();
        while !budget.is_spent()
            && let Some(key) = self.schedules.due.pop_first()
        {
            if self.decide(now, key, room, &mut budget) == Turn::More {
                again.push(key);
            }
        }
        self.schedules.due.extend(again);
    }

    /// Creates the tasks of a schedule that are due, because the schedule is about to be changed.
    pub(super) fn decide_now(&mut self, now: Now, key: u128, room: &mut u64) {
        if self.db.schedule_at(key).is_some_and(|schedule| !schedule.paused) {
            self.decide(now, key, room, &mut Budget::default());
        }
    }

    /// Decides for each due time of a schedule, oldest first, whether to create a task.
    fn decide(&mut self, now: Now, key: u128, room: &mut u64, budget: &mut Budget) -> Turn {
        // Taken out of the map, so that it can be read while tasks are created.
        let Some(loaded) = self.schedules.loaded.remove(&key) else { return Turn::Done };
        let Some(schedule) = self.db.schedule_at(key).filter(|schedule| !schedule.paused) else {
            self.schedules.loaded.insert(key, loaded);
            return Turn::Done;
        };
        let before = schedule.progress;
        let mut progress = before;
        let turn = self.decide_ticks(now, key, &loaded, &mut progress, room, budget);
        if progress != before {
            progress.offset_s = loaded.ticks.offset_s(progress.until_ms);
        }
        self.schedules.loaded.insert(key, loaded);
        if progress != before {
            self.db.change_schedule(key, |schedule| schedule.progress = progress);
            self.notice_skipped(key, before, progress);
        }
        match turn {
            Turn::Done => self.arm(now, key),
            Turn::More => {}
            Turn::Stuck => {
                let why = "cannot create the task: the queue is full, the quota for its kind is exhausted (see \
                     taskd quota list), or the task log budget is exhausted";
                if self.schedules.trouble.insert(key, why.to_owned()).is_none() {
                    self.notice_ticks(key, Event::Late, 1, None, why);
                }
                self.set_tick(key, Some(now.at + TRY_AGAIN));
            }
        }
        turn
    }

    /// Reports the ticks that were skipped between two states of a schedule.
    fn notice_skipped(&mut self, key: u128, before: ScheduleProgress, after: ScheduleProgress) {
        let missed = after.counts.missed - before.counts.missed;
        let reason = "a run was skipped because it could not be created within the misfire grace period";
        self.notice_ticks(key, Event::Missed, missed, None, reason);
        let run = self.db.schedule_at(key).and_then(|schedule| self.db.unfinished_run(schedule.name()));
        let reason = "a run was skipped because the previous run had not finished";
        self.notice_ticks(
            key,
            Event::Missed,
            after.counts.overlapped - before.counts.overlapped,
            run,
            reason,
        );
    }

    fn decide_ticks(
        &mut self,
        now: Now,
        key: u128,
        loaded: &Loaded,
        progress: &mut ScheduleProgress,
        room: &mut u64,
        budget: &mut Budget,
    ) -> Turn {
        let Some(schedule) = self.db.schedule_at(key) else { return Turn::Done };
        let (id, spec) = (schedule.id, &schedule.spec);
        let ticks = &loaded.ticks;
        let come_until_ms = now.wall_ms.max(loaded.come_until_ms);
        let (misfire, grace_ms) = (spec.misfire, spec.misfire_grace_ms);
        let late_before_ms = now.wall_ms.saturating_sub(grace_ms);
        let is_late = |tick: u64| tick < late_before_ms;
        let mut uncounted = MISSED_COUNTED;
        for _ in 0..TICKS_MAX {
            let next = ticks.next_after(progress.until_ms).filter(|tick| *tick <= come_until_ms);
            let Some(tick) = next else { return Turn::Done };
            if budget.is_spent() {
                return Turn::More;
            }
            budget.looks = budget.looks.saturating_sub(1);
            let late = is_late(tick);
            // A task that an earlier leader has created counts, however late its tick is by now.
            let made = self.db.state_of(tick_task(id, tick)).is_some();
            let runs = !late
                || made
                || match misfire {
                    Misfire::Skip => false,
                    Misfire::Once => !ticks.next_after(tick).is_some_and(is_late),
                    Misfire::All => progress.made_good < MADE_GOOD_MAX,
                };
            if runs {
                let Some(end) = self.make(now, key, tick, progress, room, budget) else { return Turn::Stuck };
                progress.made_good = if late { progress.made_good + u32::from(!made) } else { 0 };
                progress.decided(tick, end);
                continue;
            }
            progress.decided(tick, TickEnd::Missed);
            uncounted = uncounted.saturating_sub(1);
            // Ticks whose tasks an earlier leader may have created are not skipped.
            if uncounted == 0 && progress.until_ms >= loaded.come_until_ms {
                // The other missed ticks need not be looked at one by one.
                uncounted = MISSED_COUNTED;
                budget.looks = budget.looks.saturating_sub(NEWEST_LOOKS);
                match ticks.newest_between(progress.until_ms, late_before_ms) {
                    Some(newest) if misfire == Misfire::Once => progress.until_ms = newest - 1,
                    Some(newest) => progress.decided(newest, TickEnd::Missed),
                    None => {}
                }
            }
        }
        Turn::More
    }

    /// Creates the task for a due time of the schedule. No task is created if it already exists, if a task with its unique
    /// key is waiting, or if another run is unfinished and the schedule forbids overlaps. Returns what was done, or none if there
    /// was no room.
    fn make(
        &mut self,
        now: Now,
        key: u128,
        tick_ms: u64,
        progress: &mut ScheduleProgress,
        room: &mut u64,
        budget: &mut Budget,
    ) -> Option<TickEnd> {
        let schedule = self.db.schedule_at(key)?;
        let id = tick_task(schedule.id, tick_ms);
        let known = self.db.state_of(id).is_some();
        let overlap = schedule.spec.overlap;
        if overlap == Overlap::Forbid
            && !known
            && let Some(run) = self.db.unfinished_run(schedule.name())
        {
            return Some(TickEnd::Overlapped(run));
        }
        let before = progress.last_task.filter(|task| overlap == Overlap::Replace && *task != id);
        let busy = before.map(|task| self.not_over(task)).unwrap_or_default();
        let running = busy.last().copied();
        if !known {
            let mut spec = super::tick_spec(schedule, tick_ms, false);
            if !busy.is_empty() {
                let after = busy.iter().map(|task| Dependency { task: *task, on: Condition::Always });
                spec.rules.get_or_insert_default().after.extend(after);
            }
            if let Some(waiting) = self.db.waiting_duplicate(&spec) {
                return Some(TickEnd::Overlapped(waiting.id()));
            }
            self.check_room(&spec).ok()?;
            *room = self.room_after(*room, &spec, spec.payload.len())?;
            budget.tasks = budget.tasks.saturating_sub(1);
            self.create(now, id, spec, None);
        }
        if let Some(run) = running.filter(|run| self.db.get(*run).is_some_and(|run| !run.state.is_final())) {
            self.notice_ticks(
                key,
                Event::Missed,
                1,
                Some(run),
                "a run was cancelled because it had not finished when the next one was due",
            );
        }
        // Repeated if an earlier leader has created the task, since its order to cancel the other may be lost.
        if let Some(running) = running
            && let Err(error) = self.cancel(now, &running.to_string())
        {
            tracing::warn!(target: "dispatcher::schedules::ticks", task = %running, %error, "cannot cancel the previous run of the schedule");
        }
        progress.last_task = Some(id);
        progress.skipped_for_it = 0;
        Some(TickEnd::Task(id))
    }

    /// Returns the task and the tasks on which it depends, as far as they have not finished. The task itself comes last.
    fn not_over(&self, id: TaskId) -> Vec<TaskId> {
        let Some(task) = self.db.get(id) else { return Vec::new() };
        let runs = |id: &TaskId| self.db.get(*id).is_some_and(|task| !task.state.is_final());
        if !task.state.is_final() {
            let awaited = task.waits_for.iter().map(|dependency| dependency.task);
            awaited.filter(|it| *it != id).chain([id]).collect()
        } else if task.attempt_count == 0 {
            // The task was cancelled before it began, while its dependencies may still run.
            task.spec.rules().after.iter().map(|dependency| dependency.task).filter(runs).collect()
        } else {
            Vec::new()
        }
    }

    /// Returns true if an earlier leader has created tasks that are not recorded in their schedules yet. As long as this is so,
    /// no finished task may be forgotten, because it would be created again.
    pub(in crate::core) fn has_pending_ticks(&self) -> bool {
        let undecided = |(key, loaded): (&u128, &Loaded)| {
            let until = self.db.schedule_at(*key).map_or(u64::MAX, |schedule| schedule.progress.until_ms);
            loaded.come_until_ms > until
        };
        self.schedules.loaded.iter().any(undecided)
    }
}
