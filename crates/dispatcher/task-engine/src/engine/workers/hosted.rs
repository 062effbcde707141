//! Workers that run inside a node. They share its drain.
//!
//! The name of such a worker follows from its node's incarnation, so a new leader counts its attempts even
//! before its first request.

use placement::Now;
use proto::{AttemptId, NodeId};

use crate::engine::Engine;
use crate::workers::hosted_worker;

impl Engine {
    /// Returns the number of attempts of a node, including those of its worker.
    pub fn attempts_in(&self, node: &NodeId) -> usize {
        let hosted =
            hosted_worker(&self.fleet, node).map_or(0, |worker| self.attempts.on_node(&worker).count());
        self.attempts.on_node(node).count() + hosted
    }

    /// Applies the drain of `host`, or its absence, to the worker inside it.
    pub(crate) fn share_drain(&mut self, now: Now, host: &NodeId, worker: &NodeId) {
        let drain = self.db.settings().drain(host);
        self.fleet.set_host_drained(worker, drain.is_some(), now.at);
        if drain.and_then(|drain| drain.deadline_ms).is_some_and(|deadline_ms| deadline_ms <= now.wall_ms) {
            // The next response cancels them.
            let attempts: Vec<AttemptId> = self.attempts.on_node(worker).collect();
            attempts.into_iter().for_each(|attempt| self.attempts.set_evicted(attempt));
        }
    }
}
