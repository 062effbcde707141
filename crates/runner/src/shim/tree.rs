//! The process tree of a task: starts it, signals it, and detects its exit.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::BorrowedFd;

use nix::sched::{CloneFlags, unshare};
use nix::sys::prctl;
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;
use proto::task::{AttemptEnd, Leftovers, Usage};

use super::init::{self, Assignment, Report};
use super::namespace::Init;
use super::stage::{self, Started, Starter, Streams};
use super::usage::{self, Totals};
use super::wait::{self, Exit, Reaped};
use super::wire::{ProcessId, StartFile, Task};
use crate::cgroup::Group;
use crate::fault::{Fault, Owner};
use crate::pids::Position;
use crate::proc;

/// The result of an attempt, as its shim observes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct End {
    pub(super) end: AttemptEnd,
    /// True if the task's program may have started.
    pub(super) began: bool,
    /// True if the node is responsible for the failure.
    pub(super) node_failed: bool,
}

impl From<AttemptEnd> for End {
    /// Creates the result of a program that started, without a node fault.
    fn from(end: AttemptEnd) -> Self {
        Self { end, began: true, node_failed: false }
    }
}

impl From<Fault> for End {
    /// Creates the result of a program that never started.
    fn from(fault: Fault) -> Self {
        Self { end: fault.end(), began: false, node_failed: fault.owner == Owner::Node }
    }
}

/// A running process tree.
#[derive(Debug)]
pub(super) struct Tree {
    /// The root process: the init of the PID namespace, or the task's own process without a namespace.
    root: Pid,
    /// The init, if there is a PID namespace.
    init: Option<Init>,
    /// Control group of the tree: for tasks with limits, and for those without a PID namespace if groups are available.
    group: Option<Group>,
    /// The task's own process, if it is the root.
    program: Option<Started>,
    /// The result of the task's main process; none while it runs.
    ended: Option<End>,
    /// True once the root has been reaped, after which another process may get its id.
    root_reaped: bool,
    /// True once no process of the task is a descendant of this one.
    is_empty: bool,
    /// The usage of the task's reaped processes. None until an init reports it, which a killed init never does.
    totals: Option<Totals>,
    /// The resources that the tree has used, once it has exited.
    usage: Option<Usage>,
    gone: bool,
}

impl Tree {
    fn new(root: Pid) -> Self {
        Self {
            root,
            init: None,
            group: None,
            program: None,
            ended: None,
            root_reaped: false,
            is_empty: false,
            totals: None,
            usage: None,
            gone: false,
        }
    }

    /// Creates the root process, or reuses the init `idle`. The task waits for [`begin`](Self::begin).
    pub(super) fn prepare(
        mut task: Task,
        start: &StartFile,
        streams: Streams<'_>,
        idle: &mut Option<Init>,
    ) -> Result<Self, Fault> {
        let limited = limited(start)?;
        // The task's process enters the group right before it executes the program, so that the shim and the init are not
        // limited.
        task.stage.group = limited.clone();
        let started = if idle.is_some() || start.pid_namespace && unshare(CloneFlags::CLONE_NEWPID).is_ok() {
            let position = start.pid_position.unwrap_or_else(|| Position::from_pid(std::process::id()));
            Self::in_namespace(task, position, streams, idle)
        } else {
            let group = start.group.clone().filter(|_| limited.is_none());
            Self::without_namespace(&task, group, streams)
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
        mut task: Task,
        position: Position,
        streams: Streams<'_>,
        idle: &mut Option<Init>,
    ) -> Result<Self, Fault> {
        let failed = |error| Fault::own("start the task's init process", &error);
        let mut init = idle.take().map_or_else(Init::start, Ok).map_err(failed)?;
        let assignment = Assignment { about: std::mem::take(&mut task.about), task, position };
        if let Err(error) = init.assign(&assignment, streams) {
            init.stop()?;
            return Err(failed(error));
        }
        let tree = Self::new(init.pid);
        Ok(Self { init: Some(init), ..tree })
    }

    fn without_namespace(task: &Task, group: Option<Group>, streams: Streams<'_>) -> Result<Self, Fault> {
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
        let program = stage::start(task, streams, Starter::Shim);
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
                Ok(Self { group, program: Some(program), totals: Some(Totals::default()), ..tree })
            }
            Err(fault) => {
                let _ = group.as_ref().map(Group::remove);
                Err(fault)
            }
        }
    }

    /// Lets the task start.
    pub(super) fn begin(&self) {
        self.init.iter().for_each(|init| init.send_command(stage::BEGIN));
        self.program.iter().for_each(Started::begin);
    }

    /// Kills a tree whose task has not started, and which therefore consists only of its root.
    pub(super) fn abandon(self) -> io::Result<()> {
        kill(self.root, Signal::SIGKILL)?;
        wait::join(self.root)?;
        let _ = self.group.as_ref().map(Group::remove);
        Ok(())
    }

    /// Returns the identity of the root process, to be recorded on disk.
    pub(super) fn root(&self) -> Option<ProcessId> {
        match &self.init {
            Some(init) => init.id,
            None => proc::identify(self.root.as_raw()).ok().flatten(),
        }
    }

    /// Sends SIGTERM to all processes of the tree.
    pub(super) fn terminate(&mut self) {
        match &self.init {
            Some(init) => init.send_command(init::TERMINATE),
            None => drop(self.signal_all(Signal::SIGTERM)),
        }
    }

    /// Sends SIGKILL to all processes of the tree. Must be repeated until [`is_gone`](Self::is_gone). Returns the processes that
    /// this process may not signal, because they run as another user, for example through sudo. If they are in the tree's control
    /// group, the kernel kills them nevertheless, a moment later.
    pub(super) fn kill(&self) -> Vec<ProcessId> {
        match self.init {
            Some(_) if !self.root_reaped => {
                let _ = kill(self.root, Signal::SIGKILL);
                Vec::new()
            }
            _ => {
                // Kill the group atomically, including processes that are being forked; then the processes outside it.
                let _ = self.group.as_ref().map(Group::kill);
                self.signal_all(Signal::SIGKILL)
            }
        }
    }

    /// Returns true if [`kill`](Self::kill) must be repeated, since processes may have forked meanwhile.
    pub(super) fn kill_again(&self) -> bool {
        self.init.is_none()
    }

    /// Returns true if only the control group is not empty yet. No signal announces that change, so [`reap`](Self::reap) must be
    /// repeated.
    pub(super) fn awaits_group(&self) -> bool {
        self.is_empty && !self.gone
    }

    /// Describes the processes of the task that still run; none if there are none.
    pub(super) fn leftovers(&self) -> Option<Leftovers> {
        // The tree has not exited, so at least one process is left.
        let Ok(table) = proc::table() else { return Some(proto::task::leftovers(1, [])) };
        let descendants = proc::descendants(&[std::process::id().cast_signed()], &table);
        let mut pids: BTreeSet<i32> = descendants.iter().map(|process| process.pid).collect();
        pids.extend(self.group.iter().flat_map(|group| group.pids().unwrap_or_default()));
        if self.init.is_some() {
            pids.remove(&self.root.as_raw());
        }
        let count = u32::try_from(pids.len()).unwrap_or(u32::MAX);
        (count > 0).then(|| proto::task::leftovers(count, pids.into_iter().filter_map(proc::name)))
    }

    fn signal_all(&self, signal: Signal) -> Vec<ProcessId> {
        let mut unkillable = Vec::new();
        // This process is the subreaper, so it is an ancestor of all processes that the task has started, even after double
        // forks.
        match proc::table() {
            Ok(table) => {
                for process in proc::descendants(&[std::process::id().cast_signed()], &table) {
                    let sent = proc::signal_exactly(process, signal);
                    if sent.is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied) {
                        unkillable.push(process);
                    }
                }
            }
            // The process group's id is not reused while its leader has not been reaped.
            Err(_) if !self.root_reaped => drop(killpg(self.root, signal)),
            Err(_) => {}
        }
        unkillable
    }

    /// Returns the descriptor to poll for the init's reports.
    pub(super) fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.init.as_ref().and_then(Init::fd)
    }

    /// Collects the init's reports and the statuses of exited processes, so that no zombies are left.
    pub(super) fn reap(&mut self) -> io::Result<()> {
        self.read_reports();
        loop {
            let reaped = match self.totals.as_mut().filter(|_| self.init.is_none()) {
                Some(totals) => wait::reap_into(totals)?,
                None => wait::reap()?,
            };
            match reaped {
                Reaped::Child(pid, exit) if pid == self.root && !self.root_reaped => self.root_ended(exit),
                Reaped::Child(..) => {}
                Reaped::Running => break,
                Reaped::NoChildren => {
                    self.is_empty = true;
                    break;
                }
            }
        }
        // If the group's state cannot be read, it does not count as empty.
        self.gone =
            self.is_empty && self.group.as_ref().is_none_or(|group| group.is_empty().unwrap_or(false));
        if self.gone {
            self.usage = usage::measure(self.group.as_ref(), self.totals);
            let _ = self.group.as_ref().map(Group::remove);
        }
        Ok(())
    }

    /// Applies the reports that the init has sent. Does not block.
    fn read_reports(&mut self) {
        for report in self.init.as_mut().map(Init::reports).unwrap_or_default() {
            match report {
                Report::Exited(code) => self.set_end(AttemptEnd::Exited { code }.into()),
                Report::Signaled(signal) => self.set_end(AttemptEnd::Signaled { signal }.into()),
                Report::Failed(fault) => self.set_end(fault.into()),
                Report::Finished { totals, is_reusable } => {
                    (self.totals, self.is_empty) = (Some(totals), is_reusable);
                }
            }
        }
    }

    fn root_ended(&mut self, exit: Exit) {
        self.root_reaped = true;
        // An init has sent its reports, if any, before it exited.
        self.read_reports();
        if self.ended.is_some() {
            return;
        }
        let end = match (self.program.take().and_then(Started::fault), exit) {
            (Some(fault), _) => fault.into(),
            // The exit code of the init is not the task's.
            (None, Exit::Code(code)) if self.init.is_some() => {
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

    /// Returns the result of the task's main process; none while it runs. Other processes of the tree may still run.
    pub(super) fn ended(&self) -> Option<&End> {
        self.ended.as_ref()
    }

    pub(super) fn usage(&self) -> Option<Usage> {
        self.usage
    }

    pub(super) fn is_gone(&self) -> bool {
        self.gone
    }

    /// Returns true if the tree has an init.
    pub(super) fn has_namespace(&self) -> bool {
        self.init.is_some()
    }

    /// Returns the init of a tree that has exited, if the init still runs.
    pub(super) fn into_init(self) -> Option<Init> {
        self.init.filter(|_| !self.root_reaped)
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
