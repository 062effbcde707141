//! `taskd task`.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::Resettable;
use clap::{Args, Subcommand};

use super::values::{duration, path};
use super::work::excluded_by_batch;
use super::{Common, ListArgs, ManyArgs, ShowArgs, WorkArgs, parse_prefix};

/// Submit, inspect and manage tasks.
///
/// Identify a task by its ID, or by a unique prefix of at least 4 digits.
#[derive(Debug, Args)]
#[command(after_long_help = JSON_HELP)]
pub(crate) struct TaskArgs {
    #[command(flatten)]
    pub(crate) common: Common,
    #[command(subcommand)]
    pub(crate) command: TaskCommand,
}

const JSON_HELP: &str = "\
With -o json (stable: fields may be added, but are never renamed or removed):
  submit               {\"id\", \"existing\": bool}, and \"differs\": bool if the
                       task was compared with an existing one with the same key
  submit --batch       {\"tasks\": [{\"line\", \"ref\", \"id\", \"existing\",
                       \"error\", and with --wait \"state\": the final state,
                       or null if it is unknown}…]}
  list                 {\"tasks\": [TASK…], \"total\": number of matches, or null
                       if counting them would require a full scan,
                       \"next\": cursor or null,
                       \"warnings\": [SENTENCE…] if tasks may be missing,
                       \"incomplete\": true if a search stopped at its timeout}
  show, cancel, retry, run-now, ack
                       TASK
  show --timeline      {\"id\", \"state\", \"timeline\": [EVENT…],
                       \"gaps\": [SENTENCE…], for a run also \"steps\": [STEP…]}
  retry --with-dependents
                       {\"id\", \"dependents\": [ID…]}
  wait                 [TASK…]
  why                  {\"id\", \"state\", \"reason\", \"remedy\",
                        \"outdated\": {\"reason\", \"remedy\"} if the run's
                          schedule or job has changed,
                        \"repaired_by\": ID of a successful repetition}
  TASK     {\"id\", \"revision\", \"state\", \"spec\": SPEC, \"submitted_ms\",
            \"finished_ms\", \"not_before_ms\", \"attempt_count\",
            \"attempts\": [ATTEMPT…], \"waits_for\": [{\"task\", \"on\"}…],
            \"note\": why the task finished, if no attempt explains it,
            \"progress\": {\"percent\", \"message\"} while running, or null,
            \"checkpoint\" (text; show only), \"run_started_ms\" (runs only),
            \"acknowledged\": {\"by\", \"reason\", \"at_ms\"} if set,
            \"archived\": true if the task exists only in the archive,
            \"large_payload\", \"large_result\": {\"bytes\", \"sha256\", \"preview\"}
            if the payload or the result is a reference to a large value;
            in lists: \"preview\" of the arguments, and for a workflow
            \"workflow\": {\"state\", \"waiting_for\", \"until_ms\", \"version\"}}
  SPEC     {\"kind\", \"payload\" (text), \"name\", \"priority\", \"labels\",
            \"retries\": {\"max\", \"backoff_ms\", \"backoff_ms_max\"},
            \"run_timeout_ms\", \"on_lost\", \"idempotency_key\",
            \"rules\": RULES or null, \"origin\": {\"schedule\", \"tick_ms\",
            \"triggered\": bool} or null,
            \"nominal\": {\"local_time\", \"zone\"}}
  RULES    {\"start_at_ms\", \"delay_ms\", \"queue_timeout_ms\",
            \"after\": [{\"task\", \"on\": \"success\"|\"failure\"|\"always\"}…],
            \"limits\": [{\"key\", \"max\"}…], \"permanent_exit_codes\",
            \"progress_timeout_ms\", \"on_failure\", \"on_failure_kind\",
            \"placing\": {\"require\": [TERM…], \"prefer\": [TERM…],
            \"spread\", \"slots\"}, \"worker\": bool, \"fifo\": bool,
            \"keys\": {\"rate\": {\"count\", \"period_ms\"}, \"rate_key\", \"fair\",
            \"unique\", \"debounce_ms\", \"debounce_max_ms\"}, \"job\",
            \"fan_out\": {\"all_nodes\", \"parallel\", \"stop_on_failure\"},
            \"step\": {\"run\", \"job\", \"step\", \"index\", \"node\", \"round\"},
            \"jitter_ms\", \"stop_grace_ms\", \"warn_after_ms\",
            \"disconnect_tolerance_ms\",
            \"poll\": {\"timeout_ms\", \"interval_ms\", \"exit_codes\"}};
            unset fields are omitted
  ATTEMPT  {\"number\", \"node\", \"incarnation\", \"token\": {\"cluster\", \"epoch\"},
            \"grant\", \"assigned_ms\", \"started_ms\" (by the node's clock),
            \"ended_ms\", \"end\"; and if leftover processes were killed:
            \"leftovers\": {\"count\", \"names\"}; and for a finished command:
            \"usage\": {\"cpu_ms\", \"peak_memory_bytes\", \"output_bytes\"}}
  EVENT    {\"at_ms\", \"clock\": \"leader\"|\"node\", \"what\": \"submitted\"|
            \"scheduled\"|\"blocked\"|\"queued\"|\"assigned\"|\"started\"|
            \"attempt_ended\"|\"backing_off\"|\"cancel_asked\"|\"ended\",
            \"attempt\", \"node\", \"until_ms\", \"detail\"; and the caller, if found
            in the audit log: \"by\", \"through\" (a node)}
  STEP     {\"at_ms\", \"step\", \"what\": \"requested\"|\"waiting\"|\"signal\"|
            \"message\"|\"finished\", \"task\", \"state\", \"detail\", \"by\"}
Times are in milliseconds since the Unix epoch.";

#[derive(Debug, Subcommand)]
pub(crate) enum TaskCommand {
    /// Submit a task and print its ID
    #[command(after_help = "\
Examples:
  taskd task submit -- sha256sum /etc/os-release
  taskd task submit --wait --run-timeout 10m --retries 3 -- scrub /dev/sdb
  taskd task submit --label zone=a --idempotency-key nightly-7 -- backup
  taskd task submit --on-failure 'page-me \"$FAILED_TASK_NAME\"' -- backup
  taskd task submit --kind sleep --payload '{\"ms\": 500}'
  taskd task submit --worker --kind reports.summarize --payload @report.json
  taskd task submit --at 2026-12-01T03:00:00Z --lock array-7 -- scrub array-7
  taskd task submit --after 3f2a:failure -- undo-migration
  taskd task submit --require 'disk=ssd' --avoid zone=b --slots 4 -- scrub
  taskd task submit --spread copies -- copy part-7
  taskd task submit --stdin list.txt --memory 512M --open-files 256 -- import
  taskd task submit --task-memory-max 2G --task-cpu-quota 150% -- build
  taskd task submit --progress-timeout 5m --retries 3 -- sh -c '
    i=${TASKD_CHECKPOINT:-0}; while [ $i -lt 100 ]; do copy-part $i; i=$((i+1))
    echo \"{\\\"percent\\\": $i, \\\"checkpoint\\\": $i}\" >&$TASKD_PROGRESS_FD; done'
  taskd task submit --all-nodes --parallel 2 --stop-on-failure --wait -- upgrade
  taskd task submit --job backup --param volume=v2 --delay 1h
  taskd task submit --batch tasks.jsonl --wait

A --batch file contains one JSON object per task, either one per line or in an
array. \"ref\" gives a task a name that other tasks in the file can use in \"after\",
regardless of their order:
  {\"ref\": \"copy\", \"command\": [\"copy\", \"a\", \"b\"], \"lock\": [\"disk-b\"]}
  {\"ref\": \"undo\", \"command\": [\"rm\", \"b\"], \"after\": {\"copy\": \"failure\"}}
  {\"kind\": \"sleep\", \"payload\": {\"ms\": 5}, \"after\": {\"copy\": \"success\"},
   \"delay\": \"5m\", \"priority\": 3, \"retries\": 2, \"limit\": {\"pool\": 4}}
  {\"command\": [\"report\"], \"after\": [\"copy*\"]}
A trailing * matches up to 10,000 refs with that prefix. The whole file is
validated before any task is submitted. Each flag that describes a task is also
a field, with underscores instead of hyphens; see docs/reference/task-schema.md.

A worker task's payload can have 32 MiB of UTF-8 text. Above 256 KiB, it is
uploaded to the archive; see docs/reference/large-values.md.

A command reports progress by writing lines like {\"percent\": 40, \"message\":
\"..\", \"checkpoint\": ..} to the file descriptor TASKD_PROGRESS_FD. The next
attempt receives the checkpoint in TASKD_CHECKPOINT; see
docs/reference/task-protocol.md.

With --wait, the command prints the task's output to stdout and exits with the
task's exit code, with 128+N if the task was terminated by signal N, or with 125
if taskd itself failed. Ctrl-C stops waiting but does not cancel the task.

With --all-nodes and --wait, each line of output starts with the name of its
node, and the exit code is that of the first node that failed. With --batch and
--wait, the command lists the unsuccessful tasks and exits with 1 if there are
any. Tasks that are skipped because of a condition in \"after\" do not count.")]
    Submit(Box<SubmitArgs>),
    /// List tasks, newest first
    #[command(after_help = "\
Examples:
  taskd task list --state failed,dead,lost --since 1d
  taskd task list --search 4711
  taskd task list --error 'connection refused'
  taskd task list --search ada@example.com --history --since 1d
  taskd task list --workflow-state suspended
  taskd task list --failure-group shop.mail:cd705b79d8328a86
  taskd task list --ended-since 2026-12-01T03:00:00Z --node n2
  taskd task list --schedule nightly --limit 10
  taskd task list --job backup
  taskd task list --history --schedule nightly --since 2026-12-22 --until 2026-12-23
  taskd task list --run 3f2a --state failed
  taskd task list --name-prefix copy- --label zone=a -o json

A task is listed if it matches every filter. If more than --limit tasks match,
the command prints a cursor. To get the next page, pass --after CURSOR with the
same filters. The cursor remains valid when tasks are added or purged, and
across leader changes.

--search covers the arguments that you may read, and never the environment,
secrets or input of a command. If it reaches --search-timeout, the command
reports that the search is incomplete, and prints the cursor.

A run of a job, a workflow or a task on all nodes is listed as one task. Use
--run or --steps to list the tasks that it has created.

Finished tasks are purged after their retention period. If the cluster has an
archive, --history still lists them, and show, logs and wait accept their IDs.")]
    List(Box<ListArgs>),
    /// Show a task and its attempts or steps, or its events with --timeline
    Show(ShowArgs),
    /// Explain why a task is in its current state and how to change it
    Why(TaskId),
    /// Print a command's stdout and stderr, or a handler's log; for a run, those of all its tasks
    Logs(LogsArgs),
    /// Print a task's payload unchanged, or write it to a file; downloads a large value
    Payload(ValueArgs),
    /// Print a task's result unchanged, or write it to a file; downloads a large value
    #[command(after_help = "\
Examples:
  taskd task result 3f2a | jq .pages
  taskd task result 3f2a --file report.json

The exit code is 4 if the task has no result, or if its large value has expired
or is missing. A large value is verified before anything is written.")]
    Result(ValueArgs),
    /// Cancel a task, or all tasks that match a filter; a task is cancelled once its processes have exited
    #[command(after_help = "\
Examples:
  taskd task cancel 3f2a
  taskd task cancel 3f2a --dry-run
  taskd task cancel --state queued --name-prefix scrub
  taskd task cancel --kind shop.mail --argument customer=4711
  taskd task cancel --schedule nightly --yes -o json

The filters are the same as for `taskd task list`. The command counts the
matching tasks and prompts for confirmation; without a terminal, --yes is
required. Tasks that begin to match after the count are not affected. The
prompt and --dry-run list the distinct arguments of the tasks, and name the
effects on workflows, runs, cleanups and dependent tasks.

With a filter or --dry-run, and -o json:
  {\"matched\", \"done\", \"refused\": [{\"id\", \"message\"}…],
   \"refused_more\": number of rejections not listed, \"as_of_ms\",
   \"effects\": [SENTENCE…] if a count has found any}")]
    Cancel(Box<CancelArgs>),
    /// Wait for tasks to finish; exits with code 1 unless all of them succeed
    Wait(WaitArgs),
    /// Requeue an unsuccessful task, or all tasks that match a filter, and reset the retry count
    #[command(after_help = "\
Examples:
  taskd task retry 3f2a --with-dependents
  taskd task retry --state failed,lost --ended-since 8h
  taskd task retry --kind shop.mail --state failed --history
  taskd task retry --node n3 --dry-run
  taskd task retry 3f2a --force --dry-run

A retry is rejected if the condition of a dependency (--after) is not met.
Filters work as they do for `taskd task cancel`. The output lists what was not
included; with -o json, see \"omitted\" and \"warnings\".

A run of a job resumes at its failed steps. A task on all nodes runs again only
on the nodes where it has not succeeded. A workflow repeats its failed steps;
with its ID, --dry-run lists them. A suspended workflow can be retried only with
--force --from STEP, which cancels the repeated steps that are still unfinished.

If a run would keep steps that precede a rollback, such as a dump, the command
names them. On a terminal, it then waits 15 seconds unless --yes is set.")]
    Retry(Box<RetryArgs>),
    /// Start a scheduled or retrying task without waiting for its delay
    #[command(after_help = "\
The task still needs a free slot, and its locks, quotas and rate limits apply.
Its number of remaining retries does not change. With the ID of a run or a
workflow that has started, the command ends the backoff of its retrying steps.
To do this for all tasks with the same error, use taskd failure retry.")]
    RunNow(TaskId),
    /// Acknowledge a failed task or run, to record that it needs no further attention
    Ack(AckArgs),
    /// Approve or reject a step that waits for a signal, or send a signal to a workflow
    #[command(after_long_help = "\
Examples:
  taskd task signal 3f6c release
  taskd task signal 3f6c release --reject --value '\"error rate too high\"'

A job accepts a signal only while one of its steps waits for it, from operators
and from callers with an approve grant. A workflow accepts signals at any time,
from its owner and from operators. A signal cannot be changed once it is stored.

JSON output: {\"run\", \"name\", \"by\", \"at_ms\", \"rejected\": bool}")]
    Signal(SignalArgs),
    /// Send a message to a workflow
    #[command(after_long_help = "\
Example:
  taskd task send 3f6c items --value '{\"item\": \"tea\"}'

A workflow accepts messages from its owner and from operators, and receives
those of a topic in the order in which they were stored.

JSON output: {\"run\", \"sequence\": number}")]
    Send(SendArgs),
    /// End a sleep of a workflow or of a job's run early; requires the operator role
    Wake(WakeArgs),
}

#[derive(Debug, Args)]
pub(crate) struct TaskId {
    /// Task ID, or a unique prefix of at least 4 digits
    #[arg(value_name = "ID", value_parser = parse_prefix)]
    pub(crate) id: String,
}

#[derive(Debug, Args)]
pub(crate) struct ValueArgs {
    #[command(flatten)]
    pub(crate) task: TaskId,
    /// File to create or overwrite [default: stdout]
    #[arg(long, value_name = "FILE", value_parser = path())]
    pub(crate) file: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct SignalArgs {
    /// ID of the run or of its waiting step, or a unique prefix of at least 4 digits
    #[arg(value_name = "ID", value_parser = parse_prefix)]
    pub(crate) id: String,
    /// Name of the signal
    pub(crate) name: String,
    /// Result of the step, up to 4 KiB
    #[arg(long, value_name = "JSON", default_value = "null")]
    pub(crate) value: String,
    /// Fail the step instead of approving it
    #[arg(long)]
    pub(crate) reject: bool,
}

#[derive(Debug, Args)]
pub(crate) struct SendArgs {
    #[command(flatten)]
    pub(crate) task: TaskId,
    /// Topic of the message
    pub(crate) topic: String,
    /// Value that the workflow receives, up to 16 KiB
    #[arg(long, value_name = "JSON", default_value = "null")]
    pub(crate) value: String,
    /// Store the message only if no earlier one had this key
    #[arg(long)]
    pub(crate) key: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct WakeArgs {
    /// ID of the run or of its sleeping step, or a unique prefix of at least 4 digits
    #[arg(value_name = "ID", value_parser = parse_prefix)]
    pub(crate) id: String,
    /// Name of the step; required if the run has several sleeps
    pub(crate) step: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct AckArgs {
    #[command(flatten)]
    pub(crate) task: TaskId,
    /// Reason for the acknowledgment, shown with the task
    #[arg(long, value_name = "TEXT")]
    pub(crate) reason: Option<String>,
}

#[derive(Debug, Args)]
#[command(mut_arg("dry_run", |arg| {
    arg.requires(Resettable::Reset).help("Count the tasks and show what else would end, without cancelling anything")
}))]
pub(crate) struct CancelArgs {
    #[command(flatten)]
    pub(crate) tasks: TasksArgs,
    /// Also cancel matching tasks that runs have created for their steps and nodes; a run treats a cancelled step as failed
    #[arg(long, requires = "filter", conflicts_with_all = ["id", "job"])]
    pub(crate) steps: bool,
    /// For a run of a job, also cancel its cleanup steps, so that its setups remain in effect; requires the operator role
    #[arg(long, conflicts_with_all = ["filter", "dry_run"])]
    pub(crate) skip_cleanup: bool,
}

#[derive(Debug, Args)]
#[command(mut_arg("dry_run", |arg| {
    arg.requires(Resettable::Reset).help("Count the matching tasks, or list the steps that a workflow or run would repeat, without changing them")
}))]
#[command(mut_arg("yes", |arg| arg.requires(Resettable::Reset)))]
pub(crate) struct RetryArgs {
    #[command(flatten)]
    pub(crate) tasks: TasksArgs,
    /// Also requeue the tasks that were cancelled because they depend on this task
    #[arg(long, conflicts_with = "filter")]
    pub(crate) with_dependents: bool,
    /// Retry even if a dependency finished with a result that prevents the task from running; the task still waits for
    /// unfinished dependencies
    #[arg(long)]
    pub(crate) ignore_dependencies: bool,
    /// With a filter, also retry the matching worker tasks that exist only in the archive
    #[arg(long, requires = "filter", conflicts_with = "id")]
    pub(crate) history: bool,
    /// Continue a workflow although later steps or its cleanups may have compensated for the failure; requires the operator role
    #[arg(long, conflicts_with_all = ["filter", "with_dependents", "ignore_dependencies"])]
    pub(crate) force: bool,
    /// Also repeat this step and the later ones, or let this cleanup of a workflow run again, even if they have succeeded
    /// (repeatable); requires the operator role, and for a workflow --force
    #[arg(long, value_name = "STEP", conflicts_with_all = ["filter", "with_dependents", "ignore_dependencies"])]
    pub(crate) from: Vec<String>,
}

/// Names one task, or all tasks that match a filter.
#[derive(Debug, Args)]
pub(crate) struct TasksArgs {
    /// Task ID, or a unique prefix of at least 4 digits
    #[arg(value_name = "ID", value_parser = parse_prefix, required_unless_present = "filter", conflicts_with = "filter")]
    pub(crate) id: Option<String>,
    #[command(flatten)]
    pub(crate) many: ManyArgs,
}

#[derive(Debug, Args)]
pub(crate) struct SubmitArgs {
    #[command(flatten)]
    pub(crate) work: WorkArgs<false>,
    /// Maximum time to keep retrying while no node or leader responds
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration)]
    pub(crate) submit_timeout: Duration,
    /// Wait for the task, print its output, and exit with its exit code; with --batch, wait for all tasks
    #[arg(long)]
    pub(crate) wait: bool,
    /// Submit multiple tasks from a file with one JSON object per task, or - for stdin
    #[arg(long, value_name = "FILE|-", conflicts_with_all = excluded_by_batch(), value_parser = path())]
    pub(crate) batch: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct LogsArgs {
    #[command(flatten)]
    pub(crate) task: TaskId,
    /// Stream new output until the task finishes
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Print only the last N lines of the existing output
    #[arg(long, value_name = "N")]
    pub(crate) tail: Option<usize>,
    /// Number of the attempt to print, starting at 1 [default: the latest]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) attempt: Option<u32>,
}

#[derive(Debug, Args)]
pub(crate) struct WaitArgs {
    /// Task IDs, or unique prefixes of at least 4 digits
    #[arg(value_name = "ID", required = true, value_parser = parse_prefix)]
    pub(crate) ids: Vec<String>,
    /// Maximum time to wait [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) timeout: Option<Duration>,
}
