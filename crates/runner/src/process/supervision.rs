//! Supervision of a running shim: forwards commands to it, receives its reports, and kills its processes if it fails to.

use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::process::ExitStatus;
use std::time::Duration;

use proto::AttemptId;
use tokio::time;

use super::withdrawal::withdraw;
use crate::adopt::{KnownExit, Shim};
use crate::attempt::{Control, EndRequest};
use crate::blocking::blocking;
use crate::deadline::Permit;
use crate::leftovers::{self, Leftover};
use crate::service::Reports;
use crate::shim::wire::{FinalMessage, LINE_BYTES_MAX, Order, PREPARING, ShimReport, line};
use crate::store::Store;

/// Interval between two rounds of killing a process tree.
const KILL_INTERVAL: Duration = Duration::from_millis(20);
/// Number of rounds after which the interval between the rounds grows, because each round reads all of `/proc`.
const KILL_ROUNDS: u32 = 100;
/// Interval between two rounds after [`KILL_ROUNDS`].
const KILL_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// Interval between two attempts to withdraw an overdue start from a shim that has sent nothing yet.
const WITHDRAW_INTERVAL: Duration = Duration::from_secs(1);

/// Result of a shim that has exited.
#[derive(Clone, Debug)]
pub(crate) struct ShimEnd {
    /// The last termination request, if there was one.
    pub(super) request: Option<EndRequest>,
    /// Exit status of the shim; unknown if it was adopted.
    pub(super) status: Option<ExitStatus>,
    /// Result that the shim could not write to disk, and has sent to the daemon instead.
    pub(super) final_message: Option<FinalMessage>,
}

/// Forwards deadlines and commands to the shim until it has exited. Returns none if the start was withdrawn instead, because the
/// task had not started by `start_by` or by its kill deadline.
pub(crate) async fn supervise(
    store: &Store,
    attempt: AttemptId,
    mut shim: Shim,
    link: UnixStream,
    reports: &Reports,
    control: &mut Control,
    mut start_by: Option<time::Instant>,
) -> Option<ShimEnd> {
    let mut reader = ReportReader::new(&link);
    let mut link = Some(link);
    // Time at which the daemon kills the processes itself, and the number of rounds so far.
    let (mut hard_at, mut rounds) = (None, 0_u32);
    loop {
        let hard = hard_at.map(|at| control.until(at));
        tokio::select! {
            biased;
            KnownExit { status, start_fault } = shim.ended() => {
                let start_fault = start_fault.map(|fault| FinalMessage { fault: Some(fault), outcome: None });
                let final_message = start_fault.or_else(|| reader.final_message());
                return Some(ShimEnd { request: control.request(), status, final_message });
            }
            Ok(()) = control.end.changed() => {
                let Some(request) = control.request() else { continue };
                let grace_ms = request.grace.as_millis() as u64;
                send_command(&mut link, &Order::Terminate { grace_ms, end: request.end.clone() });
                hard_at = Some(request.hard_at);
            }
            Ok(()) = control.permit.changed() => {
                let permit = *control.permit.borrow_and_update();
                if let Some(Permit { until, is_alone }) = permit {
                    send_command(&mut link, &Order::Extend { deadline_ns: until.as_nanos(), is_alone });
                }
            }
            report = reader.next_report() => {
                if let Some(checkpoint) = report.checkpoint {
                    reports.checkpoint(checkpoint);
                }
                reports.progress(report.progress);
                reports.left(report.left);
            }
            () = time::sleep_until(start_by.unwrap_or_else(time::Instant::now)), if start_by.is_some() => {
                if reader.withdraw(&mut link) {
                    return None;
                }
                start_by = reader.preparing.is_none().then(|| time::Instant::now() + WITHDRAW_INTERVAL);
            }
            () = time::sleep(hard.unwrap_or_default()), if hard.is_some() => {
                if reader.withdraw(&mut link) {
                    return None;
                }
                if rounds == 0 {
                    tracing::warn!(%attempt, "the shim did not terminate the attempt in time; killing the processes directly");
                }
                // The shim is killed last, so that it can report why its processes survive. A shim that has not started by now
                // never will, and no record identifies it.
                if kill_round(store, attempt, rounds).await {
                    return Some(ShimEnd { request: control.request(), status: None, final_message: reader.final_message() });
                }
                rounds = rounds.saturating_add(1);
                hard_at = Some(control.clock.now() + pause(rounds));
            }
        }
    }
}

/// Reader of a shim's reports.
#[derive(Debug)]
struct ReportReader {
    link: Option<tokio::net::UnixStream>,
    pending: Vec<u8>,
    final_message: Option<FinalMessage>,
    /// True if the shim's newest line is [`PREPARING`]. None before its first line.
    preparing: Option<bool>,
}

impl ReportReader {
    /// Creates a reader for the connection `link`. If that fails, only the shim's reports are lost.
    fn new(link: &UnixStream) -> Self {
        let link = link.try_clone().and_then(tokio::net::UnixStream::from_std).ok();
        Self { link, pending: Vec::new(), final_message: None, preparing: None }
    }

    /// Waits for new reports and returns the newest. Cancel safe.
    async fn next_report(&mut self) -> ShimReport {
        loop {
            let Some(link) = &self.link else { return std::future::pending().await };
            if link.readable().await.is_err() {
                self.link = None;
                continue;
            }
            let mut chunk = [0; 16 * 1024];
            match link.try_read(&mut chunk) {
                Ok(count) if count > 0 && self.pending.len() < LINE_BYTES_MAX => {
                    self.pending.extend_from_slice(&chunk[..count]);
                }
                Err(error)
                    if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {}
                Ok(_) | Err(_) => self.link = None,
            }
            if let Some(report) = self.newest() {
                return report;
            }
        }
    }

    /// Returns the newest report among the complete lines received.
    fn newest(&mut self) -> Option<ShimReport> {
        let end = self.pending.iter().rposition(|byte| *byte == b'\n')?;
        let lines: Vec<u8> = self.pending.drain(..=end).collect();
        let newest = lines[..end].rsplit(|byte| *byte == b'\n').next().unwrap_or_default();
        self.preparing = Some(lines == PREPARING);
        let report = serde_json::from_slice(newest).ok();
        if report.is_none() {
            self.final_message = FinalMessage::parse(newest);
        }
        report
    }

    /// Withdraws the start if the shim is still preparing it. Returns true if the task will never start.
    fn withdraw(&self, link: &mut Option<UnixStream>) -> bool {
        let preparing = self.preparing == Some(true) && self.pending.is_empty();
        let socket = self.link.as_ref().filter(|_| preparing);
        socket.is_some_and(|socket| withdraw(socket, || send_command(link, &Order::CancelStart)))
    }

    /// Returns the last message of an exited shim, if it was not a report.
    fn final_message(mut self) -> Option<FinalMessage> {
        // Reads from the socket directly, since the runtime may not have noticed new data yet. The socket does not block.
        let link = self.link.take().and_then(|link| link.into_std().ok());
        if let Some(mut link) = link {
            // Reads to the end of the stream, or as much as is available.
            let _ = link.read_to_end(&mut self.pending);
            self.newest();
        }
        self.final_message
    }
}

/// Sends a command to the shim without blocking. If a stopped shim does not read, the daemon kills the processes later. Returns
/// true if the command was sent.
fn send_command(link: &mut Option<UnixStream>, order: &Order) -> bool {
    let Some(stream) = link else { return false };
    // Write to the socket directly, since the runtime does not write until it has first seen the socket as writable.
    let sent = line(order).and_then(|line| Ok(stream.write(&line)? == line.len()));
    match sent {
        Ok(true) => return true,
        // Keep the connection: a stopped shim that resumes must receive the next command.
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
        // A partial line would corrupt the next one.
        Ok(false) | Err(_) => *link = None,
    }
    false
}

/// Kills the attempt's processes until none is left.
pub(super) async fn kill_all(store: &Store, attempt: AttemptId) {
    let mut rounds = 0_u32;
    while !kill_round(store, attempt, rounds).await {
        rounds = rounds.saturating_add(1);
        time::sleep(pause(rounds)).await;
    }
}

/// Returns the pause before the next round of killing. It grows after many rounds, because the remaining processes then hang in
/// the kernel or belong to another user, or `/proc` cannot be read.
fn pause(rounds: u32) -> Duration {
    if rounds > KILL_ROUNDS { KILL_INTERVAL_MAX } else { KILL_INTERVAL }
}

/// Kills the attempt's processes once. Returns true if no process was left.
async fn kill_round(store: &Store, attempt: AttemptId, round: u32) -> bool {
    let store = store.clone();
    let killed = blocking(move || {
        let leftover = Leftover::take(attempt, store.attempt(attempt))?;
        leftovers::kill(&[leftover])
    });
    match killed.await {
        Ok(0) => return true,
        Ok(count) if round == KILL_ROUNDS => {
            tracing::error!(%attempt, count, "processes are still running after SIGKILL")
        }
        Err(error) if round.is_multiple_of(KILL_ROUNDS) => {
            tracing::error!(%attempt, %error, "cannot list the attempt's processes; treating it as still running");
        }
        Ok(_) | Err(_) => {}
    }
    false
}
