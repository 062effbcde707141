//! Graceful shutdowns of nodes.
//!
//! A start request can be in flight while its node stops. It then gets no response, so the runner may have the attempt, and only
//! the fence could release its task. A stopping runner therefore rejects all further starts, and announces its shutdown with a
//! list of its open attempts. Any other attempt that the leader has assigned to that incarnation never started there. The runner
//! exits only after this has committed, so that the next leader need not query a node that no longer exists.

use std::collections::BTreeSet;

use placement::Now;
use proto::{AttemptId, Incarnation, NodeId};

use super::Engine;

impl Engine {
    /// Handles the shutdown announcement of a runner: attempts on `incarnation` that are neither `running` nor `ended` never
    /// started there, and their tasks are queued again. The runner still has the outcomes of the `ended` ones.
    ///
    /// Returns false if the announcement must not be acknowledged yet, because the runner must first report the outcomes of its
    /// predecessors' attempts. The leader queries it for these, and the runner repeats the announcement.
    pub(super) fn handle_shutdown(
        &mut self,
        now: Now,
        node: &NodeId,
        incarnation: Incarnation,
        predecessors: &[Incarnation],
        running: Vec<AttemptId>,
        ended: Vec<AttemptId>,
    ) -> bool {
        self.fleet.part(node, incarnation, now.at);
        let had: BTreeSet<AttemptId> = running.into_iter().chain(ended).collect();
        let mut never = self.attempts.on(node, incarnation);
        never.retain(|attempt| !had.contains(attempt));
        if !never.is_empty() {
            tracing::info!(target: "dispatcher::farewells", %node, attempts = never.len(), "node is stopping; rescheduling the attempts that it had not started");
        }
        for attempt in never {
            self.resolve_unknown(now, attempt, incarnation, &[]);
        }
        let mut before = predecessors.iter().flat_map(|predecessor| self.attempts.on(node, *predecessor));
        before.all(|attempt| had.contains(&attempt))
    }
}
