//! `taskd task list` and `taskd task show`, and the commands that access the coordination service directly: `taskd db` and
//! `taskd snapshot`.

use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::{Args, Subcommand};
use ordered::CollectMap as _;
use proto::NodeId;
use proto::api::ListFilter;
use proto::failures::GroupId;
use proto::job::JobName;
use proto::schedule::ScheduleName;
use proto::search::Conditions;
use proto::task::TaskState;
use proto::workflow::WorkflowState;

use super::values::{duration, path};
use super::{Format, TaskId, parse_pair, parse_prefix};

#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    pub(crate) filter: FilterArgs,
    /// Select the steps of this run, given as an ID or a unique prefix
    #[arg(long, value_name = "ID", value_parser = parse_prefix, conflicts_with = "job")]
    pub(crate) run: Option<String>,
    /// Include the tasks that runs have created for their steps and nodes, and the decisions of workflows
    #[arg(long, conflicts_with = "job")]
    pub(crate) steps: bool,
    /// List only finished tasks, including those in the archive, sorted by finish time; --since and --until then select by finish
    /// time
    #[arg(long)]
    pub(crate) history: bool,
    /// Continue a previous listing from its `next` cursor; use the same filters
    #[arg(long, value_name = "CURSOR")]
    pub(crate) after: Option<String>,
    /// Maximum number of tasks to list
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub(crate) limit: u32,
    /// Time after which a search stops, and prints the cursor from which it can be continued
    #[arg(long, value_name = "DURATION", default_value = "20s", value_parser = duration)]
    pub(crate) search_timeout: Duration,
}

/// Conditions for tasks, which all have to match.
#[derive(Debug, Args)]
#[group(id = "filter", multiple = true)]
pub(crate) struct FilterArgs {
    /// Select tasks in any of these states: scheduled, blocked, queued, running, retrying, cancelling, succeeded, failed
    /// (includes dead), cancelled, timed_out, lost, dead (comma-separated, repeatable)
    #[arg(long = "state", value_name = "STATE,…", value_delimiter = ',')]
    pub(crate) states: Vec<TaskState>,
    /// Select tasks whose kind, name, job, keys or arguments contain this text, ignoring case
    #[arg(long, value_name = "TEXT")]
    pub(crate) search: Option<String>,
    /// Select tasks with an argument that has exactly this value; NAME is a keyword, a parameter or a position from 0
    #[arg(long, value_name = "[NAME=]VALUE")]
    pub(crate) argument: Option<String>,
    /// Select tasks whose latest error contains this text, ignoring case
    #[arg(long, value_name = "TEXT")]
    pub(crate) error: Option<String>,
    /// Select tasks of this kind
    #[arg(long)]
    pub(crate) kind: Option<String>,
    /// Select tasks whose name contains this text
    #[arg(long, value_name = "TEXT")]
    pub(crate) name: Option<String>,
    /// Select tasks whose name starts with this text
    #[arg(long, value_name = "TEXT")]
    pub(crate) name_prefix: Option<String>,
    /// Select tasks with an attempt on this node
    #[arg(long, value_name = "NODE")]
    pub(crate) node: Option<NodeId>,
    /// Select tasks that require this label (repeatable; all must match)
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse_pair)]
    pub(crate) labels: Vec<(String, String)>,
    /// Select tasks created by this schedule
    #[arg(long, value_name = "NAME")]
    pub(crate) schedule: Option<ScheduleName>,
    /// Select the runs of this job
    #[arg(long, value_name = "NAME")]
    pub(crate) job: Option<JobName>,
    /// Select the members of this group from taskd failure list, including steps
    #[arg(long, value_name = "GROUP")]
    pub(crate) failure_group: Option<GroupId>,
    /// Select workflows, including child workflows
    #[arg(long)]
    pub(crate) workflows: bool,
    /// Select the workflows in this state: running, waiting or suspended
    #[arg(long, value_name = "STATE")]
    pub(crate) workflow_state: Option<WorkflowState>,
    /// Select the workflows with this version
    #[arg(long, value_name = "N")]
    pub(crate) workflow_version: Option<u32>,
    /// Select tasks submitted at or after this time, given as a date or timestamp (UTC by default), or an age such as 7d
    #[arg(long, value_name = "TIME|DURATION", value_parser = parse_when)]
    pub(crate) since: Option<u64>,
    /// Select tasks submitted before this time
    #[arg(long, value_name = "TIME|DURATION", value_parser = parse_when)]
    pub(crate) until: Option<u64>,
    /// Select tasks that finished at or after this time, and sort by finish time, newest first
    #[arg(long, value_name = "TIME|DURATION", value_parser = parse_when)]
    pub(crate) ended_since: Option<u64>,
    /// Select tasks that finished before this time, and sort by finish time, newest first
    #[arg(long, value_name = "TIME|DURATION", value_parser = parse_when)]
    pub(crate) ended_until: Option<u64>,
}

impl FilterArgs {
    /// Returns the conditions that apply in addition to the [`filter`](Self::filter).
    pub(crate) fn conditions(&self) -> Conditions {
        Conditions {
            text: self.search.clone(),
            argument: self.argument.clone(),
            error: self.error.clone(),
            failure_group: self.failure_group.clone(),
            workflows: self.workflows,
            workflow_state: self.workflow_state,
            workflow_version: self.workflow_version,
            ..Conditions::default()
        }
    }

    /// Builds the filter for all tasks that match. Lists and bulk operations share it, so that they select the same tasks.
    pub(crate) fn filter(&self, with_steps: bool) -> ListFilter {
        let with_steps = with_steps || self.failure_group.is_some() || self.conditions().selects_workflows();
        let mut states = self.states.clone();
        if states.contains(&TaskState::Failed) && !states.contains(&TaskState::Dead) {
            // A task that has exhausted its retries finishes as "dead", not "failed".
            states.push(TaskState::Dead);
        }
        ListFilter {
            // Nodes of release 0.1.0 support only this field.
            state: match states.as_slice() {
                [one] => Some(*one),
                _ => None,
            },
            states,
            kind: self.kind.clone(),
            name: self.name.clone(),
            name_prefix: self.name_prefix.clone(),
            node: self.node.clone(),
            labels: self.labels.iter().cloned().collect_map(),
            schedule: self.schedule.clone(),
            job: self.job.clone(),
            // Older nodes ignore this, and their clusters have no steps.
            without_steps: !with_steps && self.job.is_none(),
            since_ms: self.since,
            until_ms: self.until,
            ended_since_ms: self.ended_since,
            ended_until_ms: self.ended_until,
            ..ListFilter::default()
        }
    }
}

/// Flags for a command that changes all tasks that match a filter.
#[derive(Debug, Args)]
pub(crate) struct ManyArgs {
    #[command(flatten)]
    pub(crate) filter: FilterArgs,
    /// Skip the confirmation prompt
    #[arg(short, long, requires = "filter", conflicts_with = "dry_run")]
    pub(crate) yes: bool,
    /// Count the matching tasks without changing them
    #[arg(long, requires = "filter")]
    pub(crate) dry_run: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ShowArgs {
    #[command(flatten)]
    pub(crate) task: TaskId,
    /// Show the task's events in chronological order
    #[arg(long)]
    pub(crate) timeline: bool,
}

/// Address of the coordination service, for commands that talk to no node.
#[derive(Debug, Args)]
pub(crate) struct StoreArgs {
    /// ZooKeeper servers and the root path of the cluster's data [default: from --config, or 127.0.0.1:2181/taskd]
    #[arg(long, global = true, value_name = "HOSTS[/ROOT]")]
    pub(crate) coordination: Option<String>,
    /// Node configuration file to read the servers and credentials from. If omitted, /etc/taskd/taskd.toml is used if it
    /// exists, unless a standalone server is listening on 127.0.0.1:2181
    #[arg(long, global = true, value_name = "FILE", env = "TASKD_CONFIG", value_parser = path())]
    pub(crate) config: Option<PathBuf>,
    /// Output format; use `json` in scripts
    #[arg(short, long, global = true, value_enum, default_value_t = Format::Table, value_name = "FORMAT")]
    pub(crate) output: Format,
}

/// Inspect the task log directly in the coordination service.
///
/// These commands do not require a leader or a running node. All except `protect` are read-only.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  sudo taskd db stats --config /etc/taskd/taskd.toml
  sudo taskd db verify --config /etc/taskd/taskd.toml
  sudo taskd db dump --config /etc/taskd/taskd.toml |
    jq 'select(.kind == \"task\" and .live) | .record.state'

With -o json (stable: fields may be added, but are never renamed or removed):
  stats     {\"segments\", \"first\", \"tail\", \"bytes\", \"live_bytes\", \"epoch\",
             \"records\": {KIND: LIVE COUNT…}, \"tombstones\", \"dead_records\",
             \"tasks\": {STATE: COUNT…}, \"bodies\": {\"count\", \"bytes\",
             \"unreferenced\", \"unreferenced_bytes\"}}
  verify    {\"sound\": bool, \"segments\", \"records\",
             \"problems\": [SENTENCE…], \"notes\": [SENTENCE…]}
  dump      always one object per line; for each segment
            {\"segment\", \"epoch\", \"writer\", \"oldest\", \"bytes\",
             \"written_ms\", \"records\"}, then for each of its records
            {\"segment\", \"key\", \"revision\", \"kind\", \"live\": bool,
             \"record\"}; kind is \"gone\" if the key was deleted, and
            \"unreadable\" with an \"error\" if the record cannot be decoded
  protect   {\"open\": bool, \"seen\", \"changed\"}")]
pub(crate) struct DbArgs {
    #[command(flatten)]
    pub(crate) store: StoreArgs,
    #[command(subcommand)]
    pub(crate) command: DbCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum DbCommand {
    /// Print every record of every segment, one JSON object per line
    ///
    /// The output is confidential: it contains payloads, results and the references to large values.
    Dump(DumpArgs),
    /// Check that the task log is complete and can be replayed; exits with code 1 if it is damaged
    Verify,
    /// Show the size of the task log, the percentage of live data, and record counts by kind
    Stats,
    /// Restrict the cluster's data in ZooKeeper to clients with the nodes' credentials
    ///
    /// The leader does this automatically once every node has the same credentials (coordination.auth_file). Use this command to
    /// see which nodes prevent protection, or to restore protection after --open. It is safe to repeat, and makes no changes if
    /// a node would be locked out.
    Protect(ProtectArgs),
}

#[derive(Debug, Args)]
pub(crate) struct ProtectArgs {
    /// Allow every ZooKeeper client to access the data until the next `taskd db protect`. Use this before changing the nodes'
    /// credentials, or before reverting to a configuration without credentials
    #[arg(long)]
    pub(crate) open: bool,
}

#[derive(Debug, Args)]
pub(crate) struct DumpArgs {
    /// Print only this segment
    #[arg(long, value_name = "N")]
    pub(crate) segment: Option<u64>,
    /// Print only live records, omitting those superseded by a newer record
    #[arg(long)]
    pub(crate) live: bool,
}

/// Save the cluster state to a file, or restore it.
///
/// A snapshot contains the task log (tasks, schedules and operator settings), payloads of up to 256 KiB,
/// priorities, and the virtual IP
/// configuration. It does not contain cluster membership, the current leader, task output, which is stored on the nodes'
/// disks, or the archive with its large values.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  sudo taskd snapshot save /backup/taskd-monday --config /etc/taskd/taskd.toml
  sudo taskd snapshot inspect /backup/taskd-monday
  sudo taskd snapshot restore /backup/taskd-monday --skip-missed

`save` works at any time and does not require a leader or a running node. The
file contains payloads and results, so it is readable only by its owner. Large
values stay in the archive: back it up after the snapshot, and run
`taskd archive check` after a restore.

`restore` requires an empty root path, or --force and no connected members. It
creates a new cluster with a new UUID, so attempts from the old cluster are not
valid in it. Move each node's data directory aside and start the node with an
empty one; a node with its old data directory cannot join. Tasks that were
running when the snapshot was saved are treated as lost: they run again after
the fence expires, or finish as lost if submitted with --on-lost fail.

Schedules catch up on the runs that were due since the snapshot, according to
their misfire policies, even if the old cluster has completed them. `restore`
lists these schedules. With --skip-missed, they continue with their next run.

Stop the old cluster before you restore, or both clusters may run the same
tasks. If a daemon was killed, its tasks keep running until they are fenced
(tasks.fence_after), even if they are not in the snapshot. --force waits for
this period. With a different root path, wait that long before you restore.

To restore a node that uses coordination.embedded, stop the node, move DATA_DIR
aside, and run `restore` with the node's --config as the node's user. Then start
the node. See docs/guides/backup.md.

The restored cluster reads the old cluster's files in the archive, and deletes
them only after `taskd archive adopt`. If the archive is in the old DATA_DIR,
move archive/ into the new one before you start the node.

With -o json (stable: fields may be added, but are never renamed or removed):
  save, inspect  {\"file\", \"bytes\", \"format\", \"saved_ms\", \"by\", \"root\",
                  \"cluster\", \"epoch\", \"nodes\", \"segments\", \"bodies\",
                  \"tasks\": {STATE: COUNT…}, \"records\": {KIND: COUNT…},
                  \"has_large_values\": bool}
  restore        {\"cluster\", \"restored_from\", \"epoch\", \"nodes\", \"skipped\",
                  \"schedules\": [{\"name\", \"misfire\", \"first_ms\", \"last_ms\",
                  \"runs\", \"truncated\", \"commands\"}…], \"notes\"}")]
pub(crate) struct SnapshotArgs {
    #[command(flatten)]
    pub(crate) store: StoreArgs,
    #[command(subcommand)]
    pub(crate) command: SnapshotCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum SnapshotCommand {
    /// Save the cluster state to a new file
    Save(SnapshotFile),
    /// Verify a snapshot and summarize its contents; does not require a cluster
    Inspect(SnapshotFile),
    /// Create a cluster from a snapshot
    Restore(RestoreArgs),
}

#[derive(Debug, Args)]
pub(crate) struct SnapshotFile {
    /// Snapshot file
    #[arg(value_name = "FILE", value_parser = path())]
    pub(crate) file: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    pub(crate) file: SnapshotFile,
    /// Delete the existing cluster under the root path, after waiting until any tasks left running by its nodes have been
    /// fenced. Fails while any of its nodes is connected
    #[arg(long)]
    pub(crate) force: bool,
    /// With --force, skip the wait. Use only if every node has been stopped and none of its tasks is still running
    #[arg(long, requires = "force")]
    pub(crate) stopped: bool,
    /// Skip the scheduled runs that were due between the snapshot and now, which the old cluster may have
    /// completed, and print the backfill commands that start them
    #[arg(long)]
    pub(crate) skip_missed: bool,
}

/// Parses a point in time, or a duration before now, into milliseconds since 1970.
pub(super) fn parse_when(text: &str) -> Result<u64, String> {
    let time = match text::parse_duration(text) {
        Ok(ago) => SystemTime::now().checked_sub(ago),
        Err(_) => text::parse_time(text).ok(),
    };
    let wrong = || {
        format!(
            "invalid time {text:?}: expected a timestamp such as 2026-12-01T03:00:00Z, a date such as \
             2026-12-01, or an age such as 2h or 7d"
        )
    };
    let since = time.and_then(|time| time.duration_since(UNIX_EPOCH).ok()).ok_or_else(wrong)?;
    u64::try_from(Duration::as_millis(&since)).map_err(|_| wrong())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_times_or_ages() {
        assert_eq!(parse_when("2026-12-01T03:00:00Z"), Ok(1_796_094_000_000));
        assert_eq!(parse_when("2026-12-01 03:00:00"), Ok(1_796_094_000_000));
        let now = parse_when("0s").expect("now");
        let hour = parse_when("1h").expect("an hour ago");
        assert!((3_599_000..=3_601_000).contains(&(now - hour)), "{now} {hour}");
        for bad in ["", "yesterday", "90000000000000000s"] {
            assert!(parse_when(bad).is_err(), "{bad:?}");
        }
    }
}
