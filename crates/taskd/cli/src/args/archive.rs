//! Grammar of `taskd archive` and `taskd trends`.

use std::time::Duration;

use clap::{Args, Subcommand};
use proto::ClusterId;
use proto::archive::{Grouping, TrendQuery};
use proto::job::JobName;
use proto::schedule::ScheduleName;

use super::Common;
use super::history::parse_when;
use super::values::duration;

#[derive(Debug, Args)]
#[command(subcommand_required = true, arg_required_else_help = true)]
pub(crate) struct ArchiveArgs {
    #[command(flatten)]
    pub(crate) common: Common,
    #[command(subcommand)]
    pub(crate) command: ArchiveCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ArchiveCommand {
    /// Show the location, size, backlog and gaps of the archive
    #[command(after_help = "\
The figures are the leader's, or the responding node's if there is no leader. The
exit code is 3 if any node cannot use the archive, a file is corrupt or a large
value is missing, and 1 if no archive is configured. See
docs/guides/history.md.

With -o json (stable: fields may be added, but are never renamed or removed):
  {\"url\", \"id\", \"error\": text or null, \"failing_since_ms\", \"records\", \"bytes\",
   \"retention_bytes\", \"disk_bytes\", \"index_bytes\" (each null if unknown),
   \"oldest_ms\", \"unindexed_files\", \"corrupt_files\": [NAME…], \"backlog_tasks\",
   \"backlog_bytes\", \"backlog_bytes_max\", \"backlog_outputs\",
   \"gaps\": [{\"tasks\", \"outputs\", \"audit_entries\" (if any), \"from_ms\",
             \"until_ms\"}…],
   \"predecessors\": [{\"cluster\", \"is_adopted\": bool}…],
   \"values\": {\"count\", \"bytes\", \"needed_bytes\", \"bytes_max\", \"disk_bytes_max\",
              \"recent_bytes\", \"freed_in_ms\", \"is_full\", \"is_in_use\",
              \"missing\", \"missing_needed\", \"rejected_uploads\"} or null}")]
    Status,
    /// List the retained tasks whose large values are missing from the archive
    #[command(after_help = "\
Run this command after a restore, or after you have moved the archive. It lists
the storage, but does not read the values, so it does not detect changed bytes.
It requires the operator role. The exit code is 3 if a value is missing.

With -o json (stable: fields may be added, but are never renamed or removed):
  {\"checked\": number of values, \"tasks\": [{\"task\", \"kind\", \"state\"}…]}")]
    Check,
    /// Take over the archived files of an earlier cluster, so that this cluster's limits delete them
    #[command(after_help = "\
Examples:
  taskd archive status          # lists the predecessors
  taskd archive adopt 5d0c1f7e8a3b4c2d9e6f70819a2b3c4d

A restored cluster reads the files of its predecessor, but does not delete them.
After adoption, archive.retention_age and archive.retention_bytes apply to these
files too. Adoption cannot be undone. Do not adopt a cluster that still runs.

If this cluster's archive is lost, pass its own ID to continue with whatever the
leader finds at archive.url, including an empty directory or bucket.

The command requires the operator role and prompts for confirmation; without a
terminal, --yes is required. It then lists the tasks whose large values are
missing, like taskd archive check.

With -o json (stable: fields may be added, but are never renamed or removed):
  {\"adopted\": CLUSTER_ID, \"missing_values\": the output of check, or null}")]
    Adopt(AdoptArgs),
}

#[derive(Debug, Args)]
pub(crate) struct AdoptArgs {
    /// ID of the earlier cluster, or of this cluster to replace its lost archive
    #[arg(value_name = "CLUSTER_ID")]
    pub(crate) cluster: ClusterId,
    /// Skip the confirmation prompt
    #[arg(short, long)]
    pub(crate) yes: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  taskd trends
  taskd trends --step 1m
  taskd trends --job backup --since 30d
  taskd trends --kind shop.charge --since 2026-12-22 --until 2026-12-23
  taskd trends --since 2026-12-22T14:00Z --until 2026-12-22T15:00Z --step 5m

By default, the table has one row for each job, schedule and kind. With a name,
it has one row for each period. With only --step, these rows cover all kinds
together. The figures come from the archive, and a task counts in the period in
which it finished. Steps below an hour are available for the last 3 days.

SUCCESS excludes cancelled tasks. P50 and P95 are the median and the 95th
percentile of the durations of successful tasks. CPU time and peak memory are
recorded only for commands. WAIT is the time for which a task was queued before
its last attempt, without delays, backoffs and the wait for dependencies.

With -o json (stable: fields may be added, but are never renamed or removed):
  {\"since_ms\", \"until_ms\", \"step_ms\", \"series\": [SERIES…], \"notes\": [TEXT…],
   \"functions\": [SERIES…] (the functions within kinds, if any),
   \"all\": {\"total\", \"points\"} (all kinds together; only without a name),
   \"minutes_since_ms\" (the earliest start for steps below an hour)}
  SERIES   {\"by\": \"job\"|\"schedule\"|\"kind\", \"name\", \"total\": FIGURES,
            \"points\": [FIGURES…] (only with a name; oldest first)}
  FIGURES  {\"at_ms\", \"succeeded\", \"failed\", \"cancelled\", \"p50_ms\", \"p95_ms\",
            \"cpu_mean_ms\", \"peak_memory_bytes\", \"wait_p50_ms\", \"wait_p95_ms\"};
            unknown values are null")]
pub(crate) struct TrendsArgs {
    #[command(flatten)]
    pub(crate) common: Common,
    /// Show the runs of this job over time
    #[arg(long, value_name = "NAME", conflicts_with_all = ["schedule", "kind"])]
    job: Option<JobName>,
    /// Show the tasks of this schedule over time
    #[arg(long, value_name = "NAME", conflicts_with = "kind")]
    schedule: Option<ScheduleName>,
    /// Show the tasks of this kind, or of KIND/FUNCTION, over time
    #[arg(long)]
    kind: Option<String>,
    /// Start of the period, given as a date, a timestamp or an age such as 30d; rounded down to the hour, or with a shorter --step
    /// to the minute [default: 7 days or 60 steps before the end]
    #[arg(long, value_name = "TIME|DURATION", value_parser = parse_when)]
    since: Option<u64>,
    /// End of the period, which is excluded; rounded up in the same way [default: now]
    #[arg(long, value_name = "TIME|DURATION", value_parser = parse_when)]
    until: Option<u64>,
    /// Show one row for each period of this length, from 1m on; it is increased if there would be more than 200 rows [default: 1h]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    step: Option<Duration>,
}

impl TrendsArgs {
    pub(crate) fn query(&self) -> TrendQuery {
        let job = self.job.as_ref().map(|job| (Grouping::Job, job.to_string()));
        let schedule = self.schedule.as_ref().map(|schedule| (Grouping::Schedule, schedule.to_string()));
        let kind = self.kind.clone().map(|kind| (Grouping::Kind, kind));
        let (by, name) = job.or(schedule).or(kind).unzip();
        TrendQuery {
            by,
            name,
            since_ms: self.since,
            until_ms: self.until,
            step_ms: self.step.map(proto::millis),
        }
    }
}
