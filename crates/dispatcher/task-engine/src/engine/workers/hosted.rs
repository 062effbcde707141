//! Workers that run inside a node. They share its drain.
//!
//! The name of such a worker follows from its node's incarnation, so a new leader counts its attempts even
//! before its first request.

use placement::Now;
use proto::worker::hosted_session;
use proto::{AttemptId, NodeId};

use crate::engine::Engine;

impl Engine {
    /// Returns the number of attempts of a node, including those of its worker.
    pub fn attempts_in(&self, node: &NodeId) -> usize {
        let hosted = self.worker_of(node).map_or(0, |worker| self.attempts.on_node(&worker).count());
        self.attempts.on_node(node).count() + hosted
    }

    /// Returns the name that a worker inside this node has.
    pub(crate) fn worker_of(&self, node: &NodeId) -> Option<NodeId> {
        let runner = self.fleet.get(node)?;
        let incarnation = runner.member.or(runner.incarnation)?;
        attempts::worker_name(&hosted_session(node, incarnation), node.as_str())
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
