//! The end of attempts: on request, and when the node has lost its right to run them.

use clock::Instant;
use proto::AttemptId;
use proto::task::AttemptEnd;

use super::{Driver, LiveAttempt, SHIM_SLACK};
use crate::attempt::EndRequest;
use crate::shim::KILL_ALLOWANCE;

impl LiveAttempt {
    /// Requests the end of the attempt, or [merges](EndRequest::merge) the request into an earlier one.
    pub(super) fn request_end(&self, request: EndRequest) {
        self.end.send_if_modified(|current| match current {
            Some(current) => current.merge(&request),
            None => {
                *current = Some(request);
                true
            }
        });
    }

    /// Returns true if heartbeats no longer extend the attempt's deadline.
    pub(super) fn is_fenced(&self) -> bool {
        self.end.borrow().as_ref().is_some_and(|request| request.is_fenced)
    }

    fn stop_request(&self, end: AttemptEnd, now: Instant) -> EndRequest {
        let grace = self.stop_grace;
        EndRequest { end, grace, hard_at: now + grace + SHIM_SLACK, is_fenced: false }
    }
}

impl Driver {
    /// Ends all attempts if the leader's permission to run them has expired, and handles attempts that still run at the deadline.
    /// Idempotent.
    pub(super) fn enforce_fence(&mut self, now: Instant) {
        if let Some(gone_by) = self.fence.lapse(now) {
            let attempts = self.live.len();
            tracing::warn!(
                attempts,
                "no leader renewed this node's permission to run attempts in time; terminating \
                 running attempts"
            );
            let reason = "the node received no response from a leader before the fence deadline";
            for attempt in self.live.keys() {
                self.fence_attempt(*attempt, reason, gone_by);
            }
            self.deadline.send_replace(None);
            self.overrun_at = Some(gone_by);
            self.heartbeat_now();
        }
        if self.overrun_at.take_if(|at| now >= *at).is_some() {
            self.overrun(now);
        }
    }

    /// Stops an attempt with its own grace period. Heartbeats continue to extend its deadline meanwhile.
    pub(super) fn stop_attempt(&self, attempt: AttemptId, end: AttemptEnd, now: Instant) {
        if let Some(live) = self.live.get(&attempt) {
            live.request_end(live.stop_request(end, now));
        }
    }

    /// Stops an attempt that a heartbeat response lists, because it was cancelled or the leader does not expect it.
    ///
    /// The leader has either renewed the fence of such an attempt with this response, or no longer waits for that fence. The
    /// exception is an adopted attempt that no leader has confirmed: the leader may still be counting down the previous daemon's
    /// fence, so the attempt keeps that deadline.
    pub(super) fn stop_unwanted(&self, attempt: AttemptId, now: Instant) {
        let Some(live) = self.live.get(&attempt) else { return };
        let reason = "the leader abandoned the attempt".to_owned();
        let mut request = live.stop_request(AttemptEnd::Lost { reason }, now);
        if let Some(until) = live.adopted_until {
            request.hard_at = request.hard_at.min(until - KILL_ALLOWANCE / 2);
            request.is_fenced = true;
        }
        live.request_end(request);
    }

    /// Ends an attempt so that it is gone by `deadline`, even if it is in a longer grace period.
    pub(super) fn fence_attempt(&self, attempt: AttemptId, reason: &str, deadline: Instant) {
        let Some(live) = self.live.get(&attempt) else { return };
        live.request_end(EndRequest {
            end: AttemptEnd::Lost { reason: reason.to_owned() },
            grace: self.options.fence_grace(),
            hard_at: deadline - KILL_ALLOWANCE / 2,
            is_fenced: true,
        });
    }

    /// Handles attempts that may still run after their deadline, although other nodes may run their tasks from now on.
    fn overrun(&self, now: Instant) {
        let lapsed = |live: &&LiveAttempt| {
            let request = live.end.borrow();
            request.as_ref().is_some_and(|request| request.hard_at + KILL_ALLOWANCE / 2 <= now)
        };
        let (in_process, processes): (Vec<_>, Vec<_>) =
            self.live.values().filter(lapsed).partition(|live| live.in_process);
        if !processes.is_empty() {
            // If the machine was suspended, the shims have mostly ended them and only the news is missing. Processes that do
            // remain are killed by this daemon.
            let attempts = processes.len();
            tracing::error!(
                attempts,
                "the fence deadline passed before these attempts were confirmed stopped"
            );
        }
        if !in_process.is_empty() {
            let reason =
                format!("{} attempts could not be terminated before the fence deadline", in_process.len());
            tracing::error!("{reason}");
            if let Some(policy) = &self.options.exit_policy {
                policy.call(&reason);
            }
        }
    }
}
