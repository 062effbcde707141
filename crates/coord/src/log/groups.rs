//! Group commit for the parts of bodies: concurrent creations and deletions share one fenced transaction.
//!
//! A group is only an optimization. If it fails, each caller determines the outcome for its own part and repeats the step alone.

use std::sync::Arc;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::sync::{mpsc, oneshot};

use super::core::REGROW;
use super::store::{Step, Store, SubmitError};
use crate::limit::SUSPECT_BYTES;

/// Number of steps that may wait for a transaction. Further callers wait for room.
const QUEUE_MAX: usize = 4_096;

/// Number of unconfirmed transactions. Segments use the same connection, so at most 1 MiB of parts precedes one.
const IN_FLIGHT_MAX: usize = 16;

/// Number of unconfirmed transactions from which only full ones are sent.
const PARTIAL_IN_FLIGHT_MAX: usize = 2;

/// Size that a step adds to a request besides its path and data, in bytes: a header, lengths and an ACL.
const STEP_OVERHEAD_BYTES: usize = 64;

type Outcome = Result<(), SubmitError>;

/// A step, and the channel for the outcome of its transaction.
type Request = (Step, oneshot::Sender<Outcome>);

/// Handle for adding steps to shared transactions.
#[derive(Debug)]
pub(super) struct Groups(mpsc::Sender<Request>);

impl Groups {
    /// Returns the handle and the future that sends the transactions. Each begins with `fence`, and exceeds `bytes_max` only if
    /// it has a single step.
    pub(super) fn new(
        store: Arc<dyn Store>,
        fence: Step,
        bytes_max: usize,
    ) -> (Self, impl Future<Output = ()> + Send + 'static) {
        let (sender, requests) = mpsc::channel(QUEUE_MAX);
        (Self(sender), run(store, fence, SizeLimit::new(bytes_max), requests))
    }

    /// Commits `step` together with those of other callers. A rejection may concern any step of the transaction.
    pub(super) async fn submit(&self, step: Step) -> Outcome {
        let (sender, outcome) = oneshot::channel();
        // If the log has stopped, `sender` is dropped here.
        drop(self.0.send((step, sender)).await);
        outcome.await.unwrap_or(Err(SubmitError::Unanswered))
    }
}

async fn run(
    store: Arc<dyn Store>,
    fence: Step,
    mut limit: SizeLimit,
    mut requests: mpsc::Receiver<Request>,
) {
    let mut in_flight = FuturesUnordered::new();
    // The steps of the next transaction with their size, and the step that did not fit into it.
    let (mut group, mut bytes, mut overflow) = (Vec::new(), 0, None);
    loop {
        while let Some(request) = overflow.take().or_else(|| requests.try_recv().ok()) {
            let size = step_bytes(&request.0);
            if !group.is_empty() && bytes + size > limit.bytes {
                overflow = Some(request);
                break;
            }
            bytes += size;
            group.push(request);
        }
        let in_flight_max = if overflow.is_some() { IN_FLIGHT_MAX } else { PARTIAL_IN_FLIGHT_MAX };
        if !group.is_empty() && in_flight.len() < in_flight_max {
            let (mut steps, callers): (Vec<_>, Vec<_>) = group.drain(..).unzip();
            steps.insert(0, fence.clone());
            let (outcome, bytes) = (store.submit(steps), std::mem::take(&mut bytes));
            in_flight.push(async move { (outcome.await, callers, bytes) });
            continue;
        }
        tokio::select! {
            biased;
            Some((outcome, callers, bytes)) = in_flight.next() => {
                match outcome {
                    Ok(()) => limit.accepted(),
                    Err(SubmitError::Lost) if callers.len() > 1 => limit.lost(bytes),
                    Err(_) => {}
                }
                for caller in callers {
                    // The caller may have timed out.
                    drop(caller.send(outcome.clone()));
                }
            }
            Some(request) = requests.recv(), if overflow.is_none() => overflow = Some(request),
            else => return,
        }
    }
}

fn step_bytes(step: &Step) -> usize {
    STEP_OVERHEAD_BYTES
        + match step {
            Step::Create { path, data } | Step::Set { path, data, .. } => path.len() + data.len(),
            Step::Check { path, .. } | Step::Delete { path } => path.len(),
        }
}

/// The size up to which steps are grouped. A server closes the connection at a request above its `jute.maxbuffer`, so the size
/// is halved when a group is lost. It grows again after a number of successes that doubles each time.
#[derive(Debug)]
struct SizeLimit {
    bytes: usize,
    bytes_max: usize,
    successes: u32,
    successes_needed: u32,
}

impl SizeLimit {
    fn new(bytes_max: usize) -> Self {
        Self { bytes: bytes_max, bytes_max, successes: 0, successes_needed: REGROW.0 }
    }

    fn lost(&mut self, bytes: usize) {
        // One broken connection loses all groups in flight, and those above the reduced size do not count again.
        if (SUSPECT_BYTES..=self.bytes).contains(&bytes) {
            self.bytes = bytes / 2;
            self.successes = 0;
            self.successes_needed = (self.successes_needed * 2).min(REGROW.1);
        }
    }

    fn accepted(&mut self) {
        self.successes += 1;
        if self.successes >= self.successes_needed {
            self.successes = 0;
            self.bytes = (self.bytes * 2).min(self.bytes_max);
        }
    }
}
