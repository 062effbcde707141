//! The hints of `taskd task why`. They are sent as text, in [`Why::remedy`](crate::api::Why::remedy).
//!
//! **Invariant:** a hint that is only a command cancels nothing, and retries no task in the state `lost`. If a command is safe
//! only under a condition that the leader cannot check, the hint is a sentence that states the condition. Within a sentence, a
//! command follows `run` or `see`, and extends to the next semicolon.
//!
//! Each variant needs a row in `crates/dispatcher/src/core/tests/hints`, which follows it, and a sample in
//! `crates/taskd/cli/src/hint_tests.rs`, which parses its commands.

use std::fmt;

use crate::message::ResumeAdvice;
use crate::{NodeId, TaskId};

/// The beginning of [`Hint::RetryFrom`].
const KEPT_STEPS: &str = "a rollback can restore outdated data, because a retry does not repeat ";

/// The number of steps above which [`Hint::RetryFrom`] leaves the choice to the operator.
const FROM_STEPS_MAX: usize = 3;

/// An action that changes the state of a task, or that shows more about it. `Display` prints a command or a sentence.
#[derive(Clone, Debug, PartialEq, Eq, strum::IntoStaticStr, strum::VariantNames)]
pub enum Hint {
    /// Retry a finished task or run.
    Retry(TaskId),
    /// Retry a task, and restore the dependents that were cancelled because of it.
    RetryWithDependents(TaskId),
    /// Retry a task or run whose work may already have been done, because an attempt or a result was lost.
    RetryIfRepeatable {
        /// The task or run.
        task: TaskId,
        /// Whether the retry also restores cancelled dependents.
        with_dependents: bool,
    },
    /// Resume a run from the successful steps that precede a rollback, which a plain retry would keep.
    RetryFrom {
        /// The run.
        run: TaskId,
        /// The names of the steps.
        steps: Vec<String>,
        /// Whether an attempt or a result was lost.
        may_be_done: bool,
    },
    /// Show what the retry of a workflow would repeat if it were forced.
    PreviewForcedRetry(TaskId),
    /// Resume a run of a job with an option, because a plain retry would fail again.
    ResumeRun(TaskId, ResumeAdvice),
    /// Start a scheduled or retrying task without its delay.
    RunNow(TaskId),
    /// Send the signal that a gate of a job waits for.
    Signal {
        /// The task of the gate.
        gate: TaskId,
        /// The name of the signal, or `None` if it is not safe in a shell command.
        name: Option<String>,
    },
    /// Send the signal that a workflow waits for. Its code receives the value, which cannot be corrected later.
    SignalWithValue {
        /// The task of the gate.
        gate: TaskId,
        /// The name of the signal, or `None` if it is not safe in a shell command.
        name: Option<String>,
    },
    /// Resume the paused cluster.
    ResumeCluster,
    /// Resume this paused kind.
    ResumeKind(String),
    /// End the drain of a node. The dispatcher does not know whether the drain is part of a maintenance.
    Undrain(NodeId),

    /// Show the progress and the attempts of a running task.
    Show(TaskId),
    /// Follow the log of a running handler.
    FollowLog(TaskId),
    /// Explain the task that this one waits for.
    Explain(TaskId),
    /// Show the steps of a run.
    JobStatus(TaskId),
    /// Show the problems of the cluster.
    ClusterStatus,
    /// List the nodes.
    ListNodes,
    /// List the quotas.
    ListQuotas,
    /// List the retrying tasks of this kind.
    ListRetrying(String),

    /// Raise the quota for the running tasks of this kind.
    RaiseRunningQuota(String),
    /// Raise the quota for the tasks of this kind on each node.
    RaisePerNodeQuota(String),
    /// Raise the quota for the payloads of this kind.
    RaiseBytesQuota(String),
    /// Raise the budget of the task log.
    RaiseLogBudget,
    /// Wait until the rate limit allows a start.
    WaitForRate,
    /// Add slots to the cluster.
    AddNodes,
    /// Add workers for the kind of the task.
    AddWorkers,

    /// Start any node that can run the task.
    StartEligibleNode,
    /// Start a node that runs this kind.
    StartNodeForKind(String),
    /// Start a node that has this capability.
    StartNodeWithCapability(String),
    /// Start a node that runs commands as this user.
    StartNodeForUser(String),
    /// Start a node that has as many slots as the task needs.
    StartLargerNode,
    /// Start the node that the task requires by this name.
    StartNamedNode(String),
    /// Start or label a node that matches these requirements.
    StartMatchingNode(String),
    /// Start a worker for the kind of the task.
    StartWorker,
    /// Start a worker that has the labels and the slots that the task needs.
    StartMatchingWorker,

    /// Check the eligible nodes that the leader cannot call.
    CheckNodes,
    /// Fix the fault of a node.
    FixNode {
        /// The unhealthy node.
        node: NodeId,
        /// The advice that the node has reported.
        advice: String,
    },
    /// Restore or release a node that is not responding.
    RestoreNode(NodeId),
    /// Release a node that has no record of the attempt.
    ReleaseNode(NodeId),
    /// Release a worker that is not responding.
    ReleaseWorker(NodeId),
    /// Kill the processes that a node is not permitted to terminate.
    KillProcesses(NodeId),
    /// Like [`Self::KillProcesses`], for a node that is not responding.
    KillProcessesOrRelease(NodeId),

    /// Start workers that are new enough for this workflow or decision.
    UpgradeWorkers(TaskId),
    /// Correct the code that fails in this decision of a suspended workflow.
    FixWorkflow(TaskId),
}

/// Returns true if the text is that of a [`Hint::RetryFrom`].
pub fn names_kept_steps(hint: &str) -> bool {
    hint.starts_with(KEPT_STEPS)
}

impl fmt::Display for Hint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const RELEASE: &str = "if the node is powered off, run taskd node release";
        match self {
            Self::Retry(task) => write!(f, "taskd task retry {task}"),
            Self::RetryWithDependents(task) => write!(f, "taskd task retry --with-dependents {task}"),
            Self::RetryIfRepeatable { task, with_dependents } => {
                let retry =
                    if *with_dependents { Self::RetryWithDependents(*task) } else { Self::Retry(*task) };
                write!(f, "the work may already have been done; if it is safe to repeat, run {retry}")
            }
            Self::RetryFrom { run, steps, may_be_done } => {
                let from = if steps.len() > FROM_STEPS_MAX { "STEP" } else { &steps.join(" --from ") };
                let lost = if *may_be_done { "; the failed work may already have been done" } else { "" };
                write!(
                    f,
                    "{KEPT_STEPS}{}{lost}; if that is safe to repeat, an operator can \
                     run taskd task retry {run} --from {from}",
                    steps.join(", ")
                )
            }
            Self::PreviewForcedRetry(run) => write!(f, "taskd task retry --force --dry-run {run}"),
            Self::ResumeRun(run, ResumeAdvice::StartOver) => {
                write!(f, "if all steps are safe to repeat, run taskd job resume --start-over {run}")
            }
            Self::ResumeRun(run, ResumeAdvice::CurrentDefinition) => {
                write!(f, "correct the job, and then run taskd job resume --current-definition {run}")
            }
            Self::ResumeRun(run, ResumeAdvice::SkipCleanup) => {
                write!(f, "if no pending cleanup is still needed, run taskd job resume --skip-cleanup {run}")
            }
            Self::RunNow(task) => write!(f, "taskd task run-now {task}"),
            Self::Signal { gate, name } => {
                write!(f, "taskd task signal {gate} {}", name.as_deref().unwrap_or("NAME"))
            }
            Self::SignalWithValue { gate, name } => {
                write!(f, "taskd task signal {gate} {} --value JSON", name.as_deref().unwrap_or("NAME"))
            }
            Self::ResumeCluster => f.write_str("taskd cluster resume"),
            Self::ResumeKind(kind) => write!(f, "taskd kind resume {kind}"),
            Self::Undrain(node) => write!(
                f,
                "if {node} can return to service, run taskd node undrain {node}; this also ends its \
                 maintenance, if any"
            ),

            Self::Show(task) => write!(f, "taskd task show {task}"),
            Self::FollowLog(task) => write!(f, "taskd task logs -f {task}"),
            Self::Explain(task) => write!(f, "taskd task why {task}"),
            Self::JobStatus(run) => write!(f, "taskd job status {run}"),
            Self::ClusterStatus => f.write_str("taskd cluster status"),
            Self::ListNodes => f.write_str("taskd node list"),
            Self::ListQuotas => f.write_str("taskd quota list"),
            Self::ListRetrying(kind) => write!(f, "taskd task list --kind {kind} --state retrying --steps"),

            Self::RaiseRunningQuota(kind) => write!(f, "taskd quota set {kind} --running N"),
            Self::RaisePerNodeQuota(kind) => write!(f, "taskd quota set {kind} --per-node N"),
            Self::RaiseBytesQuota(kind) => write!(f, "taskd quota set {kind} --bytes N"),
            Self::RaiseLogBudget => f.write_str("raise tasks.log_bytes_budget"),
            Self::WaitForRate => f.write_str("wait; a different rate or rate key applies only to new tasks"),
            Self::AddNodes => {
                f.write_str("add nodes or raise node.slots; a higher --priority applies only to new tasks")
            }
            Self::AddWorkers => f.write_str("add workers; a higher --priority applies only to new tasks"),

            Self::StartEligibleNode => f.write_str("start a node that can run the task"),
            Self::StartNodeForKind(kind) => write!(
                f,
                "start a node that runs this kind, or enable {kind:?} in a node configuration file and \
                 restart that node"
            ),
            Self::StartNodeWithCapability(capability) => match crate::task::secret::file_of(capability) {
                Some(file) => write!(f, "add the file {file:?} to a node's exec.secrets directory"),
                None => write!(f, "start a node that supports {capability}"),
            },
            Self::StartNodeForUser(user) => write!(
                f,
                "add {user:?} to exec.users on a node where taskd runs as root, or start a node that \
                 already allows this user"
            ),
            Self::StartLargerNode => {
                f.write_str("start a node with enough slots, or raise node.slots on a node")
            }
            Self::StartNamedNode(node) => write!(
                f,
                "start taskd on {node} and check its labels; if the node was renamed, see taskd node list"
            ),
            Self::StartMatchingNode(terms) => write!(
                f,
                "start or label a node that matches {terms}; for the current labels, see taskd node list"
            ),
            Self::StartWorker => f.write_str("start a worker that runs this kind; see taskd worker list"),
            Self::StartMatchingWorker => {
                f.write_str("start a worker that meets the task's requirements; see taskd worker list")
            }

            Self::CheckNodes => f.write_str("check these nodes and their network; see taskd cluster status"),
            Self::FixNode { node, advice } => {
                write!(f, "on {node}: {advice}; the node will then accept tasks again automatically")
            }
            Self::RestoreNode(node) => write!(f, "restore node {node}; {RELEASE} {node}"),
            Self::ReleaseNode(node) => {
                write!(f, "if the attempt's processes have exited, run taskd node release {node}")
            }
            Self::ReleaseWorker(worker) => {
                write!(
                    f,
                    "if the worker has exited or its machine is powered off, run taskd node release {worker}"
                )
            }
            Self::KillProcesses(node) => write!(f, "kill the processes on {node} as root with kill -9"),
            Self::KillProcessesOrRelease(node) => {
                write!(f, "{}, and restore the node; {RELEASE} {node}", Self::KillProcesses(node.clone()))
            }

            Self::UpgradeWorkers(task) => write!(
                f,
                "start workers with the workflow's current version of the code, or a later one; after a \
                 rollback, give the restored code that version number or cancel the workflow; see taskd task \
                 show {task}"
            ),
            Self::FixWorkflow(decision) => {
                write!(f, "correct the code and restart the workers; see taskd task show {decision}")
            }
        }
    }
}
