//! The requests that start attempts on runners, and their results.

use std::time::Duration;

use attempts::{Budget, Sent};
use coord::log::BodyRef;
use placement::{Batch, CallEnd, Now, StartResult};
use proto::runner::{RunnerError, Start, StartReply};
use proto::task::{AttemptEnd, TaskState};
use proto::{AttemptId, Epoch, NodeId};
use task_store::{EndCause, Task};

use super::Engine;

/// Time for which no further attempt is sent to a runner that had no free slot.
const HOLD: Duration = Duration::from_millis(100);

/// Time for which no further attempt is sent to a runner after a whole call was rejected or could not be made.
const HOLD_FAILED: Duration = Duration::from_millis(500);

impl Engine {
    /// Makes an attempt ready to be sent to its runner, because its assignment has committed.
    pub fn may_send(&mut self, attempt: AttemptId) {
        if let Some(open) = self.attempts.get(attempt) {
            self.fleet.queue_start(&open.node, attempt);
        }
    }

    /// Returns the nodes that may have starts to send.
    pub fn take_outboxes(&mut self) -> impl IntoIterator<Item = NodeId> + use<> {
        self.fleet.take_outboxes()
    }

    /// Makes the next [`take_outboxes`](Self::take_outboxes) return the node if it has starts left.
    pub fn recheck_outbox(&mut self, node: &NodeId) {
        if self.fleet.get(node).is_some_and(|runner| !runner.outbox.is_empty()) {
            self.fleet.check_outbox(node);
        }
    }

    /// Returns the next attempt that can be sent to a node, and marks it as in flight. Requeues the tasks of obsolete attempts.
    pub fn next_start(&mut self, now: Now, node: &NodeId) -> Option<AttemptId> {
        let runner = self.fleet.get(node)?;
        let (is_responsive, incarnation, drained) =
            (runner.is_responsive(now.at, self.fleet.fresh), runner.incarnation, runner.drained());
        if is_responsive && self.fleet.is_calling(node) {
            return None;
        }
        loop {
            let attempt = self.fleet.next_start(node)?;
            let Some(open) = self.attempts.get(attempt).filter(|open| open.sent == Sent::Unsent) else {
                continue;
            };
            let is_current =
                |task: &Task| task.state() == TaskState::Running && task.attempt_count == attempt.number;
            let drained =
                drained && !self.db.get(attempt.task).is_some_and(|task| task.starts_on_drained(node));
            let why = if open.ending || !self.db.get(attempt.task).is_some_and(is_current) {
                "the attempt was no longer needed"
            } else if is_responsive && !drained && Some(open.incarnation) == incarnation {
                self.attempts.set_sent(attempt, Sent::InFlight);
                return Some(attempt);
            } else if drained {
                "the node was drained"
            } else {
                "the runner became unavailable"
            };
            self.never_started(now, attempt, why);
        }
    }

    /// Records a call that carries `starts`. The caller reports its result to [`started`](Self::started).
    pub fn begin_call(
        &mut self,
        now: Now,
        node: &NodeId,
        starts: Vec<(Start, Option<BodyRef>)>,
    ) -> Option<Batch> {
        self.fleet.begin_call(node, starts, now.at)
    }

    /// Handles the result of a call that requested a runner to start attempts.
    ///
    /// # Errors
    /// The runner has seen a later leader, so this leader has been replaced. The error is the later leader's epoch.
    pub fn started(
        &mut self,
        now: Now,
        node: &NodeId,
        attempts: Vec<AttemptId>,
        result: StartResult,
    ) -> Result<(), Epoch> {
        let mut end = CallEnd::default();
        let mut stale = None;
        match result {
            StartResult::Replies(replies) => {
                let mut replies = replies.into_iter();
                for attempt in attempts {
                    match replies.next() {
                        Some(StartReply::Accepted) => {
                            self.attempts.set_sent(attempt, Sent::Accepted);
                            self.count_start(now, attempt);
                        }
                        Some(StartReply::Busy) => {
                            end.hold = Some(HOLD);
                            self.never_started(
                                now,
                                attempt,
                                "no slot was free, or the attempt ID was in use",
                            );
                        }
                        // The node has abandoned an earlier task's attempt with this ID.
                        Some(StartReply::Refused { reason })
                            if EndCause::of_rejection(&reason) == Some(EndCause::NeverStarted) =>
                        {
                            self.never_started(now, attempt, &reason);
                        }
                        Some(StartReply::Refused { reason }) => {
                            self.finish_attempt(
                                now,
                                attempt,
                                AttemptEnd::Failed { message: reason },
                                Budget::Counts,
                            );
                        }
                        None => self.unsure(now, attempt),
                    }
                }
            }
            StartResult::Rejected(rejection) => {
                match &rejection {
                    RunnerError::StaleToken { seen } => stale = Some(*seen),
                    RunnerError::Draining => end.draining = true,
                    // The runner has to report its current incarnation and grant first.
                    RunnerError::WrongIncarnation { .. } | RunnerError::WrongGrant { .. } => {
                        end.regrant = true
                    }
                    _ => end.hold = Some(HOLD_FAILED),
                }
                for attempt in attempts {
                    self.never_started(now, attempt, &rejection.to_string());
                }
            }
            StartResult::NotSent(reason) => {
                end.hold = Some(HOLD_FAILED);
                for attempt in attempts {
                    self.never_started(now, attempt, &reason);
                }
            }
            StartResult::Unreachable(error) => {
                self.quarantine(now, node, &error);
                for attempt in attempts {
                    self.never_started(now, attempt, &format!("cannot reach node {node}: {error}"));
                }
            }
            StartResult::Uncertain(reason) => {
                self.quarantine(now, node, &reason);
                // The runner has since reported on the other attempts, for example in its shutdown announcement.
                let open: Vec<_> =
                    attempts.into_iter().filter(|attempt| self.attempts.get(*attempt).is_some()).collect();
                if !open.is_empty() {
                    tracing::warn!(target: "dispatcher::starts", %node, attempts = open.len(), reason, "no response to start requests; querying the runner");
                }
                for attempt in open {
                    self.unsure(now, attempt);
                }
            }
        }
        self.fleet.end_call(node, end, now.at);
        stale.map_or(Ok(()), Err)
    }

    /// Records the time that a task has waited for a slot, if this is its first attempt.
    pub(super) fn count_start(&mut self, now: Now, attempt: AttemptId) {
        let Some(task) = self.db.get(attempt.task) else { return };
        // A task that has finished in the meantime no longer records when its dependencies were met.
        let known = !task.state().is_final() || task.spec.rules().after.is_empty();
        if known && task.runs_first(attempt.number) {
            let waited = now.wall_ms.saturating_sub(task.waits_since_ms());
            self.start_delays.push(Duration::from_millis(waited));
        }
    }

    fn unsure(&mut self, now: Now, attempt: AttemptId) {
        if self.attempts.get(attempt).is_some_and(|open| open.sent == Sent::InFlight) {
            self.attempts.set_sent(attempt, Sent::Unsure);
            self.request_status(now, attempt);
        }
    }
}
