//! Tasks that reuse the ID of a purged task whose final state has expired. Their attempts have the same IDs as the earlier task's
//! attempts, whose outcomes and output a node may still retain. Such an attempt is recorded as never started, and the task
//! continues with the next number.
//!
//! | the node has | detected by |
//! |---|---|
//! | an outcome, when the start arrives | the runner, which replies that it is busy; for older releases, a probe before the start |
//! | a promise never to start the attempt | the reason for its rejection |
//! | an outcome, when a new leader queries the attempt | [`Engine::predates_its_task`] |
//! | an outcome that it has yet to report | [`Engine::is_unsent`] |

use attempts::Sent;
use proto::NodeId;
use proto::level::Feature;
use proto::runner::Outcome;

use super::Engine;

impl Engine {
    /// Returns true if the node runs a release that accepts the start of an attempt that has finished there, without running it.
    pub fn reuses_outcomes(&self, node: &NodeId) -> bool {
        let levels = self.settings.levels.get();
        let mut of_node = levels.members.iter().filter(|member| member.node == *node);
        of_node.any(|member| !Feature::ReusedIds.is_available_at(member.level))
    }

    /// Returns true if the outcome is for an attempt that no runner can have started for the current task with its ID.
    pub(super) fn is_unsent(&self, outcome: &Outcome) -> bool {
        let attempt = outcome.attempt;
        match self.attempts.get(attempt) {
            Some(open) => open.sent == Sent::Unsent && self.predates_its_task(outcome),
            None => self.db.get(attempt.task).is_some_and(|task| task.never_started(attempt.number)),
        }
    }

    /// Returns true if the outcome is for an open attempt, and older than the attempt's task.
    ///
    /// This compares two clocks, so it is no proof. The proof is that the node no longer reports the outcome: a leader has then
    /// acknowledged it, and would have closed the attempt if it were this task's. The comparison only prevents a second run of
    /// attempts that are open again because the log was restored from a backup.
    pub(super) fn predates_its_task(&self, outcome: &Outcome) -> bool {
        self.attempts.get(outcome.attempt).is_some()
            && self.db.get(outcome.attempt.task).is_some_and(|task| outcome.ended_ms < task.submitted_ms)
    }
}
