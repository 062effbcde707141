//! The controller of schedules, which turns their ticks into tasks.
//!
//! # Life cycle of a tick
//!
//! 1. A schedule is a record in the task log, under a key derived from its name. The record stores the time up to which all ticks
//!    are processed (`until`). A release without schedules rejects such a record.
//! 2. The leader has a timer for each schedule, which is reset if the wall clock changes. While the lease is valid, a due tick
//!    becomes a task or is skipped for a counted reason: it is older than the grace period and `--misfire` skips it, or another
//!    run of the schedule is unfinished and `--overlap` skips it.
//! 3. The task's ID is a hash of the schedule's ID and the tick. Tasks and schedule are written in one group of changes, tasks
//!    first. A leader that finds the tasks without the schedule's progress processes the ticks again and derives the same IDs.
//! 4. The task then behaves like any other; its `origin` names the schedule and the tick.
//!
//! **Invariant:** every tick between a schedule's creation and its `until` yields one task or a counted reason. Only pausing or
//! replacing a schedule drops ticks without counting them: those that were due but were deferred or had no room yet.
//!
//! **Invariant:** `until` only increases, so that no tick is processed twice after a leader change or a backward clock step. The
//! exception is resuming a schedule after a leader's clock was ahead: the tasks of that period keep their IDs, and none of their
//! ticks runs again.

mod backfills;
mod boots;
mod commands;
mod configure;
mod declarations;
mod evidence;
mod range;
mod renames;
mod repetitions;
mod stall_report;
mod stalls;
#[cfg(test)]
mod tests;
mod ticks;
mod timers;
mod transition;
mod views;
mod waits;

use std::collections::{BTreeMap, BTreeSet};

use clock::Instant;
use cron::Ticks;
use task_engine::Now;

use self::backfills::Backfills;
use self::declarations::Declarations;
use self::renames::Rename;
use self::stalls::Stalls;
use self::ticks::TickError;
use self::transition::Transition;

pub use self::commands::{check_schedule_task, schedule_bytes};
pub use self::configure::is_same;
pub use self::range::TickRange;
pub use self::repetitions::{can_repeat, has_changed};
pub use self::stalls::{GRACE, SCAN_PAUSE, StallCause};

/// The in-memory state of schedules besides their records: parsed cron expressions, timers and problems.
#[derive(Debug, Default)]
pub struct Schedules {
    /// Schedules with a valid cron expression, by the key of their record.
    loaded: BTreeMap<u128, Loaded>,
    /// Schedules that are due, so that a task may have to be created.
    due: BTreeSet<u128>,
    /// The due schedule with which the next turn continues, if the previous one did not reach all of them.
    next_due: Option<u128>,
    /// Reasons why schedules create no tasks, by the key of their record.
    errors: BTreeMap<u128, TickError>,
    /// The next time at which each schedule is due.
    timers: BTreeSet<(Instant, u128)>,
    stalls: Box<Stalls>,
    declarations: Box<Declarations>,
    backfills: Box<Backfills>,
    transition: Box<Transition>,
    /// The next time at which the recorded boots are compacted.
    next_boot_pass: Instant,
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
    /// Next tick of the schedule, in Unix milliseconds. `None` if it is paused or never due again.
    next_ms: Option<u64>,
    /// Time at which the schedule was added, replaced or resumed, in Unix milliseconds. Zero if it is unknown.
    active_since_ms: u64,
    /// Time at which this leader last saw a worker declare the schedule.
    declared_at: Option<Instant>,
    /// Time at which the schedule was last applied while no worker declared it.
    applied_at: Option<Instant>,
    /// Time at which a request last applied the existing schedule.
    reapplied_at: Option<Instant>,
    rename: Rename,
}
