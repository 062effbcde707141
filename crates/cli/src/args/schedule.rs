//! `taskd schedule`.

use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use proto::schedule::{Misfire, Overlap, ScheduleName, ScheduleOrder};

use super::values::duration;
use super::{Common, WorkArgs};

/// Run tasks repeatedly, at the ticks of cron expressions.
///
/// Every tick starts one task, even if the leader changes.
#[derive(Debug, Args)]
#[command(after_long_help = "\
With -o json (stable: fields may be added, none is renamed or removed):
  list      {\"schedules\": [SCHEDULE…]}
  show      SCHEDULE
  add, pause, resume, remove
            {\"changed\": bool, \"schedule\": SCHEDULE}
  trigger   {\"task\": its id, \"schedule\": SCHEDULE}
  SCHEDULE  {\"name\", \"id\", \"revision\", \"spec\": SPEC, \"paused\": bool,
             \"created_ms\", \"last\": {\"at_ms\", \"end\": END} or null,
             \"last_state\": that tick's task's state or null,
             \"next_ms\": [the next ticks; in a list only one],
             \"counts\": {\"tasks\", \"overlapped\", \"missed\"},
             \"trouble\": SENTENCE or null,
             \"zone_data\": version of the IANA time zones, such as \"2026f\"}
  SPEC      {\"cron\", \"zone\", \"misfire\": \"skip\"|\"once\"|\"all\",
             \"misfire_grace_ms\", \"overlap\": \"allow\"|\"forbid\"|\"replace\",
             \"task\": as a task's \"spec\": see taskd task --help}
  END       {\"task\": ID}, {\"overlapped\": ID of the task that was not final},
             or \"missed\"
Times are milliseconds since 1970.")]
pub(crate) struct ScheduleArgs {
    #[command(flatten)]
    pub(crate) common: Common,
    #[command(subcommand)]
    pub(crate) command: ScheduleCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ScheduleCommand {
    /// Add a schedule; succeeds if the same one exists already
    #[command(after_help = "\
Examples:
  taskd schedule add nightly --cron '30 3 * * *' --tz Europe/Vilnius -- backup
  taskd schedule add scrub --cron '0 2 * * SUN' --overlap forbid --label raid=yes -- scrub
  taskd schedule add poll --cron '*/10 * * * * *' --misfire skip --kind http --payload @poll.json

EXPR is MINUTE HOUR DAY MONTH WEEKDAY, with seconds in front if need be:
lists (1,15), ranges (MON-FRI), steps (*/7: at 0, 7, … 56 of each hour), L
for a month's last day, FRI#2 for its second Friday; or @hourly, @daily,
@weekly, @monthly, @yearly.

The rules are those of cron. With both a DAY and a WEEKDAY, one match is enough;
if one of them begins with *, both must match: '0 3 1-7 * */7' is the first
Sunday. When clocks change, a fixed time still runs once: right after a skipped
hour, and the first time in a repeated one. If MINUTE or HOUR begins with *, the
schedule runs in every hour that really passes.

A tick that is late by no more than --misfire-grace still runs, for example
after a change of the leader. Later ones are missed, and --misfire decides about
them. `all` makes up for at most 10,000 in a row, the oldest first, and skips
the rest. If the clock goes back, no tick is repeated. While the queue is full,
ticks wait; pause and --replace drop waiting ticks.

A schedule keeps its command or payload in at most 4 KiB: put more on shared
storage and pass its path. Each task is called NAME@TICK unless --name says
otherwise. There may be 10,000 schedules.")]
    Add(Box<AddArgs>),
    /// List schedules by name
    List,
    /// Show one schedule with its next ticks, its last one and that tick's result
    Show(Name),
    /// Pause a schedule: its ticks start no tasks; running tasks go on
    Pause(Name),
    /// Resume a schedule; ticks of the pause are not made up for
    #[command(after_help = "\
This also restarts a schedule that waits because a former leader's clock was
ahead. Ticks that ran too early do not run again.")]
    Resume(Name),
    /// Remove a schedule; its tasks go on
    Remove(Name),
    /// Run the schedule's task once, now, even if it is paused; prints the task's id
    #[command(after_help = "\
The extra run delays no tick, and --overlap ignores it. If two runs must never
overlap, give the schedule a --lock.")]
    Trigger(Name),
}

#[derive(Debug, Args)]
pub(crate) struct AddArgs {
    /// Schedule's name: 1 to 63 of a-z, 0-9 and '-'
    #[arg(value_name = "NAME")]
    pub(crate) schedule: ScheduleName,
    /// Cron expression, for example '30 3 * * *'
    #[arg(long, value_name = "EXPR")]
    pub(crate) cron: String,
    /// Time zone, for example Europe/Vilnius
    #[arg(long = "tz", value_name = "ZONE", default_value = "UTC")]
    pub(crate) zone: String,
    /// Treatment of missed ticks: `skip` them, run only the newest `once`, or run `all`
    #[arg(long, value_enum, default_value_t = MisfireArg::Once, value_name = "POLICY")]
    pub(crate) misfire: MisfireArg,
    /// Time after which a late tick counts as missed
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = duration)]
    pub(crate) misfire_grace: Duration,
    /// Treatment of a tick while the previous tick's task still runs: `allow` both, `forbid` (skip the tick), or `replace`
    /// (cancel the running task first)
    #[arg(long, value_enum, default_value_t = OverlapArg::Allow, value_name = "POLICY")]
    pub(crate) overlap: OverlapArg,
    /// Replace a schedule with the same name; no tick runs twice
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
pub(crate) struct Name {
    /// Schedule's name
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
