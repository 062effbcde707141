//! The cheaply cloneable [`Handle`] to a runner, and the requests that it sends to the owner loop.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use clock::Instant;
use proto::archive::{Gap, OutputBacklog, OutputPiece};
use proto::runner::{Inventory, NodeFault, OutputChunk, Presence, RunnerError, StartBatch, StartReply};
use proto::{AttemptId, FencingToken, Grant, Incarnation};
use tokio::sync::{mpsc, oneshot, watch};

use crate::outbox::Outbox;
use crate::phase::PhaseId;
use crate::server::Server;

/// Upper bound on the requests that are queued for the runner's owner loop. Further senders wait until there is room.
pub(crate) const QUEUE_MAX: usize = 256;

pub(crate) type Reply<T> = oneshot::Sender<Result<T, RunnerError>>;

/// A leader's request, with the channel for the reply.
#[derive(Debug)]
pub(crate) enum Request {
    Start { batch: StartBatch, reply: Reply<Vec<StartReply>> },
    Cancel { token: FencingToken, attempts: Vec<AttemptId>, reply: Reply<Vec<Presence>> },
    Confirm { token: FencingToken, attempts: Vec<AttemptId>, reply: Reply<Vec<Presence>> },
    Inventory { token: FencingToken, reply: Reply<Inventory> },
    Output { attempt: AttemptId, offset: u64, bytes_max: u32, reply: Reply<OutputChunk> },
}

/// Preparation for a stop, while the rest of the node still works.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Closing {
    No,
    /// The runner accepts no more work.
    Drain,
    /// The runner accepts no more work, and sends its shutdown report to the leader.
    Stop,
    /// Like `Stop`, and the runner requests a longer deadline for its attempts, because no daemon will send heartbeats for a
    /// while.
    Leave {
        more: Duration,
    },
}

/// Status of a runner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// Current phase of the runner.
    pub phase: PhaseId,
    /// Number of attempts that may run at a time.
    pub slots: u32,
    /// Number of running attempts.
    pub running: u32,
    /// Number of further attempts that the runner would accept now.
    pub free: u32,
    /// Number of outcomes that no leader has acknowledged.
    pub unacknowledged: usize,
    /// Size of the output of finished attempts that this node keeps on its disk, in bytes.
    pub output_bytes: u64,
    /// The leader's current permission to run attempts; without it the runner starts nothing.
    pub grant: Option<Grant>,
    /// The token with the highest epoch that the runner has seen. Calls with a lower epoch are rejected.
    pub floor: Option<FencingToken>,
    /// Earlier incarnations of this node whose attempts have all finished or were adopted.
    pub ended_incarnations: Vec<Incarnation>,
    /// True once a leader has agreed to let attempts run longer, as [`Handle::prepare_to_leave`] requests.
    pub extended: bool,
    /// True once a leader has recorded that this runner starts no more attempts. Starts that were still in flight can then run
    /// elsewhere immediately.
    pub parted: bool,
    /// The failure that prevents the node from running tasks, if there is one.
    pub fault: Option<NodeFault>,
}

/// A cheaply cloneable handle to a runner. It can send requests, but can neither stop the runner nor keep it alive: after the
/// stop every request is rejected. Only the output for the archive remains available.
#[derive(Clone, Debug)]
pub struct Handle {
    pub(crate) requests: mpsc::Sender<Request>,
    pub(crate) observed: watch::Sender<Option<FencingToken>>,
    pub(crate) closing: watch::Sender<Closing>,
    pub(crate) status: watch::Receiver<Status>,
    pub(crate) deadline: watch::Receiver<Option<Instant>>,
    pub(crate) outbox: Option<Arc<Outbox>>,
}

impl Handle {
    /// Returns the service for leaders, to be served on each of their connections.
    pub fn server(&self) -> Server {
        Server::new(self.requests.clone())
    }

    /// Passes the current leader's token from the coordination service to the runner. Until the first call of this method, the
    /// runner rejects all leaders and sends no reports. A token with a lower epoch than before has no effect.
    pub fn observe(&self, token: FencingToken) {
        // The loop sees only the latest value, so a lower token must not replace a higher one.
        self.observed.send_if_modified(|seen| {
            let known = seen.is_some_and(|seen| seen.cluster == token.cluster && seen.epoch >= token.epoch);
            if !known {
                *seen = Some(token);
            }
            !known
        });
    }

    /// Makes the runner accept no more work; running attempts continue.
    pub fn close(&self) {
        self.closing.send_if_modified(|closing| {
            let is_changed = *closing == Closing::No;
            if is_changed {
                *closing = Closing::Drain;
            }
            is_changed
        });
    }

    /// Prepares a stop that [terminates](crate::Runner::stop) running attempts, which continue until then. The runner permanently
    /// stops accepting work, and notifies the leader. [`Status::parted`] shows whether a leader has recorded that.
    pub fn prepare_to_stop(&self) {
        self.closing.send_if_modified(|closing| {
            let is_changed = matches!(closing, Closing::No | Closing::Drain);
            if is_changed {
                *closing = Closing::Stop;
            }
            is_changed
        });
    }

    /// Prepares a stop that [leaves](crate::Runner::leave) running attempts to the next daemon. The runner accepts no more work,
    /// and requests that the leader extend the deadline of its attempts by `more`. [`Status::extended`] shows whether a leader
    /// has agreed.
    pub fn prepare_to_leave(&self, more: Duration) {
        self.closing.send_if_modified(|closing| {
            let known = matches!(closing, Closing::Leave { .. });
            if !known {
                *closing = Closing::Leave { more };
            }
            !known
        });
    }

    /// Returns true if the owner loop has stopped or crashed. Every request is rejected from then on. Nothing else reports a
    /// crash.
    pub fn has_ended(&self) -> bool {
        self.requests.is_closed()
    }

    /// Returns the time until which this node may run attempts without another response from a leader. None if it may run
    /// nothing.
    ///
    /// While attempts run, this is the earliest of their deadlines, which include disconnect tolerances and the promises of
    /// failsafe mode.
    pub fn may_run_until(&self) -> Option<Instant> {
        *self.deadline.borrow()
    }

    /// Returns a receiver with the runner's current status and its changes.
    pub fn status(&self) -> watch::Receiver<Status> {
        self.status.clone()
    }
}

/// The methods that the archive calls. They form a trait so that they are not part of the public API of [`Handle`].
pub trait OutputCalls {
    /// Returns the backlog of unarchived output, or `None` unless [`archives_output`](crate::Options::archives_output) is set.
    /// Each call measures the output of up to 64 running attempts, and uses the last known size for the others.
    fn output_backlog(&self) -> impl Future<Output = Option<OutputBacklog>> + Send;

    /// Returns up to `bytes_max` of unarchived output, of running and finished attempts. The pieces of an attempt are in order,
    /// and are returned again until [`output_archived`](Self::output_archived) confirms them.
    ///
    /// # Errors
    /// The disk does not respond within 10 s.
    fn unarchived_output(
        &self,
        bytes_max: usize,
    ) -> impl Future<Output = io::Result<Vec<OutputPiece>>> + Send;

    /// Confirms archived pieces, each by its attempt, its end offset and [`OutputPiece::is_last`]. A piece also confirms the earlier
    /// pieces of its attempt.
    fn output_archived(&self, pieces: Vec<(AttemptId, u64, bool)>) -> impl Future<Output = ()> + Send;

    /// Returns the attempts whose output was removed or became unreadable before it was archived, since the previous call.
    fn take_output_gap(&self) -> impl Future<Output = Option<Gap>> + Send;
}

impl OutputCalls for Handle {
    async fn output_backlog(&self) -> Option<OutputBacklog> {
        Some(self.outbox.as_ref()?.backlog().await)
    }

    async fn unarchived_output(&self, bytes_max: usize) -> io::Result<Vec<OutputPiece>> {
        let Some(outbox) = &self.outbox else { return Ok(Vec::new()) };
        outbox.read(bytes_max).await
    }

    async fn output_archived(&self, pieces: Vec<(AttemptId, u64, bool)>) {
        if let Some(outbox) = &self.outbox {
            outbox.confirm(pieces).await;
        }
    }

    async fn take_output_gap(&self) -> Option<Gap> {
        self.outbox.as_ref()?.queue().take_gap()
    }
}
