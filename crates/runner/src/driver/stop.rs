//! Runner shutdown: terminates attempts or leaves them to the next daemon, reports the last outcomes, and sends a shutdown
//! report.
//!
//! The shutdown report covers starts that are still in flight. Without it, the leader could not distinguish them from attempts
//! that this node runs, and would reassign them only after the fence. A stopping runner accepts no more starts, so each of its
//! heartbeats lists every attempt that it has received and that is still running or unacknowledged. Once a leader has recorded
//! such a heartbeat, it knows that all other attempts never ran here, and the runner may exit.

use std::sync::Arc;
use std::time::Duration;

use proto::AttemptId;
use proto::leader::HeartbeatReply;
use proto::runner::NODE_STOPPED;
use proto::task::AttemptEnd;
use tokio::time;

use super::{Driver, Mode, SHIM_SLACK, STARTING_MAX};
use crate::LinkError;
use crate::attempt::EndRequest;
use crate::blocking::blocking;
use crate::handle::Closing;
use crate::leftovers;
use crate::phase::{PhaseId, Report};

/// Last part of a stop's deadline, reserved for joining the tasks that are left.
const STOP_RESERVE: Duration = Duration::from_millis(200);

/// Interval between two checks of whether all attempts can be left to their shims.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Upper bound on the time that a stopping runner searches for a leader that accepts its last outcomes and its shutdown report.
/// Outcomes that no leader accepts stay on disk. The leader then receives them only when this node returns, or eventually counts
/// the attempts as lost.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(2);

/// Pause before a shutdown report without a response is retried.
const SHUTDOWN_REPORT_RETRY_PAUSE: Duration = Duration::from_millis(50);

impl Driver {
    /// Stops accepting work, and sends a heartbeat immediately. If the daemon leaves its attempts running, the heartbeat requests
    /// a longer deadline for them.
    pub(super) fn close(&mut self, closing: Closing) {
        self.closing = closing;
        self.heartbeat_now();
    }

    /// Returns the additional time for which attempts should run without heartbeats, in milliseconds; none if the next heartbeat
    /// should not request an extension.
    pub(super) fn leave_ms(&self) -> Option<u64> {
        match self.closing {
            Closing::Leave { more } if !self.extended => Some(proto::millis(more)).filter(|ms| *ms > 0),
            _ => None,
        }
    }

    /// Returns the shutdown report for the next heartbeat; none if this runner may still start attempts, or is draining for an
    /// unknown time.
    pub(super) fn shutdown_report(&self) -> Option<Vec<AttemptId>> {
        let stops = matches!(self.closing, Closing::Stop | Closing::Leave { .. })
            || matches!(self.mode, Mode::Stopping { .. });
        stops.then(|| self.ledger.unacknowledged_attempts().collect())
    }

    /// Processes the result of a heartbeat, which carried a shutdown report if `parting` is true.
    pub(super) fn on_shutdown_report_reply(
        &mut self,
        parting: bool,
        result: &Result<HeartbeatReply, LinkError>,
    ) {
        match result {
            _ if !parting => {}
            // A former leader may have responded without recording anything.
            Ok(reply) => {
                self.parted |= self.fence.floor().is_none_or(|floor| reply.token.epoch >= floor.epoch)
            }
            Err(_) => self.heartbeats.retry_after(SHUTDOWN_REPORT_RETRY_PAUSE),
        }
    }

    /// Returns true if no in-flight start can be left waiting for the fence, or if no leader is available to prevent that.
    fn has_parted(&self) -> bool {
        self.parted || !self.fence.was_granted() || self.expects_no_leader()
    }

    /// Terminates all attempts, or with `leave` only those inside the daemon.
    pub(super) fn end_all(&mut self, deadline: time::Instant, leave: bool) {
        let left = deadline.saturating_duration_since(time::Instant::now()).saturating_sub(STOP_RESERVE);
        // A long deadline reserves only the time that killing and reporting need, and a short one reserves a share.
        let hard_max = (left * 3 / 4).max(left.saturating_sub(SUCCESSOR_TIMEOUT));
        let grace_max = (left / 2).max(hard_max.saturating_sub(SHIM_SLACK));
        let now = self.options.clock.now();
        for live in self.live.values().filter(|live| live.in_process || !leave) {
            let end = AttemptEnd::Lost { reason: NODE_STOPPED.to_owned() };
            let grace = live.stop_grace.min(grace_max);
            let hard_at = now + (grace + SHIM_SLACK).min(hard_max);
            live.request_end(EndRequest { end, grace, hard_at });
        }
    }

    /// Returns true if a stopping runner has nothing left to wait for, so that its loop can exit.
    pub(super) fn is_finished(&self) -> bool {
        let Mode::Stopping { deadline, leave } = self.mode else { return false };
        if time::Instant::now() + STOP_RESERVE >= deadline {
            return true;
        }
        // When a whole cluster stops, the leader's dispatcher stops before this runner. A new leader is about to take over.
        let given_up = self.outcome_reports.have_failed_for(SUCCESSOR_TIMEOUT);
        let hopeless = given_up || self.fence.floor().is_none();
        let gone = if leave {
            let extended = self.extended || self.live.is_empty() || self.leave_ms().is_none();
            self.may_leave() && (extended || self.expects_no_leader())
        } else {
            self.live.is_empty()
        };
        gone && self.has_parted()
            && !self.outcome_reports.is_sending()
            && (self.ledger.unacknowledged() == 0 || hopeless && self.unsynced.is_empty())
    }

    /// Returns true if no leader is likely to respond before the stop completes.
    fn expects_no_leader(&self) -> bool {
        let long = self.stopping_since.is_none_or(|since| since.elapsed() >= SUCCESSOR_TIMEOUT);
        long || self.fence.floor().is_none() || !self.options.leader.is_expected()
    }

    /// Shuts down the loop: hands over the attempts that continue, aborts all tasks and jobs, and releases the cgroup limits.
    pub(super) async fn shut_down(mut self) -> Report {
        self.requests.close();
        let mut abandoned: Vec<_> = self.live.keys().copied().collect();
        let mut left = Vec::new();
        if self.leaves() {
            self.hand_over().await;
            (abandoned, left) = abandoned.into_iter().partition(|attempt| self.live[attempt].in_process);
            let until = *self.may_run_until.borrow();
            let for_s = until.map(|until| until.since(self.options.clock.now()).as_secs());
            tracing::info!(
                attempts = left.len(),
                for_s,
                extended = self.extended,
                "leaving tasks running for the next daemon to adopt"
            );
        }
        if !abandoned.is_empty() {
            tracing::error!(attempts = abandoned.len(), "stopping with attempts still running");
        }
        self.attempts.shutdown().await;
        self.jobs.shutdown().await;
        if let Mode::Stopping { deadline, .. } = self.mode {
            self.store_outcomes(deadline).await;
        }
        let shims = Arc::clone(&self.shims);
        let released = blocking(move || {
            shims.limits.release();
            Ok(())
        });
        let _ = released.await;
        self.status.send_modify(|status| status.phase = PhaseId::Stopped);
        Report { undelivered: self.ledger.unacknowledged(), abandoned, left, aborted: false }
    }

    fn leaves(&self) -> bool {
        matches!(self.mode, Mode::Stopping { leave: true, .. })
    }

    /// Returns true if the daemon can stop without terminating anything, because shims supervise all running attempts.
    fn may_leave(&self) -> bool {
        self.live.values().all(|live| !live.in_process)
            && self.shims.starting.available_permits() >= STARTING_MAX
    }

    /// Sends the final deadline to every shim. The tasks that supervise attempts normally forward it, but may not have run since
    /// the last heartbeat.
    ///
    /// From now on, suspended time counts even on a node that is alone, because no daemon could notify the shims of a new node.
    async fn hand_over(&mut self) {
        self.set_alone(false);
        let extendable = self.live.iter().filter(|(_, live)| live.deadline.is_extendable());
        let attempts: Vec<_> = extendable.map(|(attempt, live)| (*attempt, live.deadline.until())).collect();
        let shims = Arc::clone(&self.shims);
        let sent = blocking(move || {
            for (attempt, until) in attempts {
                if let Err(error) = leftovers::extend(&shims.store.attempt(attempt), until) {
                    tracing::warn!(%attempt, %error, "cannot send the new deadline to the shim");
                }
            }
            Ok(())
        });
        let _ = sent.await;
    }

    /// Returns the time of the next timer. `next` is the earliest of all timers that do not depend on a stop.
    pub(super) fn next_timer_of_stop(&self, next: time::Instant) -> time::Instant {
        let Mode::Stopping { deadline, leave } = self.mode else { return next };
        let next = next.min(deadline - STOP_RESERVE);
        match self.stopping_since {
            Some(since) if leave && !self.extended || !self.has_parted() => {
                next.min(since + SUCCESSOR_TIMEOUT).max(time::Instant::now() + POLL_INTERVAL)
            }
            _ => next,
        }
    }
}
