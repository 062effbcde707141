//! The properties that the declaration of an RPC states.

use crate::level::Feature;

/// The properties of an RPC that do not depend on its arguments.
#[derive(Clone, Copy, Debug)]
pub struct Declaration {
    /// The name in snake case, as in the audit log and the metrics.
    pub name: &'static str,
    /// The required permission.
    pub need: Need,
    /// The required release.
    pub since: Since,
    /// How the call is forwarded to the leader, or `None` if the receiving node always serves it.
    pub leader: Option<CallKind>,
    /// The action on the one task that the call names, if any.
    pub task: Option<TaskAction>,
}

/// The permission that an RPC requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// The caller is a reader. Content of others' tasks is removed from the response.
    Read,
    /// The caller is a reader, or has a grant and sees only its own tasks and the runs that the grant covers.
    ReadOwn,
    /// The caller is a reader, or has a `submit` grant and sees only its own schedules.
    ReadOwnSchedule,
    /// The caller is a reader, or has a `run` grant and sees only these jobs, their trends and its own runs of them.
    ReadJobs,
    /// The caller is an operator, or has a `work` grant for all kinds in the request.
    Work,
    /// The caller is a submitter or has a `submit` or `run` grant. The call names no existing task or schedule.
    Submit,
    /// The caller owns the task, or is an operator.
    OwnTask,
    /// The call applies to those matching tasks that the caller owns, or to all if the caller is an operator.
    OwnTasks,
    /// The caller owns the schedule or adds a new one, or is an operator.
    OwnSchedule,
    /// The caller has an `approve` grant for the job, owns the workflow and could submit it, or is an operator.
    Signal,
    /// The caller is a submitter, or has a `submit` or `work` grant.
    Upload,
    /// The caller has any role or grant. The reference in the call permits reading the value.
    Download,
    /// The caller is an operator.
    Operate,
}

/// The [level](crate::level) of the release that introduced an RPC, and the nodes that must support it.
///
/// A node closes the connection when it receives an unknown RPC, so the sender has to check first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Since {
    /// Only the receiving node must support the level.
    Node(u32),
    /// The leader must support the level too. The text completes the error message "… which cannot".
    Leader(u32, &'static str),
    /// The cluster must have reached the feature's level, because the call depends on new stored data.
    Cluster(Feature),
}

impl Since {
    /// Returns the level that the receiving node must support.
    pub const fn level(self) -> u32 {
        match self {
            Self::Node(level) | Self::Leader(level, _) => level,
            Self::Cluster(feature) => feature.level(),
        }
    }
}

/// The purpose of a forwarded call, which determines how long it waits for a leader, and its error message
/// if none responds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallKind {
    /// Reads state.
    Read,
    /// Waits for changes in a long poll.
    Watch,
    /// Waits for the results of tasks.
    Wait,
    /// Exchanges the state of a worker.
    Sync,
    /// Appends to the output of a worker's attempts.
    Output,
    /// Waits for the events of streams.
    Stream,
    /// Changes tasks.
    Write,
    /// Changes schedules.
    Schedule,
    /// Changes the leadership or the list of known nodes.
    Lead,
    /// Moves virtual IPs.
    Vip,
    /// Changes operators' settings: pauses, drains, quotas.
    Operate,
    /// Changes the cluster's configuration.
    Config,
    /// Sends a test notification.
    Notify,
    /// Uses the archive's storage: adopts the files of another cluster, or uploads or checks large values.
    Archive,
}

/// The action of an RPC on one retained task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TaskAction {
    /// Cancels the task. Only an operator can cancel a cleanup step.
    Cancel,
    /// Requeues the task. Its owner must still be permitted to submit it.
    Retry,
    /// Requeues a run with options.
    Resume,
    /// An action without rules of its own. The text is its [participle](Self::participle).
    Other(&'static str),
}

impl TaskAction {
    /// Returns the text that completes the error message "… is archived and can no longer be".
    pub const fn participle(self) -> &'static str {
        match self {
            Self::Cancel => "cancelled",
            Self::Retry => "retried",
            Self::Resume => "resumed",
            Self::Other(participle) => participle,
        }
    }
}
