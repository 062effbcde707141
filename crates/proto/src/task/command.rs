//! The built-in kind `exec`: a command, its environment and its limits.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

/// The payload of the built-in `exec` kind.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ExecPayload {
    /// The program and its arguments. They are not interpreted by a shell.
    pub argv: Vec<String>,
    /// Environment variables to set in addition to those that taskd sets.
    #[serde(default)]
    pub env: BTreeMap<String, String>,
    /// The working directory. Defaults to the attempt's own directory.
    #[serde(default)]
    pub cwd: Option<String>,
    /// The text to write to the command's standard input. Empty by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stdin: Option<String>,
    /// Environment variables to set from secret files. Maps each variable to the name of a file in the `exec.secrets` directory
    /// of the node that runs the command. See [`secret::check`](super::secret::check) for the restrictions.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub secrets: BTreeMap<String, String>,
    /// The names of files in `exec.secrets` that contain environment variables in dotenv syntax. A later file
    /// overrides an earlier one, and `env` and `secrets` override all files.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub env_files: Vec<String>,
    /// The name or numeric ID of the user to run the command as. Defaults to the node's `exec.user` if set, or else to the
    /// daemon's user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The file mode creation mask. Defaults to the daemon's mask.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub umask: Option<u32>,
    /// The resource limits for each process.
    #[serde(default, skip_serializing_if = "ResourceLimits::is_none")]
    pub resources: ResourceLimits,
    /// The resource limits for all processes of the task combined.
    #[serde(default, skip_serializing_if = "TaskLimits::is_none")]
    pub task_limits: TaskLimits,
    /// Whether the command is isolated from other processes on the host.
    #[serde(default, skip_serializing_if = "PidNamespace::is_auto")]
    pub pid_namespace: PidNamespace,
}

impl ExecPayload {
    /// Returns the capabilities that a node needs to run this command.
    pub fn abilities(&self) -> Vec<Capability> {
        Capability::of(&self.task_limits, self.pid_namespace)
    }
}

/// Resource limits that apply to each process of a task. A limit that is not set does not apply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ResourceLimits {
    /// The maximum size of the address space, in bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_bytes: Option<u64>,
    /// The maximum CPU time, in seconds. A process that exceeds it receives SIGXCPU.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu_seconds: Option<u64>,
    /// The maximum number of open files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub open_files: Option<u64>,
    /// The maximum number of processes and threads for the user that the task runs as, including those outside the task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub processes: Option<u64>,
    /// The maximum size of a file that the process writes, in bytes. A process that exceeds it receives SIGXFSZ.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file_bytes: Option<u64>,
}

impl ResourceLimits {
    /// Returns `true` if no limit is set.
    pub fn is_none(&self) -> bool {
        *self == Self::default()
    }
}

/// Resource limits that apply to all processes of a task combined. A limit that is not set does not apply. The node must have
/// cgroups with the corresponding controllers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct TaskLimits {
    /// The maximum memory usage, including the page cache, in bytes. If it is exceeded, the kernel kills all processes of the
    /// task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_bytes: Option<u64>,
    /// The maximum CPU usage, as a percentage of one CPU; for example, 150 means 1.5 CPUs. Processes that exceed it are
    /// throttled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu_percent: Option<u64>,
    /// The maximum number of processes and threads. At the limit, the task cannot start more processes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub processes: Option<u64>,
}

impl TaskLimits {
    /// Returns `true` if no limit is set.
    pub fn is_none(&self) -> bool {
        *self == Self::default()
    }
}

/// Controls whether a task runs in its own PID namespace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum PidNamespace {
    /// Isolates the task if its node supports PID namespaces.
    #[default]
    Auto,
    /// Does not isolate the task. The host's processes are visible to the task, and it can signal any process that its user is
    /// permitted to signal.
    Never,
}

impl PidNamespace {
    /// Returns `true` if the node decides whether to isolate the task.
    pub const fn is_auto(&self) -> bool {
        matches!(self, Self::Auto)
    }
}

/// A capability that a command can require and that only some nodes have. It is serialized as the name of the command-line flag,
/// so nodes can forward capabilities that they do not recognize.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Capability {
    /// Support for running commands with [`PidNamespace::Never`].
    MachineProcesses,
    /// Support for enforcing [`TaskLimits::memory_bytes`].
    Memory,
    /// Support for enforcing [`TaskLimits::cpu_percent`].
    Cpu,
    /// Support for enforcing [`TaskLimits::processes`].
    Processes,
}

impl Capability {
    /// All capabilities.
    pub const ALL: [Self; 4] = [Self::MachineProcesses, Self::Memory, Self::Cpu, Self::Processes];

    /// Returns the capabilities that a node needs to run a command with these limits and this PID namespace setting.
    pub fn of(limits: &TaskLimits, pid_namespace: PidNamespace) -> Vec<Self> {
        let required = [
            (Self::MachineProcesses, !pid_namespace.is_auto()),
            (Self::Memory, limits.memory_bytes.is_some()),
            (Self::Cpu, limits.cpu_percent.is_some()),
            (Self::Processes, limits.processes.is_some()),
        ];
        required.into_iter().filter_map(|(capability, required)| required.then_some(capability)).collect()
    }

    /// Returns the `taskd task submit` flag that requires this capability.
    pub const fn flag(self) -> &'static str {
        match self {
            Self::MachineProcesses => "--pid-namespace never",
            Self::Memory => "--task-memory-max",
            Self::Cpu => "--task-cpu-quota",
            Self::Processes => "--task-processes-max",
        }
    }
}

impl fmt::Display for Capability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.flag())
    }
}
