//! The controller of schedules, which turns their ticks into tasks.
//!
//! # Life of a tick
//!
//! 1. A schedule is a record in the task log, under a key that follows from its name. The record says until when every tick is
//!    decided (`until`). A release without schedules rejects such a record.
//! 2. The leader has a timer for each schedule, reset if the wall clock changes. When a tick has come, and inside the lease only,
//!    it becomes a task, or is skipped for a counted reason: it is older than the grace and `--misfire` skips it, or another run of
//!    the schedule is not final and `--overlap` skips it.
//! 3. The task's id is a hash of the schedule's id and the tick. Task and schedule are written in one group of changes, tasks in
//!    front. A leader that finds the tasks and not the schedule's progress decides again, and comes to the same ids.
//! 4. From then on it is a task like any other; its `origin` names schedule and tick.
//!
//! **Invariant:** every tick between a schedule's beginning and its `until` is one task or a counted reason. Only pausing and
//! replacing a schedule drop, uncounted, ticks that had come and found no room yet.
//!
//! **Invariant:** `until` only grows, so that neither a new leader nor a clock that is set back decides a tick twice. Resuming a
//! schedule takes it back where a leader's clock was ahead; the tasks of that time keep their IDs, and none of their ticks runs
//! again.

mod backfills;
mod boots;
mod commands;
mod configure;
mod range;
mod stall_report;
mod stalls;
#[cfg(test)]
mod tests;
mod ticks;
mod timers;
mod views;

use std::collections::{BTreeMap, BTreeSet};

use clock::Instant;
use cron::Ticks;
use task_engine::Now;

use self::backfills::Backfills;
use self::stalls::Stalls;

pub use self::commands::{check_schedule_task, schedule_bytes};
pub use self::configure::is_same;
pub use self::range::TickRange;
pub use self::stalls::{GRACE, SCAN_PAUSE, StallCause};

/// The in-memory state of schedules besides their records: parsed cron expressions, timers and problems.
#[derive(Debug, Default)]
pub struct Schedules {
    /// Schedules with a valid cron expression, by the key of their record.
    loaded: BTreeMap<u128, Loaded>,
    /// Schedules whose time has come, so that a task may have to be created.
    due: BTreeSet<u128>,
    /// Reasons why schedules create no tasks, by the key of their record.
    errors: BTreeMap<u128, String>,
    /// The next time at which each schedule is due.
    timers: BTreeSet<(Instant, u128)>,
    stalls: Box<Stalls>,
    backfills: Box<Backfills>,
    /// Wall-clock time and monotonic time when the timers were last set. If they drift apart, the wall clock has been changed.
    wall: Now,
}

/// Parsed cron expression of a schedule, and its timer.
#[derive(Debug)]
struct Loaded {
    ticks: Ticks,
    timer: Option<Instant>,
    /// Time up to which the schedule is due even if the clock has not reached it yet, because an earlier leader with a fast clock
    /// has already created tasks for it.
    due_until_ms: u64,
    /// Next due time of the schedule, in milliseconds since 1970. None if it is paused or never due again.
    next_ms: Option<u64>,
}
