//! Termination requests and results of attempts, for both kinds of work: process trees ([`process`](crate::process)) and futures
//! inside the daemon ([`in_process`](crate::in_process)).

use std::time::Duration;

use clock::{Instant, SharedClock};
use proto::AttemptId;
use proto::runner::Outcome;
use proto::task::AttemptEnd;
use tokio::sync::watch;

use crate::deadline::Permit;
use crate::fault::Fault;

/// Upper bound on the length of a failure message in an outcome, in bytes. Keeps a report of many outcomes below the size of a
/// frame.
const MESSAGE_BYTES_MAX: usize = 1024;

/// A request to terminate an attempt.
#[derive(Clone, Debug)]
pub(crate) struct EndRequest {
    /// The result to report for the attempt.
    pub(crate) end: AttemptEnd,
    /// Time between SIGTERM and SIGKILL.
    pub(crate) grace: Duration,
    /// Time at which the daemon kills the attempt's processes itself, if their shim has not done so.
    pub(crate) hard_at: Instant,
}

impl EndRequest {
    /// Merges a later request into this one. The first reason is retained, and the deadline can only move earlier. Returns true
    /// if anything has changed.
    pub(crate) fn merge(&mut self, later: &Self) -> bool {
        let is_earlier = later.hard_at < self.hard_at;
        if is_earlier {
            self.hard_at = later.hard_at;
            self.grace = self.grace.min(later.grace);
        }
        is_earlier
    }
}

/// The channels from the runner's owner loop to the task that supervises one attempt.
#[derive(Debug)]
pub(crate) struct Control {
    /// The attempt's deadline; none once it has lapsed.
    pub(crate) permit: watch::Receiver<Option<Permit>>,
    pub(crate) end: watch::Receiver<Option<EndRequest>>,
    pub(crate) clock: SharedClock,
}

impl Control {
    /// Waits for a termination request. Cancel safe.
    pub(crate) async fn ended(&mut self) -> EndRequest {
        match self.end.wait_for(Option::is_some).await.map(|request| request.clone()) {
            Ok(Some(request)) => request,
            // The owner loop has exited and aborts its attempts, so no request will arrive.
            Ok(None) | Err(_) => std::future::pending().await,
        }
    }

    /// Returns the current termination request, if any.
    pub(crate) fn request(&self) -> Option<EndRequest> {
        self.end.borrow().clone()
    }

    /// Checks immediately before the start that the attempt may still run; it can have lapsed since the start was accepted.
    /// Returns the attempt's deadline, or else the result to report.
    pub(crate) fn check_start(&mut self) -> Result<Permit, AttemptEnd> {
        let permit = *self.permit.borrow_and_update();
        if let Some(request) = self.request() {
            return Err(request.end);
        }
        permit.filter(|permit| self.clock.now() < permit.until).ok_or_else(|| AttemptEnd::Lost {
            reason: "the node's permission to run attempts expired before the attempt started".to_owned(),
        })
    }

    /// Returns the time from now to `at`.
    pub(crate) fn until(&self, at: Instant) -> Duration {
        at.since(self.clock.now())
    }
}

/// Result of a finished attempt.
#[derive(Debug)]
pub(crate) struct Ended {
    pub(crate) outcome: Outcome,
    /// Size of the attempt's directory in bytes, if it has one.
    pub(crate) on_disk: Option<u64>,
    /// Problem of the node that the attempt has revealed, if any.
    pub(crate) problem: Option<NodeProblem>,
}

/// A problem of the node that an attempt has revealed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NodeProblem {
    /// A failure that prevents the node from running tasks.
    Fault(Fault),
    /// A failure that did not terminate the attempt. A check must determine whether the node can still run other attempts.
    Suspicion,
    /// The node cannot run commands as this user. Commands of other users are not affected.
    NoUser(String),
}

impl Ended {
    /// Creates the result of an attempt that left nothing on disk.
    pub(crate) fn in_memory(
        attempt: AttemptId,
        end: AttemptEnd,
        started_ms: Option<u64>,
        clock: &SharedClock,
    ) -> Self {
        let outcome = plain_outcome(attempt, end, started_ms, clock.wall().0);
        Self { outcome, on_disk: None, problem: None }
    }

    /// Creates the result of an attempt whose work never started. Such an attempt does not count against the task's retries,
    /// unless the task was canceled or caused the failure itself.
    pub(crate) fn never_started(attempt: AttemptId, end: AttemptEnd, clock: &SharedClock) -> Self {
        let mut ended = Self::in_memory(attempt, end, None, clock);
        ended.outcome.node_failed = matches!(ended.outcome.end, AttemptEnd::Lost { .. });
        ended
    }
}

/// Truncates a message that may quote user input to [`MESSAGE_BYTES_MAX`].
pub(crate) fn shortened(message: String) -> String {
    if message.len() > MESSAGE_BYTES_MAX { text::shorten(&message, MESSAGE_BYTES_MAX) } else { message }
}

/// Returns an outcome without output, result or node fault.
pub(crate) fn plain_outcome(
    attempt: AttemptId,
    end: AttemptEnd,
    started_ms: Option<u64>,
    ended_ms: u64,
) -> Outcome {
    Outcome {
        attempt,
        end,
        started_ms,
        ended_ms,
        output_bytes: 0,
        checkpoint: None,
        node_failed: false,
        leftovers: None,
        usage: None,
        result: None,
        tail: None,
        output_line: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_request_keeps_the_reason_and_can_only_bring_the_end_forward() {
        let at = |seconds| Instant::default() + Duration::from_secs(seconds);
        let request =
            |end, seconds| EndRequest { end, grace: Duration::from_secs(seconds), hard_at: at(seconds) };
        let mut current = request(AttemptEnd::Cancelled, 60);
        for (seconds, changes, left) in [(90, false, 60), (2, true, 2)] {
            assert_eq!(current.merge(&request(AttemptEnd::TimedOut, seconds)), changes);
            assert_eq!((&current.end, current.hard_at), (&AttemptEnd::Cancelled, at(left)));
            assert_eq!(current.grace, Duration::from_secs(left));
        }
    }
}
