//! Tracks whether a connection is idle, for its timeouts and for eviction.
//!
//! ```text
//! Idle ──first byte──► Receiving ──headers──► Responding ──body dropped──► Flushing ──flushed──► Idle
//! ```
//!
//! hyper has a single timeout for the first two phases, which cannot be both long for idle clients and short for slow ones.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use lifecycle::Mutex;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

#[derive(Clone, Copy, Debug)]
enum Phase {
    Idle(Instant),
    Receiving(Instant),
    Responding(Response),
    Flushing(Response),
}

/// The state of the response to the current request.
#[derive(Clone, Copy, Debug, Default)]
struct Response {
    /// Whether the handler has returned the status and the headers.
    has_head: bool,
    /// The time at which the connection is closed unless the response has been written.
    deadline: Option<Instant>,
    /// Whether the response continues after the client's EOF.
    outlasts_eof: bool,
    /// Whether the response has no predictable end, so that it must learn about that EOF.
    is_open_ended: bool,
}

/// The kind of client that uses a connection for long polls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Poller {
    Worker,
    Waiter,
    /// A worker that sends output.
    Writer,
    /// A client that reads streams.
    Reader,
}

/// A value that counts a connection against a limit until it is dropped.
pub(crate) type Permit = Box<dyn Debug + Send>;

/// The permit for the limit of a kind of [`Poller`], or else for that of the Unix socket.
type Held = Option<(Option<Poller>, Permit)>;

/// The state of one connection.
#[derive(Debug)]
pub(crate) struct Activity {
    phase: Mutex<Phase>,
    held: Mutex<Held>,
    pub(crate) evicted: CancellationToken,
    /// Canceled when the client has closed its side of the connection.
    pub(crate) input_ended: CancellationToken,
}

impl Default for Activity {
    fn default() -> Self {
        Self {
            phase: Mutex::new(Phase::Idle(Instant::now())),
            held: Mutex::default(),
            evicted: CancellationToken::new(),
            input_ended: CancellationToken::new(),
        }
    }
}

impl Activity {
    /// Records that the client has sent data.
    pub(crate) fn received(&self) {
        self.advance(|phase| matches!(phase, Phase::Idle(_)).then(|| Phase::Receiving(Instant::now())));
    }

    /// Marks the connection as busy until the guard is dropped and the response is flushed.
    pub(crate) fn respond(self: &Arc<Self>) -> Responding {
        *self.phase.lock() = Phase::Responding(Response::default());
        Responding(Arc::clone(self))
    }

    /// Sets or moves the time at which the connection is closed unless the current response has been written.
    pub(crate) fn respond_by(&self, deadline: Instant) {
        self.update(|response| response.deadline = Some(deadline));
    }

    /// Lets the current response continue after the client's EOF. An open-ended response must observe
    /// [`input_ended`](Self::input_ended), because the client may have disconnected.
    pub(crate) fn outlast_eof(&self, is_open_ended: bool) {
        self.update(|response| *response = Response { outlasts_eof: true, is_open_ended, ..*response });
    }

    /// Returns true if an open-ended response that [outlasts the EOF](Self::outlast_eof) is in progress.
    pub(crate) fn is_open_ended(&self) -> bool {
        matches!(*self.phase.lock(), Phase::Responding(Response { is_open_ended: true, .. }))
    }

    /// Returns true until a response that has a deadline or outlasts the EOF has been written completely.
    pub(crate) fn withholds_eof(&self) -> bool {
        match *self.phase.lock() {
            Phase::Responding(it) | Phase::Flushing(it) => it.deadline.is_some() || it.outlasts_eof,
            Phase::Idle(_) | Phase::Receiving(_) => false,
        }
    }

    /// Returns true if the handler is still running, so that only `100 Continue` can have been written.
    pub(crate) fn is_handling(&self) -> bool {
        matches!(*self.phase.lock(), Phase::Responding(Response { has_head: false, .. }))
    }

    /// Records that all pending output has been written.
    pub(crate) fn flushed(&self) {
        self.advance(|phase| matches!(phase, Phase::Flushing(_)).then(|| Phase::Idle(Instant::now())));
    }

    /// Returns the time since which the connection has been waiting for its client, or `None` if a request is in progress.
    pub(crate) fn idle_since(&self) -> Option<Instant> {
        match *self.phase.lock() {
            Phase::Idle(since) | Phase::Receiving(since) => Some(since),
            Phase::Responding(_) | Phase::Flushing(_) => None,
        }
    }

    /// Completes when the connection has been idle for `idle`, the headers of a request are incomplete after
    /// `head`, or a response has missed its deadline.
    pub(crate) async fn timed_out(&self, idle: Duration, head: Duration) {
        loop {
            let now = Instant::now();
            let deadline = match *self.phase.lock() {
                Phase::Idle(since) => Some(since + idle),
                Phase::Receiving(since) => Some(since + head),
                Phase::Responding(response) | Phase::Flushing(response) => response.deadline,
            };
            if deadline.is_some_and(|deadline| deadline <= now) {
                return;
            }
            // No later phase can time out before this check, so requests need not wake this future or reset its timer.
            let check = now + idle.min(head);
            sleep_until(deadline.map_or(check, |deadline| deadline.min(check))).await;
        }
    }

    /// Replaces the connection's permit.
    pub(crate) fn hold(&self, poller: Option<Poller>, permit: Permit) {
        *self.held.lock() = Some((poller, permit));
    }

    /// Returns the kind of client whose limit the connection counts against, or `None` if it counts against its listener's.
    pub(crate) fn poller(&self) -> Option<Poller> {
        self.held.lock().as_ref().and_then(|(poller, _)| *poller)
    }

    fn update(&self, change: impl FnOnce(&mut Response)) {
        if let Phase::Responding(response) = &mut *self.phase.lock() {
            change(response);
        }
    }

    fn advance(&self, next: impl FnOnce(Phase) -> Option<Phase>) {
        let mut phase = self.phase.lock();
        *phase = next(*phase).unwrap_or(*phase);
    }
}

/// Guard for a request in progress.
#[derive(Debug)]
pub(crate) struct Responding(Arc<Activity>);

impl Responding {
    /// Records that the handler has returned the head of the response.
    pub(crate) fn begin(&self) {
        self.0.update(|response| response.has_head = true);
    }
}

impl Drop for Responding {
    fn drop(&mut self) {
        self.0.advance(|phase| match phase {
            Phase::Responding(response) => Some(Phase::Flushing(response)),
            _ => Some(Phase::Flushing(Response::default())),
        });
    }
}
