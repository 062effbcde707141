//! Schedules: tasks that repeat at the ticks of a cron expression.

use serde::{Deserialize, Serialize};

use crate::backfill::Backfill;
use crate::ids::label_id;
use crate::task::{InvalidSpec, Rules, TaskSpec, TaskState};
use crate::{NodeId, ScheduleId, TaskId};

/// The maximum number of schedules in a cluster.
pub const SCHEDULES_MAX: usize = 10_000;

label_id!(
    /// The name of a schedule: 1 to 63 characters from `a-z`, `0-9` and `-`, with no leading or trailing `-`.
    ScheduleName,
    "schedule name"
);

/// The specification of a schedule, as submitted by the user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct ScheduleSpec {
    /// The cron expression: `MINUTE HOUR DAY MONTH WEEKDAY` with an optional leading seconds field, or an alias such as
    /// `@hourly`.
    pub cron: String,
    /// The IANA name of the time zone in which the expression is evaluated.
    #[serde(default = "utc")]
    pub zone: String,
    /// The policy for missed ticks. A tick is missed if its scheduled time passes while no leader is available to create the
    /// task.
    #[serde(default)]
    pub misfire: Misfire,
    /// The time after which an unprocessed tick counts as missed, in milliseconds.
    #[serde(default = "grace")]
    pub misfire_grace_ms: u64,
    /// The policy for a tick that is due before the previous tick's task has finished.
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
    /// The minimum value of `misfire_grace_ms` (one second).
    pub const GRACE_MS_MIN: u64 = 1_000;

    /// The maximum payload size of a schedule's task, in bytes. The payload is stored in the task log with the schedule.
    pub const PAYLOAD_BYTES_MAX: usize = 4 * 1024;

    /// The default value of `misfire_grace_ms` (one minute).
    pub const GRACE_MS: u64 = 60_000;

    /// Creates a schedule that runs `task` according to `cron` in UTC, with default options.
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

    /// Validates the task and checks that it can run repeatedly. Does not validate the cron expression.
    ///
    /// # Errors
    /// Returns the first error found.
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
            return Err(InvalidSchedule::OnlyOnce("a start time"));
        }
        if !self.task.rules().after.is_empty() {
            return Err(InvalidSchedule::OnlyOnce("a dependency"));
        }
        Ok(())
    }
}

/// The error returned when a [`ScheduleSpec`] is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidSchedule {
    /// The schedule's task is invalid.
    #[error(transparent)]
    Task(#[from] InvalidSpec),
    /// The task has an option that applies only to tasks that run once.
    #[error("a schedule's task cannot have {0} because each run is a separate task: remove the option")]
    OnlyOnce(&'static str),
    /// `misfire_grace_ms` exceeds the maximum.
    #[error("the misfire grace period must not exceed 10 years")]
    Grace,
    /// `misfire_grace_ms` is less than [`ScheduleSpec::GRACE_MS_MIN`].
    #[error("the misfire grace period must be at least 1s; with a shorter period, every run would be missed")]
    NoGrace,
}

/// The policy for missed ticks. A tick is missed if no leader processes it within `misfire_grace_ms` of its scheduled time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize, strum::Display)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Misfire {
    /// Creates no tasks for missed ticks.
    Skip,
    /// Creates one task for the most recent missed tick.
    #[default]
    Once,
    /// Creates a task for every missed tick, in order.
    All,
}

/// The policy for a tick that is due before the previous tick's task has finished.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize, strum::Display)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Overlap {
    /// Runs both tasks concurrently.
    #[default]
    Allow,
    /// Skips the new tick without creating a task.
    Forbid,
    /// Cancels the previous task. The new task starts after the previous task's processes have exited.
    Replace,
}

/// The schedule and tick that created a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Origin {
    /// The name of the schedule.
    pub schedule: ScheduleName,
    /// The time at which the run was due or was triggered manually, in Unix milliseconds.
    pub tick_ms: u64,
    /// Whether the run was triggered manually rather than by the cron expression.
    #[serde(default)]
    pub triggered: bool,
    /// Whether the run makes up or repeats a past tick: it belongs to a backfill, or repeats another run. Omitted if false.
    /// It becomes false when the run succeeds as a repetition of the schedule's latest run.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub backfill: bool,
    /// Whether a client has started the run to repeat an earlier one. Omitted if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub repetition: bool,
}

/// The local date and time that a run is for. It does not depend on when the run starts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct NominalTime {
    /// The time that the cron expression matched, or at which the run was started manually, such as
    /// `2026-01-01T00:30:00`. It can be a time that a clock change has skipped.
    pub local_time: String,
    /// The IANA name of the time zone, such as `Europe/Berlin`.
    pub zone: String,
}

impl NominalTime {
    /// Creates a nominal time from a local time such as `2026-01-01T00:30:00` and the name of its zone.
    pub fn new(local_time: impl Into<String>, zone: impl Into<String>) -> Self {
        Self { local_time: local_time.into(), zone: zone.into() }
    }

    /// Returns the date, such as `2026-01-01`.
    pub fn date(&self) -> &str {
        self.local_time.split_once('T').map_or(&self.local_time, |(date, _)| date)
    }
}

impl std::fmt::Display for NominalTime {
    /// Formats the time as in `2026-01-01 00:30:00 Europe/Berlin`.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", self.local_time.replace('T', " "), self.zone)
    }
}

/// The result of a tick (one scheduled time of a schedule).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum TickEnd {
    /// The tick created this task.
    Task(TaskId),
    /// The tick was skipped because an earlier tick's task had not finished. Contains the ID of that task.
    Overlapped(TaskId),
    /// The tick was skipped because no leader processed it within the schedule's `misfire_grace_ms`.
    Missed,
}

/// A tick that the leader has processed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Tick {
    /// The scheduled time of the tick, in Unix milliseconds.
    pub at_ms: u64,
    /// The result of the tick.
    pub end: TickEnd,
}

/// The number of processed ticks of a schedule, by result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct TickCounts {
    /// The number of ticks that created a task.
    #[serde(default)]
    pub tasks: u64,
    /// The number of ticks skipped because the previous tick's task had not finished.
    #[serde(default)]
    pub overlapped: u64,
    /// The number of ticks skipped because no leader processed them in time. After a very long outage, not every missed tick is
    /// counted.
    #[serde(default)]
    pub missed: u64,
}

/// A schedule and its current state. The JSON representation is stable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct ScheduleView {
    /// The name of the schedule.
    pub name: ScheduleName,
    /// The ID of the schedule. It differs from the IDs of earlier schedules with the same name.
    pub id: ScheduleId,
    /// The revision of the schedule, which increases with every change.
    pub revision: u64,
    /// The schedule specification. Schedule lists omit the task's payload.
    pub spec: ScheduleSpec,
    /// Whether the schedule is paused. A paused schedule creates no tasks.
    pub paused: bool,
    /// Whether the schedule is defined in the cluster configuration. If so, the next revision of the configuration may change
    /// it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub configured: bool,
    /// The time at which the schedule was added, in Unix milliseconds.
    pub created_ms: u64,
    /// The most recent tick that a leader has processed.
    #[serde(default)]
    pub last: Option<Tick>,
    /// The state of the task created by the most recent tick. Not set if that task was purged below feature level 4.
    #[serde(default)]
    pub last_state: Option<TaskState>,
    /// The scheduled times of the next ticks, in Unix milliseconds. Schedule lists include only the first. Empty while the
    /// schedule is paused.
    pub next_ms: Vec<u64>,
    /// The number of processed ticks, by result.
    pub counts: TickCounts,
    /// A sentence describing the problem that prevents the schedule from running, if any.
    #[serde(default)]
    pub trouble: Option<String>,
    /// A sentence describing a run that is due and waits for a free slot, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting: Option<String>,
    /// A sentence that is set if the schedule's application no longer declares it. If the schedule is also
    /// paused, this is the reason, and declaring it again resumes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undeclared: Option<String>,
    /// The version of the IANA time zone database that the leader uses to compute ticks, such as `2026f`.
    #[serde(default)]
    pub zone_data: Option<String>,
    /// The most recently finished runs, newest first. Omitted from schedule lists.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub runs: Vec<Run>,
    /// A summary of the most recently finished runs, oldest first, up to [`RECENT_MAX`]. Included in schedule lists.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recent: Vec<RecentRun>,
    /// The current or latest backfill. Its runs do not count in the other fields. Omitted from schedule lists once it has finished.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backfill: Option<Box<Backfill>>,
}

/// The maximum number of [recent runs](ScheduleView::recent) of a schedule.
pub const RECENT_MAX: usize = 15;

/// The state and duration of a finished run of a schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct RecentRun {
    /// The final state of the task.
    pub state: TaskState,
    /// The start time of the last attempt according to the leader's clock, or the finish time if the task never started, in Unix
    /// milliseconds. For a job, it is the finish time minus `took_ms`.
    pub at_ms: u64,
    /// The duration of the last attempt, or the time for which steps ran in a job's last round, in
    /// milliseconds. Not set if the task never started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub took_ms: Option<u64>,
}

/// Schedules that temporarily create no tasks because a previous leader's clock was ahead. That leader already processed their
/// ticks up to a time that is still in the future.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct SchedulesAhead {
    /// The first affected schedule in alphabetical order.
    pub first: ScheduleName,
    /// The number of affected schedules.
    pub count: u64,
    /// The time at which the last affected schedule resumes creating tasks, in Unix milliseconds.
    pub until_ms: u64,
}

/// A finished run of a schedule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Run {
    /// The ID of the task.
    pub task: TaskId,
    /// The time at which the run was due or was triggered manually, in Unix milliseconds.
    pub tick_ms: u64,
    /// Whether the run was triggered manually rather than by the cron expression.
    #[serde(default)]
    pub triggered: bool,
    /// The local date and time that the run is for. Not set for runs of releases before 0.7.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nominal: Option<Box<NominalTime>>,
    /// The final state of the task.
    pub state: TaskState,
    /// The time at which the task finished, in Unix milliseconds.
    pub ended_ms: u64,
    /// The duration of the last attempt, or the time for which steps ran in a job's last round, in
    /// milliseconds. Not set if the task never started, or by releases before 0.7.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub took_ms: Option<u64>,
    /// The node that ran the last attempt, if any.
    #[serde(default)]
    pub node: Option<NodeId>,
    /// A human-readable description of the last attempt's outcome, or of the reason that no attempt was made.
    #[serde(default)]
    pub detail: Option<String>,
}

/// One page of a schedule list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SchedulePage {
    /// The schedules, sorted by name, without payloads.
    pub schedules: Vec<ScheduleView>,
    /// The number of schedules across all pages.
    pub total: u64,
}

/// A request to change a schedule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ScheduleOrder {
    /// Adds a schedule, or updates the schedule with the same name.
    Add {
        /// The name of the schedule.
        name: ScheduleName,
        /// The ID for a new schedule, generated by the client. An existing schedule keeps its ID.
        id: ScheduleId,
        /// The schedule specification.
        spec: Box<ScheduleSpec>,
        /// Allows replacing a different schedule with the same name.
        replace: bool,
    },
    /// Pauses a schedule. It creates no tasks until it is resumed.
    Pause(ScheduleName),
    /// Resumes a schedule. Ticks that were due during the pause are skipped. A schedule that is delayed because a previous
    /// leader's clock was ahead (see [`SchedulesAhead`]) resumes creating tasks immediately.
    Resume(ScheduleName),
    /// Removes a schedule. Its existing tasks are not affected.
    Remove(ScheduleName),
    /// Runs a schedule's task immediately, in addition to its regular runs.
    Trigger {
        /// The name of the schedule.
        name: ScheduleName,
        /// The ID of the new task. The client generates it so that a lost response never duplicates the task.
        task: TaskId,
    },
}

impl ScheduleOrder {
    /// Returns the name of the schedule that the request applies to.
    pub const fn name(&self) -> &ScheduleName {
        match self {
            Self::Add { name, .. } | Self::Trigger { name, .. } => name,
            Self::Pause(name) | Self::Resume(name) | Self::Remove(name) => name,
        }
    }
}

/// The result of a [`ScheduleOrder`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleDone {
    /// Whether the request changed the schedule.
    pub changed: bool,
    /// The schedule after the request or, if the schedule was removed, before it.
    pub schedule: Box<ScheduleView>,
    /// The ID of the new task. Set only if the request triggered the schedule.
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
            (|s| s.task.idempotency_key = Some("k".to_owned()), "cannot have an idempotency key"),
            (
                |s| s.task.rules = Some(Box::new(Rules { start_at_ms: Some(5), ..Rules::default() })),
                "a start time",
            ),
            (
                |s| {
                    let after = vec![Dependency { task: TaskId::from_u128(1), on: Condition::Always }];
                    s.task.rules = Some(Box::new(Rules { after, ..Rules::default() }));
                },
                "a dependency",
            ),
            (|s| s.misfire_grace_ms = u64::MAX, "10 years"),
            (|s| s.task.priority = 101, "-100 to 100"),
        ];
        for (change, message) in refused {
            let error = with(change).unwrap_err();
            assert!(error.contains(message), "{error:?} should say {message:?}");
        }
        assert!("Nightly".parse::<ScheduleName>().is_err());
    }
}
