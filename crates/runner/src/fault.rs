//! Attribution of failures: decides whether the task or the node is responsible when an attempt could not be started or
//! supervised to completion. No other module makes this decision.
//!
//! A failure of taskd's own files, sockets and processes is a fault of the node: it does not count against the task's retries,
//! and the node accepts no work until it is [healthy](crate::node_health) again. The task is responsible for failures of anything
//! that it specifies, such as a program, a directory or a limit.
//!
//! | failure of | responsible |
//! |---|---|
//! | the attempt's directory, start command, socket, control group, namespace, pipes or records; the shim or the init | node |
//! | the user: unknown on this machine, or the daemon may not switch to it | node |
//! | a secret: missing, too large, not valid text for a variable | task |
//! | a working directory, program or interpreter: missing, not executable, invalid format, being written | task |
//! | arguments and environment: too long | task |
//! | memory, processes, files or disk: exhausted; I/O errors | node, unless the task has set the limit in question |
//! | a start that takes too long, on a slow or hung disk | node |
//! | the record of the outcome, or of the processes | node; an outcome that the shim knows still counts |
//! | output that cannot be written to the disk | neither: the attempt continues, and the node is checked |

use std::fmt;
use std::io;
use std::path::Path;
use std::time::Duration;

use nix::errno::Errno;
use proto::runner::Outcome;
use proto::task::{AttemptEnd, ResourceLimits};
use serde::{Deserialize, Serialize};

use crate::attempt::shortened;
use crate::loss::Loss;
use crate::users;

/// The side that is responsible for a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Owner {
    /// The task: the attempt counts as failed.
    Task,
    /// The node: the attempt does not count against the task's retries.
    Node,
}

/// A step in the start of a task's program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Any operation on taskd's own files, sockets and processes.
    Own,
    /// Switching to the user that the task runs as.
    User,
    /// Setting the limits that the task requests.
    Limits,
    /// Entering the task's working directory, or executing its program.
    Program,
}

impl Step {
    /// Returns the side responsible for a failure of this step with `errno`. The limits `set` by the task matter, because the
    /// task can have caused the failure with them.
    pub(crate) fn owner(self, errno: Errno, set: &ResourceLimits) -> Owner {
        // `None` means that no resource is exhausted or broken: the task's own parameters caused the error.
        let limited = match errno {
            Errno::EAGAIN => Some(set.processes.is_some()),
            Errno::ENOMEM => Some(set.memory_bytes.is_some()),
            Errno::EMFILE => Some(set.open_files.is_some()),
            Errno::ENFILE
            | Errno::ENOSPC
            | Errno::EDQUOT
            | Errno::EROFS
            | Errno::EIO
            | Errno::ESTALE
            | Errno::ENOTCONN => Some(false),
            _ => None,
        };
        match (self, limited) {
            (Self::Own | Self::User, _) | (Self::Limits | Self::Program, Some(false)) => Owner::Node,
            (Self::Limits | Self::Program, Some(true) | None) => Owner::Task,
        }
    }
}

/// A failure that prevented an attempt from running.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fault {
    pub(crate) owner: Owner,
    /// Description as a clause without its subject: "cannot execute "backup": No such file or directory".
    pub(crate) words: String,
    /// The system's error number.
    #[serde(default)]
    errno: i32,
    /// The object that the error concerns. Only the daemon sets it, so it is not part of a shim's report.
    #[serde(skip)]
    subject: Option<Subject>,
}

/// A part of the node's setup that has a specific hint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Subject {
    /// The user in `exec.user`.
    DefaultUser,
    /// The binary that runs as the shim.
    Binary,
}

impl Fault {
    /// Creates the fault for a `step` that failed. `what` names the failed action. `set` contains the task's resource limits,
    /// which can have caused the failure.
    pub(crate) fn new(step: Step, what: impl fmt::Display, error: &io::Error, set: &ResourceLimits) -> Self {
        let errno = errno(error);
        let message = shortened(format!("cannot {what}: {error}"));
        Self { owner: step.owner(errno, set), words: message, errno: errno as i32, subject: None }
    }

    /// Creates a fault for which the node is responsible. `what` names the failed action.
    pub(crate) fn own(what: impl fmt::Display, error: &io::Error) -> Self {
        Self::new(Step::Own, what, error, &ResourceLimits::default())
    }

    /// Creates the fault of a node whose work below the runner's directory `dir` has not finished within `timeout`.
    pub(crate) fn stalled(dir: &Path, timeout: Duration) -> Self {
        let message = format!(
            "cannot prepare a task in {} within {timeout:?}: the disk is unresponsive or the node is \
             overloaded",
            dir.display()
        );
        Self { owner: Owner::Node, words: shortened(message), errno: Errno::ETIMEDOUT as i32, subject: None }
    }

    /// Names the part of the node's setup that has failed.
    pub(crate) fn about(self, subject: Subject) -> Self {
        Self { subject: Some(subject), ..self }
    }

    /// Returns the node's fault that a recorded outcome describes; none if the outcome describes none.
    pub(crate) fn recorded(outcome: &Outcome) -> Option<Self> {
        let Loss::NodeFault(message) = Loss::of(&outcome.end)? else { return None };
        outcome.node_failed.then(|| Self {
            owner: Owner::Node,
            words: message.to_owned(),
            errno: 0,
            subject: None,
        })
    }

    /// Returns the result to report for an attempt that this fault prevented from running.
    pub(crate) fn end(&self) -> AttemptEnd {
        match self.owner {
            Owner::Task => AttemptEnd::Failed { message: self.words.clone() },
            Owner::Node => AttemptEnd::Lost { reason: shortened(Loss::NodeFault(&self.words).to_string()) },
        }
    }

    /// Returns the hint for a fault of the node. `dir` is the runner's directory, and `program` the shim binary.
    pub(crate) fn hint(&self, dir: &Path, program: &Path) -> String {
        let (dir, program) = (dir.display(), program.display());
        if self.subject == Some(Subject::DefaultUser) {
            return format!(
                "create the user, or set {} to an existing user; taskd must run as root to switch users",
                users::GENERAL
            );
        }
        match Errno::from_raw(self.errno) {
            Errno::ENOSPC | Errno::EDQUOT => format!("free up disk space: df -h {dir}; du -sh {dir}/*"),
            Errno::EAGAIN | Errno::EMFILE | Errno::ENFILE | Errno::ENOMEM => {
                "stop the processes that are exhausting the resource, or raise the limits of the \
                 taskd unit (TasksMax, LimitNPROC, LimitNOFILE, MemoryMax)"
                    .to_owned()
            }
            Errno::ETIMEDOUT => {
                format!(
                    "check the system load and the disk that contains {dir}: vmstat 1; dmesg; findmnt -T \
                     {dir}"
                )
            }
            Errno::EROFS | Errno::EIO | Errno::ESTALE => {
                format!("check the disk that contains {dir}: dmesg; findmnt -T {dir}")
            }
            _ if self.subject == Some(Subject::Binary) => format!("reinstall taskd at {program}"),
            Errno::ENOENT | Errno::EACCES | Errno::ENOTDIR => {
                format!(
                    "restore {dir} (check that its disk is mounted), or restart taskd on the node to \
                     recreate it"
                )
            }

            _ => "check the node's log".to_owned(),
        }
    }
}

/// Treats errors of taskd's own files and processes as faults of the node.
impl From<io::Error> for Fault {
    fn from(error: io::Error) -> Self {
        Self::own("run the attempt", &error)
    }
}

/// Returns the system's error number, or the closest number if a library created the error.
fn errno(error: &io::Error) -> Errno {
    match (error.raw_os_error(), error.kind()) {
        (Some(raw), _) => Errno::from_raw(raw),
        (None, io::ErrorKind::NotFound) => Errno::ENOENT,
        // An argument contains a NUL character.
        (None, io::ErrorKind::InvalidInput) => Errno::EINVAL,
        (None, io::ErrorKind::OutOfMemory) => Errno::ENOMEM,
        (None, io::ErrorKind::WouldBlock) => Errno::EAGAIN,
        (None, _) => Errno::UnknownErrno,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_fault_has_one_owner() {
        use Owner::{Node, Task};
        let free = ResourceLimits::default();
        let limited = ResourceLimits {
            processes: Some(1),
            memory_bytes: Some(1),
            open_files: Some(1),
            ..ResourceLimits::default()
        };
        // Step, error, owner, and owner if the task has set limits.
        let rows = [
            (Step::Own, Errno::ENOENT, Node, Node),
            (Step::Own, Errno::ENOSPC, Node, Node),
            (Step::Own, Errno::EACCES, Node, Node),
            (Step::Own, Errno::ETXTBSY, Node, Node),
            (Step::Own, Errno::EAGAIN, Node, Node),
            (Step::User, Errno::ENOENT, Node, Node),
            (Step::User, Errno::EPERM, Node, Node),
            (Step::Limits, Errno::EINVAL, Task, Task),
            (Step::Limits, Errno::EPERM, Task, Task),
            (Step::Program, Errno::ENOENT, Task, Task),
            (Step::Program, Errno::EACCES, Task, Task),
            (Step::Program, Errno::ENOTDIR, Task, Task),
            (Step::Program, Errno::ENOEXEC, Task, Task),
            (Step::Program, Errno::E2BIG, Task, Task),
            (Step::Program, Errno::ETXTBSY, Task, Task),
            (Step::Program, Errno::EAGAIN, Node, Task),
            (Step::Program, Errno::ENOMEM, Node, Task),
            (Step::Program, Errno::EMFILE, Node, Task),
            (Step::Program, Errno::ENFILE, Node, Node),
            (Step::Program, Errno::EIO, Node, Node),
        ];
        for (step, errno, alone, under_limits) in rows {
            let owners = (step.owner(errno, &free), step.owner(errno, &limited));
            assert_eq!(owners, (alone, under_limits), "{step:?} {errno}");
        }
    }

    #[test]
    fn a_fault_says_what_to_do() {
        let (dir, program) = (Path::new("/d/runner"), Path::new("/bin/taskd"));
        let rows = [
            ("write below /d/runner", Errno::ENOSPC, "free up disk space: df -h /d/runner"),
            ("write below /d/runner", Errno::ENOENT, "restore /d/runner"),
            ("start /bin/taskd", Errno::ENOENT, "reinstall taskd at /bin/taskd"),
            ("start /bin/taskd", Errno::ETXTBSY, "reinstall taskd at /bin/taskd"),
            ("start /bin/taskd", Errno::EAGAIN, "raise the limits"),
            ("write below /bin/taskd-data/exec.user", Errno::ENOENT, "restore /d/runner"),
            ("write below /d/runner", Errno::EROFS, "check the disk"),
            ("write below /d/runner", Errno::EINVAL, "check the node's log"),
        ];
        for (what, errno, says) in rows {
            let subject = what.starts_with("start").then_some(Subject::Binary);
            let fault = Fault { subject, ..Fault::own(what, &errno.into()) };
            let remedy = fault.hint(dir, program);
            assert!(remedy.starts_with(says) || remedy.contains(says), "{remedy:?} should say {says:?}");
            assert!(
                matches!(fault.end(), AttemptEnd::Lost { reason } if reason.starts_with("its node cannot "))
            );
        }
    }

    #[test]
    fn errors_without_a_number_have_an_owner_too() {
        let nul = io::Error::new(io::ErrorKind::InvalidInput, "a NUL character");
        assert_eq!(
            Fault::new(Step::Program, "execute it", &nul, &ResourceLimits::default()).owner,
            Owner::Task
        );
        let unexpected = io::Error::from(io::ErrorKind::UnexpectedEof);
        assert_eq!(Fault::from(unexpected).owner, Owner::Node);
    }
}
