//! The state of an open attempt, and the effect of its outcome on the task's retries.

use std::time::Duration;

use clock::Instant;
use proto::runner::Outcome;
use proto::task::AttemptEnd;
use proto::{AttemptId, Incarnation, NodeId, TaskId};
use task_store::EndCause;

/// Returns the ID of the attempt with this number.
pub const fn attempt_id(task: TaskId, number: u32) -> AttemptId {
    AttemptId { task, number }
}

/// The progress of sending an attempt to its runner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sent {
    /// The attempt has not been sent to any runner.
    Unsent,
    /// A call that carries the attempt is in flight.
    InFlight,
    /// The call failed after it was sent: the runner may have the attempt.
    Unsure,
    /// The runner has accepted the attempt.
    Accepted,
}

/// The leader's record of an unfinished attempt.
#[derive(Clone, Debug)]
pub struct Open {
    /// The node or worker that was assigned the attempt.
    pub node: NodeId,
    /// The incarnation that holds the attempt.
    pub incarnation: Incarnation,
    /// True if `node` and `incarnation` identify the session of a worker.
    pub is_on_worker: bool,
    /// The time for which the attempt may run beyond its fence, including drift. Zero unless its task has a disconnect tolerance.
    pub tolerance: Duration,
    /// The delay before the next attempt that the worker has requested, in milliseconds.
    pub retry_after_ms: Option<u64>,
    /// The progress of the start request.
    pub sent: Sent,
    /// Number of slots that the attempt occupies on its node.
    pub slots: u32,
    /// True if the task is the decision of a workflow.
    pub is_decision: bool,
    /// True if the attempt runs on a single-process worker, and its task may have crashed one.
    pub is_suspect: bool,
    /// Number of consecutive heartbeats in which the runner did not list the attempt.
    pub missing: u8,
    /// Time at which the leader terminates the attempt, a few seconds after its run timeout. `None` if the task has no run
    /// timeout, or once that time has passed.
    pub overdue_at: Option<Instant>,
    /// True once the attempt has exceeded its run timeout.
    pub overdue: bool,
    /// True once the attempt has to terminate because its task no longer needs it.
    pub ending: bool,
    /// True once the attempt is being terminated so that its task runs on another node.
    pub evicted: bool,
    /// Keys of the locks and limits that the attempt holds until it finishes.
    pub keys: Vec<String>,
    /// Description of the attempt's processes that the node's daemon lacks permission to terminate, if there are any.
    pub left: Option<Box<str>>,
}

/// The effect of an attempt's outcome on the task's retries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Budget {
    /// The attempt counts toward the task's limit.
    Counts,
    /// The attempt never started.
    Free,
    /// The handler has postponed its task.
    Snoozed,
    /// The attempt was terminated because its node stopped, was drained or was upgraded, or it was revoked and may have run.
    Moved,
    /// The attempt was lost with a worker that another task may have crashed.
    Bystander,
    /// The attempt was lost to a fault of its node.
    NodeFailed {
        /// True if the attempt's process had been started, so that it may have had effects.
        began: bool,
    },
}

impl Budget {
    /// Classifies an outcome that a runner has reported.
    pub fn of(outcome: &Outcome) -> Self {
        match &outcome.end {
            end if EndCause::of(end) == Some(EndCause::NodeStopped) => Self::Moved,
            AttemptEnd::Lost { .. } if outcome.node_failed => {
                Self::NodeFailed { began: outcome.started_ms.is_some() }
            }
            _ => Self::Counts,
        }
    }

    /// Returns the outcome to store in the task's record. `counted` is true if the attempt has consumed a retry.
    pub fn recorded_end(self, end: AttemptEnd, counted: bool) -> AttemptEnd {
        match (self, end) {
            (Self::Moved | Self::Bystander | Self::NodeFailed { .. }, AttemptEnd::Lost { reason }) => {
                let free = if counted { "" } else { "; does not count toward the attempt limit" };
                let reason = reason + free;
                if self == (Self::NodeFailed { began: false }) {
                    EndCause::NeverStarted.to_end(Some(&reason))
                } else {
                    AttemptEnd::Lost { reason }
                }
            }
            (_, end) => end,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_that_a_runner_reports_says_what_it_costs() {
        let lost = |reason: &str| AttemptEnd::Lost { reason: reason.to_owned() };
        let failed = AttemptEnd::Failed { message: "cannot execute \"x\"".to_owned() };
        let full = "its node cannot write below /d/runner: No space left on device";
        // Columns: the outcome, whether the node failed, whether the process started, the expected budget, the recorded text.
        let rows = [
            (AttemptEnd::Exited { code: 1 }, false, true, Budget::Counts, "exit 1"),
            (failed, false, false, Budget::Counts, "failed: cannot execute \"x\""),
            (lost("its shim was killed"), false, true, Budget::Counts, "lost: its shim was killed"),
            (
                lost(full),
                true,
                false,
                Budget::NodeFailed { began: false },
                "lost: never started: its node cannot write",
            ),
            (lost(full), true, true, Budget::NodeFailed { began: true }, "lost: its node cannot write"),
            // The text that released runners send.
            (
                lost("the node was stopped"),
                false,
                true,
                Budget::Moved,
                "lost: the node was stopped; does not count toward the attempt limit",
            ),
            (
                lost("the node was stopped: signal 15"),
                false,
                true,
                Budget::Moved,
                "lost: the node was stopped: ",
            ),
            (AttemptEnd::Cancelled, false, true, Budget::Counts, "cancelled"),
        ];
        for (end, node_failed, began, budget, says) in rows {
            let attempt = attempt_id(TaskId::from_u128(1), 1);
            let started_ms = began.then_some(1);
            let outcome = Outcome {
                attempt,
                end,
                started_ms,
                ended_ms: 2,
                output_bytes: 0,
                checkpoint: None,
                node_failed,
                leftovers: None,
                usage: None,
                result: None,
                tail: None,
                output_line: None,
            };
            assert_eq!(Budget::of(&outcome), budget, "{}", outcome.end);
            let recorded = budget.recorded_end(outcome.end, false).to_string();
            assert!(recorded.starts_with(says), "{recorded}");
            assert_eq!(
                recorded.ends_with("does not count toward the attempt limit"),
                budget != Budget::Counts,
                "{recorded}"
            );
        }
    }
}
