//! `taskd task list` and `taskd task show`; and the commands that read the coordination service themselves, `taskd db` and
//! `taskd snapshot`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::{Args, Subcommand};
use proto::NodeId;
use proto::api::ListFilter;
use proto::schedule::ScheduleName;
use proto::task::TaskState;

use super::values::path;
use super::{Format, TaskId, parse_pair};

/// Number of tasks that one request asks for.
const PAGE: u32 = 1_000;

#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    pub(crate) filter: FilterArgs,
    /// Continue an earlier list with its `next` cursor and the same filters
    #[arg(long, value_name = "CURSOR")]
    pub(crate) after: Option<String>,
    /// Number of tasks to list
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub(crate) limit: u32,
}

impl ListArgs {
    /// Builds the filter for the next page of the list. `found` tasks were listed so far, and `after` is the last page's cursor.
    pub(crate) fn filter(&self, found: usize, after: Option<String>) -> ListFilter {
        let left = self.limit.saturating_sub(u32::try_from(found).unwrap_or(u32::MAX));
        ListFilter { after, limit: Some(left.min(PAGE)), ..self.filter.filter() }
    }
}

/// Conditions for tasks, which all have to match.
#[derive(Debug, Args)]
#[group(id = "filter", multiple = true)]
pub(crate) struct FilterArgs {
    /// Only tasks in one of these states: scheduled, blocked, queued, running, retrying, cancelling, succeeded, failed
    /// (includes dead), cancelled, timed_out, lost, dead (comma-separated, repeatable)
    #[arg(long = "state", value_name = "STATE,…", value_delimiter = ',')]
    pub(crate) states: Vec<TaskState>,
    /// Only tasks of this kind
    #[arg(long)]
    pub(crate) kind: Option<String>,
    /// Only tasks whose name contains this text
    #[arg(long, value_name = "TEXT")]
    pub(crate) name: Option<String>,
    /// Only tasks whose name begins with this text
    #[arg(long, value_name = "TEXT")]
    pub(crate) name_prefix: Option<String>,
    /// Only tasks with an attempt on this node
    #[arg(long, value_name = "NODE")]
    pub(crate) node: Option<NodeId>,
    /// Only tasks that require this label (repeatable: all must match)
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse_pair)]
    pub(crate) labels: Vec<(String, String)>,
    /// Only tasks of this schedule
    #[arg(long, value_name = "NAME")]
    pub(crate) schedule: Option<ScheduleName>,
    /// Only tasks submitted at or after this time, or within this duration before now, for example 7d
    #[arg(long, value_name = "TIME|DURATION", value_parser = parse_when)]
    pub(crate) since: Option<u64>,
    /// Only tasks submitted before this time
    #[arg(long, value_name = "TIME|DURATION", value_parser = parse_when)]
    pub(crate) until: Option<u64>,
    /// Only tasks that ended at or after this time; sorted by their end, newest first
    #[arg(long, value_name = "TIME|DURATION", value_parser = parse_when)]
    pub(crate) ended_since: Option<u64>,
    /// Only tasks that ended before this time; sorted by their end, newest first
    #[arg(long, value_name = "TIME|DURATION", value_parser = parse_when)]
    pub(crate) ended_until: Option<u64>,
}

impl FilterArgs {
    /// Builds the filter for all tasks that match.
    pub(crate) fn filter(&self) -> ListFilter {
        let mut states = self.states.clone();
        if states.contains(&TaskState::Failed) && !states.contains(&TaskState::Dead) {
            // A task that has used up its retries ends as "dead", not "failed".
            states.push(TaskState::Dead);
        }
        ListFilter {
            // Nodes of release 0.1.0 know only this field.
            state: match states.as_slice() {
                [one] => Some(*one),
                _ => None,
            },
            states,
            kind: self.kind.clone(),
            name: self.name.clone(),
            name_prefix: self.name_prefix.clone(),
            node: self.node.clone(),
            labels: self.labels.iter().cloned().collect::<BTreeMap<_, _>>(),
            schedule: self.schedule.clone(),
            since_ms: self.since,
            until_ms: self.until,
            ended_since_ms: self.ended_since,
            ended_until_ms: self.ended_until,
            after: None,
            limit: None,
        }
    }
}

/// Flags for a command that changes all tasks that match a filter.
#[derive(Debug, Args)]
pub(crate) struct ManyArgs {
    #[command(flatten)]
    pub(crate) filter: FilterArgs,
    /// Do not ask before changing all tasks that match
    #[arg(short, long, requires = "filter", conflicts_with = "dry_run")]
    pub(crate) yes: bool,
    /// Only count the tasks that match
    #[arg(long, requires = "filter")]
    pub(crate) dry_run: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ShowArgs {
    #[command(flatten)]
    pub(crate) task: TaskId,
    /// Show the task's events in order
    #[arg(long)]
    pub(crate) timeline: bool,
}

/// Address of the coordination service, for commands that talk to no node.
#[derive(Debug, Args)]
pub(crate) struct StoreArgs {
    /// ZooKeeper's servers, and the path of the cluster's data [default: from --config, or 127.0.0.1:2181/taskd]
    #[arg(long, global = true, value_name = "HOSTS[/ROOT]")]
    pub(crate) coordination: Option<String>,
    /// Node's configuration file, to read the servers and credentials from
    #[arg(long, global = true, value_name = "FILE", env = "TASKD_CONFIG", value_parser = path())]
    pub(crate) config: Option<PathBuf>,
    /// Output format: `table` for people, `json` (stable) for scripts
    #[arg(short, long, global = true, value_enum, default_value_t = Format::Table, value_name = "FORMAT")]
    pub(crate) output: Format,
}

/// Inspect the task log in the coordination service, without any node.
///
/// These commands need no leader and no node. All but `protect` only read.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  taskd db stats --config /etc/taskd/taskd.toml
  taskd db verify --coordination zk1:2181,zk2:2181/taskd
  taskd db dump | jq 'select(.kind == \"task\" and .live) | .record.state'

With -o json (stable: fields may be added, none is renamed or removed):
  stats     {\"segments\", \"first\", \"tail\", \"bytes\", \"live_bytes\", \"epoch\",
             \"records\": {KIND: live ones…}, \"tombstones\", \"dead_records\",
             \"tasks\": {STATE: COUNT…}, \"bodies\": {\"count\", \"bytes\",
             \"unreferenced\", \"unreferenced_bytes\"}}
  verify    {\"sound\": bool, \"segments\", \"records\",
             \"problems\": [SENTENCE…], \"notes\": [SENTENCE…]}
  dump      always one object a line:
            {\"segment\", \"epoch\", \"writer\", \"oldest\", \"bytes\",
             \"written_ms\", \"records\"}, then for each record of it
            {\"segment\", \"key\", \"revision\", \"kind\", \"live\": bool,
             \"record\"}; kind is \"gone\" where the key was deleted, and
            \"unreadable\" with an \"error\" where it cannot be decoded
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
    Dump(DumpArgs),
    /// Check that the log can be replayed and that nothing is missing; exit code 1 if it is damaged
    Verify,
    /// Show the log's size, the share of live records, and their kinds
    Stats,
    /// Let only the nodes use the cluster's data in ZooKeeper, by their credentials
    ///
    /// The leader does this by itself once every node has the same credentials (coordination.auth_file). This command shows which
    /// nodes keep the data open, and ends what --open has begun. It can be repeated, and changes nothing if a node would be locked
    /// out.
    Protect(ProtectArgs),
}

#[derive(Debug, Args)]
pub(crate) struct ProtectArgs {
    /// Let every client of ZooKeeper use the data again, until the next `taskd db protect`: before nodes get other credentials, or go
    /// back to a configuration or a release without any
    #[arg(long)]
    pub(crate) open: bool,
}

#[derive(Debug, Args)]
pub(crate) struct DumpArgs {
    /// Only this segment
    #[arg(long, value_name = "N")]
    pub(crate) segment: Option<u64>,
    /// Only live records, not those that a newer record has replaced
    #[arg(long)]
    pub(crate) live: bool,
}

/// Save a cluster's state to a file, and restore it.
///
/// A snapshot contains the task log (tasks, schedules, operators' settings), large payloads, priorities, and the
/// configuration of virtual IPs. It does not contain the output of tasks, which is on the nodes' disks, nor the cluster's
/// members and leader.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  taskd snapshot save /backup/taskd-monday --config /etc/taskd/taskd.toml
  taskd snapshot inspect /backup/taskd-monday
  taskd snapshot restore /backup/taskd-monday --coordination zk1:2181/taskd

`save` works at any time, with or without a leader, and needs no node. The
file contains every payload, so only its owner can read it.

`restore` needs an empty root, or --force and no live member. It creates another
cluster, with a new uuid, so that no attempt of the old one is valid in it. Start
every node with an empty data directory (move the old one aside); a node with the
old one refuses to join. Tasks that ran when the snapshot was saved count as lost
with their node: they run again after the fence, or end as lost with --on-lost
fail. Stop the old cluster first: nothing else keeps the two from running the same
tasks. Tasks of a killed daemon go on until their fence (tasks.fence_after), even
if the snapshot does not know of them: --force waits for that; if you restore into
another root, wait yourself. For a node with coordination.embedded: stop it, move
DATA_DIR aside, run `taskd keeper --data-dir DATA_DIR/keeper`, restore into that,
stop the keeper, and start the node.

With -o json (stable: fields may be added, none is renamed or removed):
  save, inspect  {\"file\", \"bytes\", \"format\", \"saved_ms\", \"by\", \"root\",
                  \"cluster\", \"epoch\", \"nodes\", \"segments\", \"bodies\",
                  \"tasks\": {STATE: COUNT…}, \"records\": {KIND: COUNT…}}
  restore        {\"cluster\", \"restored_from\", \"epoch\", \"nodes\"}")]
pub(crate) struct SnapshotArgs {
    #[command(flatten)]
    pub(crate) store: StoreArgs,
    #[command(subcommand)]
    pub(crate) command: SnapshotCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum SnapshotCommand {
    /// Save the cluster's state to a new file
    Save(SnapshotFile),
    /// Check a snapshot and show its contents, without a cluster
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
    /// Delete the cluster that the root contains now. Refused while one of its nodes is connected. Waits first until tasks that
    /// its nodes may have left running have certainly ended
    #[arg(long)]
    pub(crate) force: bool,
    /// With --force: do not wait, because every node was stopped and none of its tasks runs
    #[arg(long, requires = "force")]
    pub(crate) stopped: bool,
}

/// Parses a point in time, or a duration before now, into milliseconds since 1970.
pub(super) fn parse_when(text: &str) -> Result<u64, String> {
    let time = match humantime::parse_duration(text) {
        Ok(ago) => SystemTime::now().checked_sub(ago),
        Err(_) => text::parse_time(text).ok(),
    };
    let wrong =
        || format!("{text:?} is no time: use 2026-12-01T03:00:00Z, or how long ago, such as 2h or 7d");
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
