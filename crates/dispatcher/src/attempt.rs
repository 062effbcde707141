//! State of an attempt: how far its start has come, how it ended, and the calls to runners that carry attempts.

use std::time::Duration;

use clock::Instant;
use coord::log::BodyRef;
use proto::runner::{Inventory, NODE_STOPPED, Outcome, Presence, Refusal, Start, StartReply};
use proto::task::AttemptEnd;
use proto::{AttemptId, Grant, Incarnation, NodeId, TaskId};
use task_store::NEVER_STARTED;

/// Returns the id of the attempt with this number.
pub(crate) const fn attempt_id(task: TaskId, number: u32) -> AttemptId {
    AttemptId { task, number }
}

/// How far the leader has come with sending an attempt to its runner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sent {
    /// The attempt has not been sent to any runner.
    Unsent,
    /// A call that carries the attempt is under way.
    InFlight,
    /// The call failed after it was sent: the runner may have the attempt.
    Unsure,
    /// The runner has accepted the attempt.
    Accepted,
}

/// An attempt that has not ended yet, as the leader knows it.
#[derive(Clone, Debug)]
pub(crate) struct Open {
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
    /// True if `node` and `incarnation` identify the session of a worker.
    pub(crate) is_on_worker: bool,
    /// The time for which the attempt may run beyond its fence, including drift. Zero unless its task has a disconnect tolerance.
    pub(crate) tolerance: Duration,
    /// The delay before the next attempt that the worker has requested, in milliseconds.
    pub(crate) retry_after_ms: Option<u64>,
    pub(crate) sent: Sent,
    /// Number of slots that the attempt occupies on its node.
    pub(crate) slots: u32,
    /// Number of heartbeats in a row in which the runner did not list the attempt.
    pub(crate) missing: u8,
    /// Time at which the leader itself ends the attempt, some seconds after its run timeout. None if the task has no run timeout,
    /// or once that time has come.
    pub(crate) overdue_at: Option<Instant>,
    /// True once the attempt has exceeded its run timeout.
    pub(crate) overdue: bool,
    /// True once the attempt has to end because its task no longer needs it.
    pub(crate) ending: bool,
    /// True once the attempt is being ended so that its task runs on another node.
    pub(crate) evicted: bool,
    /// Keys of the locks and limits that the attempt holds until it ends.
    pub(crate) keys: Vec<String>,
    /// Description of those processes of the attempt that the node's daemon has no permission to end. None if there are no such
    /// processes.
    pub(crate) left: Option<Box<str>>,
}

/// Attempts that one call asks a runner to start.
#[derive(Debug)]
pub(crate) struct Batch {
    pub(crate) node: NodeId,
    pub(crate) address: String,
    pub(crate) incarnation: Incarnation,
    pub(crate) grant: Grant,
    /// The attempts to start. If a payload is stored separately because of its size, its place is given as well.
    pub(crate) starts: Vec<(Start, Option<BodyRef>)>,
}

/// Result of sending a [`Batch`].
#[derive(Debug)]
pub(crate) enum StartResult {
    /// The runner answered: one reply for each start.
    Replies(Vec<StartReply>),
    /// The runner refused the whole batch and started nothing.
    Refused(Refusal),
    /// The call was not made, so the runner has not seen the batch.
    NotSent(String),
    /// The runner could not be reached, so it has not seen the batch.
    Unreachable(String),
    /// The call failed after it was sent: the runner may have the attempts.
    Uncertain(String),
}

/// Attempts about which a runner is asked. The runner has to end those in `cancel`, and only reports on those in `confirm`.
#[derive(Clone, Debug)]
pub(crate) struct Ask {
    pub(crate) node: NodeId,
    pub(crate) address: String,
    pub(crate) cancel: Vec<AttemptId>,
    pub(crate) confirm: Vec<AttemptId>,
    /// True if a large request has to reach the runner first, to show that starts would.
    pub(crate) probe: bool,
}

/// A runner's answer to an [`Ask`].
#[derive(Clone, Debug)]
pub(crate) struct Answer {
    pub(crate) presences: Vec<(AttemptId, Presence)>,
    /// List of everything that the runner runs. It was made after `presences`.
    pub(crate) inventory: Inventory,
}

/// How the end of an attempt counts against the task's retries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Budget {
    Counts,
    Free,
    /// The handler has postponed its task.
    Snoozed,
    /// The attempt was ended because its node stopped, was drained or was upgraded, or it was revoked and may have run.
    Moved,
    /// The attempt was lost to a fault of its node.
    NodeFailed {
        /// True if the attempt's process had been started, so that it may have had effects.
        began: bool,
    },
}

impl Budget {
    /// Decides from a runner's report how the end of an attempt counts against the task's retries.
    pub(crate) fn of(outcome: &Outcome) -> Self {
        match &outcome.end {
            // Released runners can report a stop only through this text.
            AttemptEnd::Lost { reason } if reason.starts_with(NODE_STOPPED) => Self::Moved,
            AttemptEnd::Lost { .. } if outcome.node_failed => {
                Self::NodeFailed { began: outcome.started_ms.is_some() }
            }
            _ => Self::Counts,
        }
    }

    /// Returns the end as the task's record shows it. `counted` tells whether it has used up a retry.
    pub(crate) fn recorded_end(self, end: AttemptEnd, counted: bool) -> AttemptEnd {
        match (self, end) {
            (Self::Moved | Self::NodeFailed { .. }, AttemptEnd::Lost { reason }) => {
                let never = if self == (Self::NodeFailed { began: false }) { NEVER_STARTED } else { "" };
                let free = if counted { "" } else { "; does not count toward the attempt limit" };
                AttemptEnd::Lost { reason: format!("{never}{reason}{free}") }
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
        // How it ended, whether the node is to blame, whether it had begun; what it costs, and what the record says of it.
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
            // As released runners say it.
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
            };
            assert_eq!(Budget::of(&outcome), budget, "{}", outcome.end);
            let told = budget.recorded_end(outcome.end, false).to_string();
            assert!(told.starts_with(says), "{told}");
            assert_eq!(
                told.ends_with("does not count toward the attempt limit"),
                budget != Budget::Counts,
                "{told}"
            );
        }
    }
}
