//! Graceful shutdowns of nodes.
//!
//! A start can be on its way while its node stops. It then gets no response, and silence alone proves nothing: the runner may have
//! the attempt, so that only the fence could free its task. Therefore a runner accepts no start from some point on, and announces
//! its shutdown with a list of everything that it had and that is still open. Whatever else the leader knows of that incarnation
//! never started there. The runner exits only after this has committed, so that the next leader need not query a node that is gone.

use std::collections::BTreeSet;

use placement::Now;
use proto::{AttemptId, Incarnation, NodeId};

use super::Engine;

impl Engine {
    /// Handles the shutdown announcement of a runner: attempts on `incarnation` that are neither `running` nor `ended` never
    /// started there, and their tasks are queued again. The runner still has the outcomes of the `ended` ones.
    ///
    /// Returns false if the announcement must not be acknowledged yet, because the runner first has to report how attempts
    /// of its predecessors ended. It is being queried, and repeats the announcement.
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
