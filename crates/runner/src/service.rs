//! Task services: a trait for the work behind each kind of task, and the built-in services.

mod builtin;
mod exec;
mod execution;
mod inside;

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use proto::progress::Checkpoint;
use proto::task::ResourceLimits;
use proto::{AttemptId, FencingToken, NodeId};
use tokio_util::sync::CancellationToken;

pub use builtin::{Noop, Sleep};
pub(crate) use exec::TaskOptions;
pub use exec::{Exec, ExecPolicy};
pub(crate) use execution::Execution;
pub use inside::{Hold, Holds, LatestReports, Reports, Right, WorkError};

/// Service that executes tasks of one kind.
pub trait TaskService: fmt::Debug + Send + Sync {
    /// Creates the work of one attempt from its payload. Called on the runner's owner loop, so it must not block and not start the
    /// work itself.
    ///
    /// # Errors
    /// Fails if this node can never run the payload.
    fn prepare(&self, task: Task) -> Result<Work, InvalidPayload>;

    /// Returns the users that tasks may run as, for a service whose payloads name a user. None = the service does not restrict
    /// them, so every task is sent to this node.
    fn users(&self) -> Option<Vec<String>> {
        None
    }
}

/// An attempt at a task, as its service sees it.
#[derive(Clone, Debug)]
pub struct Task {
    /// ID of the attempt.
    pub attempt: AttemptId,
    /// Token of the leader that started the attempt. Work on shared storage can send it with the attempt's id, so that the
    /// storage can reject outdated attempts.
    pub token: FencingToken,
    /// The node that runs the attempt.
    pub node: NodeId,
    /// Payload of the task.
    pub payload: Vec<u8>,
    /// Fires when the attempt must stop. After a grace period the work is dropped at its next await point.
    pub cancelled: CancellationToken,
    /// Upper bound on the duration of the attempt; none = unlimited.
    pub run_timeout: Option<Duration>,
    /// The time for which the node may still run the attempt. Every heartbeat response from a leader extends it.
    pub right: Right,
    /// The last checkpoint that an earlier attempt saved.
    pub checkpoint: Option<Checkpoint>,
    /// Receives the attempt's progress reports and checkpoints.
    pub reports: Reports,
    /// Delays the completion of the attempt while threads or other parts of it may still run.
    pub holds: Holds,
}

/// Work of one attempt, as a [`TaskService`] returns it.
// Released as exhaustive, so it cannot gain variants: extend `Execution` instead.
pub enum Work {
    /// A command. A separate process, the shim, supervises the command's processes, so that they can outlive the daemon.
    Process(Process),
    /// A future inside the daemon. The work must watch [`Task::cancelled`]. Its output is stored on this
    /// node's disk, and also as the task's result if it is JSON of up to 256 KiB.
    ///
    /// A thread that the work starts needs a [`Hold`], since dropping the future does not stop it.
    InProcess(BoxFuture<'static, Result<Vec<u8>, WorkError>>),
}

impl fmt::Debug for Work {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Process(process) => f.debug_tuple("Process").field(process).finish(),
            Self::InProcess(_) => f.write_str("InProcess(..)"),
        }
    }
}

/// A command to execute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Process {
    /// The program and its arguments; must not be empty.
    pub argv: Vec<String>,
    /// Environment variables, in addition to the daemon's own. The daemon's `TASKD_*` variables are not passed on.
    pub env: BTreeMap<String, String>,
    /// Working directory; none = an empty directory that is private to the attempt.
    pub cwd: Option<PathBuf>,
    /// Text for the command's standard input; none = empty.
    pub stdin: Option<String>,
    /// User that the command runs as, by name or ID; none = the node's default user for commands. The service must have checked
    /// that the task may run as this user.
    pub user: Option<String>,
    /// File mode creation mask; none = the daemon's mask.
    pub umask: Option<u32>,
    /// Resource limits of each process.
    pub resources: ResourceLimits,
}

/// Reason why this node can never run a payload, for users.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidPayload(pub String);

/// Task services of a node, by kind.
#[derive(Clone, Debug, Default)]
pub struct Services(BTreeMap<String, Registered>);

#[derive(Clone, Debug)]
struct Registered {
    service: Arc<dyn TaskService>,
    /// True if the work is known neither to block nor to panic.
    is_built_in: bool,
}

impl Services {
    /// Returns an empty set of services.
    pub fn none() -> Self {
        Self::default()
    }

    /// Returns the built-in services `noop` and `sleep`, and `exec` unless the policy is [`ExecPolicy::Off`].
    pub fn built_in(exec: ExecPolicy) -> Self {
        let services = Self::none().with("noop", Noop).with("sleep", Sleep);
        if exec == ExecPolicy::Off { services } else { services.with("exec", Exec::new(exec)) }
    }

    /// Adds the service for tasks of this kind. Replaces an earlier service for the same kind.
    #[must_use]
    pub fn with(mut self, kind: impl Into<String>, service: impl TaskService + 'static) -> Self {
        let any: &dyn Any = &service;
        let is_built_in = any.is::<Noop>() || any.is::<Sleep>() || any.is::<Exec>();
        self.0.insert(kind.into(), Registered { service: Arc::new(service), is_built_in });
        self
    }

    /// Returns the kinds in alphabetical order.
    pub fn kinds(&self) -> Vec<String> {
        self.0.keys().cloned().collect()
    }

    /// Returns the users that commands may run as.
    pub(crate) fn users(&self) -> Option<Vec<String>> {
        self.0.get("exec").and_then(|exec| exec.service.users())
    }

    pub(crate) fn is_built_in(&self, kind: &str) -> bool {
        self.0.get(kind).is_some_and(|registered| registered.is_built_in)
    }

    pub(crate) fn get(&self, kind: &str) -> Result<&Arc<dyn TaskService>, InvalidPayload> {
        self.0.get(kind).map(|registered| &registered.service).ok_or_else(|| {
            let hint = if kind == "exec" { "; exec is disabled in its configuration" } else { "" };
            InvalidPayload(format!("this node has no service for kind {kind:?}{hint}"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_are_those_that_are_allowed() {
        assert_eq!(Services::built_in(ExecPolicy::Off).kinds(), ["noop", "sleep"]);
        let all = Services::built_in(ExecPolicy::Any);
        assert_eq!(all.kinds(), ["exec", "noop", "sleep"]);
        assert!(Services::none().get("exec").unwrap_err().to_string().contains("exec is disabled"));
    }
}
