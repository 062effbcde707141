//! The end of attempts: on request, and when the node has lost its right to run them.

use std::time::Duration;

use clock::Instant;
use proto::AttemptId;
use proto::task::AttemptEnd;

use super::{Driver, LiveAttempt};
use crate::attempt::EndRequest;
use crate::shim::KILL_ALLOWANCE;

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
            let reason = "the node received no response from a leader before the fence deadline".to_owned();
            let hard_at = gone_by - KILL_ALLOWANCE / 2;
            let attempts: Vec<_> = self.live.keys().copied().collect();
            for attempt in attempts {
                self.end(
                    attempt,
                    AttemptEnd::Lost { reason: reason.clone() },
                    self.options.kill_grace,
                    hard_at,
                );
            }
            self.deadline.send_replace(None);
            self.overrun_at = Some(gone_by);
            self.heartbeat_now();
        }
        if self.overrun_at.take_if(|at| now >= *at).is_some() {
            self.overrun(now);
        }
    }

    /// Requests the end of an attempt. The first reason counts; later requests can only bring the end forward.
    pub(super) fn end(&mut self, attempt: AttemptId, end: AttemptEnd, grace: Duration, hard_at: Instant) {
        let Some(live) = self.live.get(&attempt) else { return };
        live.end.send_if_modified(|request| match request {
            None => {
                *request = Some(EndRequest { end, grace, hard_at });
                true
            }
            Some(request) if hard_at < request.hard_at => {
                request.hard_at = hard_at;
                request.grace = request.grace.min(grace);
                true
            }
            Some(_) => false,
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
