//! The shim's owner loop: moves output, obeys orders, and enforces deadlines until the process tree is gone.

use std::ffi::{CString, OsString};
use std::fs;
use std::io::{self, PipeReader, Read};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use clock::{Alarm, BootClock, Clock, Instant};
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::prctl;
use nix::sys::signal::Signal;
use nix::sys::signalfd::SignalFd;
use nix::unistd::setsid;
use proto::runner::{NODE_STOPPED, Outcome};
use proto::task::{AttemptEnd, Leftovers, Usage};

use super::PROGRESS_FD;
use super::capture::Capture;
use super::orders::Orders;
use super::progress::ProgressPipe;
use super::termination::{Step, Termination};
use super::tree::{self, End, Tree};
use super::wire::{
    BEGINNING, LastWords, OUTPUT_LOST, Order, PREPARING, ShimState, ShimStatus, StartFile, Task, line,
};
use crate::context::ResultError;
use crate::fault::Fault;
use crate::{proc, store};

/// Interval between two rounds of SIGKILL for a process tree that may still fork.
const KILL_INTERVAL: Duration = Duration::from_millis(10);
/// Time after which a killed process tree should be gone. Processes that survive it are reported.
const KILL_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between two rounds of SIGKILL after [`KILL_TIMEOUT`].
const KILL_INTERVAL_MAX: Duration = Duration::from_millis(500);
/// Size of the buffer for output, in bytes.
const CHUNK_BYTES: usize = 64 * 1024;
/// Largest buffer of a pipe that an unprivileged process can set, in bytes.
const PIPE_BYTES_MAX: usize = 1 << 20;

/// Runs the attempt with directory `dir` on a machine that was started as `boot`. Standard input is the socket to listen on. `about`
/// are environment variables that tell the task's program about its attempt, if this process does not have them itself.
///
/// A result that cannot be written to the disk is sent to the daemon instead.
pub(super) fn run(
    dir: &Path,
    boot: Option<String>,
    about: Vec<(OsString, OsString)>,
) -> io::Result<ExitCode> {
    let mut progress = ProgressPipe::open()?;
    // Leaves the daemon's session, so that Ctrl-C in its terminal does not reach the task.
    let _ = setsid();
    let wanted = [Signal::SIGCHLD, Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP];
    let signals = tree::signals(&wanted)?;
    let mut orders = Orders::new(UnixListener::from(io::stdin().as_fd().try_clone_to_owned()?))?;
    orders.announce(PREPARING)?;
    let (mut start, state) = match prepare(dir, boot) {
        Ok(Some(prepared)) => prepared,
        Ok(None) => return Ok(ExitCode::SUCCESS),
        Err(error) => {
            let fault = Fault::own(format!("write to {}", dir.display()), &error);
            orders.end(&line(&LastWords { fault: Some(fault), outcome: None })?);
            return Err(error);
        }
    };
    start.task.about = about;
    // For whoever looks at the machine's processes. 15 characters at most.
    let name = format!("taskd:{:.8}", start.attempt.task.to_string());
    let _ = CString::new(name).map(|name| prctl::set_name(&name));
    let clock = BootClock;
    let started_ms = clock.wall().0;
    let state = ShimState { started_ms: Some(started_ms), ..state };
    let mut capture = Capture::new(dir, start.output_bytes_max).with_tail(start.wants_tail);
    let started = Supervisor::start(dir, &start, state, signals, &mut orders, &mut capture, &mut progress);
    let (mut left_alive, mut leftovers, mut usage) = (None, None, None);
    let end = match started {
        Ok(supervisor) => supervisor.finish(&mut leftovers, &mut usage).unwrap_or_else(|error| {
            let fault = Fault::own("supervise the attempt to completion", &error);
            left_alive = Some(error);
            End { began: true, ..fault.into() }
        }),
        Err(NotStarted::Cancelled) => return Ok(ExitCode::SUCCESS),
        Err(NotStarted::TooLate) => {
            let reason =
                "the node's permission to run attempts expired before the attempt started".to_owned();
            End { end: AttemptEnd::Lost { reason }, began: false, node_failed: true }
        }
        Err(NotStarted::Failed(fault)) => fault.into(),
    };
    let (End { end, began, node_failed }, result) = collect_result(&start.task, end);
    if let Some(usage) = &mut usage {
        usage.output_bytes = capture.total();
    }
    let outcome = Outcome {
        attempt: start.attempt,
        checkpoint: progress.latest().checkpoint.clone().filter(|_| !end.is_success()),
        end,
        started_ms: began.then_some(started_ms),
        ended_ms: clock.wall().0,
        output_bytes: capture.total(),
        node_failed,
        leftovers: leftovers.map(Box::new),
        usage: usage.filter(|_| began).map(Box::new),
        result,
        tail: capture.take_tail(),
    };
    // A record asserts that the process tree is gone. If this process could not ensure that, the daemon does.
    if let Err(error) = left_alive.map_or_else(|| record(dir, &outcome), Err) {
        orders.end(&line(&LastWords { fault: None, outcome: Some(outcome) })?);
        return Err(error);
    }
    Ok(if capture.has_failed() { ExitCode::from(OUTPUT_LOST) } else { ExitCode::SUCCESS })
}

/// Reads this shim's order. Returns none if the start was cancelled.
fn prepare(dir: &Path, boot: Option<String>) -> io::Result<Option<(StartFile, ShimState)>> {
    let shim = proc::identify(std::process::id().cast_signed())?
        .ok_or_else(|| io::Error::other("cannot read /proc: check that it is mounted"))?;
    let state = ShimState { boot, shim, tree: None, started_ms: None };
    let start: StartFile = match store::read(&dir.join(store::START)) {
        Ok(start) => start,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            // The check of a node looks for it.
            store::write_new(&dir.join(store::SHIM_STATE), &state)?;
            return Ok(None);
        }
        Err(error) => return Err(error),
    };
    Ok(Some((start, state)))
}

/// Reads the result of a task that has succeeded. Returns another end if the result is unusable.
fn collect_result(task: &Task, end: End) -> (End, Option<Box<str>>) {
    let Some(context) = task.context.as_ref().filter(|_| end.end.is_success()) else { return (end, None) };
    match context.result(task.stage.identity.map(|(user, _)| user)) {
        Ok(result) => (end, result),
        Err(ResultError::Io(error)) => {
            (End { began: true, ..Fault::own("read the task's result", &error).into() }, None)
        }
        Err(error) => (AttemptEnd::Refused { message: error.to_string() }.into(), None),
    }
}

/// Records the outcome. Drops the checkpoint and the tail if the disk has no room for them. The result is never dropped, because
/// later steps would run as if the task had returned none.
fn record(dir: &Path, outcome: &Outcome) -> io::Result<()> {
    let path = dir.join(store::EXIT);
    let has_extras = outcome.checkpoint.is_some() || outcome.tail.is_some();
    if has_extras && store::write_durably(&path, outcome).is_ok() {
        return Ok(());
    }
    // The reserved space is enough for the rest, unless there is a long result.
    store::write_durably(&path, &Outcome { checkpoint: None, tail: None, ..outcome.clone() })
}

/// The reason why a task was not started.
enum NotStarted {
    Failed(Fault),
    /// The deadline is too close.
    TooLate,
    /// The daemon has cancelled the start, and concludes the attempt itself.
    Cancelled,
}

impl<F: Into<Fault>> From<F> for NotStarted {
    fn from(fault: F) -> Self {
        Self::Failed(fault.into())
    }
}

struct Supervisor<'c> {
    tree: Tree,
    termination: Termination,
    signals: SignalFd,
    alarm: Alarm,
    orders: &'c mut Orders,
    output: PipeReader,
    output_open: bool,
    capture: &'c mut Capture,
    progress: &'c mut ProgressPipe,
}

impl<'c> Supervisor<'c> {
    /// Starts the task.
    fn start(
        dir: &Path,
        start: &StartFile,
        state: ShimState,
        signals: SignalFd,
        orders: &'c mut Orders,
        capture: &'c mut Capture,
        progress: &'c mut ProgressPipe,
    ) -> Result<Self, NotStarted> {
        let clock = BootClock;
        let timeout = start.run_timeout_ms.map(|ms| clock.now() + Duration::from_millis(ms));
        let grace = Duration::from_millis(start.grace_ms);
        let progress_timeout = start.progress_timeout_ms.map(Duration::from_millis);
        let mut termination = Termination::new(Instant::from_nanos(start.deadline_ns), timeout, grace)
            .with_stop_grace(start.stop_grace_ms.map_or(grace, Duration::from_millis))
            .with_progress_timeout(progress_timeout, clock.now());
        termination.set_alone(start.is_alone, clock.now());
        let alarm = Alarm::new()?;
        let (output, writer) = io::pipe()?;
        let flags = fcntl(&output, FcntlArg::F_GETFL).map(OFlag::from_bits_retain);
        flags
            .and_then(|flags| fcntl(&output, FcntlArg::F_SETFL(flags | OFlag::O_NONBLOCK)))
            .map_err(io::Error::from)?;
        let mut task = start.task.clone();
        task.env
            .extend(progress.descriptor().map(|descriptor| (PROGRESS_FD.to_owned(), descriptor.to_string())));
        let mut tree = Tree::prepare(&task, start, || Ok(OwnedFd::from(writer.try_clone()?)))?;
        drop(writer);
        progress.close_writer();
        // The order matters: whoever renames the start file finds either this state, or a shim that starts nothing.
        let state = ShimState { tree: tree.root(), ..state };
        let recorded = store::write_new(&dir.join(store::SHIM_STATE), &state);
        let renamed = recorded.is_ok() && !dir.join(store::START).try_exists()?;
        // No disk access may follow the announcement, after which the daemon cannot withdraw the start.
        let recorded = recorded.and_then(|()| store::reserve(&dir.join(store::EXIT)));
        let recorded = recorded.and_then(|()| orders.announce(BEGINNING));
        let received = orders.take();
        if renamed || received.contains(&Order::CancelStart) {
            tree.abandon()?;
            // Nothing has begun, and the daemon looks for this file to learn that.
            store::ignore_absent(fs::remove_file(dir.join(store::SHIM_STATE)))?;
            return Err(NotStarted::Cancelled);
        }
        // The disk may have taken long.
        let now = clock.now();
        termination.wake(now, received);
        if recorded.is_err() || !termination.may_start(now) {
            tree.abandon()?;
            recorded.map_err(|error| Fault::own("record the task's processes", &error))?;
            return Err(NotStarted::TooLate);
        }
        tree.begin();
        let output_open = true;
        Ok(Self { tree, termination, signals, alarm, orders, output, output_open, capture, progress })
    }

    /// Supervises the process tree until all of it is gone. Sets `leftovers` if processes outlived the main process and had to be
    /// killed, and `usage` if it is known.
    fn finish(mut self, leftovers: &mut Option<Leftovers>, usage: &mut Option<Usage>) -> io::Result<End> {
        let clock = BootClock;
        let mut end: Option<End> = None;
        let mut killed_since = None;
        let mut in_grace = false;
        let mut now = self.wake();
        loop {
            self.tree.reap()?;
            // The task's own end counts unless it was ordered to end before.
            if end.is_none() {
                if let Some(reason) = self.termination.reason() {
                    end = Some(reason.clone().into());
                } else if let Some(own) = self.tree.ended() {
                    self.termination.main_exited(clock.now(), own.end.clone());
                    (end, in_grace) = (Some(own.clone()), true);
                }
            }
            if self.tree.is_gone() {
                // Reads at most what a pipe can hold: a process outside the tree may have inherited the pipe and write for ever.
                self.pump(PIPE_BYTES_MAX / CHUNK_BYTES);
                self.progress.pump(PIPE_BYTES_MAX / CHUNK_BYTES);
                self.progress.end();
                *usage = self.tree.usage();
                // An end that was not observed never counts as a success.
                return Ok(end.unwrap_or_else(|| {
                    let reason = "the node could not collect the exit status".to_owned();
                    End { node_failed: true, ..AttemptEnd::Lost { reason }.into() }
                }));
            }
            let step = self.termination.step(now);
            if step != Step::Wait && std::mem::take(&mut in_grace) {
                *leftovers = self.tree.leftovers();
                // Work that a cancellation cuts short must not count as a success, which would start its dependents.
                if leftovers.is_some() && self.termination.reason() == Some(&AttemptEnd::Cancelled) {
                    end = Some(AttemptEnd::Cancelled.into());
                }
            }
            let mut pause = KILL_INTERVAL;
            match step {
                Step::Terminate => self.tree.terminate(),
                Step::Kill => {
                    let refused = self.tree.kill();
                    if now.since(*killed_since.get_or_insert(now)) >= KILL_TIMEOUT {
                        self.progress.set_left((!refused.is_empty()).then(|| proc::names(&refused)));
                        pause = KILL_INTERVAL_MAX;
                    }
                }
                Step::Wait => {}
            }
            let again = (step == Step::Kill && self.tree.kill_again()) || self.tree.awaits_group();
            let next = [again.then_some(now + pause), self.termination.next(), self.progress.next()];
            self.orders.answer(ShimStatus { deadline_ns: self.termination.fence().as_nanos() });
            self.alarm.set(next.into_iter().flatten().min())?;
            self.wait()?;
            self.pump(16);
            let has_reported = self.progress.pump(16);
            now = self.wake();
            if has_reported {
                self.termination.progress_reported(now);
            }
            self.tell(now)?;
            while let Some(signal) = self.signals.read_signal()? {
                if signal.ssi_signo != Signal::SIGCHLD as u32 {
                    // The machine sends SIGTERM to all processes when it shuts down, and a service manager when it stops the
                    // unit.
                    let reason = format!("{NODE_STOPPED}: the shim received signal {}", signal.ssi_signo);
                    self.termination.end(now, Duration::from_secs(2), AttemptEnd::Lost { reason });
                }
            }
        }
    }

    /// Applies the waiting orders, and returns the time for the next decision. A later reading of the clock could include a suspend
    /// that is not accounted for yet.
    fn wake(&mut self) -> Instant {
        // The order matters: suspended time must not be added to a deadline that the daemon sent after the suspend.
        let orders = self.orders.take();
        let now = BootClock.now();
        self.termination.wake(now, orders);
        now
    }

    /// Sends a new report to all callers, or the latest one if a new caller has connected.
    fn tell(&mut self, now: Instant) -> io::Result<()> {
        if let Some(report) = self.progress.due(now) {
            self.orders.tell(&line(report)?);
        } else if self.orders.has_new_callers() && self.progress.latest().count > 0 {
            self.orders.tell(&line(self.progress.latest())?);
        }
        Ok(())
    }

    fn wait(&self) -> io::Result<()> {
        let mut fds: Vec<PollFd<'_>> = [self.signals.as_fd(), self.alarm.as_fd()]
            .into_iter()
            .chain(self.output_open.then(|| self.output.as_fd()))
            .chain(self.tree.fd())
            .chain(self.progress.fd())
            .chain(self.orders.fds())
            .map(|fd| PollFd::new(fd, PollFlags::POLLIN))
            .collect();
        match poll(&mut fds, PollTimeout::NONE) {
            Ok(_) | Err(nix::Error::EINTR) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Moves the task's output to the disk, at most `rounds` buffers.
    fn pump(&mut self, rounds: usize) {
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
    use proto::task::TaskLimits;
    use proto::{AttemptId, TaskId};

    use super::super::stage::Stage;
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
        let shim = proc::identify(std::process::id().cast_signed()).unwrap().unwrap();
        let mut orders = Orders::new(UnixListener::bind(dir.path().join("ctl")).unwrap()).unwrap();
        let signals = tree::signals(&[Signal::SIGCHLD]).unwrap();
        let mut capture = Capture::new(dir.path(), 1024);
        // As good as a full disk.
        let gone = dir.path().join("gone");
        let state = ShimState { boot: proc::boot_id(), shim, tree: None, started_ms: None };
        let mut progress = ProgressPipe::open().unwrap();
        let started =
            Supervisor::start(&gone, &start, state, signals, &mut orders, &mut capture, &mut progress);
        let Err(NotStarted::Failed(fault)) = started else { panic!("nobody would find its processes") };
        let End { end, began, node_failed } = fault.into();
        assert!(matches!(&end, AttemptEnd::Lost { reason } if reason.contains("record")), "{end:?}");
        assert!(!began && node_failed, "the task is not to blame, and has done nothing");
        assert!(proc::descendants(&[shim.pid], &proc::table().unwrap()).is_empty());
    }
}
