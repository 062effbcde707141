//! Tracks whether a connection is idle, for its timeouts and for eviction.
//!
//! ```text
//! Idle ──first byte──► Receiving ──headers──► Responding ──body dropped──► Flushing ──flushed──► Idle
//! ```
//!
//! hyper has a single timeout for the first two phases, which cannot be both long for idle clients and short for slow ones.

use std::sync::Arc;
use std::time::Duration;

use lifecycle::Mutex;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

#[derive(Clone, Copy, Debug)]
enum Phase {
    Idle(Instant),
    Receiving(Instant),
    /// Contains the deadline of the response, if it has one.
    Responding(Option<Instant>),
    Flushing(Option<Instant>),
}

/// The kind of client that uses a connection for long polls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Poller {
    Worker,
    Waiter,
}

/// A permit that counts a connection against a limit: that of a kind of [`Poller`], or else that of the Unix socket.
type Held = Option<(Option<Poller>, OwnedSemaphorePermit)>;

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
        *self.phase.lock() = Phase::Responding(None);
        Responding(Arc::clone(self))
    }

    /// Sets or moves the time at which the connection is closed unless the current response has been written.
    pub(crate) fn respond_by(&self, deadline: Instant) {
        self.advance(|phase| {
            matches!(phase, Phase::Responding(_)).then_some(Phase::Responding(Some(deadline)))
        });
    }

    /// Returns true if a response with a [deadline](Self::respond_by) has not been written completely.
    pub(crate) fn has_deadline(&self) -> bool {
        matches!(*self.phase.lock(), Phase::Responding(Some(_)) | Phase::Flushing(Some(_)))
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
                Phase::Responding(deadline) | Phase::Flushing(deadline) => deadline,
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
    pub(crate) fn hold(&self, poller: Option<Poller>, permit: OwnedSemaphorePermit) {
        *self.held.lock() = Some((poller, permit));
    }

    /// Returns the kind of client whose limit the connection counts against, or `None` if it counts against its listener's.
    pub(crate) fn poller(&self) -> Option<Poller> {
        self.held.lock().as_ref().and_then(|(poller, _)| *poller)
    }

    fn advance(&self, next: impl FnOnce(Phase) -> Option<Phase>) {
        let mut phase = self.phase.lock();
        *phase = next(*phase).unwrap_or(*phase);
    }
}

/// Guard for a request in progress.
#[derive(Debug)]
pub(crate) struct Responding(Arc<Activity>);

impl Drop for Responding {
    fn drop(&mut self) {
        self.0.advance(|phase| match phase {
            Phase::Responding(deadline) => Some(Phase::Flushing(deadline)),
            _ => Some(Phase::Flushing(None)),
        });
    }
}
