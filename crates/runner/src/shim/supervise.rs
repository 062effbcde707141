//! The shim's owner loop: captures output, executes commands, and enforces deadlines until the process tree has exited.

use std::fs;
use std::io::{self, PipeReader, Read};
use std::os::fd::AsFd;
use std::path::Path;
use std::time::Duration;

use clock::{Alarm, BootClock, Clock, Instant};
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::Signal;
use nix::sys::signalfd::SignalFd;
use nix::unistd::setsid;
use proto::progress::Checkpoint;
use proto::runner::NODE_STOPPED;
use proto::task::{AttemptEnd, Leftovers, Usage};

use super::capture::Capture;
use super::commands::ControlSocket;
use super::namespace::Init;
use super::progress::ProgressPipe;
use super::server::Pool;
use super::stage::Streams;
use super::stdout::StdoutPipe;
use super::termination::{Step, Termination};
use super::tree::{End, Tree};
use super::wire::{BEGINNING, Order, ProcessId, ShimState, ShimStatus, StartFile, line};
use super::{PROGRESS_FD, signals};
use crate::fault::Fault;
use crate::{proc, store};

/// Interval between two rounds of SIGKILL for a process tree that may still fork.
const KILL_INTERVAL: Duration = Duration::from_millis(10);
/// Time within which a killed process tree should exit. Processes that survive it are reported.
const KILL_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between two rounds of SIGKILL after [`KILL_TIMEOUT`].
const KILL_INTERVAL_MAX: Duration = Duration::from_millis(500);
/// Size of the buffer for output, in bytes.
const CHUNK_BYTES: usize = 64 * 1024;
/// Largest buffer of a pipe that an unprivileged process can set, in bytes.
const PIPE_BYTES_MAX: usize = 1 << 20;

/// Environment variable with the number of the descriptor for progress reports.
const PROGRESS_VARIABLE: &str = "TASKD_PROGRESS_FD";

/// The state of a shim that outlasts an attempt.
#[derive(Debug)]
pub(super) struct Shim {
    /// ID of the machine's current boot.
    pub(super) boot: Option<String>,
    pub(super) id: ProcessId,
    pub(super) signals: SignalFd,
    alarm: Alarm,
    /// The init of the previous attempt, if it waits for another one.
    pub(super) init: Option<Init>,
}

impl Shim {
    /// Sets this process up as a shim.
    pub(super) fn new(boot: Option<String>) -> io::Result<Self> {
        // Leaves the daemon's session, so that Ctrl-C in its terminal does not reach the task.
        let _ = setsid();
        let signals = signals::block(&[Signal::SIGCHLD, Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP])?;
        let id = proc::identify(std::process::id().cast_signed())?
            .ok_or_else(|| io::Error::other("cannot read /proc: check that it is mounted"))?;
        Ok(Self { boot, id, signals, alarm: Alarm::new()?, init: None })
    }
}

impl Drop for Shim {
    /// Reaps an idle init, which would otherwise become an orphan.
    fn drop(&mut self) {
        let _ = self.init.take().map(Init::stop);
    }
}

/// Information about an attempt that a [`Supervisor`] collects in addition to its result.
#[derive(Debug, Default)]
pub(super) struct Observed {
    /// The processes that outlived the main process and had to be killed.
    pub(super) leftovers: Option<Leftovers>,
    pub(super) usage: Option<Usage>,
    /// The task's latest checkpoint.
    pub(super) checkpoint: Option<Checkpoint>,
    /// The standard output, if it is the task's result.
    pub(super) stdout: Vec<u8>,
    /// The pool to which the shim can return. None unless all processes have exited without being terminated.
    pub(super) pool: Option<Pool>,
}

/// The reason why a task was not started.
pub(super) enum NotStarted {
    Failed(Fault),
    /// The deadline is too close.
    TooLate,
    /// The daemon has canceled the start, and reports the attempt's outcome itself.
    Cancelled,
}

impl<F: Into<Fault>> From<F> for NotStarted {
    fn from(fault: F) -> Self {
        Self::Failed(fault.into())
    }
}

/// The supervisor of a running attempt.
pub(super) struct Supervisor<'c> {
    shim: &'c mut Shim,
    tree: Tree,
    termination: Termination,
    control: &'c mut ControlSocket,
    output: PipeReader,
    output_open: bool,
    capture: &'c mut Capture,
    stdout: StdoutPipe,
    progress: ProgressPipe,
}

impl<'c> Supervisor<'c> {
    /// Starts the task.
    pub(super) fn start(
        shim: &'c mut Shim,
        dir: &Path,
        start: &StartFile,
        state: ShimState,
        control: &'c mut ControlSocket,
        capture: &'c mut Capture,
    ) -> Result<Self, NotStarted> {
        let clock = BootClock;
        let timeout = start.run_timeout_ms.map(|ms| clock.now() + Duration::from_millis(ms));
        let grace = Duration::from_millis(start.grace_ms);
        let progress_timeout = start.progress_timeout_ms.map(Duration::from_millis);
        let mut termination = Termination::new(Instant::from_nanos(start.deadline_ns), timeout, grace)
            .with_stop_grace(start.stop_grace_ms.map_or(grace, Duration::from_millis))
            .with_progress_timeout(progress_timeout, clock.now());
        termination.set_alone(start.is_alone, clock.now());
        let (output, output_writer) = io::pipe()?;
        fcntl(&output, FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).map_err(io::Error::from)?;
        let (progress, progress_writer) = ProgressPipe::open()?;
        let mut stdout = StdoutPipe::default();
        let captured = start.task.context.as_ref().and_then(|context| context.capture);
        let stdout_writer = captured.map(|_| stdout.open()).transpose()?;
        let streams = Streams {
            output: output_writer.as_fd(),
            stdout: stdout_writer.as_ref().unwrap_or(&output_writer).as_fd(),
            progress: progress_writer.as_fd(),
        };
        let mut task = start.task.clone();
        task.env.push((PROGRESS_VARIABLE.to_owned(), PROGRESS_FD.to_string()));
        let tree = Tree::prepare(task, start, streams, &mut shim.init)?;
        drop((output_writer, stdout_writer, progress_writer));
        // The order matters: a daemon that renames the start file finds either this state, or a shim that starts nothing.
        let state = ShimState { tree: tree.root(), ..state };
        let recorded = store::write_new(&dir.join(store::SHIM_STATE), &state);
        let renamed = recorded.is_ok() && !dir.join(store::START).try_exists()?;
        // No disk access may follow the announcement, after which the daemon cannot withdraw the start.
        let recorded = recorded.and_then(|()| store::reserve(&dir.join(store::EXIT)));
        let recorded = recorded.and_then(|()| control.announce(BEGINNING));
        let received = control.take();
        if renamed || received.contains(&Order::CancelStart) {
            tree.abandon()?;
            // Nothing has started, which the daemon infers from the absence of this file.
            store::ignore_absent(fs::remove_file(dir.join(store::SHIM_STATE)))?;
            return Err(NotStarted::Cancelled);
        }
        // The disk access may have been slow.
        let now = clock.now();
        termination.wake(now, received);
        if recorded.is_err() || !termination.may_start(now) {
            tree.abandon()?;
            recorded.map_err(|error| Fault::own("record the task's processes", &error))?;
            return Err(NotStarted::TooLate);
        }
        tree.begin();
        let output_open = true;
        Ok(Self { shim, tree, termination, control, output, output_open, capture, stdout, progress })
    }

    /// Supervises the process tree until all of it has exited, and returns its result.
    pub(super) fn finish(mut self, observed: &mut Observed) -> io::Result<End> {
        let end = self.supervise(observed);
        observed.checkpoint = self.progress.latest().checkpoint.clone();
        let end = end?;
        observed.usage = self.tree.usage();
        observed.stdout = self.stdout.into_bytes();
        let has_namespace = self.tree.has_namespace();
        self.shim.init = self.tree.into_init();
        observed.pool = match (has_namespace, &self.shim.init) {
            _ if self.termination.reason().is_some() => None,
            (true, Some(_)) => Some(Pool::WithNamespace),
            (true, None) => None,
            (false, _) => Some(Pool::WithoutNamespace),
        };
        Ok(end)
    }

    fn supervise(&mut self, observed: &mut Observed) -> io::Result<End> {
        let clock = BootClock;
        let mut end: Option<End> = None;
        let mut killed_since = None;
        let mut in_grace = false;
        let mut now = self.wake();
        loop {
            self.tree.reap()?;
            // The task's own exit status counts, unless its termination began first.
            if end.is_none() {
                if let Some(reason) = self.termination.reason() {
                    end = Some(reason.clone().into());
                } else if let Some(own) = self.tree.ended() {
                    self.termination.main_exited(clock.now(), own.end.clone());
                    (end, in_grace) = (Some(own.clone()), true);
                }
            }
            if self.tree.is_gone() {
                // Read at most what a pipe can hold: a process outside the tree may have inherited the pipe and write forever.
                self.pump(PIPE_BYTES_MAX / CHUNK_BYTES);
                self.progress.pump(PIPE_BYTES_MAX / CHUNK_BYTES);
                self.progress.end();
                // An exit that was not observed never counts as a success.
                return Ok(end.unwrap_or_else(|| {
                    let reason = "the node could not collect the exit status".to_owned();
                    End { node_failed: true, ..AttemptEnd::Lost { reason }.into() }
                }));
            }
            let step = self.termination.step(now);
            if step != Step::Wait && std::mem::take(&mut in_grace) {
                observed.leftovers = self.tree.leftovers();
                // Work that a cancellation interrupts must not count as a success, which would start its dependents.
                if observed.leftovers.is_some() && self.termination.reason() == Some(&AttemptEnd::Cancelled) {
                    end = Some(AttemptEnd::Cancelled.into());
                }
            }
            let mut pause = KILL_INTERVAL;
            match step {
                Step::Terminate => self.tree.terminate(),
                Step::Kill => {
                    let unkillable = self.tree.kill();
                    if now.since(*killed_since.get_or_insert(now)) >= KILL_TIMEOUT {
                        self.progress.set_left((!unkillable.is_empty()).then(|| proc::names(&unkillable)));
                        pause = KILL_INTERVAL_MAX;
                    }
                }
                Step::Wait => {}
            }
            let again = (step == Step::Kill && self.tree.kill_again()) || self.tree.awaits_group();
            let next = [again.then_some(now + pause), self.termination.next(), self.progress.next()];
            self.control.respond(ShimStatus { deadline_ns: self.termination.fence().as_nanos() });
            self.shim.alarm.set(next.into_iter().flatten().min())?;
            self.wait()?;
            self.pump(16);
            let has_reported = self.progress.pump(16);
            now = self.wake();
            if has_reported {
                self.termination.progress_reported(now);
            }
            self.publish(now)?;
            while let Some(signal) = self.shim.signals.read_signal()? {
                if signal.ssi_signo != Signal::SIGCHLD as u32 {
                    // The machine sends SIGTERM to all processes when it shuts down, and a service manager when it stops the
                    // unit.
                    let reason = format!("{NODE_STOPPED}: the shim received signal {}", signal.ssi_signo);
                    self.termination.end(now, Duration::from_secs(2), AttemptEnd::Lost { reason });
                }
            }
        }
    }

    /// Applies the pending commands, and returns the time for the next decision. A later reading of the clock could include a
    /// suspend that is not accounted for yet.
    fn wake(&mut self) -> Instant {
        // The order matters: suspended time must not be added to a deadline that the daemon sent after the suspend.
        let commands = self.control.take();
        let now = BootClock.now();
        self.termination.wake(now, commands);
        now
    }

    /// Sends a new report to all callers, or the latest one if a new caller has connected.
    fn publish(&mut self, now: Instant) -> io::Result<()> {
        if let Some(report) = self.progress.due(now) {
            self.control.publish(&line(report)?);
        } else if self.control.has_new_callers() && self.progress.latest().count > 0 {
            self.control.publish(&line(self.progress.latest())?);
        }
        Ok(())
    }

    fn wait(&self) -> io::Result<()> {
        let mut fds: Vec<PollFd<'_>> = [self.shim.signals.as_fd(), self.shim.alarm.as_fd()]
            .into_iter()
            .chain(self.output_open.then(|| self.output.as_fd()))
            .chain(self.stdout.fd())
            .chain(self.tree.fd())
            .chain(self.progress.fd())
            .chain(self.control.fds())
            .map(|fd| PollFd::new(fd, PollFlags::POLLIN))
            .collect();
        match poll(&mut fds, PollTimeout::NONE) {
            Ok(_) | Err(nix::Error::EINTR) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Moves the task's log to the disk, and its captured standard output to memory, at most `rounds` buffers of each.
    fn pump(&mut self, rounds: usize) {
        self.stdout.pump(rounds * CHUNK_BYTES);
        let mut buffer = [0; CHUNK_BYTES];
        for _ in 0..rounds {
            if !self.output_open {
                return;
            }
            match self.output.read(&mut buffer) {
                Ok(0) => self.output_open = false,
                Ok(count) => self.capture.write(&buffer[..count]),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(_) => self.output_open = false,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use proto::task::TaskLimits;
    use proto::{AttemptId, TaskId};

    use super::super::stage::Stage;
    use super::super::wire::Task;
    use super::*;

    #[test]
    fn a_tree_that_cannot_be_recorded_never_begins() {
        let dir = tempfile::tempdir().unwrap();
        let argv = ["sleep", "1000"].map(str::to_owned).to_vec();
        let start = StartFile {
            attempt: AttemptId { task: TaskId::from_u128(1), number: 1 },
            task: Task {
                argv,
                env: vec![],
                cwd: "/".into(),
                uses_attempt_dir: None,
                stdin: None,
                context: None,
                stage: Stage::default(),
                reexec: vec![],
                about: vec![],
            },
            deadline_ns: (BootClock.now() + Duration::from_secs(60)).as_nanos(),
            is_alone: false,
            tolerance_ms: None,
            run_timeout_ms: None,
            progress_timeout_ms: None,
            grace_ms: 0,
            stop_grace_ms: None,
            wants_tail: false,
            is_standalone: false,
            output_bytes_max: 1024,
            pid_namespace: false,
            pid_position: None,
            group: None,
            limits: TaskLimits::default(),
            reexec: vec![],
        };
        let mut shim = Shim::new(proc::boot_id()).unwrap();
        let mut orders = ControlSocket::new(UnixListener::bind(dir.path().join("ctl")).unwrap()).unwrap();
        let mut capture = Capture::new(dir.path(), 1024);
        // A missing directory simulates a full disk.
        let gone = dir.path().join("gone");
        let state = ShimState { boot: proc::boot_id(), shim: shim.id, tree: None, started_ms: None };
        let started = Supervisor::start(&mut shim, &gone, &start, state, &mut orders, &mut capture).map(drop);
        let Err(NotStarted::Failed(fault)) = started else { panic!("nobody would find its processes") };
        let End { end, began, node_failed } = fault.into();
        assert!(matches!(&end, AttemptEnd::Lost { reason } if reason.contains("record")), "{end:?}");
        assert!(!began && node_failed, "the task is not to blame, and has done nothing");
        assert!(proc::descendants(&[shim.id.pid], &proc::table().unwrap()).is_empty());
    }
}
