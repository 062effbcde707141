//! Runs each tick once while a deployment replaces the schedules of an application.
//!
//! Workers apply schedules one at a time. Until all are in effect, the added ones are *staged*: they skip the
//! ticks that an omitted schedule runs. Their records say so, and a new leader continues the wait.
//!
//! A new leader cannot pause a schedule until all workers have had time to reconnect. Meanwhile, a schedule that
//! it may have to pause skips the ticks that an identical one runs, and *defers* the others. The pause drops
//! deferred ticks. Otherwise they run, and the delay does not count against their grace period.
//!
//! **Invariant:** a schedule skips a tick only if its predecessor or replacement has created a task for it.

use std::collections::{BTreeMap, BTreeSet};

use proto::level::Feature;
use task_engine::{Control, Engine, Now};
use task_store::{Declaration, Schedule, tick_task};

use crate::Schedules;
use crate::declarations::may_pause;
use crate::evidence::{self, Evidence, Omission, Successor};

/// The time that a worker has to apply its schedules, in milliseconds. It suffices for hundreds of them, so one
/// that is still missing has probably been rejected.
const APPLY_MS: u64 = 10_000;

/// The part of a schedule's in-memory state that concerns renames.
#[derive(Debug, Default)]
pub(crate) struct Rename {
    staged: Option<Staged>,
    /// True if the previous leader may have left a deployment of the application unfinished.
    is_interrupted: bool,
    /// True if the schedule is to be staged once its worker reaches this leader. It defers its ticks until then.
    awaits_declaration: bool,
    /// Time at which the first of the deferred ticks was deferred, in Unix milliseconds.
    pub(crate) deferred_at_ms: Option<u64>,
}

/// The state of a schedule that waits for the others of its version.
#[derive(Debug)]
struct Staged {
    /// Time at which the wait ends, in Unix milliseconds.
    until_ms: u64,
    /// The keys of the schedules that the version omits.
    omitted: Vec<u128>,
}

impl Schedules {
    /// Finds the staged schedules, and the applications whose active schedules have different versions.
    pub(crate) fn recover_renames(&mut self, engine: &Engine) {
        let declared = || {
            let active = engine.db().schedules_after(None).filter(|it| may_pause(engine, it));
            active.filter_map(|it| Some((it, it.declaration.as_deref()?)))
        };
        let mut digests = BTreeMap::<_, BTreeSet<_>>::new();
        for (_, stored) in declared() {
            digests.entry(&stored.app).or_default().insert(&stored.digest);
        }
        for (schedule, stored) in declared() {
            if digests.get(&stored.app).is_some_and(|all| all.len() > 1)
                && let Some(loaded) = self.loaded.get_mut(&schedule.key())
            {
                loaded.rename.is_interrupted = true;
            }
        }
        for schedule in engine.db().schedules_after(None) {
            if let Some(loaded) = self.loaded.get_mut(&schedule.key()) {
                loaded.rename.awaits_declaration =
                    schedule.declaration.as_ref().is_some_and(|it| it.is_staged);
            }
        }
    }

    /// Handles a new schedule whose worker may still be waiting for the previous leader.
    pub(crate) fn expect_declaration(&mut self, engine: &Engine, now: Now, new: &Schedule) {
        let may_be_replaced = |old: &Schedule| {
            may_pause(engine, old)
                && (&old.spec.task.kind, &old.spec.task.owner) == (&new.spec.task.kind, &new.spec.task.owner)
                && matches!(evidence::about(engine, now, old), Evidence::None)
        };
        if let Some(loaded) = self.loaded.get_mut(&new.key()).filter(|it| !it.knows_workers(engine, now)) {
            loaded.rename.awaits_declaration = engine.db().schedules_after(None).any(may_be_replaced);
        }
    }

    /// Stages a new or resumed schedule, if the version that declares it omits others.
    pub(crate) fn stage(&mut self, engine: &Engine, now: Now, key: u128) {
        let Some(new) = engine.db().schedule_at(key) else { return };
        let Evidence::Declared(Some(app)) = evidence::about(engine, now, new) else { return };
        let is_of_other_version = |it: &Declaration| {
            it.may_pause
                && it.app == app.name
                && it.entry_point == app.entry_point
                && it.digest != app.schedules_digest
        };
        let omitted = engine.db().schedules_after(None).filter(|old| {
            old.declaration.as_deref().is_some_and(is_of_other_version)
                && old.spec.task.owner == new.spec.task.owner
                && !app.schedules.contains(old.name())
        });
        let omitted: Vec<_> = omitted.map(Schedule::key).collect();
        if !omitted.is_empty()
            && engine.has_feature(Feature::UndeclaredSchedules)
            && let Some(loaded) = self.loaded.get_mut(&key)
        {
            loaded.rename.staged = Some(Staged { until_ms: staging_end_ms(engine, now), omitted });
        }
    }

    /// Returns true if the schedule waits for the others of its version.
    pub(crate) fn is_staged(&self, key: u128) -> bool {
        self.loaded.get(&key).is_some_and(|loaded| loaded.rename.staged.is_some())
    }

    /// Ends or extends the states in which a schedule waits for workers.
    pub(crate) fn update_rename(&mut self, engine: &Engine, now: Now, key: u128, evidence: &Evidence<'_>) {
        let Some(loaded) = self.loaded.get_mut(&key) else { return };
        if loaded.knows_workers(engine, now) {
            (loaded.rename.is_interrupted, loaded.rename.awaits_declaration) = (false, false);
        }
        let Evidence::Declared(Some(app)) = evidence else {
            // The worker has gone, and the next one continues the deployment.
            loaded.rename.staged.iter_mut().for_each(|it| it.until_ms = staging_end_ms(engine, now));
            return;
        };
        if std::mem::take(&mut loaded.rename.awaits_declaration) {
            self.stage(engine, now, key);
        }
        let has_ended = self.loaded.get(&key).is_some_and(|loaded| {
            // A predecessor may have run the deferred ticks.
            let staged = loaded.rename.staged.as_ref().filter(|_| loaded.rename.deferred_at_ms.is_none());
            staged.is_some_and(|staged| {
                now.wall_ms > staged.until_ms
                    || self.are_all_in_effect(engine, app, loaded.next_ms.unwrap_or(u64::MAX))
            })
        });
        if has_ended && let Some(loaded) = self.loaded.get_mut(&key) {
            loaded.rename.staged = None;
        }
    }

    /// Skips the due ticks of a staged schedule that a schedule which it may replace has run.
    pub(crate) fn skip_while_staged(
        &mut self,
        engine: &mut Control<'_>,
        now: Now,
        key: u128,
        room: &mut u64,
    ) {
        while let Some((tick_ms, predecessors)) = self.staged_tick(engine, now, key) {
            let mut has_run = false;
            for old in predecessors {
                // Its own turn may come later.
                self.review_declaration(engine, now, old, room);
                self.flush_ticks(engine, now, old, room);
                let task = engine.db().schedule_at(old).map(|it| tick_task(it.id, tick_ms));
                has_run |= task.is_some_and(|task| engine.db().state_of(task).is_some());
            }
            if !has_run {
                return;
            }
            self.skip_tick(engine, now, key, tick_ms);
        }
    }

    /// Returns the due tick of a staged schedule, and the keys of the schedules that it may replace.
    fn staged_tick(&self, engine: &Engine, now: Now, key: u128) -> Option<(u64, Vec<u128>)> {
        let loaded = self.loaded.get(&key)?;
        let staged = loaded.rename.staged.as_ref()?;
        let tick_ms = loaded.next_ms.filter(|ms| *ms <= now.wall_ms)?;
        let new = engine.db().schedule_at(key)?;
        let omitted = staged.omitted.iter().filter_map(|key| engine.db().schedule_at(*key));
        let omitted = omitted.filter(|old| match evidence::about(engine, now, old) {
            Evidence::Declared(_) => false,
            Evidence::Omitted(Omission { successor: Some(successor), .. }) => successor.has_task,
            Evidence::Omitted(_) | Evidence::None => old.spec.task.kind == new.spec.task.kind,
        });
        let (renamed, others): (Vec<_>, _) = omitted.partition(|old| old.spec == new.spec);
        let predecessors = if renamed.is_empty() { others } else { renamed };
        Some((tick_ms, predecessors.into_iter().map(Schedule::key).collect()))
    }

    /// Handles the due ticks of a schedule that the leader might pause if it knew all workers. Returns true if
    /// the next tick is deferred.
    pub(crate) fn withhold_ticks(
        &mut self,
        engine: &mut Control<'_>,
        now: Now,
        key: u128,
        room: &mut u64,
    ) -> bool {
        while let Some((tick_ms, renamed)) = self.doubtful_tick(engine, now, key) {
            let task = renamed.map(|new| tick_task(new.id, tick_ms));
            if let Some(new) = renamed {
                self.flush_ticks(engine, now, new.key(), room);
            }
            if task.is_none_or(|task| engine.db().state_of(task).is_none()) {
                if let Some(loaded) = self.loaded.get_mut(&key) {
                    loaded.rename.deferred_at_ms.get_or_insert(now.wall_ms);
                }
                return true;
            }
            self.skip_tick(engine, now, key, tick_ms);
        }
        false
    }

    /// Returns the due tick of such a schedule, and the identical schedule that replaces it, if any.
    fn doubtful_tick<'a>(
        &self,
        engine: &'a Engine,
        now: Now,
        key: u128,
    ) -> Option<(u64, Option<&'a Schedule>)> {
        let (schedule, loaded) = engine.db().schedule_at(key).zip(self.loaded.get(&key))?;
        // The ticks for which an earlier leader has created tasks must be recorded before a pause.
        let tick_ms = loaded.next_ms.filter(|ms| *ms > loaded.due_until_ms && *ms <= now.wall_ms)?;
        if loaded.knows_workers(engine, now) {
            return None;
        }
        match evidence::about(engine, now, schedule) {
            Evidence::Declared(_) => None,
            Evidence::None if loaded.rename.awaits_declaration => Some((tick_ms, None)),
            _ if !may_pause(engine, schedule) => None,
            Evidence::Omitted(
                omission @ Omission { successor: Some(Successor { app, has_task: true }), .. },
            ) => {
                let is_obsolete = self.is_obsolete(engine, now, schedule, &omission);
                is_obsolete.then(|| (tick_ms, self.renamed(engine, schedule, app, tick_ms)))
            }
            Evidence::Omitted(_) | Evidence::None => {
                let app = &schedule.declaration.as_ref()?.app;
                let has_older_worker = evidence::older_workers(engine, schedule, app).next().is_some();
                (loaded.rename.is_interrupted && !has_older_worker).then_some((tick_ms, None))
            }
        }
    }

    /// Returns true if the schedule has deferred ticks.
    pub(crate) fn has_deferred_ticks(&self, key: u128) -> bool {
        self.loaded.get(&key).is_some_and(|loaded| loaded.rename.deferred_at_ms.is_some())
    }

    fn skip_tick(&mut self, engine: &mut Control<'_>, now: Now, key: u128, tick_ms: u64) {
        engine.change_schedule(key, |schedule| schedule.progress.skip_until(tick_ms));
        self.arm(engine, now, key);
    }
}

/// Returns the end of a wait that begins now. A worker that crashes still declares its schedules for a lease.
fn staging_end_ms(engine: &Engine, now: Now) -> u64 {
    let lease_ms = u64::try_from(engine.workers().lease().as_millis()).unwrap_or(u64::MAX);
    now.wall_ms.saturating_add(APPLY_MS).saturating_add(lease_ms)
}
