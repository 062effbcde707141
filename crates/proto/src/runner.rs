//! The RPC service that the leader calls on a node's runner.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::progress::Checkpoint;
use crate::task::{AttemptEnd, Leftovers, TaskSpec, Usage};
use crate::{AttemptId, Epoch, FencingToken, Grant, Incarnation, NodeId};

/// RPC service of every node's runner. The leader proves its authority with a token, so that a runner can reject calls from a
/// former leader.
#[tarpc::service]
pub trait RunnerRpc {
    /// Starts attempts, in order. Each attempt gets its own reply; an error means that no attempt was started.
    ///
    /// An attempt that the runner already has is not started again: the reply is [`StartReply::Accepted`] while it runs, and
    /// [`StartReply::Busy`] once it has finished, because the request is then for a new task that reuses the ID of a purged one.
    async fn start(request: StartBatch) -> Result<Vec<StartReply>, RunnerError>;

    /// Terminates attempts with SIGTERM, a grace period and SIGKILL. Returns immediately; the outcomes are reported later.
    ///
    /// The result for an unknown attempt is [`Presence::Unknown`], and the runner rejects any later request to start it.
    async fn cancel(token: FencingToken, attempts: Vec<AttemptId>) -> Result<Vec<Presence>, RunnerError>;

    /// Returns all attempts that are running or whose outcomes no leader has acknowledged. A new leader calls this first.
    async fn inventory(token: FencingToken) -> Result<Inventory, RunnerError>;

    /// Returns the states of these attempts. [`Presence::Unknown`] guarantees that the runner will never start the attempt, even
    /// after a restart.
    async fn confirm(token: FencingToken, attempts: Vec<AttemptId>) -> Result<Vec<Presence>, RunnerError>;

    /// Returns part of an attempt's captured output, stdout and stderr interleaved. Needs no token.
    async fn output(attempt: AttemptId, offset: u64, bytes_max: u32) -> Result<OutputChunk, RunnerError>;
}

/// Reason with which runners of all releases reject the start of an attempt that they have reported as unknown.
pub const GIVEN_UP: &str = "this node was told to give the attempt up before it started";

/// A request to start attempts.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StartBatch {
    /// The leader's proof of authority.
    pub token: FencingToken,
    /// The expected incarnation of the runner's node. The runner rejects the request if its node has since restarted.
    pub incarnation: Incarnation,
    /// The expected grant. The runner rejects the request if its current grant differs.
    pub grant: Grant,
    /// The attempts, in the order in which they start.
    pub starts: Vec<Start>,
}

/// One attempt to start.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Start {
    /// The ID of the attempt.
    pub attempt: AttemptId,
    /// The task's specification, with its payload.
    #[serde(serialize_with = "crate::task::encoding::brief")]
    pub spec: TaskSpec,
    /// The last checkpoint that an earlier attempt saved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<Checkpoint>,
    /// Information from the leader for a command that belongs to a schedule or a run. Older releases ignore this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub context: Option<Box<StartContext>>,
}

/// The maximum size of [`Outcome::tail`], in bytes.
pub const TAIL_BYTES_MAX: usize = 4 * 1024;

/// Information for a command that is not part of its task's specification.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StartContext {
    /// Environment variables, whose names start with `TASKD_`.
    pub variables: BTreeMap<String, String>,
    /// The results of the preceding steps as a JSON object, of up to 2 MiB.
    pub inputs: Option<String>,
    /// Whether the command can return a result in [`Outcome::result`].
    pub wants_result: bool,
    /// The format of the command's standard output, if that is the result. Requires feature level 4.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub capture: Option<crate::job::Capture>,
    /// Whether the outcome is to include [`Outcome::tail`].
    pub wants_tail: bool,
    /// The directory that the command shares with the other steps of its run. Requires feature level 4.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub workspace: Option<crate::job::Workspace>,
    /// The body of the webhook delivery that has started the command's run. Requires feature level 7.
    #[serde(skip_serializing_if = "Option::is_none", with = "serde_bytes")]
    pub webhook_body: Option<Vec<u8>>,
    /// The exit codes after which a polling command is repeated, and its output is not archived.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub not_yet_codes: Vec<i32>,
}

/// Reply to one [`Start`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StartReply {
    /// The attempt was accepted; its outcome will be reported later.
    Accepted,
    /// No slot is free, or the attempt's ID is in use. The attempt was not started; the leader can assign another one.
    Busy,
    /// The attempt will never run on this node. It was not started.
    Refused {
        /// The reason: the kind is unknown or not allowed on this node, the payload is malformed, or the leader abandoned the
        /// attempt before it started.
        reason: String,
    },
}

/// The reason why a runner rejected an entire call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum RunnerError {
    /// The runner has seen a newer leader.
    #[error("stale fencing token: the runner has already observed epoch {seen}")]
    StaleToken {
        /// The highest epoch that the runner has seen.
        seen: Epoch,
    },
    /// The caller leads another cluster.
    #[error("the fencing token belongs to another cluster")]
    ForeignCluster,
    /// The runner's node has restarted since the leader's last contact with it.
    #[error("the node has restarted since the leader last contacted it (new instance ID: {current})")]
    WrongIncarnation {
        /// The node's current incarnation, which changes with every restart.
        current: Incarnation,
    },
    /// The request's grant is not the runner's current one: it has expired or was replaced.
    #[error("the node's permission to run attempts has expired or been replaced")]
    WrongGrant {
        /// The current grant, if any.
        current: Option<Grant>,
    },
    /// The runner is stopping and accepts no new work.
    #[error("the runner is draining")]
    Draining,
    /// The runner has no record of the attempt.
    #[error("attempt not found on this node")]
    NoSuchAttempt,
    /// The attempt's output was deleted because of its age or to free space.
    #[error("{bytes} bytes of output were removed because of their age or to free space")]
    OutputRemoved {
        /// The size of the deleted output, in bytes.
        bytes: u64,
    },
    /// The runner failed to execute the call. Contains the error message.
    #[error("{0}")]
    Failed(String),
}

/// State of an attempt on a runner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Presence {
    /// The attempt is running, or its processes are being terminated.
    Running,
    /// The attempt has finished. The runner keeps reporting the outcome until a leader acknowledges it.
    Ended(Outcome),
    /// The attempt never ran on this node and never will.
    Unknown,
}

/// The outcome of an attempt, as observed by its runner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    /// The ID of the attempt.
    pub attempt: AttemptId,
    /// The way in which the attempt finished. Its whole process tree has exited.
    pub end: AttemptEnd,
    /// The start time of the process according to the runner's clock, in Unix milliseconds. Not set if it never started.
    pub started_ms: Option<u64>,
    /// The finish time according to the runner's clock, in Unix milliseconds.
    pub ended_ms: u64,
    /// The number of bytes of output that the attempt wrote, including any that were dropped.
    pub output_bytes: u64,
    /// The newest checkpoint. Not set after a success, or if the attempt saved none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<Checkpoint>,
    /// True if the attempt failed because of a fault on its node, which `end` describes. Such an attempt does not count against
    /// the task's retries. Leaders of older releases only read `end`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub node_failed: bool,
    /// Processes that outlived the command's main process and were killed. Older releases ignore this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leftovers: Option<Box<Leftovers>>,
    /// The resources that the command used. Older releases ignore this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub usage: Option<Box<Usage>>,
    /// The result of a successful attempt as JSON: the output of a service, or the value that a command has
    /// returned if [`StartContext::wants_result`] was set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<Box<str>>,
    /// The end of the attempt's output, if [`StartContext::wants_tail`] was set and there was any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tail: Option<Box<str>>,
    /// The line of output that most likely explains a failure, with secrets masked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output_line: Option<Box<str>>,
}

/// The prefix of the reason for an attempt that was [lost](AttemptEnd::Lost) because its node shut down gracefully. Part of the
/// protocol: released runners report such a shutdown only by this text.
pub const NODE_STOPPED: &str = "the node was stopped";

/// A fault that prevents a node from running tasks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct NodeFault {
    /// A description of the fault, as a phrase to be printed after the node name, such as "cannot write to
    /// /var/lib/taskd/runner: No space left on device".
    pub words: String,
    /// A hint on how to fix the fault.
    pub remedy: String,
    /// The time at which the fault began according to the node's clock, in Unix milliseconds.
    pub since_ms: u64,
}

/// A runner's slots, task kinds, labels and capabilities.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Capacity {
    /// The maximum number of concurrent attempts.
    pub slots: u32,
    /// Number of further attempts that the runner would accept now.
    pub free: u32,
    /// Labels of the node.
    pub labels: BTreeMap<String, String>,
    /// The task kinds that the node runs.
    pub kinds: Vec<String>,
    /// True if the runner accepts no new work, because it is stopping or has a `fault`.
    pub draining: bool,
    /// The failure that prevents the node from running tasks, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<NodeFault>,
    /// The users that `exec` tasks may run as on this node. Not set by runners of older releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub users: Option<Vec<String>>,
    /// The capabilities that the runner recognizes, keyed by the flag of each [`Capability`](crate::task::Capability). The value is
    /// empty if the node has the capability, and otherwise the reason why it does not. Runners of older releases leave the map
    /// empty.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub abilities: BTreeMap<String, String>,
    /// The current boot of the node's machine. Not set for runners of older releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boot: Option<Boot>,
}

/// One boot of a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Boot {
    /// The kernel's random boot ID.
    pub id: Incarnation,
    /// The time of the boot according to the node's clock, in Unix milliseconds.
    pub at_ms: u64,
}

/// All attempts on a runner that are running or whose outcomes no leader has acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inventory {
    /// The runner's node.
    pub node: NodeId,
    /// The node's current incarnation, which changes with every restart.
    pub incarnation: Incarnation,
    /// Earlier incarnations of this node whose attempts, according to its data directory, have all finished or were adopted and
    /// are listed in `running`.
    pub ended_incarnations: Vec<Incarnation>,
    /// The runner's slots, labels and kinds.
    pub capacity: Capacity,
    /// The attempts that are running or starting.
    pub running: Vec<AttemptId>,
    /// Outcomes that no leader has acknowledged yet.
    pub outcomes: Vec<Outcome>,
}

/// A chunk of an attempt's output.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputChunk {
    /// The offset of `bytes` in the complete output. It is greater than the requested offset if older output was dropped.
    pub offset: u64,
    /// The output starting at `offset`. Empty if no more output is available yet.
    #[serde(with = "serde_bytes")]
    pub bytes: Vec<u8>,
    /// Whether this is the last chunk of the output.
    pub complete: bool,
}
