//! Requests to terminate attempts before their deadline.

use clock::Instant;
use proto::AttemptId;
use proto::task::AttemptEnd;

use super::{Driver, LiveAttempt, SHIM_SLACK};
use crate::attempt::EndRequest;

impl LiveAttempt {
    /// Requests termination of the attempt, or [merges](EndRequest::merge) the request into an earlier one.
    pub(super) fn request_end(&self, request: EndRequest) {
        self.end.send_if_modified(|current| match current {
            Some(current) => current.merge(&request),
            None => {
                *current = Some(request);
                true
            }
        });
    }
}

impl Driver {
    /// Stops an attempt with its own grace period. Its deadline is still extended meanwhile.
    pub(super) fn stop_attempt(&self, attempt: AttemptId, end: AttemptEnd, now: Instant) {
        if let Some(live) = self.live.get(&attempt) {
            let grace = live.stop_grace;
            live.request_end(EndRequest { end, grace, hard_at: now + grace + SHIM_SLACK });
        }
    }

    /// Stops an attempt that a heartbeat response lists, because it was canceled or the leader does not expect it.
    ///
    /// If the node `had_grant`, the leader has either renewed the fence of such an attempt with this response, or no longer waits
    /// for that fence. Otherwise the attempt was adopted or has outlived a grant. The leader may still be counting down its
    /// deadline, so the attempt keeps it.
    pub(super) fn stop_unwanted(&mut self, attempt: AttemptId, had_grant: bool, now: Instant) {
        if let Some(live) = self.live.get_mut(&attempt).filter(|_| !had_grant) {
            live.deadline.fence();
        }
        let reason = "the leader abandoned the attempt".to_owned();
        self.stop_attempt(attempt, AttemptEnd::Lost { reason }, now);
    }
}
