//! The record of a schedule.

use proto::backfill::Backfill;
use proto::schedule::{ScheduleName, ScheduleSpec, Tick, TickCounts, TickEnd};
use proto::{ScheduleId, TaskId};
use serde::{Deserialize, Serialize};

use super::{compact, schedule_key};

/// A schedule as it is stored in the log. Whenever the schedule creates tasks, its record is written after these tasks, so that
/// none is lost if the leader fails in between.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    pub(crate) name: ScheduleName,
    /// Identity from which the IDs of the schedule's tasks are derived.
    pub id: ScheduleId,
    /// Version counter, which increases with every change of the record.
    pub(crate) revision: u64,
    /// The schedule as it was submitted.
    pub spec: ScheduleSpec,
    /// Time of creation, in milliseconds since 1970.
    pub created_ms: u64,
    /// The time by which the newest task was ahead of `created_ms` at the creation, because an earlier leader's clock was ahead.
    #[serde(default, skip_serializing_if = "compact::is_default")]
    pub skew_ms: u64,
    /// True while the schedule creates no tasks.
    #[serde(default)]
    pub paused: bool,
    /// True if the cluster's configuration defines the schedule.
    #[serde(default, skip_serializing_if = "compact::is_default")]
    pub configured: bool,
    /// The ticks that have been handled.
    pub progress: ScheduleProgress,
    /// The current or latest backfill. Requires level 4.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backfill: Option<Box<BackfillRecord>>,
    /// The application that declared the schedule last. Releases before 0.7.0 drop it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub declaration: Option<Box<Declaration>>,
}

/// The code that has declared a schedule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Declaration {
    /// The name of the application.
    pub app: String,
    /// The identifier of the module that its workers have loaded.
    pub entry_point: String,
    /// The digest of all schedules in that version of the code.
    #[serde(default, skip_serializing_if = "compact::is_default")]
    pub digest: String,
    /// True if the schedule is to be paused once it is undeclared.
    #[serde(default, skip_serializing_if = "compact::is_default")]
    pub may_pause: bool,
    /// True if only workers that send declarations have applied the schedule, so that older code lacks it.
    #[serde(default, skip_serializing_if = "compact::is_default")]
    pub is_exclusive: bool,
    /// True if the schedule is paused only because it is undeclared. Requires level 7.
    #[serde(default, skip_serializing_if = "compact::is_default")]
    pub has_paused: bool,
    /// True if a deployment has added or resumed the schedule, and has not yet applied all the others.
    #[serde(default, skip_serializing_if = "compact::is_default")]
    pub is_staged: bool,
}

/// A backfill as it is stored with its schedule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackfillRecord {
    /// Identity from which the IDs of the backfill's tasks are derived.
    pub id: ScheduleId,
    /// The schedule's expression at the start, so that a later change does not alter the ticks.
    pub cron: String,
    /// The schedule's time zone at the start.
    pub zone: String,
    /// The next tick that needs a run, in Unix milliseconds. `None` once no further run will be created.
    pub next_ms: Option<u64>,
    /// The ticks whose runs have been created and not yet counted as finished.
    pub active_ms: Vec<u64>,
    /// The range and the counts.
    pub progress: Backfill,
}

/// The progress of a schedule: the ticks that have been handled, and their results.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleProgress {
    /// Time up to which all ticks have been handled, in milliseconds since 1970.
    pub until_ms: u64,
    /// Difference between the schedule's time zone and UTC at `until_ms`, in seconds. None in records of the first release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub offset_s: Option<i32>,
    /// The most recently handled tick, with its result.
    #[serde(default)]
    pub last: Option<Tick>,
    /// Task that the schedule created last.
    #[serde(default)]
    pub last_task: Option<TaskId>,
    /// Number of ticks that were skipped because `last_task` had not finished.
    #[serde(default)]
    pub skipped_for_it: u64,
    /// Number of catch-up tasks for missed ticks since the last task that was created on time.
    #[serde(default)]
    pub made_good: u32,
    /// Number of handled ticks, by result.
    #[serde(default)]
    pub counts: TickCounts,
}

impl Schedule {
    /// Creates an active schedule whose first tick is after `created_ms`.
    pub fn new(name: ScheduleName, id: ScheduleId, spec: ScheduleSpec, created_ms: u64) -> Self {
        let progress = ScheduleProgress { until_ms: created_ms, ..ScheduleProgress::default() };
        Self {
            name,
            id,
            revision: 1,
            spec,
            created_ms,
            skew_ms: 0,
            paused: false,
            configured: false,
            progress,
            backfill: None,
            declaration: None,
        }
    }

    /// Returns true if the schedule is paused only because its application no longer declares it.
    pub fn is_paused_automatically(&self) -> bool {
        self.declaration.as_ref().is_some_and(|declaration| declaration.has_paused)
    }

    /// Pauses or resumes the schedule, in place of any automatic pause. Returns true if that is a change.
    pub fn set_paused(&mut self, is_paused: bool) -> bool {
        let is_change = self.paused != is_paused || self.is_paused_automatically();
        self.paused = is_paused;
        if let Some(declaration) = &mut self.declaration {
            declaration.has_paused = false;
        }
        is_change
    }

    /// Returns true if a task with this submission time may have existed when the schedule was created.
    pub const fn is_newer_than(&self, submitted_ms: u64) -> bool {
        submitted_ms <= self.created_ms.saturating_add(self.skew_ms)
    }

    /// Returns the schedule's name, from which its key in the log is derived.
    pub const fn name(&self) -> &ScheduleName {
        &self.name
    }

    /// Returns the record's revision, which increases with every change.
    pub const fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns the key under which the schedule is stored in the log.
    pub fn key(&self) -> u128 {
        schedule_key(&self.name)
    }
}

impl ScheduleProgress {
    /// Records the result of a tick.
    pub fn decided(&mut self, at_ms: u64, end: TickEnd) {
        self.until_ms = at_ms;
        self.last = Some(Tick { at_ms, end });
        match end {
            TickEnd::Task(_) => self.counts.tasks += 1,
            TickEnd::Overlapped(run) => {
                self.counts.overlapped += 1;
                self.skipped_for_it += u64::from(self.last_task == Some(run));
            }
            TickEnd::Missed => self.counts.missed += 1,
        }
    }

    /// Skips all unhandled ticks up to `wall_ms`. Handled ticks are never repeated, even if the clock has been set back.
    pub fn skip_until(&mut self, wall_ms: u64) {
        self.until_ms = self.until_ms.max(wall_ms);
        self.made_good = 0;
    }
}
