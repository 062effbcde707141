//! `taskd task`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::values::{duration, path};
use super::work::excluded_by_batch;
use super::{Common, ListArgs, ManyArgs, ShowArgs, WorkArgs, parse_prefix};

/// Submit tasks, inspect them, wait for them.
///
/// Tasks are named by their id, or by the first 4 or more digits if these are unique.
#[derive(Debug, Args)]
#[command(after_long_help = JSON_HELP)]
pub(crate) struct TaskArgs {
    #[command(flatten)]
    pub(crate) common: Common,
    #[command(subcommand)]
    pub(crate) command: TaskCommand,
}

const JSON_HELP: &str = "\
With -o json (stable: fields may be added, none is renamed or removed):
  submit               {\"id\", \"existing\": bool}, and \"differs\": bool if the
                       task was compared with an existing one with the same key
  submit --batch       {\"tasks\": [{\"line\", \"ref\", \"id\", \"existing\",
                       \"error\"}…]}
  list                 {\"tasks\": [TASK…], \"total\": how many there are, or null
                       where a filter would have to look at each of them,
                       \"next\": cursor or null}
  show, cancel, retry  TASK
  show --timeline      {\"id\", \"state\", \"timeline\": [EVENT…],
                       \"gaps\": [SENTENCE…]}
  retry --with-dependents
                       {\"id\", \"dependents\": [ID…]}
  wait                 [TASK…]
  why                  {\"id\", \"state\", \"reason\", \"remedy\"}
  TASK     {\"id\", \"revision\", \"state\", \"spec\": SPEC, \"submitted_ms\",
            \"finished_ms\", \"not_before_ms\", \"attempt_count\",
            \"attempts\": [ATTEMPT…], \"waits_for\": [{\"task\", \"on\"}…],
            \"note\": why it ended, where no attempt tells,
            \"progress\": {\"percent\", \"message\"} while it runs, or null,
            \"checkpoint\" (text; by show alone)}
  SPEC     {\"kind\", \"payload\" (text), \"name\", \"priority\", \"labels\",
            \"retries\": {\"max\", \"backoff_ms\", \"backoff_ms_max\"},
            \"run_timeout_ms\", \"on_lost\", \"idempotency_key\",
            \"rules\": RULES or null, \"origin\": {\"schedule\", \"tick_ms\",
            \"triggered\": bool} or null}
  RULES    {\"start_at_ms\", \"delay_ms\", \"queue_timeout_ms\",
            \"after\": [{\"task\", \"on\": \"success\"|\"failure\"|\"always\"}…],
            \"limits\": [{\"key\", \"max\"}…], \"permanent_exit_codes\",
            \"progress_timeout_ms\", \"on_failure\",
            \"placing\": {\"require\": [TERM…], \"prefer\": [TERM…],
            \"spread\", \"slots\"}};
            those that are not set are left out
  ATTEMPT  {\"number\", \"node\", \"incarnation\", \"token\": {\"cluster\", \"epoch\"},
            \"grant\", \"assigned_ms\", \"started_ms\" (by its node's clock),
            \"ended_ms\", \"end\"; and if leftover processes were killed:
            \"leftovers\": {\"count\", \"names\"}}
  EVENT    {\"at_ms\", \"clock\": \"leader\"|\"node\", \"what\": \"submitted\"|
            \"scheduled\"|\"blocked\"|\"queued\"|\"assigned\"|\"started\"|
            \"attempt_ended\"|\"backing_off\"|\"cancel_asked\"|\"ended\",
            \"attempt\", \"node\", \"until_ms\", \"detail\"; and who asked for it,
            if the audit log tells: \"by\", \"through\" (a node)}
Times are milliseconds since 1970.";

#[derive(Debug, Subcommand)]
pub(crate) enum TaskCommand {
    /// Submit a task; prints its id
    #[command(after_help = "\
Examples:
  taskd task submit -- sha256sum /etc/os-release
  taskd task submit --wait --run-timeout 10m --retries 3 -- scrub /dev/sdb
  taskd task submit --label zone=a --idempotency-key nightly-7 -- backup
  taskd task submit --on-failure 'page-me \"$FAILED_TASK_NAME\"' -- backup
  taskd task submit --kind sleep --payload '{\"ms\": 500}'
  taskd task submit --at 2026-12-01T03:00:00Z --lock array-7 -- scrub array-7
  taskd task submit --after 3f2a:failure -- undo-migration
  taskd task submit --require 'disk=ssd' --avoid zone=b --slots 4 -- scrub
  taskd task submit --spread copies -- copy part-7
  taskd task submit --stdin list.txt --memory 512M --open-files 256 -- import
  taskd task submit --task-memory-max 2G --task-cpu-quota 150% -- build
  taskd task submit --progress-timeout 5m --retries 3 -- sh -c '
    i=${TASKD_CHECKPOINT:-0}; while [ $i -lt 100 ]; do copy-part $i; i=$((i+1))
    echo \"{\\\"percent\\\": $i, \\\"checkpoint\\\": $i}\" >&$TASKD_PROGRESS_FD; done'
  taskd task submit --batch tasks.jsonl

A file for --batch has a JSON object for each task, one per line or all in an array;
\"ref\" names a task for the \"after\" of others in the same file, in any order:
  {\"ref\": \"copy\", \"command\": [\"copy\", \"a\", \"b\"], \"lock\": [\"disk-b\"]}
  {\"ref\": \"undo\", \"command\": [\"rm\", \"b\"], \"after\": {\"copy\": \"failure\"}}
  {\"kind\": \"sleep\", \"payload\": {\"ms\": 5}, \"after\": {\"copy\": \"success\"},
   \"delay\": \"5m\", \"priority\": 3, \"retries\": 2, \"limit\": {\"pool\": 4}}
  {\"command\": [\"report\"], \"after\": [\"copy*\"]}   all that begin like that, up to 10000
The whole file is checked before anything is sent. Every flag that describes
the task is a field, with underscores for hyphens: see docs/reference/task-schema.md.

A command reports progress by writing lines like {\"percent\": 40, \"message\":
\"..\", \"checkpoint\": ..} to the file descriptor TASKD_PROGRESS_FD. The next
attempt finds the checkpoint in TASKD_CHECKPOINT: see docs/reference/task-protocol.md.

With --wait the task's output goes to stdout and the exit code is the task's
own: 128+N if signal N ended it, 125 if taskd itself failed. Ctrl-C
ends the waiting, not the task.")]
    Submit(Box<SubmitArgs>),
    /// List tasks, newest first
    #[command(after_help = "\
Examples:
  taskd task list --state failed,dead,lost --since 1d
  taskd task list --ended-since 2026-12-01T03:00:00Z --node n2
  taskd task list --schedule nightly --limit 10
  taskd task list --name-prefix copy- --label zone=a -o json

A task is listed if it matches every filter. If there are more than --limit,
the list ends with a cursor: continue with --after CURSOR and the same filters.
The cursor stays valid when tasks come and go, and when the leader changes.")]
    List(Box<ListArgs>),
    /// Show one task with its attempts, or with --timeline its events
    Show(ShowArgs),
    /// Explain why a task is in its state, and what would change that
    Why(TaskId),
    /// Print a task's output, stdout and stderr together
    Logs(LogsArgs),
    /// Cancel a task, or all that match a filter; it counts as cancelled when its processes have ended
    #[command(after_help = "\
Examples:
  taskd task cancel 3f2a
  taskd task cancel --state queued --name-prefix scrub
  taskd task cancel --schedule nightly --yes -o json

A filter is that of `taskd task list`. The command counts the tasks that match,
asks, and changes no task that was submitted after the count. Without a terminal
it needs --yes. With -o json: {\"matched\", \"done\", \"refused\":
[{\"id\", \"message\"}…], \"refused_more\": how many others, \"as_of_ms\"}")]
    Cancel(CancelArgs),
    /// Wait until tasks have ended; fails if one of them did not succeed
    Wait(WaitArgs),
    /// Queue a task that ended without success again, with all of its retries; or all that match a filter
    #[command(after_help = "\
Examples:
  taskd task retry 3f2a --with-dependents
  taskd task retry --state failed,lost --ended-since 8h
  taskd task retry --node n3 --dry-run

A retry is rejected while the condition of a dependency (--after) is not met.
A filter works as for `taskd task cancel`.")]
    Retry(RetryArgs),
}

#[derive(Debug, Args)]
pub(crate) struct TaskId {
    /// Task's id, or its first 4 or more digits
    #[arg(value_name = "ID", value_parser = parse_prefix)]
    pub(crate) id: String,
}

#[derive(Debug, Args)]
pub(crate) struct CancelArgs {
    #[command(flatten)]
    pub(crate) tasks: TasksArgs,
}

#[derive(Debug, Args)]
pub(crate) struct RetryArgs {
    #[command(flatten)]
    pub(crate) tasks: TasksArgs,
    /// Also queue the tasks that were cancelled because of this one
    #[arg(long, conflicts_with = "filter")]
    pub(crate) with_dependents: bool,
    /// Retry even if a dependency has finished with a result that does not allow the task to run; unfinished dependencies are
    /// still waited for
    #[arg(long)]
    pub(crate) ignore_dependencies: bool,
}

/// Names one task, or all tasks that match a filter.
#[derive(Debug, Args)]
pub(crate) struct TasksArgs {
    /// Task's id, or its first 4 or more digits
    #[arg(value_name = "ID", value_parser = parse_prefix, required_unless_present = "filter", conflicts_with = "filter")]
    pub(crate) id: Option<String>,
    #[command(flatten)]
    pub(crate) many: ManyArgs,
}

#[derive(Debug, Args)]
pub(crate) struct SubmitArgs {
    #[command(flatten)]
    pub(crate) work: WorkArgs<false>,
    /// Time to keep trying if no node or no leader answers
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration)]
    pub(crate) submit_timeout: Duration,
    /// Wait for the task, print its output, and exit with its exit code
    #[arg(long)]
    pub(crate) wait: bool,
    /// Submit many tasks: a file with one JSON object per task, or - for stdin
    #[arg(long, value_name = "FILE|-", conflicts_with_all = excluded_by_batch(), value_parser = path())]
    pub(crate) batch: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct LogsArgs {
    #[command(flatten)]
    pub(crate) task: TaskId,
    /// Keep printing new output until the task has ended
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Attempt to print, from 1 [default: the newest]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) attempt: Option<u32>,
}

#[derive(Debug, Args)]
pub(crate) struct WaitArgs {
    /// Tasks' ids, or their first 4 or more digits
    #[arg(value_name = "ID", required = true, value_parser = parse_prefix)]
    pub(crate) ids: Vec<String>,
    /// Longest time to wait [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) timeout: Option<Duration>,
}
