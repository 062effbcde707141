//! Schedules in memory: parsed expressions, timers, and ticks that are due.

use std::collections::{BTreeMap, BTreeSet};

use clock::Instant;
use cron::Ticks;

use super::stalls::Stalls;
use crate::effect::Now;

/// What the leader keeps in memory about schedules besides their records: parsed cron expressions, timers and problems.
#[derive(Debug)]
pub(in crate::core) struct Schedules {
    /// Schedules with a valid cron expression, by the key of their record.
    pub(super) loaded: BTreeMap<u128, Loaded>,
    /// Schedules whose time has come, so that a task may have to be created.
    pub(super) due: BTreeSet<u128>,
    /// Reasons why schedules create no tasks, by the key of their record.
    pub(super) trouble: BTreeMap<u128, String>,
    pub(super) stalls: Box<Stalls>,
    /// Wall-clock time and monotonic time when the timers were last set. If they drift apart, the wall clock has been changed.
    pub(super) wall: Now,
}

/// Parsed cron expression of a schedule, and its timer.
#[derive(Debug)]
pub(in crate::core) struct Loaded {
    pub(super) ticks: Ticks,
    pub(super) timer: Option<Instant>,
    /// Time up to which the schedule is due even if the clock has not reached it yet, because an earlier leader with a fast clock
    /// has already created tasks for it.
    pub(super) come_until_ms: u64,
    /// Next due time of the schedule, in milliseconds since 1970. None if it is paused or never due again.
    pub(super) next_ms: Option<u64>,
}

impl Schedules {
    pub(in crate::core) fn new(now: Now) -> Self {
        Self {
            loaded: BTreeMap::new(),
            due: BTreeSet::new(),
            trouble: BTreeMap::new(),
            stalls: Box::default(),
            wall: now,
        }
    }
}
