//! Grammar of `taskd job`.

use std::time::Duration;

use clap::{Args, Subcommand};
use proto::NodeId;
use proto::job::JobName;

use super::history::parse_when;
use super::values::duration;
use super::{Common, parse_pair, parse_prefix};

/// Run jobs and inspect their runs.
///
/// Jobs are defined in the cluster configuration. A run is a task: cancel it with `taskd task cancel`, and resume it at its
/// failed steps with `taskd task retry`. `taskd job resume` has further options.
#[derive(Debug, Args)]
#[command(subcommand_required = true, arg_required_else_help = true, after_long_help = JSON_HELP)]
pub(crate) struct JobArgs {
    #[command(flatten)]
    pub(crate) common: Common,
    #[command(subcommand)]
    pub(crate) command: JobCommand,
}

const JSON_HELP: &str = "\
With -o json (stable: fields may be added, but are never renamed or removed):
  list                {\"jobs\": [JOB…]}
  show                JOB
  run                 {\"id\", \"existing\": bool}
  runs                {\"runs\": [SUMMARY with \"job\", and \"date\" if scheduled…]}
  status, run --wait  RUN
  resume              {\"run\", \"cleanups\": [NAME…], \"outdated\": bool,
                       \"kept_before_rollback\": [NAME…] if there are any,
                       \"steps\": [{\"name\", \"action\", \"changed\": bool}…]}
  JOB      {\"name\", \"description\", \"params\": [PARAM…], \"steps\": [OUTLINE…],
            \"timeout_ms\", \"schedules\": [NAME…], \"recent\": [SUMMARY…],
            \"commands\": {STEP: [ARGUMENT…]}, for operators}
  PARAM    {\"name\", \"description\", \"type\", \"default\", \"choices\", \"pattern\",
            \"min\", \"max\", \"allow_dash\", \"from_date\"}
  OUTLINE  {\"name\", \"kind\", \"after\": [{\"step\", \"on\", \"or_skipped\"}…],
            \"for_each\": bool, \"all_nodes\": bool, \"undoes\", \"conditional\",
            \"allow_failure\"}
  SUMMARY  {\"id\", \"state\", \"owner\", \"submitted_ms\", \"started_ms\",
            \"finished_ms\", \"params\": abbreviated}
  RUN      {\"task\": see taskd task --help, \"params\", \"round\": number of
            retries, \"steps\": [STEP…]}
  STEP     {\"step\": OUTLINE, \"state\", \"total\", \"running\", \"succeeded\",
            \"failed\", \"started_ms\", \"finished_ms\", \"tasks\": [ITEM…],
            \"remaining_nodes\", \"failure_allowed\"}
  ITEM     {\"id\", \"index\", \"item\", \"node\", \"state\", \"attempt_count\",
            \"submitted_ms\", \"started_ms\", \"finished_ms\", \"progress\",
            \"reason\", \"result\": the first 512 bytes}
Unset fields are omitted. Times are in milliseconds since the Unix epoch.";

#[derive(Debug, Subcommand)]
pub(crate) enum JobCommand {
    /// List jobs, sorted by name
    List,
    /// Show a job's parameters, steps, schedules and recent runs
    Show(ShowJobArgs),
    /// Start a run of a job and print its ID
    #[command(after_help = "\
Examples:
  taskd job run backup --param volume=v2
  taskd job run backup --param volume=v2 --wait
  taskd job run deploy --param version=1.4 --idempotency-key deploy-1.4
  taskd job run report --again 3f2a

With --wait, the command reports progress and a summary on stderr. It exits with
0 if the run succeeds, with the exit code of the first command that failed, or
otherwise with 125. Ctrl-C stops waiting but does not cancel the run.

To set other options, such as a start time or a lock, use
`taskd task submit --job NAME`.")]
    Run(RunArgs),
    /// List the runs of one job or of all jobs, newest first
    #[command(after_help = "\
Examples:
  taskd job runs backup
  taskd job runs backup --history --since 2026-12-22 --until 2026-12-23

The list includes archived runs. `taskd job status` and `taskd job logs` also
accept their IDs.")]
    Runs(RunsArgs),
    /// Show a run and the states of its steps
    #[command(after_help = "\
Examples:
  taskd job status backup
  taskd job status 3f2a
  taskd job status 3f2a --step copy
  taskd job status 3f2a --wait

RUN can also be a task that was submitted with --all-nodes. A step with for_each
lists only unsuccessful items, up to 20; use --step to list all of its items.")]
    Status(StatusArgs),
    /// Resume an unsuccessful run from a chosen step or with the current definition, and show which steps will run
    #[command(after_help = "\
Examples:
  taskd job resume 3f2a --dry-run
  taskd job resume 3f2a --from extract
  taskd job resume 3f2a --current-definition

Failed steps and their dependents always run again, and so does a step that a
cleanup has undone if they rely on it. The command requires the operator role.")]
    Resume(ResumeArgs),
    /// Print the output of a run, or of one of its steps
    #[command(after_help = "\
Examples:
  taskd job logs backup
  taskd job logs 3f2a copy
  taskd job logs 3f2a copy --item 7
  taskd job logs 3f2a upgrade --node n2 --follow

Unless the arguments select a single task, each line starts with the name of its
task.")]
    Logs(StepLogsArgs),
}

#[derive(Debug, Args)]
pub(crate) struct ShowJobArgs {
    /// Name of the job
    #[arg(value_name = "NAME")]
    pub(crate) job: JobName,
}

#[derive(Debug, Args)]
pub(crate) struct RunArgs {
    /// Name of the job
    #[arg(value_name = "NAME")]
    pub(crate) job: JobName,
    /// Value of a parameter (repeatable)
    #[arg(long = "param", value_name = "KEY=VALUE", value_parser = parse_pair)]
    pub(crate) params: Vec<(String, String)>,
    /// Repeat this run with the current definition, its scheduled time (TASKD_TICK, TASKD_DATE) and, unless --param replaces them, its parameters
    #[arg(long, value_name = "RUN")]
    pub(crate) again: Option<String>,
    /// Wait for the run to finish, and report the progress of its steps
    #[arg(long)]
    pub(crate) wait: bool,
    /// Return the existing run instead of starting another if this key was already used
    #[arg(long, value_name = "KEY")]
    pub(crate) idempotency_key: Option<String>,
    /// Name of the run in lists
    #[arg(long, value_name = "TEXT")]
    pub(crate) name: Option<String>,
    /// Maximum duration of the whole run; it can only shorten the job's timeout, and requires the submitter role
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) timeout: Option<Duration>,
}

#[derive(Debug, Args)]
pub(crate) struct RunsArgs {
    /// Name of the job [default: all jobs]
    #[arg(value_name = "NAME")]
    pub(crate) job: Option<JobName>,
    /// List only finished runs, sorted by finish time; --since and --until then select by finish time
    #[arg(long)]
    pub(crate) history: bool,
    /// Select runs submitted at or after this time, given as a date or timestamp (UTC by default), or an age such as 7d
    #[arg(long, value_name = "TIME|DURATION", value_parser = parse_when)]
    pub(crate) since: Option<u64>,
    /// Select runs submitted before this time
    #[arg(long, value_name = "TIME|DURATION", value_parser = parse_when)]
    pub(crate) until: Option<u64>,
    /// Maximum number of runs to list
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub(crate) limit: u32,
}

#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    /// ID of the run, a unique prefix of at least 4 digits, or the name of a job for its latest run
    #[arg(value_name = "RUN", value_parser = parse_run)]
    pub(crate) run: RunName,
    /// Show only this step, with all of its items
    #[arg(long, value_name = "STEP")]
    pub(crate) step: Option<String>,
    /// Wait for the run to finish, and exit like `taskd job run --wait`
    #[arg(long)]
    pub(crate) wait: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ResumeArgs {
    /// ID of the run, or a unique prefix of at least 4 digits
    #[arg(value_name = "RUN", value_parser = parse_prefix)]
    pub(crate) run: String,
    /// Also repeat this step and the steps that depend on it, even if they have succeeded (repeatable)
    #[arg(long, value_name = "STEP")]
    pub(crate) from: Vec<String>,
    /// Continue with the job's current definition instead of the run's own
    #[arg(long)]
    pub(crate) current_definition: bool,
    /// Repeat all steps, on newly selected nodes and with an empty workspace
    #[arg(long, conflicts_with = "from")]
    pub(crate) start_over: bool,
    /// Treat the pending cleanups as done, for example because their node no longer exists
    #[arg(long)]
    pub(crate) skip_cleanup: bool,
    /// Show which steps would run, without resuming the run
    #[arg(long)]
    pub(crate) dry_run: bool,
}

#[derive(Debug, Args)]
pub(crate) struct StepLogsArgs {
    /// ID of the run, a unique prefix of at least 4 digits, or the name of a job for its latest run
    #[arg(value_name = "RUN", value_parser = parse_run)]
    pub(crate) run: RunName,
    /// Name of the step [default: all steps]
    #[arg(value_name = "STEP")]
    pub(crate) step: Option<String>,
    /// Print only the output for the item at this position, starting at 0
    #[arg(long, value_name = "N", conflicts_with = "node", requires = "step")]
    pub(crate) item: Option<u32>,
    /// Print only the output from this node
    #[arg(long, value_name = "NODE")]
    pub(crate) node: Option<NodeId>,
    /// Print only the last N lines of the existing output of each task
    #[arg(long, value_name = "N")]
    pub(crate) tail: Option<usize>,
    /// Wait for the step to start, and stream new output until it finishes
    #[arg(short, long)]
    pub(crate) follow: bool,
}

/// The argument that selects a run.
#[derive(Clone, Debug)]
pub(crate) enum RunName {
    /// An ID or its prefix.
    Id(String),
    /// The latest run of a job.
    Latest(JobName),
    /// A text such as `cafe`, which is valid as both.
    Either(String, JobName),
}

fn parse_run(text: &str) -> Result<RunName, String> {
    match (parse_prefix(text), text.parse()) {
        (Ok(id), Ok(job)) => Ok(RunName::Either(id, job)),
        (Ok(id), Err(_)) => Ok(RunName::Id(id)),
        (Err(_), Ok(job)) => Ok(RunName::Latest(job)),
        (Err(expected), Err(_)) => Err(format!("{expected}, or the name of a job")),
    }
}
