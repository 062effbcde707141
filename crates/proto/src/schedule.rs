//! Schedules: tasks that repeat at the ticks of a cron expression.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::label_id;
use crate::task::{InvalidSpec, Rules, TaskSpec, TaskState};
use crate::{NodeId, ScheduleId, TaskId};

/// Upper bound on the number of schedules in a cluster.
pub const SCHEDULES_MAX: usize = 10_000;

label_id!(
    /// A schedule's name: 1–63 of `a-z`, `0-9`, `-`, not starting or ending with `-`.
    ScheduleName,
    "schedule's name"
);

/// Description of a schedule, as the user submits it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct ScheduleSpec {
    /// Cron expression: MINUTE HOUR DAY MONTH WEEKDAY, optionally with seconds in front, or a name such as `@hourly`.
    pub cron: String,
    /// IANA name of the time zone in which the expression is evaluated.
    #[serde(default = "utc")]
    pub zone: String,
    /// Policy for missed ticks, that is for due times that passed without a leader to create the task.
    #[serde(default)]
    pub misfire: Misfire,
    /// Delay after which a tick counts as missed if no leader has processed it, in milliseconds.
    #[serde(default = "grace")]
    pub misfire_grace_ms: u64,
    /// Policy for a tick that comes due before the previous tick's task has ended.
    #[serde(default)]
    pub overlap: Overlap,
    /// The task that the schedule creates at each tick.
    pub task: TaskSpec,
}

fn utc() -> String {
    "UTC".to_owned()
}

const fn grace() -> u64 {
    ScheduleSpec::GRACE_MS
}

impl ScheduleSpec {
    /// Lower bound on `misfire_grace_ms`: a second.
    pub const GRACE_MS_MIN: u64 = 1_000;

    /// Upper bound on the payload of the schedule's task, in bytes. The task log keeps it with the schedule.
    pub const PAYLOAD_BYTES_MAX: usize = 4 * 1024;

    /// Default of `misfire_grace_ms`: a minute.
    pub const GRACE_MS: u64 = 60_000;

    /// Creates a schedule that runs `task` at the ticks of `cron` in UTC, with every option at its default.
    pub fn new(cron: impl Into<String>, task: TaskSpec) -> Self {
        Self {
            cron: cron.into(),
            zone: utc(),
            misfire: Misfire::default(),
            misfire_grace_ms: Self::GRACE_MS,
            overlap: Overlap::default(),
            task,
        }
    }

    /// Checks the task, and that it can run repeatedly. Does not check the cron expression.
    ///
    /// # Errors
    /// Returns the first error found; its message says what to do about it.
    pub fn check(&self) -> Result<(), InvalidSchedule> {
        self.task.check()?;
        if self.misfire_grace_ms > Rules::DELAY_MS_MAX {
            return Err(InvalidSchedule::Grace);
        }
        if self.misfire_grace_ms < Self::GRACE_MS_MIN {
            return Err(InvalidSchedule::NoGrace);
        }
        if self.task.idempotency_key.is_some() {
            return Err(InvalidSchedule::OnlyOnce("an idempotency key"));
        }
        if self.task.rules().start_at_ms.is_some() {
            return Err(InvalidSchedule::OnlyOnce("a time to start"));
        }
        if !self.task.rules().after.is_empty() {
            return Err(InvalidSchedule::OnlyOnce("a task to wait for"));
        }
        Ok(())
    }
}

/// Reason for refusing a [`ScheduleSpec`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidSchedule {
    /// The schedule's task is not valid.
    #[error(transparent)]
    Task(#[from] InvalidSpec),
    /// The task has an option that only makes sense for a task that runs once.
    #[error("{0} is for a task that comes once: leave it out, every tick is a task of its own")]
    OnlyOnce(&'static str),
    /// The value of `misfire_grace_ms` is above its limit.
    #[error("the misfire grace is longer than ten years")]
    Grace,
    /// The value of `misfire_grace_ms` is below [`ScheduleSpec::GRACE_MS_MIN`].
    #[error(
        "the misfire grace is below a second: no tick is looked at the very moment it comes, so that none would run"
    )]
    NoGrace,
}

/// Policy for missed ticks: due times of a schedule that no leader has processed within `misfire_grace_ms`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Misfire {
    /// Creates no task for missed ticks.
    Skip,
    /// Creates one task, for the newest missed tick.
    #[default]
    Once,
    /// Creates a task for every missed tick, in order.
    All,
}

impl fmt::Display for Misfire {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Skip => "skip",
            Self::Once => "once",
            Self::All => "all",
        })
    }
}

/// Policy for a tick that comes due before the previous tick's task has ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Overlap {
    /// Runs both tasks side by side.
    #[default]
    Allow,
    /// Skips the new tick, so that it creates no task.
    Forbid,
    /// Cancels the previous task. The new task starts when the previous task's processes are gone.
    Replace,
}

impl fmt::Display for Overlap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Allow => "allow",
            Self::Forbid => "forbid",
            Self::Replace => "replace",
        })
    }
}

/// Origin of a task that a schedule created.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Origin {
    /// Name of the schedule.
    pub schedule: ScheduleName,
    /// Time at which the schedule was due or was triggered by hand: Unix time in milliseconds.
    pub tick_ms: u64,
    /// True if a user triggered the schedule by hand; false if it was due by its cron expression.
    #[serde(default)]
    pub triggered: bool,
}

/// Result of a tick, that is of a due time of a schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum TickEnd {
    /// The tick created this task.
    Task(TaskId),
    /// The tick was skipped because an earlier tick's task had not ended. The value is the id of that task.
    Overlapped(TaskId),
    /// The tick was skipped because no leader has processed it within the schedule's `misfire_grace_ms`.
    Missed,
}

/// A tick that the leader has processed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Tick {
    /// Due time of the tick: Unix time in milliseconds.
    pub at_ms: u64,
    /// Result of the tick.
    pub end: TickEnd,
}

/// Number of processed ticks of a schedule, by result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct TickCounts {
    /// Ticks that created a task.
    #[serde(default)]
    pub tasks: u64,
    /// Ticks skipped because the previous tick's task had not ended.
    #[serde(default)]
    pub overlapped: u64,
    /// Ticks skipped because no leader has processed them in time. After a very long outage this number can be too low, because
    /// not every tick is counted.
    #[serde(default)]
    pub missed: u64,
}

/// A schedule with its present state. Its JSON form is stable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct ScheduleView {
    /// The schedule's name.
    pub name: ScheduleName,
    /// Id of the schedule, which differs from those of earlier schedules with the same name.
    pub id: ScheduleId,
    /// Revision of the schedule; grows with every change.
    pub revision: u64,
    /// Description of the schedule. Lists of schedules omit the task's payload.
    pub spec: ScheduleSpec,
    /// True if the schedule is paused: its ticks create no tasks.
    pub paused: bool,
    /// True if the schedule came with the cluster's configuration, whose next revision may change it again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub configured: bool,
    /// Time at which the schedule was added: Unix time in milliseconds.
    pub created_ms: u64,
    /// The newest tick that a leader has processed.
    #[serde(default)]
    pub last: Option<Tick>,
    /// State of the task that the newest tick created; none if the task was deleted since.
    #[serde(default)]
    pub last_state: Option<TaskState>,
    /// Due times of the next ticks: Unix times in milliseconds. A list of schedules contains only the first due time. Empty while
    /// the schedule is paused.
    pub next_ms: Vec<u64>,
    /// Number of processed ticks, by result.
    pub counts: TickCounts,
    /// The problem that prevents the schedule from running, as a sentence, if there is one.
    #[serde(default)]
    pub trouble: Option<String>,
    /// Version of the IANA time zone database with which the leader computes the ticks, for example `2026f`.
    #[serde(default)]
    pub zone_data: Option<String>,
    /// The schedule's tasks that ended last, newest first. Lists of schedules omit them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub runs: Vec<Run>,
    /// The schedule's tasks that ended last, oldest first, at most [`RECENT_MAX`]. Lists of schedules contain them, too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recent: Vec<RecentRun>,
}

/// Upper bound on the number of [recent runs](ScheduleView::recent) of a schedule.
pub const RECENT_MAX: usize = 15;

/// State and duration of an ended task of a schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct RecentRun {
    /// Final state of the task.
    pub state: TaskState,
    /// Start of the task's last attempt by the leader's clock, or the end of a task that never began: Unix time in milliseconds.
    pub at_ms: u64,
    /// Duration of the last attempt in milliseconds; none if the task never began.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub took_ms: Option<u64>,
}

/// Schedules that create no tasks for now because an earlier leader's clock was ahead. That leader has processed their ticks up
/// to a time in the future.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct SchedulesAhead {
    /// The first of these schedules, in alphabetical order.
    pub first: ScheduleName,
    /// Number of these schedules.
    pub count: u64,
    /// Time at which the last of these schedules creates tasks again: Unix time in milliseconds.
    pub until_ms: u64,
}

/// An ended task of a schedule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Run {
    /// Id of the task.
    pub task: TaskId,
    /// Time at which the schedule was due or was triggered by hand: Unix time in milliseconds.
    pub tick_ms: u64,
    /// True if a user triggered the schedule by hand; false if it was due by its cron expression.
    #[serde(default)]
    pub triggered: bool,
    /// Final state of the task.
    pub state: TaskState,
    /// End time of the task: Unix time in milliseconds.
    pub ended_ms: u64,
    /// The node of the task's last attempt, if it had one.
    #[serde(default)]
    pub node: Option<NodeId>,
    /// How the last attempt ended, or why there was none, as a text for users.
    #[serde(default)]
    pub detail: Option<String>,
}

/// A page of a list of schedules.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SchedulePage {
    /// The schedules by name, without payloads.
    pub schedules: Vec<ScheduleView>,
    /// Number of schedules on all pages.
    pub total: u64,
}

/// An order to change a schedule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ScheduleOrder {
    /// Adds a schedule, or changes the one that has this name.
    Add {
        /// Name of the schedule.
        name: ScheduleName,
        /// Id for a new schedule, generated by the client; an existing schedule keeps its own.
        id: ScheduleId,
        /// Description of the schedule.
        spec: Box<ScheduleSpec>,
        /// Allows replacing a different schedule with the same name.
        replace: bool,
    },
    /// Pauses a schedule: its ticks create no tasks until it is resumed.
    Pause(ScheduleName),
    /// Resumes a schedule. Ticks that came due during the pause create no tasks. If an earlier leader's clock has made the
    /// schedule late, as [`SchedulesAhead`] describes, it creates tasks again from now on.
    Resume(ScheduleName),
    /// Removes a schedule. Its existing tasks continue.
    Remove(ScheduleName),
    /// Runs a schedule's task now, in addition to its ticks.
    Trigger {
        /// Name of the schedule.
        name: ScheduleName,
        /// Id of the new task, generated by the client, so that a lost reply never duplicates the task.
        task: TaskId,
    },
}

impl ScheduleOrder {
    /// Returns the name of the schedule that the order is for.
    pub const fn name(&self) -> &ScheduleName {
        match self {
            Self::Add { name, .. } | Self::Trigger { name, .. } => name,
            Self::Pause(name) | Self::Resume(name) | Self::Remove(name) => name,
        }
    }
}

/// Result of a [`ScheduleOrder`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleDone {
    /// True if the order changed the schedule.
    pub changed: bool,
    /// The schedule after the order; if it was removed, as it was before.
    pub schedule: Box<ScheduleView>,
    /// Id of the new task if the order triggered the schedule; none for all other orders.
    #[serde(default)]
    pub task: Option<TaskId>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::task::{Condition, Dependency};

    #[test]
    fn what_makes_sense_once_only_is_refused() {
        let with = |change: fn(&mut ScheduleSpec)| {
            let mut spec = ScheduleSpec::new("@daily", TaskSpec::new("noop", vec![]));
            change(&mut spec);
            spec.check().map_err(|error| error.to_string())
        };
        assert_eq!(
            with(|spec| spec.task.rules = Some(Box::new(Rules { delay_ms: Some(5), ..Rules::default() }))),
            Ok(())
        );
        type Change = fn(&mut ScheduleSpec);
        let refused: [(Change, &str); 5] = [
            (
                |s| s.task.idempotency_key = Some("k".to_owned()),
                "an idempotency key is for a task that comes once",
            ),
            (
                |s| s.task.rules = Some(Box::new(Rules { start_at_ms: Some(5), ..Rules::default() })),
                "a time to start",
            ),
            (
                |s| {
                    let after = vec![Dependency { task: TaskId::from_u128(1), on: Condition::Always }];
                    s.task.rules = Some(Box::new(Rules { after, ..Rules::default() }));
                },
                "a task to wait for",
            ),
            (|s| s.misfire_grace_ms = u64::MAX, "ten years"),
            (|s| s.task.priority = 101, "-100 to 100"),
        ];
        for (change, message) in refused {
            let error = with(change).unwrap_err();
            assert!(error.contains(message), "{error:?} should say {message:?}");
        }
        assert!("Nightly".parse::<ScheduleName>().is_err());
    }
}
