//! Workspaces: directories that the commands of a run share on one node.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{AttemptId, TaskId};

/// The identity of a workspace, which is also the name of its directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WorkspaceId {
    /// The ID of the run.
    pub run: TaskId,
    /// A random number, so that neither a run that starts over nor a later run with the same ID finds the directory.
    pub key: u64,
}

impl WorkspaceId {
    /// Parses the `Display` form.
    pub fn parse(name: &str) -> Option<Self> {
        let (run, key) = name.split_once('.')?;
        let id = Self { run: run.parse().ok()?, key: u64::from_str_radix(key, 16).ok()? };
        (id.to_string() == name).then_some(id)
    }
}

impl fmt::Display for WorkspaceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:016x}", self.run, self.key)
    }
}

/// The workspace in which a command runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Workspace {
    /// The identity of the workspace.
    pub id: WorkspaceId,
    /// The maximum size of the files, in bytes.
    pub bytes_max: u64,
    /// The users of all commands that share the workspace. `None` is the node's default user.
    pub users: Vec<Option<String>>,
    /// Whether an earlier command may have left files, so that the node must not create the directory.
    pub must_exist: bool,
    /// The latest attempts that have exited in the workspace. If the node has no record of one, its copy is outdated.
    pub exited: Vec<AttemptId>,
    /// Whether the command is a cleanup, which runs even if the directory is missing, outdated or too large.
    pub is_for_cleanup: bool,
}

/// The state of a workspace that a node stores, as reported by the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WorkspaceState {
    /// The run has finished and can be resumed. The node can remove the workspace if it lacks space.
    Resumable,
    /// No run can use the workspace again.
    Obsolete,
    /// The run has not finished.
    #[serde(other)]
    Active,
}
