//! The last step before a task's program: reads secrets, and sets limits, user, file mode mask and signals in the task's own
//! process, which the program then replaces.
//!
//! The process is a copy of the one above the task. It has a socket to that one, and says [`READY`] there when taskd's part is
//! done, followed by a [`Fault`] if the program could not be executed. The program does not inherit the socket.
//!
//! **Invariant** nothing that a task's submitter chooses affects this process before it has become the task's user. Until then it
//! often runs as root, and the system's loader and libraries obey variables such as `LD_PRELOAD`. So the task's variables are set
//! only for the program. The shim and the init never get them either: they keep the daemon's own environment, which its operator
//! has chosen for just these rights, and hand it on.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{FileTypeExt, chown, fchown};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use nix::sys::prctl;
use nix::sys::signal::Signal;
use nix::sys::stat::{Mode, umask};
use nix::unistd::{
    Gid, Pid, Uid, close, dup2_stderr, dup2_stdout, getpid, getppid, setgid, setgroups, setsid, setuid,
};
use proto::task::ResourceLimits;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde::{Deserialize, Serialize};

use super::wire::Task;
use super::{fork, reset, tree};
use crate::cgroup::Group;
use crate::fault::{Fault, Step};
use crate::secrets::Wanted;

/// Text that tells the starting process that taskd's own preparation is done. Failures after it can be the task's own.
const READY: &str = "+";
/// Directory with a link to each file that this process has open.
const OPEN_FILES: &str = "/proc/self/fd";
/// Upper bound on the answer, in bytes. Longer than any [`Fault`], and shorter than a socket's buffer, so that the writer never
/// blocks.
const SAID_BYTES_MAX: u64 = 4096;

/// Settings that a process applies to itself before it executes the task's program.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Stage {
    /// Control group with the limits of the whole task.
    #[serde(default)]
    pub(crate) group: Option<Group>,
    /// User and group ids.
    #[serde(default)]
    pub(crate) identity: Option<(u32, u32)>,
    /// Supplementary groups that replace the daemon's if `identity` is set. Shims of older releases set none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) supplementary_groups: Vec<u32>,
    /// True if the daemon's user enters the working directory, because an operator has chosen the task's user.
    #[serde(default)]
    pub(crate) trusts_cwd: bool,
    #[serde(default)]
    pub(crate) umask: Option<u32>,
    #[serde(default)]
    pub(crate) resources: ResourceLimits,
    /// File in which shims of older releases report that the program cannot be executed.
    #[serde(default)]
    pub(crate) unfit: PathBuf,
    /// Files whose content becomes the value of an environment variable.
    #[serde(default, skip_serializing_if = "Wanted::is_empty")]
    pub(crate) secrets: Wanted,
}

/// Starts the process that applies the task's settings and then executes its program, in a session of its own, with `output`
/// as its standard output and error, for which it waits until it may begin. Returns its id, and the socket on which it reports a
/// [`fault`].
pub(super) fn start(task: &Task, output: Option<[OwnedFd; 2]>) -> io::Result<(Pid, UnixStream)> {
    let (ours, theirs) = UnixStream::pair()?;
    // The processes of a PID namespace die with their init anyway.
    let (starters_end, shim) = (ours.as_raw_fd(), output.is_some().then(getpid));
    let pid = fork::start(move || {
        close(starters_end)?;
        setsid()?;
        if let Some([out, error]) = output {
            dup2_stdout(out)?;
            dup2_stderr(error)?;
            // The starter is the shim, and not an init that has waited itself.
            if !tree::may_begin(&theirs) {
                return Ok(());
            }
        }
        run(task, shim, theirs)
    })?;
    Ok((pid, ours))
}

/// Applies the settings and executes the program. Returns only if that fails. `shim` is the parent process, unless that is an
/// init.
fn run(task: &Task, shim: Option<Pid>, mut link: UnixStream) -> io::Result<()> {
    // Open the file before the process gives up its access rights.
    let stdin = task.stdin.as_ref().map(File::open).transpose()?;
    link.write_all(READY.as_bytes())?;
    let fault = match execute(task, shim, stdin) {
        Ok(never) => match never {},
        Err(fault) => fault,
    };
    link.write_all(&serde_json::to_vec(&fault)?)?;
    Err(io::Error::other(fault.words))
}

/// Returns the fault that prevented the program from starting; none if it started. `said` is the socket to the process that was
/// to execute the program. That process must have ended.
pub(super) fn fault(said: UnixStream) -> io::Result<Option<Fault>> {
    let mut text = String::new();
    // The only writer has ended, so this does not block.
    said.take(SAID_BYTES_MAX).read_to_string(&mut text)?;
    match text.strip_prefix(READY) {
        Some("") => Ok(None),
        Some(fault) => Ok(Some(serde_json::from_str(fault)?)),
        None => Err(io::Error::other("the process exited before it was ready")),
    }
}

fn execute(task: &Task, shim: Option<Pid>, stdin: Option<File>) -> Result<std::convert::Infallible, Fault> {
    let stage = &task.stage;
    let asked = &stage.resources;
    // Read while the process still has the daemon's access rights.
    let secrets = stage.secrets.read()?;
    // The task's user may not be able to reach this directory by its path.
    let context_dir = task.context.as_ref().and_then(|context| File::open(&context.dir).ok());
    reset::priority();
    if let Some(group) = &stage.group {
        // All later children of this process start in the group too.
        group.enter().map_err(|error| Fault::own("apply the task's limits", &error))?;
    }
    for (resource, name, limit) in limits(asked) {
        if let Some(limit) = limit {
            set(resource, limit).map_err(|error| {
                Fault::new(Step::Limits, format!("set the {name} limit to {limit}"), &error, asked)
            })?;
        }
    }
    if let Some(mask) = stage.umask {
        umask(Mode::from_bits_truncate(mask));
    }
    let enter = || std::env::set_current_dir(&task.cwd).map_err(|error| task.not_entered(&error));
    // The task's user may not be able to pass through the directories above.
    let enters_first = task.uses_attempt_dir() || stage.trusts_cwd;
    if enters_first {
        enter()?;
    }
    if let Some((user, group)) = stage.identity {
        hand_over(task, stdin.as_ref(), user, group);
        let groups: Vec<Gid> = stage.supplementary_groups.iter().copied().map(Gid::from_raw).collect();
        // The order matters: only root may do the first two.
        setgroups(&groups)
            .and_then(|()| setgid(Gid::from_raw(group)))
            .and_then(|()| setuid(Uid::from_raw(user)))
            .map_err(|error| {
                Fault::new(Step::User, format!("switch to user {user}"), &error.into(), asked)
            })?;
    }
    // Entered as root, the directory would open everything below it whose parents are closed to the user.
    if !enters_first {
        enter()?;
    }
    // Until the program is there, this process does not look like the task's. So it ends with the one that has started it, which
    // is known. The program keeps this, as long as it changes no user. A change of user has cleared an earlier setting.
    if shim.is_some_and(|shim| prctl::set_pdeathsig(Signal::SIGKILL).is_err() || getppid() != shim) {
        return Err(Fault::own("start the task under its shim", &io::ErrorKind::NotFound.into()));
    }
    reset::signals()?;
    let mut command = task.program();
    command.stdin(stdin.map_or_else(Stdio::null, Stdio::from));
    let files = task.context.iter().flat_map(|context| context.variables(context_dir.as_ref()));
    let error = command.envs(task.variables()).envs(files).envs(secrets).exec();
    Err(task.not_executed(&error, asked))
}

/// Gives the task's input, output and pipe for reports to its user. Otherwise a program that opens `/dev/stdout` is refused.
fn hand_over(task: &Task, stdin: Option<&File>, user: u32, group: u32) {
    let pipes = [1, 2].into_iter().chain(task.reports());
    let pipes = pipes.map(|number| Path::new(OPEN_FILES).join(number.to_string()));
    for pipe in pipes {
        // Everything else, such as `/dev/null`, belongs to the machine.
        if fs::metadata(&pipe).is_ok_and(|found| found.file_type().is_fifo()) {
            let _ = chown(&pipe, Some(user), Some(group));
        }
    }
    if let Some(stdin) = stdin {
        let _ = fchown(stdin, Some(user), Some(group));
    }
}

fn limits(resources: &ResourceLimits) -> [(Resource, &'static str, Option<u64>); 5] {
    let ResourceLimits { memory_bytes, cpu_seconds, open_files, processes, file_bytes } = *resources;
    [
        (Resource::As, "memory", memory_bytes),
        (Resource::Cpu, "CPU time", cpu_seconds),
        (Resource::Nofile, "open files", open_files),
        (Resource::Nproc, "processes", processes),
        (Resource::Fsize, "file size", file_bytes),
    ]
}

/// Sets the soft and the hard limit, so that the task cannot raise it again; never above the present hard limit.
fn set(resource: Resource, limit: u64) -> io::Result<()> {
    let limit = getrlimit(resource).maximum.map_or(limit, |maximum| limit.min(maximum));
    // SIGKILL follows SIGXCPU one second later, so that a program can handle the first.
    let maximum = if resource == Resource::Cpu { limit.saturating_add(1) } else { limit };
    let maximum = getrlimit(resource).maximum.map_or(maximum, |present| maximum.min(present));
    Ok(setrlimit(resource, Rlimit { current: Some(limit), maximum: Some(maximum) })?)
}
