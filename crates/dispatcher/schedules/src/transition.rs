//! The transition between two revisions of the configuration, if the newer one removes schedules.
//!
//! A rename is a removal and an addition, which can be in different turns and under different leaders. Both
//! take effect when the transition begins: a removed schedule runs no later tick, and an added one runs all
//! later ticks. The transition is stored as an entry, which precedes these changes in the log and is deleted
//! after them.

use std::collections::BTreeMap;

use proto::config::{ConfigRevision, PlannedSchedule};
use proto::level::Feature;
use proto::schedule::ScheduleName;
use serde::{Deserialize, Serialize};
use task_engine::{Control, Engine, Now};
use task_store::{Owner, schedule_key};

use crate::Schedules;

/// The name of the entry. Older leaders ignore it, because no job has this name.
const ENTRY: &str = "schedule transition";

/// The times at which the removals and additions of schedules take effect, in Unix milliseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Transition {
    /// The revision that the log recorded at the beginning.
    from: Option<ConfigRevision>,
    removed: BTreeMap<ScheduleName, u64>,
    added: BTreeMap<ScheduleName, u64>,
}

impl Transition {
    /// Reads the unfinished transition of an earlier leader.
    pub(crate) fn recover(engine: &mut Control<'_>) -> Self {
        let stored: Option<Self> = engine.db().entry(Owner::Jobs, ENTRY);
        // A leader of an older release completes a transition without deleting its entry.
        stored.filter(|it| it.from == engine.db().settings().configured()).unwrap_or_else(|| {
            engine.remove_entry(Owner::Jobs, ENTRY);
            Self::default()
        })
    }

    /// Returns the time after which the schedule with this key has no ticks, if it awaits its removal.
    pub(crate) fn end_ms(&self, engine: &Engine, key: u128) -> Option<u64> {
        self.removed.get(engine.db().schedule_at(key)?.name()).copied()
    }

    /// Returns the time after which the ticks of a schedule begin, if the transition adds it.
    pub(crate) fn start_ms(&self, name: &ScheduleName) -> Option<u64> {
        self.added.get(name).copied()
    }
}

impl Schedules {
    /// Returns true if a transition has begun and not ended.
    pub fn is_in_transition(&self) -> bool {
        *self.transition != Transition::default()
    }

    /// Begins a transition if `planned` omits configured schedules, or adapts the current one to `planned`.
    pub fn plan_transition(
        &mut self,
        engine: &mut Control<'_>,
        now: Now,
        planned: &BTreeMap<ScheduleName, PlannedSchedule>,
    ) {
        let db = engine.db();
        let mut next = Transition::clone(&self.transition);
        for schedule in db.schedules_after(None).filter(|it| it.configured) {
            if !planned.contains_key(schedule.name()) {
                next.removed.entry(schedule.name().clone()).or_insert(now.wall_ms);
            }
        }
        if next == Transition::default() {
            return;
        }
        // An addition can succeed any of the removed schedules, and must repeat none of their ticks.
        let start_ms = next.removed.values().copied().max().unwrap_or(now.wall_ms);
        for name in planned.keys().filter(|name| db.schedule(name).is_none()) {
            next.added.entry(name.clone()).or_insert(start_ms);
        }
        // A later revision can revert a part of the transition.
        next.added.retain(|name, _| planned.contains_key(name));
        for (name, _) in next.removed.extract_if(.., |name, _| planned.contains_key(name)) {
            self.arm(engine, now, schedule_key(&name));
        }
        if !self.is_in_transition() {
            next.from = db.settings().configured();
        }
        self.store_transition(engine, next);
    }

    /// Ends the transition, except for the additions that have failed. Call this only in a turn that neither
    /// adds nor removes a schedule, because the log must not have the end without these changes.
    pub fn end_transition(&mut self, engine: &mut Control<'_>, now: Now) {
        let mut next = Transition::clone(&self.transition);
        next.added.retain(|name, _| engine.db().schedule(name).is_none());
        // A request may have added a schedule with the name of a removed one.
        for name in std::mem::take(&mut next.removed).into_keys() {
            self.arm(engine, now, schedule_key(&name));
        }
        self.store_transition(engine, if next.added.is_empty() { Transition::default() } else { next });
    }

    fn store_transition(&mut self, engine: &mut Control<'_>, next: Transition) {
        if next == *self.transition {
            return;
        }
        if next == Transition::default() {
            engine.remove_entry(Owner::Jobs, ENTRY);
        } else if engine.has_feature(Feature::RemovedSchedules) {
            engine.put_entry(Owner::Jobs, ENTRY, &next);
        }
        *self.transition = next;
    }
}
