//! `taskd schedule`.

use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use proto::schedule::{Misfire, Overlap, ScheduleName, ScheduleOrder};

use super::values::duration;
use super::{Common, WorkArgs};

/// Run tasks on cron schedules.
///
/// Each scheduled run creates one task, even across leader changes.
#[derive(Debug, Args)]
#[command(after_long_help = "\
With -o json (stable: fields may be added, but are never renamed or removed):
  list      {\"schedules\": [SCHEDULE…]}
  show      SCHEDULE
  upcoming  {\"since_ms\", \"until_ms\", \"truncated\": bool, \"paused\": [NAME…],
             \"runs\": [{\"schedule\", \"at_ms\", \"zone\", \"zone_time\", \"cron\",
               \"job\", \"frequent\": bool}…]}
  add, pause, resume, remove
            {\"changed\": bool, \"schedule\": SCHEDULE}
  trigger   {\"task\": ID, \"schedule\": SCHEDULE}
  backfill  {\"changed\": bool, \"backfill\": BACKFILL, \"zone\",
             \"ticks_ms\": [times that a dry run lists]}
  SCHEDULE  {\"name\", \"id\", \"revision\", \"spec\": SPEC, \"paused\": bool,
             \"created_ms\", \"last\": {\"at_ms\", \"end\": END} or null,
             \"last_state\": state of the last scheduled run's task, or null,
             \"recent\": [{\"state\", \"at_ms\", \"took_ms\"}…] for the latest
               finished runs, including triggered ones, oldest first,
             \"next_ms\": [times of the next runs; only one in a list],
             \"counts\": {\"tasks\", \"overlapped\", \"missed\"},
             \"trouble\": SENTENCE or null,
             \"waiting\": SENTENCE, if a run waits for a slot or polls,
             \"zone_data\": IANA time zone database version, such as \"2026f\",
             \"backfill\": BACKFILL, if there is one}
  BACKFILL  {\"first_ms\", \"last_ms\", \"parallel\", \"total\", \"active\",
             \"succeeded\", \"failed\", \"failed_ms\", \"cancelled\": bool,
             \"started_ms\", \"finished_ms\", \"problem\"}
  SPEC      {\"cron\", \"zone\", \"misfire\": \"skip\"|\"once\"|\"all\",
             \"misfire_grace_ms\", \"overlap\": \"allow\"|\"forbid\"|\"replace\",
             \"task\": same as a task's \"spec\"; see taskd task --help}
  END       {\"task\": ID}, {\"overlapped\": ID of the unfinished task},
             or \"missed\"
Times are in milliseconds since the Unix epoch.")]
pub(crate) struct ScheduleArgs {
    #[command(flatten)]
    pub(crate) common: Common,
    #[command(subcommand)]
    pub(crate) command: ScheduleCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ScheduleCommand {
    /// Add a schedule; succeeds if an identical schedule already exists
    #[command(after_help = "\
Examples:
  taskd schedule add nightly --cron '30 3 * * *' --tz Europe/Vilnius -- backup
  taskd schedule add scrub --cron '0 2 * * SUN' --overlap forbid --label raid=yes -- scrub
  taskd schedule add poll --cron '*/10 * * * * *' --misfire skip -- poll-sensors
  taskd schedule add backup --cron '@every 6h' --job backup --param volume=v2

EXPR has the fields MINUTE HOUR DAY MONTH WEEKDAY, optionally preceded by
seconds. Fields accept lists (1,15), ranges (MON-FRI), steps (*/7 is minutes 0,
7, … 56 of each hour), L for the last day of the month, and FRI#2 for the second
Friday. EXPR can also be @hourly, @daily, @weekly, @monthly or @yearly.
`@every DURATION` runs at an interval of whole seconds, counted from the Unix
epoch. @reboot runs once on each matching node after its machine boots.

As in cron, if both DAY and WEEKDAY are set, a date matches if either
field does. If one of them starts with *, both must match: '0 3 1-7 * */7' is
the first Sunday of the month. When clocks change, a fixed time still runs once:
immediately after a skipped hour, or at its first occurrence in a repeated hour.
If MINUTE or HOUR starts with *, the schedule runs in every elapsed hour.

A run that is late by at most --misfire-grace, for example after a leader change,
still starts. After a longer delay, the run is missed and --misfire applies.
`all` catches up on at most 10,000 consecutive runs, oldest first, and skips the
rest. No run is repeated if the clock moves backward. Runs are delayed while the
queue is full; pausing or replacing the schedule discards delayed runs.

A schedule's command or payload is limited to 4 KiB. Put larger input on shared
storage and pass its path. Tasks are named NAME@TIME unless --name is given. A
cluster can have up to 10,000 schedules.")]
    Add(Box<AddArgs>),
    /// List schedules, sorted by name
    List,
    /// Show a schedule, its upcoming runs and the result of its last run
    #[command(after_help = "\
To list earlier runs, use `taskd task list --history --schedule NAME`. To compare
their durations, use `taskd trends --schedule NAME`.")]
    Show(Name),
    /// List the next runs of all schedules, in local time and in each schedule's time zone
    #[command(after_help = "\
A schedule with more than 32 runs in the period is listed once, at its next run.
The list has at most 1,000 runs. Times do not include --jitter.")]
    Upcoming(UpcomingArgs),
    /// Print the output of the latest run of a schedule that has started
    Logs(ScheduleLogsArgs),
    /// Pause a schedule; running tasks are not affected
    Pause(Name),
    /// Resume a schedule; runs that were due during the pause are skipped
    #[command(after_help = "\
This also resumes a schedule that is waiting because a previous leader's clock
was ahead. Runs that started too early are not repeated.")]
    Resume(Name),
    /// Remove a schedule; its existing tasks are not affected
    Remove(Name),
    /// Run a schedule's task immediately, even if the schedule is paused, and print the task ID
    #[command(after_help = "\
Examples:
  taskd schedule trigger nightly
  taskd schedule trigger nightly --again 3f2a

Without --again, the run starts regardless of --overlap. If runs must never
overlap, add a --lock to the schedule.")]
    Trigger(TriggerArgs),
    /// Run a schedule for a past range of its scheduled times, oldest first
    #[command(after_help = "\
Examples:
  taskd schedule backfill nightly --from 2026-12-01 --to 2026-12-07 --dry-run
  taskd schedule backfill nightly --from 2026-12-01 --to 2026-12-07 --parallel 3
  taskd schedule backfill hourly --from '2026-12-01 06:00' --to '2026-12-01 09:00'
  taskd schedule backfill nightly --cancel

Both ends are included, and a date includes its whole day. A time without an
offset is in the schedule's time zone. The range can contain up to 10,000
scheduled times, and each run receives its own TASKD_TICK and TASKD_DATE.

The backfill continues after the command exits, and after a run fails. To see its
progress, use `taskd schedule show`. A schedule has one backfill at a time.")]
    Backfill(BackfillArgs),
}

#[derive(Debug, Args)]
pub(crate) struct UpcomingArgs {
    /// Length of the period, up to 31d
    #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = duration)]
    pub(crate) within: Duration,
    /// Time zone of the local times [default: from TZ, or this machine's time zone]
    #[arg(long = "tz", value_name = "ZONE")]
    pub(crate) zone: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct ScheduleLogsArgs {
    /// Name of the schedule
    #[arg(value_name = "NAME")]
    pub(crate) name: ScheduleName,
    /// Stream new output until the run finishes; also waits for a queued run
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Print only the last N lines of the existing output
    #[arg(long, value_name = "N")]
    pub(crate) tail: Option<usize>,
}

#[derive(Debug, Args)]
pub(crate) struct BackfillArgs {
    /// Name of the schedule
    #[arg(value_name = "NAME")]
    pub(crate) name: ScheduleName,
    /// Start of the range, such as 2026-12-01 or '2026-12-01 06:00'
    #[arg(long, value_name = "TIME", required_unless_present = "cancel")]
    pub(crate) from: Option<String>,
    /// End of the range, inclusive
    #[arg(long, value_name = "TIME", required_unless_present = "cancel")]
    pub(crate) to: Option<String>,
    /// Number of concurrent runs, up to 64; always 1 unless the schedule allows overlaps
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub(crate) parallel: u32,
    /// List the scheduled times without running them
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Cancel the current backfill and its unfinished runs
    #[arg(long, conflicts_with_all = ["from", "to", "parallel", "dry_run"])]
    pub(crate) cancel: bool,
}

#[derive(Debug, Args)]
pub(crate) struct AddArgs {
    /// Name of the schedule: 1 to 63 characters from a-z, 0-9 and '-'
    #[arg(value_name = "NAME")]
    pub(crate) schedule: ScheduleName,
    /// Cron expression, for example '30 3 * * *'
    #[arg(long, value_name = "EXPR")]
    pub(crate) cron: String,
    /// Time zone, for example Europe/Vilnius
    #[arg(long = "tz", value_name = "ZONE", default_value = "UTC")]
    pub(crate) zone: String,
    /// How to handle missed runs: `skip` runs none of them, `once` runs the most recent one, and `all` runs all of them
    #[arg(long, value_enum, default_value_t = MisfireArg::Once, value_name = "POLICY")]
    pub(crate) misfire: MisfireArg,
    /// Maximum delay before a late run counts as missed
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = duration)]
    pub(crate) misfire_grace: Duration,
    /// How to handle a run while the previous one is unfinished: `allow` runs both, `forbid` skips the new run, and `replace`
    /// cancels the previous run first
    #[arg(long, value_enum, default_value_t = OverlapArg::Allow, value_name = "POLICY")]
    pub(crate) overlap: OverlapArg,
    /// Replace an existing schedule with the same name; no run is repeated
    #[arg(long)]
    pub(crate) replace: bool,
    #[command(flatten)]
    pub(crate) work: WorkArgs<true>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum MisfireArg {
    Skip,
    Once,
    All,
}

impl From<MisfireArg> for Misfire {
    fn from(policy: MisfireArg) -> Self {
        match policy {
            MisfireArg::Skip => Self::Skip,
            MisfireArg::Once => Self::Once,
            MisfireArg::All => Self::All,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum OverlapArg {
    Allow,
    Forbid,
    Replace,
}

impl From<OverlapArg> for Overlap {
    fn from(policy: OverlapArg) -> Self {
        match policy {
            OverlapArg::Allow => Self::Allow,
            OverlapArg::Forbid => Self::Forbid,
            OverlapArg::Replace => Self::Replace,
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct TriggerArgs {
    /// Name of the schedule
    #[arg(value_name = "NAME")]
    pub(crate) name: ScheduleName,
    /// Run the current definition for the scheduled time of this run, subject to the overlap policy
    #[arg(long, value_name = "RUN")]
    pub(crate) again: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct Name {
    /// Name of the schedule
    #[arg(value_name = "NAME")]
    pub(crate) name: ScheduleName,
}

impl Name {
    pub(crate) fn pause(&self) -> ScheduleOrder {
        ScheduleOrder::Pause(self.name.clone())
    }

    pub(crate) fn resume(&self) -> ScheduleOrder {
        ScheduleOrder::Resume(self.name.clone())
    }

    pub(crate) fn remove(&self) -> ScheduleOrder {
        ScheduleOrder::Remove(self.name.clone())
    }
}
