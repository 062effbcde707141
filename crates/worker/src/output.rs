//! The logs and streams of attempts, from the handler to the leader.
//!
//! ```text
//!  Context::write ────────┐
//!  log_writer ──► Decoder ┴─► Output (per attempt) ──► Outbox with Tails (per worker) ──► Sender
//! ```
//!
//! **Invariant:** writing never waits for the cluster, and neither does the end of an attempt.

mod decoder;
mod sender;
mod tails;

use std::sync::Arc;

use lifecycle::Mutex;
use proto::AttemptId;
use proto::output::{self, Channel, OutputSizes};
use proto::worker::{TaskError, WorkerEnd, WorkerOutcome};
use tokio::sync::Notify;
use tokio::time::Instant;

use self::decoder::Decoder;
pub use self::sender::OutputLink;
pub(crate) use self::sender::Sender;
use self::tails::Tails;

/// The size of the end of a log that the leader stores with an unsuccessful attempt, in bytes.
const STORED_LOG_BYTES_MAX: usize = 4 * 1024;

/// The output that a worker retains for its sender.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    tails: Mutex<Tails>,
    changed: Notify,
}

impl Outbox {
    /// Offers all retained output again, because a new leader may lack it.
    pub(crate) fn resend(&self) {
        self.tails.lock().resend();
        self.changed.notify_one();
    }
}

/// The two channels of one attempt.
#[derive(Debug)]
pub(crate) struct Output {
    attempt: AttemptId,
    outbox: Arc<Outbox>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    sizes: OutputSizes,
    decoder: Decoder,
    has_ended: bool,
}

impl Output {
    pub(crate) fn new(attempt: AttemptId, outbox: Arc<Outbox>) -> Self {
        outbox.tails.lock().begin(attempt);
        Self { attempt, outbox, state: Mutex::default() }
    }

    /// Appends to the stream.
    pub(crate) fn write(&self, text: &str) {
        self.append(&mut self.state.lock(), Channel::Stream, text);
    }

    /// Appends the output of a logger to the log.
    pub(crate) fn log(&self, bytes: &[u8]) {
        let mut state = self.state.lock();
        let text = state.decoder.decode(bytes);
        self.append(&mut state, Channel::Log, &text);
    }

    /// Returns the retained text of the stream.
    pub(crate) fn written(&self) -> String {
        self.last(Channel::Stream, usize::MAX)
    }

    /// Closes both channels, and adds their final sizes to `end`. The error of a failed attempt is appended
    /// to its log, unless that is empty.
    pub(crate) fn finish(&self, end: &mut WorkerEnd) {
        let mut state = self.state.lock();
        let has_failed = !end.snoozed
            && !matches!(
                end.outcome,
                WorkerOutcome::Succeeded | WorkerOutcome::Declined | WorkerOutcome::Released
            );
        if has_failed && state.sizes.log_bytes > 0 {
            let log = self.last(Channel::Log, STORED_LOG_BYTES_MAX);
            if let Some(error) = &end.error {
                let separator = if log.ends_with('\n') { "" } else { "\n" };
                let text = format!("{separator}Error: {}\n", describe(error));
                self.append(&mut state, Channel::Log, &Decoder::default().decode(text.as_bytes()));
            }
            end.log = Some(log).filter(|log| !log.is_empty());
        }
        end.output = output::sizes(state.sizes.log_bytes, state.sizes.stream_bytes);
        let had_ended = std::mem::replace(&mut state.has_ended, true);
        if end.output.is_some() && !had_ended {
            self.outbox.tails.lock().end(self.attempt, Instant::now());
            self.outbox.changed.notify_one();
        }
    }

    fn last(&self, channel: Channel, bytes_max: usize) -> String {
        self.outbox.tails.lock().last(self.attempt, channel, bytes_max)
    }

    fn append(&self, state: &mut State, channel: Channel, text: &str) {
        if state.has_ended || text.is_empty() {
            return;
        }
        let size =
            if channel == Channel::Log { &mut state.sizes.log_bytes } else { &mut state.sizes.stream_bytes };
        self.outbox.tails.lock().append(self.attempt, channel, *size, text);
        *size += text.len() as u64;
        self.outbox.changed.notify_one();
    }
}

/// Returns the message of an error, and its `Debug` form if that adds anything.
fn describe(error: &TaskError) -> String {
    let message = &error.message;
    match &error.traceback {
        Some(traceback) if traceback.contains(message) => traceback.clone(),
        Some(traceback) => format!("{message}\n{traceback}"),
        None => message.clone(),
    }
}
