//! The hints of `taskd task why`. They are sent as text, in [`Why::remedy`](crate::api::Why::remedy).

use std::fmt;

use crate::{NodeId, TaskId};

/// An action that changes the state of a task, or that shows more about it. `Display` prints a command or a sentence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Hint {
    /// Retry a finished task or run.
    Retry(TaskId),
    /// Retry a task, and restore the dependents that were cancelled because of it.
    RetryWithDependents(TaskId),
    /// Start a scheduled or retrying task without its delay.
    RunNow(TaskId),
    /// Cancel a running task.
    Cancel(TaskId),
    /// Send the signal that a gate waits for.
    Signal {
        /// The task of the gate.
        gate: TaskId,
        /// The name of the signal, or `None` if it is not safe in a shell command.
        name: Option<String>,
    },
    /// Resume the paused cluster.
    ResumeCluster,
    /// Resume this paused kind.
    ResumeKind(String),
    /// End the drain of a node.
    Undrain(NodeId),

    /// Explain the task that this one waits for.
    Explain(TaskId),
    /// Show the steps of a run.
    JobStatus(TaskId),
    /// Show the problems of the cluster.
    ClusterStatus,
    /// List the nodes.
    ListNodes,
    /// List the workers.
    ListWorkers,
    /// List the quotas.
    ListQuotas,
    /// List the retrying tasks of this kind.
    ListRetrying(String),

    /// Raise the quota for the running tasks of this kind.
    RaiseRunningQuota(String),
    /// Raise the quota for the tasks of this kind on each node.
    RaisePerNodeQuota(String),
    /// Raise the quota for the payloads of this kind, or cancel the workflow whose step exceeds it.
    RaiseBytesQuota(String),
    /// Raise the budget of the task log.
    RaiseLogBudget,
    /// Wait for the rate limit, or raise it.
    RaiseRate,
    /// Reduce the number of rate keys that are in use.
    UseFewerRateKeys,
    /// Raise the priority of the task, or add slots to the cluster.
    AddNodes,
    /// Raise the priority of the task, or add workers.
    AddWorkers,

    /// Start the first node of the cluster.
    StartFirstNode,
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
    /// Like [`Self::RestoreNode`], for a task that holds locks.
    RestoreNodeWithLocks(NodeId),
    /// Like [`Self::RestoreNode`], for a task that another on-lost policy would have rescheduled by now.
    RestoreNodeOrRequeue(NodeId),
    /// Release a node that has no record of the attempt.
    ReleaseNode(NodeId),
    /// Release a worker that is not responding.
    ReleaseWorker(NodeId),
    /// Kill the processes that a node is not permitted to terminate.
    KillProcesses(NodeId),
    /// Like [`Self::KillProcesses`], for a node that is not responding.
    KillProcessesOrRelease(NodeId),
    /// Like [`Self::KillProcessesOrRelease`], after the fence of the attempt has expired.
    KillProcessesOrAbandon {
        /// The node that is not responding.
        node: NodeId,
        /// The task of the processes.
        task: TaskId,
        /// Whether the task was cancelled once. The second cancellation abandons it.
        is_cancelling: bool,
    },

    /// Start workers that accept this decision of a suspended workflow.
    UpgradeWorkers(TaskId),
    /// Correct the code that fails in this decision of a suspended workflow.
    FixWorkflow(TaskId),
}

impl fmt::Display for Hint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const RELEASE: &str = "if the node is powered off, run taskd node release";
        match self {
            Self::Retry(task) => write!(f, "taskd task retry {task}"),
            Self::RetryWithDependents(task) => write!(f, "taskd task retry --with-dependents {task}"),
            Self::RunNow(task) => write!(f, "taskd task cancel {task} && taskd task retry {task}"),
            Self::Cancel(task) => write!(f, "taskd task cancel {task}"),
            Self::Signal { gate, name } => {
                write!(f, "taskd task signal {gate} {}", name.as_deref().unwrap_or("NAME"))
            }
            Self::ResumeCluster => f.write_str("taskd cluster resume"),
            Self::ResumeKind(kind) => write!(f, "taskd kind resume {kind}"),
            Self::Undrain(node) => write!(f, "taskd node undrain {node}"),

            Self::Explain(task) => write!(f, "taskd task why {task}"),
            Self::JobStatus(run) => write!(f, "taskd job status {run}"),
            Self::ClusterStatus => f.write_str("taskd cluster status"),
            Self::ListNodes => f.write_str("taskd node list"),
            Self::ListWorkers => f.write_str("taskd worker list"),
            Self::ListQuotas => f.write_str("taskd quota list"),
            Self::ListRetrying(kind) => write!(f, "taskd task list --kind {kind} --state retrying"),

            Self::RaiseRunningQuota(kind) => write!(f, "taskd quota set {kind} --running N"),
            Self::RaisePerNodeQuota(kind) => write!(f, "taskd quota set {kind} --per-node N"),
            Self::RaiseBytesQuota(kind) => {
                write!(f, "cancel the workflow, or raise the quota: taskd quota set {kind} --bytes N")
            }
            Self::RaiseLogBudget => f.write_str("raise tasks.log_bytes_budget"),
            Self::RaiseRate => f.write_str("wait, or submit the task with a higher --rate"),
            Self::UseFewerRateKeys => f.write_str("use fewer rate keys or shorter periods"),
            Self::AddNodes => f.write_str("submit the task with a higher --priority, or add nodes or slots"),
            Self::AddWorkers => f.write_str("submit the task with a higher --priority, or add workers"),

            Self::StartFirstNode => f.write_str("taskd serve --config FILE (on a node)"),
            Self::StartEligibleNode => f.write_str("start a node that can run the task"),
            Self::StartNodeForKind(kind) => write!(
                f,
                "start a node that runs this kind, or enable {kind:?} in a node configuration file and \
                 restart that node"
            ),
            Self::StartNodeWithCapability(capability) => {
                write!(f, "start a node that supports {capability}, or submit the task without it")
            }
            Self::StartNodeForUser(user) => write!(
                f,
                "add {user:?} to exec.users on a node where taskd runs as root, or start a node that \
                 already allows this user"
            ),
            Self::StartLargerNode => f.write_str(
                "start a node with enough slots, raise node.slots on a node, or submit the task with \
                 fewer --slots",
            ),
            Self::StartNamedNode(node) => write!(
                f,
                "start taskd on {node} and check its labels; if the node was renamed, use the new \
                 name from taskd node list"
            ),
            Self::StartMatchingNode(terms) => write!(
                f,
                "start or label a node that matches {terms}; see taskd node list for the current labels"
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
            Self::RestoreNodeWithLocks(node) => write!(
                f,
                "restore node {node}; the task's locks are released only after the attempt has terminated; \
                 {RELEASE} {node}"
            ),
            Self::RestoreNodeOrRequeue(node) => write!(
                f,
                "restore node {node}, or use --on-lost requeue-now for tasks that can safely run twice; \
                 {RELEASE} {node}"
            ),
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
                write!(f, "{}; {RELEASE} {node}", Self::KillProcesses(node.clone()))
            }
            Self::KillProcessesOrAbandon { node, task, is_cancelling } => write!(
                f,
                "{}, then start taskd on that node; {RELEASE} {node}; to abandon only this task, run \
                 taskd task cancel {task}{}",
                Self::KillProcesses(node.clone()),
                if *is_cancelling { "" } else { " twice" }
            ),

            Self::UpgradeWorkers(decision) => write!(
                f,
                "start workers with the version of the code that began the workflow, or a later one; \
                 see taskd task show {decision}"
            ),
            Self::FixWorkflow(decision) => {
                write!(f, "correct the code and restart the workers; see taskd task show {decision}")
            }
        }
    }
}
