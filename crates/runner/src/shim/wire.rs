//! Messages between the daemon and a shim, on disk and over sockets: JSON, one value per line.

use std::ffi::{OsStr, OsString};
use std::io;
use std::path::PathBuf;

use proto::AttemptId;
use proto::progress::{Checkpoint, Progress};
use proto::runner::Outcome;
use proto::task::{AttemptEnd, ResourceLimits, TaskLimits};
use serde::{Deserialize, Serialize};

use super::stage::Stage;
use crate::cgroup::Group;
use crate::context::ContextFiles;
use crate::fault::{Fault, Step};
use crate::pids::Position;

/// Exit code of a shim that has recorded the outcome, but could not store all of the task's output.
pub(crate) const OUTPUT_LOST: u8 = 74;
/// Argument with which this binary runs as the fork server. The runner's directory follows.
pub(crate) const SERVER: &str = "--serve";
/// Upper bound on the length of a line on a socket, in bytes: a payload with room for its encoding.
pub(crate) const LINE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// First message of a shim: it has not started the task, and will send [`BEGINNING`] before it does. Shims of older releases send
/// neither, and daemons of older releases ignore both.
pub(crate) const PREPARING: &[u8] = b"\"preparing\"\n";
/// Message of a shim that starts the task next, unless it has received [`Order::CancelStart`].
pub(crate) const BEGINNING: &[u8] = b"\"beginning\"\n";

/// A command to execute.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Task {
    pub(crate) argv: Vec<String>,
    pub(crate) env: Vec<(String, String)>,
    pub(crate) cwd: PathBuf,
    /// True if the task specifies no working directory, and so gets one in the attempt's directory. Daemons of the first release
    /// do not set it.
    #[serde(default)]
    pub(crate) uses_attempt_dir: Option<bool>,
    /// File for the command's standard input; none = empty.
    #[serde(default)]
    pub(crate) stdin: Option<PathBuf>,
    /// Files for the task's inputs and result. Shims of older releases ignore this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) context: Option<ContextFiles>,
    /// Settings to apply before the program starts.
    #[serde(default)]
    pub(crate) stage: Stage,
    /// Arguments with which this binary runs as a shim, for shims of older releases.
    #[serde(default)]
    pub(crate) reexec: Vec<String>,
    /// Environment variables that describe the attempt to the program, unless this process already has them.
    #[serde(skip)]
    pub(crate) about: Vec<(OsString, OsString)>,
}

impl Task {
    /// Returns true if the task specifies no working directory, and so gets one in the attempt's directory.
    pub(crate) fn uses_attempt_dir(&self) -> bool {
        self.uses_attempt_dir.unwrap_or_else(|| self.cwd.parent() == self.stage.unfit.parent())
    }

    /// Returns the environment variables that the program gets besides those of this process.
    pub(super) fn variables(&self) -> impl Iterator<Item = (&OsStr, &OsStr)> {
        let about = self.about.iter().map(|(name, value)| (name.as_os_str(), value.as_os_str()));
        about.chain(self.env.iter().map(|(name, value)| (name.as_ref(), value.as_ref())))
    }

    /// Creates the fault for a working directory that could not be entered.
    pub(super) fn not_entered(&self, error: &io::Error) -> Fault {
        let step = if self.uses_attempt_dir() { Step::Own } else { Step::Program };
        let what = format!("change to working directory {}", self.cwd.display());
        Fault::new(step, what, error, &self.stage.resources)
    }

    /// Creates the fault for a program that could not be executed. `limits` are those that were in force.
    pub(super) fn not_executed(&self, error: &io::Error, limits: &ResourceLimits) -> Fault {
        // Truncated, since the text after it matters more to the reader.
        let program = self.argv.first().map(|program| text::shorten(program, 256)).unwrap_or_default();
        let is_relative = program.contains('/') && !program.starts_with('/');
        let hint = if is_relative && self.uses_attempt_dir() && error.kind() == io::ErrorKind::NotFound {
            " in the task's empty working directory (use an absolute path, or set cwd)"
        } else {
            ""
        };
        Fault::new(Step::Program, format!("execute {program:?}{hint}"), error, limits)
    }
}

/// Contents of `start.json`, the daemon's instructions to the shim. Renaming the file before the task starts cancels the start.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StartFile {
    pub(crate) attempt: AttemptId,
    pub(crate) task: Task,
    /// Deadline of the process tree, as an absolute CLOCK_BOOTTIME value in nanoseconds.
    pub(crate) deadline_ns: u64,
    /// True if the node is alone, as in [`Order::Extend`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_alone: bool,
    /// The task's disconnect tolerance, which every deadline already includes. Only the next daemon reads this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) tolerance_ms: Option<u64>,
    pub(crate) run_timeout_ms: Option<u64>,
    #[serde(default)]
    pub(crate) progress_timeout_ms: Option<u64>,
    /// Time between SIGTERM and SIGKILL before the fence. It also applies to timeouts if `stop_grace_ms` is not set.
    pub(crate) grace_ms: u64,
    /// Time between SIGTERM and SIGKILL for any other stop. Daemons of older releases do not set it.
    #[serde(default)]
    pub(crate) stop_grace_ms: Option<u64>,
    /// True if the outcome is to include the end of the output.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) wants_tail: bool,
    /// True if the task belongs to neither a schedule nor a run. Only the next daemon reads this field.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_standalone: bool,
    pub(crate) output_bytes_max: u64,
    pub(crate) pid_namespace: bool,
    /// Position at which the process ids in the task's PID namespace begin. Daemons of older releases assign none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) pid_position: Option<Position>,
    /// Control group of the task. Set if the task has limits, or if it may have to run without a PID namespace.
    #[serde(default)]
    pub(crate) group: Option<Group>,
    /// Limits for all processes of the task together, set on the control group.
    #[serde(default)]
    pub(crate) limits: TaskLimits,
    /// Arguments with which this binary runs as a shim, for shims of older releases.
    pub(crate) reexec: Vec<String>,
}

/// Identity of a process. The start time distinguishes it from a later process with the same ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct ProcessId {
    pub(crate) pid: i32,
    /// Start time in clock ticks since boot: field 22 of `/proc/<pid>/stat`.
    pub(crate) started: u64,
}

/// Contents of `shim.json`: written when the processes exist, and before the task begins.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ShimState {
    /// Id of the machine's boot for which the process ids are valid.
    pub(crate) boot: Option<String>,
    pub(crate) shim: ProcessId,
    /// The root of the process tree: the init, or the task itself without a PID namespace.
    pub(crate) tree: Option<ProcessId>,
    /// The start time that the outcome will have, in Unix milliseconds. Shims of older releases do not set it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) started_ms: Option<u64>,
}

/// A command to a shim over its socket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Order {
    Extend {
        deadline_ns: u64,
        /// True if no other node can take over, so that suspended time does not count. Older releases neither send nor read it.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_alone: bool,
    },
    Terminate {
        grace_ms: u64,
        end: AttemptEnd,
    },
    Kill {
        end: AttemptEnd,
    },
    /// Requests a [`ShimStatus`] over the same connection. Shims of older releases do not respond.
    Describe,
    /// Prevents the task from starting. Has no effect once the task has started.
    CancelStart,
}

/// A shim's response to [`Order::Describe`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ShimStatus {
    /// Deadline of the shim's process tree, as an absolute CLOCK_BOOTTIME value in nanoseconds.
    pub(crate) deadline_ns: u64,
}

/// The newest reports of a task, which its shim sends to all callers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ShimReport {
    pub(crate) progress: Progress,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) checkpoint: Option<Checkpoint>,
    /// Number of reports so far.
    pub(crate) count: u64,
    /// Describes processes that the shim is not permitted to kill, for users.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) left: Option<String>,
}

/// Last message of a shim that could not write its result to the disk. Older releases neither send nor read it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FinalMessage {
    /// The fault that prevented the shim from starting anything.
    #[serde(default)]
    pub(crate) fault: Option<Fault>,
    /// The outcome that could not be recorded.
    #[serde(default)]
    pub(crate) outcome: Option<Outcome>,
}

impl FinalMessage {
    /// Parses a line from a shim. Returns none if the line is another kind of message.
    pub(crate) fn parse(line: &[u8]) -> Option<Self> {
        serde_json::from_slice(line).ok().filter(|final_message| *final_message != Self::default())
    }
}

/// Serializes a value as one line.
pub(crate) fn line(value: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut line = serde_json::to_vec(value)?;
    line.push(b'\n');
    Ok(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extensions_are_compatible_with_earlier_releases() {
        #[derive(Debug, PartialEq, Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        enum Released {
            Extend { deadline_ns: u64 },
        }
        let released = Released::Extend { deadline_ns: 7 };
        let order = |is_alone| Order::Extend { deadline_ns: 7, is_alone };
        assert_eq!(serde_json::from_slice::<Released>(&line(&order(true)).unwrap()).unwrap(), released);
        assert_eq!(serde_json::from_slice::<Order>(&line(&released).unwrap()).unwrap(), order(false));
    }
}
