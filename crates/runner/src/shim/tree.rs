//! The process tree of a task: starts it, signals it, and detects its end.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use nix::sched::{CloneFlags, unshare};
use nix::sys::prctl;
use nix::sys::signal::{SigSet, Signal, kill, killpg};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::unistd::{Pid, close, dup2_stderr, dup2_stdin, dup2_stdout};
use proto::task::{AttemptEnd, Leftovers, Usage};

use super::stage::{self, Stage};
use super::wait::{self, Exit, Reaped};
use super::wire::{InitReport, ProcessId, StartFile, Task};
use super::{STANDARD, fork, init, usage};
use crate::cgroup::Group;
use crate::fault::{Fault, Owner};
use crate::pids::Position;
use crate::proc;

/// Message that lets a prepared process begin. If the socket is closed instead, it ends.
const BEGIN: u8 = b'b';

/// Waits for the shim to let this process begin. Returns false if it must not.
pub(super) fn may_begin(mut link: &UnixStream) -> bool {
    let mut order = [0];
    matches!(link.read(&mut order), Ok(1)) && order == [BEGIN]
}

/// Action that has failed if the process of a task's program did not get as far as the program.
const PREPARE: &str = "prepare the task's program";

/// End of an attempt, as its shim sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct End {
    pub(super) end: AttemptEnd,
    /// True if the task's program may have started.
    pub(super) began: bool,
    /// True if the node is responsible for the end.
    pub(super) node_failed: bool,
}

impl From<AttemptEnd> for End {
    /// Creates the end of a program that started, and whose end is not the node's fault.
    fn from(end: AttemptEnd) -> Self {
        Self { end, began: true, node_failed: false }
    }
}

impl From<Fault> for End {
    /// Creates the end of a program that never started.
    fn from(fault: Fault) -> Self {
        Self { end: fault.end(), began: false, node_failed: fault.owner == Owner::Node }
    }
}

/// A running process tree.
#[derive(Debug)]
pub(super) struct Tree {
    /// The root process: the init of the PID namespace, or the task's own process without a namespace.
    root: Pid,
    /// Connection to the init, if there is a PID namespace.
    link: Option<UnixStream>,
    /// Part of the init's report that has been received.
    report: Vec<u8>,
    /// True once the init has closed the connection.
    link_closed: bool,
    /// Control group of the tree: for tasks with limits, and for those without a PID namespace if groups are available.
    group: Option<Group>,
    /// The task's own process, if it is the root.
    program: Option<StartedProgram>,
    /// How the task's own process ended; none while it runs.
    ended: Option<End>,
    /// True once the root has been reaped, after which another process may get its id.
    root_reaped: bool,
    /// True once this process has no children left.
    childless: bool,
    /// True if the init was killed. The kernel then discards the remaining processes, and their usage.
    is_init_killed: bool,
    /// The resources that the tree has used, once it is gone.
    usage: Option<Usage>,
    gone: bool,
}

impl Tree {
    fn new(root: Pid) -> Self {
        Self {
            root,
            link: None,
            report: Vec::new(),
            link_closed: false,
            group: None,
            program: None,
            ended: None,
            root_reaped: false,
            childless: false,
            is_init_killed: false,
            usage: None,
            gone: false,
        }
    }

    /// Creates the root process, with `output` as its standard output and error. It waits for [`begin`](Self::begin).
    pub(super) fn prepare(
        task: &Task,
        start: &StartFile,
        output: impl Fn() -> io::Result<OwnedFd>,
    ) -> Result<Self, Fault> {
        let limited = limited(start)?;
        // The task's process enters the group right before it executes the program, so that the shim and the init are not
        // limited.
        let stage = Stage { group: limited.clone(), ..task.stage.clone() };
        let task = Task { stage, ..task.clone() };
        let started = if start.pid_namespace && unshare(CloneFlags::CLONE_NEWPID).is_ok() {
            let position = start.pid_position.unwrap_or_else(|| Position::from_pid(std::process::id()));
            Self::in_namespace(&task, position, output)
        } else {
            let group = start.group.clone().filter(|_| limited.is_none());
            Self::without_namespace(&task, group, output)
        };
        let Some(group) = limited else { return started };
        match started {
            Ok(tree) => Ok(Self { group: Some(group), ..tree }),
            Err(fault) => {
                let _ = group.remove();
                Err(fault)
            }
        }
    }

    fn in_namespace(
        task: &Task,
        position: Position,
        output: impl Fn() -> io::Result<OwnedFd>,
    ) -> Result<Self, Fault> {
        let (ours, theirs) = UnixStream::pair()?;
        ours.set_nonblocking(true)?;
        let [out, error] = [output()?, output()?];
        let (shims_end, reports) = (ours.as_raw_fd(), task.reports());
        let init = fork::start(move || {
            // What the shim had open before belongs to it alone, and has lower numbers: a new descriptor gets the lowest free one.
            for descriptor in (STANDARD..=shims_end).filter(|descriptor| Some(*descriptor) != reports) {
                let _ = close(descriptor);
            }
            dup2_stdin(&theirs)?;
            dup2_stdout(out)?;
            dup2_stderr(error)?;
            init::run(task, position, theirs)
        });
        let root = init.map_err(|error| Fault::own("start the task's init process", &error))?;
        Ok(Self { link: Some(ours), ..Self::new(root) })
    }

    fn without_namespace(
        task: &Task,
        group: Option<Group>,
        output: impl Fn() -> io::Result<OwnedFd>,
    ) -> Result<Self, Fault> {
        prctl::set_child_subreaper(true).map_err(io::Error::from)?;
        // Continue without a group if it cannot be created, for example because their number is limited. The shim's descendants
        // can still be found.
        let group = group.filter(|group| {
            let entered = group.create().and_then(|()| group.enter()).is_ok();
            if !entered {
                let _ = group.remove();
            }
            entered
        });
        // This process is in the group while it starts the task, so the task and all its descendants are in it from the start.
        let program = output().and_then(|out| Ok([out, output()?])).map_err(Fault::from);
        let program = program.and_then(|output| begin(task, Some(output)));
        if let Some(group) = &group
            && let Err(error) = group.leave()
        {
            // Killing the group kills this process too. The daemon then cleans up.
            group.kill()?;
            return Err(error.into());
        }
        match program {
            Ok(program) => {
                let tree = Self::new(program.pid);
                Ok(Self { group, program: Some(program), ..tree })
            }
            Err(fault) => {
                let _ = group.as_ref().map(Group::remove);
                Err(fault)
            }
        }
    }

    /// Lets the task begin.
    pub(super) fn begin(&mut self) {
        // A process that has ended meanwhile is found like any other.
        let _ = self.waiting().map(|mut link| link.write_all(&[BEGIN]));
    }

    /// Ends a tree that has not begun, and so has no other process than its root.
    pub(super) fn abandon(self) -> io::Result<()> {
        kill(self.root, Signal::SIGKILL)?;
        wait::join(self.root)?;
        let _ = self.group.as_ref().map(Group::remove);
        Ok(())
    }

    fn waiting(&self) -> Option<&UnixStream> {
        self.link.as_ref().or(self.program.as_ref().map(|program| &program.stage))
    }

    /// Returns the identity of the root process, to be recorded on disk.
    pub(super) fn root(&self) -> Option<ProcessId> {
        proc::identify(self.root.as_raw()).ok().flatten()
    }

    /// Sends SIGTERM to all processes of the tree.
    pub(super) fn terminate(&mut self) {
        match &mut self.link {
            Some(link) => {
                let _ = link.write_all(&[init::TERMINATE]);
            }
            None => drop(self.signal_all(Signal::SIGTERM)),
        }
    }

    /// Sends SIGKILL to all processes of the tree. Must be repeated until [`is_gone`](Self::is_gone). Returns the processes that
    /// this process may not signal, because they run as another user, for example through sudo. If they are in the tree's control
    /// group, the kernel kills them nevertheless, a moment later.
    pub(super) fn kill(&self) -> Vec<ProcessId> {
        match self.link {
            Some(_) if !self.root_reaped => {
                let _ = kill(self.root, Signal::SIGKILL);
                Vec::new()
            }
            _ => {
                // Kills the group at once, including processes that are being forked; then those outside of it.
                let _ = self.group.as_ref().map(Group::kill);
                self.signal_all(Signal::SIGKILL)
            }
        }
    }

    /// Returns true if [`kill`](Self::kill) must be repeated, since processes may have forked meanwhile.
    pub(super) fn kill_again(&self) -> bool {
        self.link.is_none()
    }

    /// Returns true if only the control group is not empty yet. No signal announces that change, so [`reap`](Self::reap) must be
    /// repeated.
    pub(super) fn awaits_group(&self) -> bool {
        self.childless && !self.gone
    }

    /// Describes the processes of the task that still run; none if there are none.
    pub(super) fn leftovers(&self) -> Option<Leftovers> {
        // The tree is not gone, so at least one process is left.
        let Ok(table) = proc::table() else { return Some(proto::task::leftovers(1, [])) };
        let descendants = proc::descendants(&[std::process::id().cast_signed()], &table);
        let mut pids: BTreeSet<i32> = descendants.iter().map(|process| process.pid).collect();
        pids.extend(self.group.iter().flat_map(|group| group.pids().unwrap_or_default()));
        if self.link.is_some() {
            pids.remove(&self.root.as_raw());
        }
        let count = u32::try_from(pids.len()).unwrap_or(u32::MAX);
        (count > 0).then(|| proto::task::leftovers(count, pids.into_iter().filter_map(proc::name)))
    }

    fn signal_all(&self, signal: Signal) -> Vec<ProcessId> {
        let mut refused = Vec::new();
        // This process is the subreaper, so it is an ancestor of all processes that the task has started, even after double
        // forks.
        match proc::table() {
            Ok(table) => {
                for process in proc::descendants(&[std::process::id().cast_signed()], &table) {
                    let sent = proc::signal_exactly(process, signal);
                    if sent.is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied) {
                        refused.push(process);
                    }
                }
            }
            // The process group's id is not reused while its leader has not been reaped.
            Err(_) if !self.root_reaped => drop(killpg(self.root, signal)),
            Err(_) => {}
        }
        refused
    }

    /// Returns the descriptor to poll for the init's report, while that is outstanding.
    pub(super) fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.link.as_ref().filter(|_| self.ended.is_none() && !self.link_closed).map(AsFd::as_fd)
    }

    /// Collects the init's report and the exit statuses of ended processes, so that no zombies are left.
    pub(super) fn reap(&mut self) -> io::Result<()> {
        self.read_report();
        loop {
            match wait::reap()? {
                Reaped::Child(pid, exit) if pid == self.root && !self.root_reaped => self.root_ended(exit),
                Reaped::Child(..) => {}
                Reaped::Running => return Ok(()),
                Reaped::NoChildren => {
                    self.childless = true;
                    // If the group's state cannot be read, it does not count as empty.
                    self.gone = self.group.as_ref().is_none_or(|group| group.is_empty().unwrap_or(false));
                    if self.gone {
                        self.usage = usage::measure(self.group.as_ref(), !self.is_init_killed);
                        let _ = self.group.as_ref().map(Group::remove);
                    }
                    return Ok(());
                }
            }
        }
    }

    /// Reads the init's report, if it has arrived. Does not block.
    fn read_report(&mut self) {
        let Some(link) = self.link.as_mut().filter(|_| self.ended.is_none()) else { return };
        let read = link.read_to_end(&mut self.report);
        self.link_closed = !read.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock);
        let Ok(report) = serde_json::from_slice(&self.report) else { return };
        self.set_end(match report {
            InitReport::Exited { code } => AttemptEnd::Exited { code }.into(),
            InitReport::Signaled { signal } => AttemptEnd::Signaled { signal }.into(),
            InitReport::Failed { fault } => fault.into(),
        });
    }

    fn root_ended(&mut self, exit: Exit) {
        self.root_reaped = true;
        self.is_init_killed = self.link.is_some() && exit != Exit::Code(0);
        // An init has sent its report, if any, before it exited.
        self.read_report();
        if self.ended.is_some() {
            return;
        }
        let end = match (self.program.take().and_then(StartedProgram::fault), exit) {
            (Some(fault), _) => fault.into(),
            // The exit code of the init is not the task's.
            (None, Exit::Code(code)) if self.link.is_some() => {
                let reason = format!("the task's init process exited unexpectedly with code {code}");
                End { node_failed: true, ..AttemptEnd::Lost { reason }.into() }
            }
            (None, Exit::Code(code)) => AttemptEnd::Exited { code }.into(),
            (None, Exit::Signal(signal)) => AttemptEnd::Signaled { signal }.into(),
        };
        self.set_end(end);
    }

    fn set_end(&mut self, mut end: End) {
        if end.end == (AttemptEnd::Signaled { signal: Signal::SIGKILL as i32 })
            && self.group.as_ref().is_some_and(Group::ran_out_of_memory)
        {
            let message = "killed by the kernel for exceeding --task-memory-max".to_owned();
            end = AttemptEnd::Failed { message }.into();
        }
        self.ended = Some(end);
    }

    /// Returns how the task's own process ended; none while it runs. Other processes of the tree may still run.
    pub(super) fn ended(&self) -> Option<&End> {
        self.ended.as_ref()
    }

    pub(super) fn usage(&self) -> Option<Usage> {
        self.usage
    }

    pub(super) fn is_gone(&self) -> bool {
        self.gone
    }
}

/// Creates the control group for a task with limits; none if it has no limits.
fn limited(start: &StartFile) -> Result<Option<Group>, Fault> {
    let Some(group) = start.group.as_ref().filter(|_| !start.limits.is_none()) else { return Ok(None) };
    match group.create().and_then(|()| group.limit(&start.limits)) {
        Ok(()) => Ok(Some(group.clone())),
        Err(error) => {
            let _ = group.remove();
            Err(Fault::own("apply the task-wide limits", &error))
        }
    }
}

/// Process of a task's program. Before the program runs, the process applies the task's settings (user, limits, directory).
#[derive(Debug)]
pub(super) struct StartedProgram {
    pub(super) pid: Pid,
    /// Socket over which the process reports that it could not execute the program.
    stage: UnixStream,
}

impl StartedProgram {
    /// Returns the fault that prevented the program from starting, if any. Its process must have ended.
    pub(super) fn fault(self) -> Option<Fault> {
        let said = stage::fault(self.stage);
        said.unwrap_or_else(|error| Some(Fault::own(PREPARE, &error)))
    }
}

/// Starts the task's program in a session of its own, with `output` as its standard output and error. Without `output`, this
/// process is an init, and the program inherits those of this process.
pub(super) fn begin(task: &Task, output: Option<[OwnedFd; 2]>) -> Result<StartedProgram, Fault> {
    let (pid, link) = stage::start(task, output).map_err(|error| Fault::own(PREPARE, &error))?;
    Ok(StartedProgram { pid, stage: link })
}

/// Blocks the signals `wanted` and returns a descriptor to poll for them.
pub(super) fn signals(wanted: &[Signal]) -> io::Result<SignalFd> {
    // If the daemon's parent ignored SIGCHLD, the kernel would reap children by itself. Any handler prevents that, and executed
    // programs do not inherit it.
    signal_hook::flag::register(Signal::SIGCHLD as i32, Arc::default())?;
    let set: SigSet = wanted.iter().copied().collect();
    set.thread_block()?;
    Ok(SignalFd::with_flags(&set, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)?)
}
