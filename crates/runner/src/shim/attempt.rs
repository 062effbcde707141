//! Runs one attempt in a shim, from reading the start file to recording the outcome.

use std::ffi::{CString, OsString};
use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::process::ExitCode;
use std::time::Instant;

use clock::{BootClock, Clock};
use nix::sys::prctl;
use proto::runner::Outcome;
use proto::task::AttemptEnd;

use super::capture::Capture;
use super::commands::ControlSocket;
use super::output_line;
use super::server::Pool;
use super::supervise::{NotStarted, Observed, Shim, Supervisor};
use super::tail::Tail;
use super::tree::End;
use super::wire::{FinalMessage, OUTPUT_LOST, PREPARING, ShimState, StartFile, Task, line};
use crate::context::ResultError;
use crate::fault::Fault;
use crate::store;

/// The conditions under which a shim may take another attempt.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reuse {
    /// The pool from which the fork server would take the shim.
    pub(super) pool: Pool,
    /// The time by which the attempt must have finished.
    pub(super) until: Instant,
}

/// The state of a shim after an attempt.
#[derive(Debug)]
pub(super) enum Finished {
    Exit(ExitCode),
    /// The outcome is recorded, and the shim can take another attempt.
    Reusable,
}

/// Runs the attempt with directory `dir`, and accepts commands on `listener`. `about` contains the environment variables that
/// describe the attempt to the task's program, unless this process already has them.
///
/// A result that cannot be written to the disk is sent to the daemon instead.
pub(super) fn run(
    shim: &mut Shim,
    dir: &Path,
    about: Vec<(OsString, OsString)>,
    listener: OwnedFd,
    reuse: Option<Reuse>,
) -> io::Result<Finished> {
    let mut control = ControlSocket::new(UnixListener::from(listener))?;
    control.announce(PREPARING)?;
    let state = ShimState { boot: shim.boot.clone(), shim: shim.id, tree: None, started_ms: None };
    let mut start = match read_order(dir, &state) {
        Ok(Some(start)) => start,
        Ok(None) => return Ok(Finished::Exit(ExitCode::SUCCESS)),
        Err(error) => {
            let fault = Fault::own(format!("write to {}", dir.display()), &error);
            control.end(&line(&FinalMessage { fault: Some(fault), outcome: None })?);
            return Err(error);
        }
    };
    start.task.about = about;
    // The name identifies the task in process listings. It can have 15 characters.
    let name = format!("taskd:{:.8}", start.attempt.task.to_string());
    let _ = CString::new(name).map(|name| prctl::set_name(&name));
    let clock = BootClock;
    let started_ms = clock.wall().0;
    let state = ShimState { started_ms: Some(started_ms), ..state };
    // Secrets are read before the task starts, because a blocked read must not delay the enforcement of its deadline.
    let secrets = start.task.stage.secrets.clone();
    let tail = if start.wants_tail { Tail::masking(secrets) } else { Tail::masking_on_demand(secrets) };
    let mut capture = Capture::new(dir, start.output_bytes_max).with_tail(tail);
    let (mut left_alive, mut observed) = (None, Observed::default());
    let end = match Supervisor::start(shim, dir, &start, state, &mut control, &mut capture) {
        Ok(supervisor) => supervisor.finish(&mut observed).unwrap_or_else(|error| {
            let fault = Fault::own("supervise the attempt to completion", &error);
            left_alive = Some(error);
            End { began: true, ..fault.into() }
        }),
        Err(NotStarted::Cancelled) => return Ok(Finished::Exit(ExitCode::SUCCESS)),
        Err(NotStarted::TooLate) => {
            let reason =
                "the node's permission to run attempts expired before the attempt started".to_owned();
            End { end: AttemptEnd::Lost { reason }, began: false, node_failed: true }
        }
        Err(NotStarted::Failed(fault)) => fault.into(),
    };
    let Observed { leftovers, mut usage, checkpoint, stdout, pool } = observed;
    let end = settle_workspace(&start, end, started_ms);
    let (End { end, began, node_failed }, result) = collect_result(&start.task, end, &stdout);
    if let Some(usage) = &mut usage {
        usage.output_bytes = capture.total();
    }
    let wants_line = output_line::explains(&end);
    let needs_tail = start.wants_tail || wants_line;
    let has_read_secrets = needs_tail && !start.task.stage.secrets.is_empty();
    let tail = if needs_tail { capture.take_tail() } else { None };
    let outcome = Outcome {
        attempt: start.attempt,
        checkpoint: checkpoint.filter(|_| !end.is_success()),
        end,
        started_ms: began.then_some(started_ms),
        ended_ms: clock.wall().0,
        output_bytes: capture.total(),
        node_failed,
        leftovers: leftovers.map(Box::new),
        usage: usage.filter(|_| began).map(Box::new),
        result,
        output_line: tail.as_deref().filter(|_| wants_line).and_then(output_line::select),
        tail: tail.filter(|_| start.wants_tail),
    };
    let may_reuse = reuse.is_some_and(|reuse| pool == Some(reuse.pool) && Instant::now() < reuse.until)
        && !node_failed
        && !has_read_secrets
        && !capture.has_failed()
        && control.is_undisturbed();
    // A record asserts that the process tree has exited. If this process could not ensure that, the daemon does.
    if let Err(error) = left_alive.map_or_else(|| record(dir, &outcome, may_reuse), Err) {
        control.end(&line(&FinalMessage { fault: None, outcome: Some(outcome) })?);
        return Err(error);
    }
    // The order matters. A daemon sends a command before it reads the state file to kill the processes that the file names.
    // Either the daemon finds no file, or this shim finds the command and exits.
    if may_reuse && fs::remove_file(dir.join(store::SHIM_STATE)).is_ok() && control.is_undisturbed() {
        return Ok(Finished::Reusable);
    }
    Ok(Finished::Exit(if capture.has_failed() { ExitCode::from(OUTPUT_LOST) } else { ExitCode::SUCCESS }))
}

/// Reads the attempt's start file. Returns none if the start was canceled.
fn read_order(dir: &Path, state: &ShimState) -> io::Result<Option<StartFile>> {
    match store::read(&dir.join(store::START)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            // The node health check expects this file.
            store::write_new(&dir.join(store::SHIM_STATE), state).map(|()| None)
        }
        read => read.map(Some),
    }
}

/// Makes the workspace of a task that has exited durable, and records the exit. Turns a success into a failure if that fails or
/// the workspace is too large.
fn settle_workspace(StartFile { attempt, task, .. }: &StartFile, end: End, started_ms: u64) -> End {
    let workspace = task.context.as_ref().and_then(|context| context.workspace.as_ref());
    let Some(workspace) = workspace.filter(|_| matches!(end.end, AttemptEnd::Exited { .. })) else {
        return end;
    };
    let is_item = task.env.iter().any(|(name, _)| name == "TASKD_ITEM_INDEX");
    let synced = workspace.sync(started_ms, is_item);
    if !end.end.is_success() {
        // The task may have failed because the disk is full. A node fault would repeat it regardless of its retry policy.
        let _ = workspace.record_exit(*attempt);
        return end;
    }
    match synced.and_then(|bytes| workspace.record_exit(*attempt).map(|()| workspace.excess(bytes))) {
        Ok(Some(message)) => AttemptEnd::Refused { message }.into(),
        Ok(None) => end,
        Err(error) => End { began: true, ..Fault::own("write the workspace to disk", &error).into() },
    }
}

/// Reads the result of a task that has succeeded. Turns the success into a failure if the result is unusable.
fn collect_result(task: &Task, end: End, stdout: &[u8]) -> (End, Option<Box<str>>) {
    let Some(context) = task.context.as_ref().filter(|_| end.end.is_success()) else { return (end, None) };
    match context.result(task.stage.identity.map(|(user, _)| user), stdout) {
        Ok(result) => (end, result),
        Err(ResultError::Io(error)) => {
            (End { began: true, ..Fault::own("read the task's result", &error).into() }, None)
        }
        Err(error) => (AttemptEnd::Refused { message: error.to_string() }.into(), None),
    }
}

/// Records the outcome. If `daemon_syncs` is true, the daemon syncs the record unless a leader commits the outcome first.
///
/// Drops the checkpoint and the output if the disk has no room for them. The result is never dropped, because later steps would run as
/// if the task had returned none.
fn record(dir: &Path, outcome: &Outcome, daemon_syncs: bool) -> io::Result<()> {
    let path = dir.join(store::EXIT);
    let write = |outcome: &Outcome| {
        if daemon_syncs {
            store::write_atomically(&path, outcome)
        } else {
            store::write_durably(&path, outcome)
        }
    };
    let has_extras = outcome.checkpoint.is_some() || outcome.tail.is_some() || outcome.output_line.is_some();
    if has_extras && write(outcome).is_ok() {
        return Ok(());
    }
    // The reserved space is enough for the rest, unless there is a long result.
    write(&Outcome { checkpoint: None, tail: None, output_line: None, ..outcome.clone() })
}
