//! The deadlines of running attempts: extends them under a leader's grant, and terminates attempts whose deadline is near.

use std::time::Duration;

use clock::Instant;
use proto::task::AttemptEnd;

use super::{Driver, LiveAttempt};
use crate::attempt::{EndRequest, shortened};
use crate::deadline::{Deadline, Permit};
use crate::loss::Loss;
use crate::shim::KILL_ALLOWANCE;

impl LiveAttempt {
    /// Returns the result of an attempt that has reached its deadline, with the reason why promises have not extended it.
    fn lost_at_fence(&self, reason: &str) -> AttemptEnd {
        let reason = match &self.denial {
            Some(denial) => shortened(format!("{reason}, and failsafe mode did not apply: {denial}")),
            None => reason.to_owned(),
        };
        AttemptEnd::Lost { reason }
    }

    /// Adds the last denial to `end` if the shim has terminated the attempt at its deadline before the daemon did.
    pub(super) fn explain(&self, end: &mut AttemptEnd) {
        if Loss::of(end) == Some(Loss::FenceExpired) {
            *end = self.lost_at_fence(&Loss::FenceExpired.to_string());
        }
    }
}

impl Driver {
    /// Creates the deadline of a new or adopted attempt. `until` includes `tolerance`.
    pub(super) fn new_deadline(&mut self, until: Instant, tolerance: Duration) -> Deadline {
        let permit = Permit { until, is_alone: self.failsafe.is_alone() };
        let deadline = Deadline::new(permit, tolerance, self.options.fence_grace() + KILL_ALLOWANCE);
        self.deadlines_due_at = self.deadlines_due_at.into_iter().chain(deadline.due_at()).min();
        deadline
    }

    /// Releases a grant that no leader has renewed in time, and enforces the deadlines of attempts. Idempotent.
    pub(super) fn enforce_fence(&mut self, now: Instant) {
        if self.fence.lapse(now).is_some() {
            if self.failsafe.was_promised() && self.live.values().all(|live| live.denial.is_none()) {
                tracing::warn!(
                    "no leader is responding; no new attempts start, but promises keep the running ones"
                );
            } else {
                tracing::warn!("no leader renewed this node's permission to run attempts in time");
            }
            self.deadlines_changed();
            self.heartbeat_now();
        }
        self.enforce_deadlines(now);
    }

    /// Terminates the attempts whose deadline is near, unless a node that is alone can renew it. Must precede every extension.
    /// Idempotent.
    pub(super) fn enforce_deadlines(&mut self, now: Instant) {
        self.request_promises(now);
        self.lapse_attempts(now);
    }

    /// Terminates the attempts whose deadline is near, even in a longer grace period, and handles those that have overrun it.
    pub(super) fn lapse_attempts(&mut self, now: Instant) {
        if self.deadlines_due_at.is_none_or(|at| now < at) {
            return;
        }
        let reason = if self.fence.was_granted() {
            "the node received no response from a leader before the fence deadline"
        } else {
            "the node was restarted and received no response from a leader before the fence deadline"
        };
        let mut lapsed = 0_usize;
        let mut overrun = 0_usize;
        for live in self.live.values_mut() {
            if live.deadline.lapse(now) {
                lapsed += 1;
                live.request_end(EndRequest {
                    end: live.lost_at_fence(reason),
                    grace: self.options.fence_grace(),
                    hard_at: live.deadline.until() - KILL_ALLOWANCE / 2,
                });
            }
            if live.deadline.overrun(now) {
                overrun += 1;
            }
        }
        if lapsed > 0 {
            tracing::warn!(attempts = lapsed, "terminating attempts that have reached their fence deadline");
        }
        self.deadlines_changed();
        if overrun > 0 {
            // After a suspend, they have usually stopped already. This daemon kills any processes that
            // remain, and the executor calls the exit policy for work inside the daemon.
            tracing::error!(
                attempts = overrun,
                "the fence deadline passed before these attempts were confirmed stopped"
            );
        }
    }

    /// Applies the deadline of the grant to all attempts that are not fenced, after a leader has renewed it.
    pub(super) fn extend_to_grant(&mut self) {
        let Some(granted) = self.fence.deadline() else { return };
        for live in self.live.values_mut().filter(|live| live.deadline.is_extendable()) {
            live.deadline.grant(granted);
            live.denial = None;
        }
        self.deadlines_changed();
    }

    /// Updates the timer for the deadlines, and the time that handles report. Scans all attempts.
    pub(super) fn deadlines_changed(&mut self) {
        let deadlines = self.live.values().map(|live| &live.deadline);
        self.deadlines_due_at = deadlines.clone().filter_map(Deadline::due_at).min();
        let earliest = deadlines.filter(|deadline| deadline.is_extendable()).map(Deadline::until).min();
        self.may_run_until.send_replace(earliest.or(self.fence.deadline()));
    }
}
