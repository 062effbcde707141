//! Loads schedules, and tracks when each is due.

use std::time::Duration;

use clock::Instant;
use cron::Ticks;
use task_engine::{Control, Engine, Now, lock_key};

use crate::backfills::Backfills;
use crate::ticks::TickError;
use crate::transition::Transition;
use crate::{Loaded, Schedules};

/// Drift between the wall clock and the monotonic clock beyond which all schedule timers are reset, in milliseconds.
const WALL_DRIFT_MS: u64 = 200;

impl Schedules {
    /// Loads the schedules from the log. Each task is a step of `progress`.
    pub fn recover(engine: &mut Control<'_>, now: Now, progress: &lifecycle::Progress) -> Self {
        let mut schedules = Self {
            wall: now,
            backfills: Box::new(Backfills::recover(engine)),
            transition: Box::new(Transition::recover(engine)),
            ..Self::default()
        };
        for key in engine.db().schedule_keys() {
            schedules.load_schedule(engine, now, key);
        }
        schedules.recover_renames(engine);
        // An earlier leader may have written the task of a tick without the schedule's progress. The schedule catches up before
        // any task is assigned, because its tasks may have to wait for each other.
        for task in engine.db().iter_for_recovery().take_while(|_| engine.db().schedules_len() > 0) {
            progress.step();
            if let Some((key, tick_ms)) = engine.db().undecided_tick(task)
                && let Some(loaded) = schedules.loaded.get_mut(&key)
            {
                loaded.due_until_ms = loaded.due_until_ms.max(tick_ms);
                schedules.due.insert(key);
            }
        }
        schedules
    }

    /// Marks the schedules whose timers have expired as due.
    pub fn fire_timers(&mut self, now: Now) {
        while let Some(&(at, key)) = self.timers.first()
            && at <= now.at
        {
            self.timers.pop_first();
            if let Some(loaded) = self.loaded.get_mut(&key) {
                loaded.timer = None;
                self.due.insert(key);
            }
        }
    }

    /// Returns true if [`advance`](Self::advance) has work.
    pub fn is_due(&self) -> bool {
        !self.due.is_empty() || self.has_due_backfills()
    }

    /// Parses the cron expression of a schedule and sets its timer.
    pub(crate) fn load_schedule(&mut self, engine: &mut Control<'_>, now: Now, key: u128) {
        // Replacing the definition does not end a deployment.
        let rename = self.loaded.get_mut(&key).map(|it| std::mem::take(&mut it.rename)).unwrap_or_default();
        self.unload_schedule(engine, key);
        let Some(schedule) = engine.db().schedule_at(key) else { return };
        let progress = schedule.progress;
        match Ticks::parse(&schedule.spec.cron, &schedule.spec.zone, progress.until_ms) {
            Ok(mut ticks) => {
                let last = progress.last.filter(|tick| tick.at_ms == progress.until_ms);
                if let Some(tick) = last {
                    // During an upgrade the earlier leader may have had different time zone data. Using the instant alone could
                    // repeat a processed tick an hour later, or skip another one.
                    ticks.take_over(tick.at_ms, progress.offset_s);
                }
                let loaded = Loaded {
                    ticks,
                    timer: None,
                    due_until_ms: 0,
                    next_ms: None,
                    active_since_ms: if last.is_some() { 0 } else { progress.until_ms },
                    declared_at: None,
                    applied_at: None,
                    reapplied_at: None,
                    rename,
                };
                self.loaded.insert(key, loaded);
                self.arm(engine, now, key);
            }
            Err(error) => {
                tracing::error!(target: "dispatcher::schedules::ticks", schedule = %schedule.name(), %error, "cannot compute the run times of the schedule");
                self.errors.insert(key, TickError::Invalid(error));
            }
        }
    }

    /// Removes the parsed cron expression and the timer of a schedule.
    pub(crate) fn unload_schedule(&mut self, engine: &mut Control<'_>, key: u128) {
        if let Some(schedule) = engine.db().schedule_at(key) {
            self.stalls.remove(schedule.name());
            self.declarations.remove(schedule.name());
            let lock = lock_key(schedule.name());
            engine.recheck_lock(&lock);
        }
        self.due.remove(&key);
        self.errors.remove(&key);
        self.set_tick(key, None);
        self.loaded.remove(&key);
    }

    /// Sets the timer of a schedule to its next tick.
    pub(crate) fn arm(&mut self, engine: &Engine, now: Now, key: u128) {
        self.due.remove(&key);
        let Some(schedule) = engine.db().schedule_at(key) else { return };
        let Some(loaded) = self.loaded.get_mut(&key) else { return };
        self.errors.remove(&key);
        let next_ms = loaded.ticks.next_after(schedule.progress.until_ms).filter(|_| !schedule.paused);
        loaded.next_ms = next_ms;
        if next_ms.is_none_or(|next| next > now.wall_ms) {
            loaded.rename.deferred_at_ms = None;
        }
        if next_ms.is_none() && !schedule.paused && !loaded.ticks.is_reboot() {
            let never = cron::Invalid::Never(schedule.spec.cron.clone());
            self.errors.insert(key, TickError::Invalid(never));
        }
        let due_until_ms = now.wall_ms.max(loaded.due_until_ms);
        let at = next_ms.map(|next| now.at + Duration::from_millis(next.saturating_sub(due_until_ms)));
        self.set_tick(key, at);
    }

    pub(crate) fn set_tick(&mut self, key: u128, at: Option<Instant>) {
        let Some(loaded) = self.loaded.get_mut(&key) else { return };
        if let Some(before) = std::mem::replace(&mut loaded.timer, at) {
            self.timers.remove(&(before, key));
        }
        self.timers.extend(at.map(|at| (at, key)));
    }

    /// Resets the timers of all schedules if the wall clock has been changed.
    pub fn check_wall_clock(&mut self, engine: &Engine, now: Now) {
        let set = self.wall;
        let passed = u64::try_from(now.at.since(set.at).as_millis()).unwrap_or(u64::MAX);
        if set.wall_ms.saturating_add(passed).abs_diff(now.wall_ms) > WALL_DRIFT_MS {
            self.wall = now;
            for key in self.loaded.keys().copied().collect::<Vec<_>>() {
                self.arm(engine, now, key);
            }
        }
    }
}
