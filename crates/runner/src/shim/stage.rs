//! The last step before a task's program: reads secrets, and sets limits, user, file mode mask and signals in the task's own
//! process, which the program then replaces.
//!
//! The process has a socket to its parent, on which it writes [`READY`] when taskd's preparation is complete, followed by a
//! [`Fault`] if the program could not be executed. The program does not inherit the socket.
//!
//! **Invariant** nothing that a task's submitter chooses affects this process before it has switched to the task's user. Until
//! then it often runs as root, and the system's loader and libraries honor variables such as `LD_PRELOAD`. The task's variables
//! are therefore set only for the program. The shim and the init never get them either: they retain and pass on the daemon's
//! environment, which the operator has chosen for these privileges.

use std::convert::Infallible;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::fs::fchown;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;

use nix::errno::Errno;
use nix::libc;
use nix::sys::prctl;
use nix::sys::signal::Signal;
use nix::sys::stat::{Mode, umask};
use nix::unistd::{
    Gid, Pid, Uid, close, dup2_stderr, dup2_stdin, dup2_stdout, getpid, getppid, setgid, setgroups, setsid,
    setuid,
};
use proto::task::ResourceLimits;
use rustix::io::fcntl_dupfd_cloexec;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde::{Deserialize, Serialize};

use super::program::Program;
use super::wire::Task;
use super::{PROGRESS_FD, fork, reset};
use crate::cgroup::Group;
use crate::fault::{Fault, Step};
use crate::secrets::Wanted;

/// Message that lets a prepared process proceed. If the socket is closed instead, the process exits.
pub(super) const BEGIN: u8 = b'b';
/// Stack size of a process that shares the init's memory, in bytes, besides its arguments. It needs less than a tenth of this.
const STACK_BYTES: usize = 256 * 1024;
/// Signals to the parent process that taskd's preparation is complete. Later failures can be the task's fault.
const READY: &str = "+";
/// Upper bound on the response, in bytes. Longer than any [`Fault`], and shorter than a socket's buffer, so that the writer never
/// blocks.
const REPORT_BYTES_MAX: u64 = 4096;

/// Settings that a process applies to itself before it executes the task's program.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Stage {
    /// Control group with the limits of the whole task.
    pub(crate) group: Option<Group>,
    /// User and group ids.
    pub(crate) identity: Option<(u32, u32)>,
    /// Supplementary groups that replace the daemon's if `identity` is set. Shims of older releases set none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) supplementary_groups: Vec<u32>,
    /// True if the daemon's user enters the working directory, because an operator has chosen the task's user or because it is the
    /// run's workspace.
    pub(crate) trusts_cwd: bool,
    pub(crate) umask: Option<u32>,
    pub(crate) resources: ResourceLimits,
    /// File in which shims of older releases report that the program cannot be executed.
    pub(crate) unfit: PathBuf,
    /// Files whose content becomes the value of an environment variable.
    #[serde(skip_serializing_if = "Wanted::is_empty")]
    pub(crate) secrets: Wanted,
}

/// The pipes to which a task writes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Streams<'s> {
    /// The pipe for the task's log, which receives its standard error.
    pub(super) output: BorrowedFd<'s>,
    /// The pipe for standard output. It is the same as `output`, unless the standard output is the task's result.
    pub(super) stdout: BorrowedFd<'s>,
    pub(super) progress: BorrowedFd<'s>,
}

/// The process that starts a task's program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Starter {
    /// The shim, without a PID namespace. The new process waits for [`Started::begin`].
    Shim,
    /// The init, which has already received the begin command.
    Init,
}

/// The process of a task's program.
#[derive(Debug)]
pub(super) struct Started {
    pub(super) pid: Pid,
    link: UnixStream,
}

impl Started {
    /// Lets a process that the shim has started proceed. A process that has exited meanwhile is reaped like any other.
    pub(super) fn begin(&self) {
        let _ = (&self.link).write_all(&[BEGIN]);
    }

    /// Returns the fault that prevented the program from starting, if any. Its process must have exited.
    pub(super) fn fault(self) -> Option<Fault> {
        let mut text = String::new();
        // The only writer has exited, so this does not block.
        let read = self.link.take(REPORT_BYTES_MAX).read_to_string(&mut text);
        let reported = read.and_then(|_| match text.strip_prefix(READY) {
            Some("") => Ok(None),
            Some(fault) => Ok(Some(serde_json::from_str(fault)?)),
            None => Err(io::Error::other("the process exited before it was ready")),
        });
        reported.unwrap_or_else(|error| Some(unprepared(&error)))
    }
}

/// Returns the fault of a process that failed before executing the task's program.
fn unprepared(error: &io::Error) -> Fault {
    Fault::own("prepare the task's program", error)
}

/// Waits for the shim to let this process proceed. Returns false if it must not.
pub(super) fn may_begin(mut link: &UnixStream) -> bool {
    let mut order = [0];
    matches!(link.read(&mut order), Ok(1)) && order == [BEGIN]
}

/// Starts the process that applies the task's settings and then executes its program, in a new session.
pub(super) fn start(task: &Task, streams: Streams<'_>, starter: Starter) -> Result<Started, Fault> {
    let (link, theirs) = socket_pair().map_err(|error| unprepared(&error))?;
    // A secret must not enter a reusable init, and the paths of a context are known only in the task's process.
    let has_own_variables = !task.stage.secrets.is_empty() || task.context.is_some();
    let program = (!has_own_variables).then(|| program(task, &[])).transpose()?;
    let launch = Launch {
        task,
        streams,
        link: &theirs,
        // The processes of a PID namespace die with their init anyway.
        shim: (starter == Starter::Shim).then(getpid),
        groups: task.stage.supplementary_groups.iter().copied().map(Gid::from_raw).collect(),
        is_oom_protected: reset::is_oom_protected(),
        program,
    };
    let mut work = || {
        close(link.as_raw_fd())?;
        launch.run()
    };
    let pid = match &launch.program {
        // The shim must not be suspended, because it enforces the deadline. A cgroup would count the init's memory as the task's.
        Some(program) if starter == Starter::Init && task.stage.group.is_none() => {
            #[expect(unsafe_code, reason = "see `start_in_place`")]
            // SAFETY: an init has a single thread. `work` does not recurse, and drops only descriptors that it has opened.
            let pid = unsafe { fork::start_in_place(STACK_BYTES + program.stack_bytes(), &mut work) };
            reset::disable_huge_pages();
            pid
        }
        _ => fork::start(work),
    };
    Ok(Started { pid: pid.map_err(|error| unprepared(&error))?, link })
}

/// Creates the sockets of the starter and of the new process. The second is not replaced by the descriptor for progress reports.
fn socket_pair() -> io::Result<(UnixStream, UnixStream)> {
    let (ours, mut theirs) = UnixStream::pair()?;
    if theirs.as_raw_fd() == PROGRESS_FD {
        theirs = fcntl_dupfd_cloexec(&theirs, PROGRESS_FD + 1)?.into();
    }
    Ok((ours, theirs))
}

/// Creates the task's program, with the environment variables `more` in addition to the task's.
fn program(task: &Task, more: &[(&OsStr, &OsStr)]) -> Result<Program, Fault> {
    let variables = task.variables().chain(more.iter().copied());
    Program::new(&task.argv, variables).map_err(|error| task.not_executed(&error, &task.stage.resources))
}

/// The data that a new process needs to execute a task's program. Its starter prepares as much as possible, because the new process
/// would leak what it allocates in shared memory.
struct Launch<'l> {
    task: &'l Task,
    streams: Streams<'l>,
    /// The socket to the starter.
    link: &'l UnixStream,
    /// The parent process, unless that is an init.
    shim: Option<Pid>,
    groups: Vec<Gid>,
    is_oom_protected: bool,
    /// The program, unless the new process has to add to its environment.
    program: Option<Program>,
}

impl Launch<'_> {
    /// Applies the settings and executes the program. Returns only if that fails, or if the program must not start.
    fn run(&self) -> io::Result<()> {
        let mut link = self.link;
        setsid()?;
        if self.shim.is_some() && !may_begin(link) {
            return Ok(());
        }
        self.connect_streams()?;
        link.write_all(READY.as_bytes())?;
        let Err(fault) = self.execute();
        link.write_all(&serde_json::to_vec(&fault)?)?;
        Err(io::Error::other(fault.words))
    }

    /// Sets the descriptors that the program inherits. Must be called while the process has the daemon's access rights.
    fn connect_streams(&self) -> io::Result<()> {
        let Streams { output, stdout, progress } = self.streams;
        let stdin = File::open(self.task.stdin.as_deref().unwrap_or("/dev/null".as_ref()))?;
        if let Some((user, group)) = self.task.stage.identity {
            // Otherwise a program could not open `/dev/stdout`. `/dev/null` belongs to the machine.
            let own_stdin = self.task.stdin.as_ref().map(|_| stdin.as_fd());
            for stream in [output, stdout, progress].into_iter().chain(own_stdin) {
                let _ = fchown(stream, Some(user), Some(group));
            }
        }
        dup2_stdin(stdin)?;
        dup2_stdout(stdout)?;
        dup2_stderr(output)?;
        #[expect(unsafe_code, reason = "only the standard streams have a safe `dup2`")]
        // SAFETY: this process does not use the descriptor that is replaced. The flag stays set if both numbers are equal.
        unsafe {
            Errno::result(libc::dup2(progress.as_raw_fd(), PROGRESS_FD))?;
            Errno::result(libc::fcntl(PROGRESS_FD, libc::F_SETFD, 0))?;
        }
        Ok(())
    }

    fn execute(&self) -> Result<Infallible, Fault> {
        let (task, stage) = (self.task, &self.task.stage);
        let requested = &stage.resources;
        // Read while the process still has the daemon's access rights.
        let secrets = stage.secrets.read()?;
        let context = task.context.as_ref().map(|context| (context, context.open()));
        reset::priority(self.is_oom_protected);
        reset::enable_huge_pages();
        if let Some(group) = &stage.group {
            // All later children of this process start in the group too.
            group.enter().map_err(|error| Fault::own("apply the task's limits", &error))?;
        }
        for (resource, name, limit) in limits(requested) {
            if let Some(limit) = limit {
                set(resource, limit).map_err(|error| {
                    Fault::new(Step::Limits, format!("set the {name} limit to {limit}"), &error, requested)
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
            // The order matters: the first two calls require root.
            setgroups(&self.groups)
                .and_then(|()| setgid(Gid::from_raw(group)))
                .and_then(|()| setuid(Uid::from_raw(user)))
                .map_err(|error| {
                    Fault::new(Step::User, format!("switch to user {user}"), &error.into(), requested)
                })?;
        }
        // Entering as root would give the user access to a directory whose parents it may not traverse.
        if !enters_first {
            enter()?;
        }
        // Until `exec`, this process cannot be recognized as the task's, so it must die with its parent, which is recorded. The
        // program retains this setting unless it switches users. The user switch above has cleared any earlier setting.
        if self.shim.is_some_and(|shim| prctl::set_pdeathsig(Signal::SIGKILL).is_err() || getppid() != shim) {
            return Err(Fault::own("start the task under its shim", &io::ErrorKind::NotFound.into()));
        }
        reset::signals()?;
        let error = match &self.program {
            Some(program) => program.execute(),
            None => {
                let files = context.as_ref().map(|(context, opened)| context.variables(opened));
                let files = files.iter().flatten().map(|(name, path)| (OsStr::new(name), path.as_os_str()));
                let secrets = secrets.iter().map(|(name, value)| (OsStr::new(name), value.as_os_str()));
                program(task, &files.chain(secrets).collect::<Vec<_>>())?.execute()
            }
        };
        Err(task.not_executed(&error, requested))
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

/// Sets the soft and the hard limit, so that the task cannot raise it again; never above the current hard limit.
fn set(resource: Resource, limit: u64) -> io::Result<()> {
    let limit = getrlimit(resource).maximum.map_or(limit, |maximum| limit.min(maximum));
    // SIGKILL follows SIGXCPU one second later, so that a program can handle the first.
    let maximum = if resource == Resource::Cpu { limit.saturating_add(1) } else { limit };
    let maximum = getrlimit(resource).maximum.map_or(maximum, |present| maximum.min(present));
    Ok(setrlimit(resource, Rlimit { current: Some(limit), maximum: Some(maximum) })?)
}
