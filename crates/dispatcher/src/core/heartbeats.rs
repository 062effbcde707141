//! Reports of runners: heartbeats, inventories, answers to questions, and outcomes.

use std::collections::BTreeSet;

use proto::leader::{Heartbeat, HeartbeatReply, OutcomeReport};
use proto::runner::{Outcome, Presence};
use proto::task::TaskState;
use proto::{AttemptId, Incarnation, NodeId};

use super::Core;
use crate::attempt::{Answer, Ask, Budget, Sent};
use crate::effect::Now;
use crate::fleet::Runner;

/// Number of consecutive heartbeats that do not list an attempt, after which its runner is asked about it.
const MISSING_MAX: u8 = 2;

impl Core {
    /// Handles a heartbeat and returns the answer. Returns none if the heartbeat must not be answered. The caller has to call
    /// [`answered`](Self::answered) when it sends the answer.
    pub(crate) fn heartbeat(&mut self, now: Now, beat: Heartbeat) -> Option<HeartbeatReply> {
        if self.ignores_responses(now, &beat) {
            return None;
        }
        self.fleet.ensure(&beat.node);
        let used = self.attempts.slots_on(&beat.node, beat.incarnation);
        let known = self.fleet.is_heard(&beat.node, beat.incarnation);
        let grant = self.fleet.heard(now.at, &beat, used);
        if grant.is_some() {
            self.renew_fence(now, &beat);
        }
        let grant = grant.map(|grant| self.revoke_unconfirmed(now, &beat).unwrap_or(grant));
        let Heartbeat { node, incarnation, ended_incarnations, capacity, running, reports, leave_ms, .. } =
            beat;
        let farewell = beat.farewell;
        let Some(grant) = grant else {
            tracing::warn!(target: "dispatcher::heartbeats", %node, %incarnation, "ignoring heartbeat: another process with this node ID is an active member");
            return None;
        };
        let mut offered = capacity.users.clone().unwrap_or_default();
        offered.extend(Runner::abilities(&capacity).cloned());
        self.db.allowed(&offered, now.wall_ms);
        self.fleet.offer(&node, now.at, capacity);
        self.adopted(now, &node, incarnation, &ended_incarnations, &running);
        self.count_hook_slots(now, &node);
        if !known {
            self.fleet.check_gone();
        }
        let right = self.right(now, &node, leave_ms);
        let end = self.reconcile(now, &node, incarnation, &running);
        self.reconciled(&node);
        self.reports(now, &node, incarnation, &running, reports);
        self.ask_about_ended(now, &node, &ended_incarnations);
        if let Some(ended) = farewell
            && !self.parted(now, &node, incarnation, &ended_incarnations, running, ended)
        {
            return None;
        }
        Some(HeartbeatReply {
            token: self.settings.token,
            grant,
            fence_after_ms: u64::try_from(right.as_millis()).unwrap_or(u64::MAX),
            end,
            forgotten: self.fleet.take_forgotten(&node, now.at),
            tolerance_ms: self.db.tolerance_ms_max(),
        })
    }

    /// Has nodes delete the output of attempts whose tasks were forgotten. A node learns this from the answer to its next
    /// heartbeat. If that answer is lost, the output stays until the node's own limits remove it.
    pub(crate) fn delete_outputs(&mut self, outputs: Vec<(NodeId, AttemptId)>) {
        for (node, attempt) in outputs {
            self.fleet.forget_output(&node, attempt);
        }
    }

    /// Records that the answer to a heartbeat is sent now.
    pub(crate) fn answered(&mut self, now: Now, node: &NodeId, incarnation: Incarnation) {
        self.attempts.answered(node, incarnation, now.at);
        self.fleet.answered(node, incarnation, now.at);
    }

    /// Compares what a runner says it runs with what it should run. Returns the attempts that the runner has to end.
    fn reconcile(
        &mut self,
        now: Now,
        node: &NodeId,
        incarnation: Incarnation,
        running: &[AttemptId],
    ) -> Vec<AttemptId> {
        let mut end = Vec::new();
        for attempt in running {
            let open = self
                .attempts
                .get(*attempt)
                .filter(|open| open.node == *node && open.incarnation == incarnation);
            let Some(open) = open else {
                end.push(*attempt);
                continue;
            };
            let cancelling = self.db.get(attempt.task).is_none_or(|task| task.state != TaskState::Running);
            if cancelling || open.overdue || open.ending || open.evicted {
                end.push(*attempt);
            }
            if open.sent != Sent::Unsent {
                self.attempts.runs(*attempt);
            }
        }
        let listed: BTreeSet<&AttemptId> = running.iter().collect();
        for attempt in self.attempts.on(node, incarnation) {
            if !listed.contains(&attempt) && self.attempts.missed(attempt) >= MISSING_MAX {
                self.ask_confirm(now, attempt);
            }
        }
        end
    }

    /// Asks a restarted node about the attempts that its earlier incarnations ran, because it may know how they ended.
    fn ask_about_ended(&mut self, now: Now, node: &NodeId, ended: &[Incarnation]) {
        for incarnation in ended {
            for attempt in self.attempts.on(node, *incarnation) {
                self.ask_confirm(now, attempt);
            }
        }
    }

    /// Handles the ends of attempts that a runner reports. Returns these attempts; the runner may forget them once the changes
    /// have committed.
    pub(crate) fn outcomes(&mut self, now: Now, report: OutcomeReport) -> Vec<AttemptId> {
        let attempts = report.outcomes.iter().map(|outcome| outcome.attempt).collect();
        for outcome in report.outcomes {
            self.outcome(now, &report.node, outcome);
        }
        attempts
    }

    fn outcome(&mut self, now: Now, node: &NodeId, outcome: Outcome) {
        let attempt = outcome.attempt;
        let theirs = self.db.get(attempt.task).and_then(|task| task.attempt(attempt.number));
        if theirs.is_some_and(|kept| kept.node != *node) {
            tracing::warn!(target: "dispatcher::heartbeats", %attempt, %node, "ignoring a result for an attempt assigned to another node");
            return;
        }
        if self.is_unsent(&outcome) {
            tracing::debug!(target: "dispatcher::heartbeats", %attempt, %node, "ignoring a result for an attempt that this task never started");
            return;
        }
        self.close_checkpoint(attempt, outcome.checkpoint.clone());
        self.db.note_start(attempt, outcome.started_ms);
        if let Some(leftovers) = &outcome.leftovers {
            self.db.note_leftovers(attempt, leftovers);
        }
        if let Some(usage) = outcome.usage.as_deref() {
            self.db.note_usage(attempt, *usage);
        }
        let budget = Budget::of(&outcome);
        if matches!(budget, Budget::NodeFailed { .. }) {
            self.hold_unfit(now, node);
        }
        let task = self.db.get(attempt.task);
        let was_open = task.is_some_and(|task| !task.state.is_final());
        // The first success wins.
        let takes_result = task.is_some_and(|task| task.step_of().is_some() && !task.has_succeeded());
        if let Some(result) = outcome.result.filter(|_| takes_result && outcome.end.is_success()) {
            self.store_result(attempt.task, Some(result.into()));
        }
        self.settle(now, attempt, outcome.end, budget);
        if let Some(started_ms) = outcome.started_ms {
            self.backdate_end(now, attempt, started_ms, outcome.ended_ms.saturating_sub(started_ms));
        }
        if let Some(tail) = outcome.tail.filter(|_| was_open) {
            self.store_tail(attempt.task, &tail);
        }
    }

    /// Asks the attempt's runner whether the attempt runs, or how it ended.
    pub(super) fn ask_confirm(&mut self, now: Now, attempt: AttemptId) {
        self.ask(now, attempt, false);
    }

    /// Asks the attempt's runner to end it.
    pub(crate) fn ask_cancel(&mut self, now: Now, attempt: AttemptId) {
        self.ask(now, attempt, true);
    }

    fn ask(&mut self, now: Now, attempt: AttemptId, cancel: bool) {
        let Some(open) = self.attempts.get(attempt) else { return };
        // An unsent attempt that is no longer wanted is dropped from the outbox instead.
        if open.is_on_worker {
            self.sessions.wake(&open.node);
        } else if open.sent != Sent::Unsent {
            self.fleet.ask(&open.node, attempt, cancel, now.at);
        }
    }

    /// Returns the questions that may be sent to runners now.
    pub(crate) fn next_asks(&mut self, now: Now) -> Vec<Ask> {
        self.fleet.next_asks(now.at)
    }

    /// Handles a runner's answer to questions, or the reason why it did not answer.
    pub(crate) fn asked(&mut self, now: Now, ask: Ask, answer: Result<Answer, String>) {
        let node = ask.node.clone();
        self.fleet.end_ask(&node, now.at);
        let answer = answer.and_then(|answer| {
            if answer.inventory.node == node {
                Ok(answer)
            } else {
                Err(format!("a different node ({}) responded at the node's address", answer.inventory.node))
            }
        });
        let Answer { presences, inventory } = match answer {
            Ok(answer) => answer,
            Err(reason) => {
                tracing::debug!(target: "dispatcher::heartbeats", %node, reason, "runner did not respond; retrying");
                for (attempts, cancel) in [(ask.cancel, true), (ask.confirm, false)] {
                    for attempt in attempts {
                        self.ask(now, attempt, cancel);
                    }
                }
                self.fleet.ask_inventory(&node, now.at);
                if self.fleet.count_failed_ask(&node, now.at) {
                    self.quarantine(now, &node, &reason);
                }
                return;
            }
        };
        self.fleet.reached(&node, ask.probe, now.at);
        let incarnation = inventory.incarnation;
        let all_reported = inventory.outcomes.is_empty();
        for outcome in inventory.outcomes {
            self.outcome(now, &node, outcome);
        }
        for (attempt, presence) in presences {
            match presence {
                // While the node has outcomes to report, this one may be among them. Otherwise it is asked again later.
                Presence::Ended(outcome) if self.predates_its_task(&outcome) => {
                    if all_reported {
                        self.never_started(now, attempt, "the attempt ID was in use");
                    }
                }
                Presence::Ended(outcome) => self.outcome(now, &node, outcome),
                Presence::Running => self.attempts.runs(attempt),
                Presence::Unknown => self.unknown(now, attempt, incarnation, &inventory.ended_incarnations),
            }
        }
        self.reconcile(now, &node, incarnation, &inventory.running);
        // An attempt that an earlier leader may have sent, and that is not in the inventory, has to be asked for by id:
        // after that question the runner refuses a start that is still under way.
        for attempt in self.attempts.on(&node, incarnation) {
            if self.attempts.get(attempt).is_some_and(|open| open.sent == Sent::Unsure) {
                self.ask_confirm(now, attempt);
            }
        }
        self.ask_about_ended(now, &node, &inventory.ended_incarnations);
    }

    /// Ends an attempt that the present daemon of its node does not know, if that proves that nothing of the attempt runs any
    /// more.
    pub(super) fn unknown(
        &mut self,
        now: Now,
        attempt: AttemptId,
        incarnation: Incarnation,
        ended: &[Incarnation],
    ) {
        let Some(open) = self.attempts.get(attempt) else { return };
        if open.incarnation == incarnation {
            if open.sent == Sent::Accepted {
                let reason =
                    format!("node {} accepted the attempt but no longer has a record of it", open.node);
                self.settle(now, attempt, proto::task::AttemptEnd::Lost { reason }, Budget::Counts);
            } else {
                self.never_started(now, attempt, "the start request did not reach the runner");
            }
        } else if ended.contains(&open.incarnation) {
            let reason = format!("node {} was restarted and terminated its running attempts", open.node);
            self.settle(now, attempt, proto::task::AttemptEnd::Lost { reason }, Budget::Counts);
        }
        // Otherwise another incarnation answers, which knows nothing of the attempt's own: only the fence decides.
    }

    /// Forgets nodes that have left the cluster, once none of their attempts can still run.
    pub(super) fn forget_runners(&mut self, now: Now) {
        let Self { fleet, attempts, .. } = self;
        fleet.forget_idle(now.at, |node| attempts.on_node(node).next().is_some());
        attempts.forget_answers(now.at, |node, incarnation| fleet.is_heard(node, incarnation));
    }
}
