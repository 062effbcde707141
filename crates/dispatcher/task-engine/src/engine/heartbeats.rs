//! Reports of runners: heartbeats, inventories, responses to queries, and outcomes.

use std::collections::BTreeSet;

use attempts::{Budget, Sent};
use placement::{Now, Query, QueryError, QueryResponse, Runner};
use proto::leader::{Heartbeat, HeartbeatReply, OutcomeReport};
use proto::level::Feature;
use proto::runner::{Outcome, Presence};
use proto::task::TaskState;
use proto::{AttemptId, Incarnation, NodeId};

use super::Engine;

/// Number of consecutive heartbeats that do not list an attempt, after which its runner is queried about it.
const MISSING_MAX: u8 = 2;

impl Engine {
    /// Handles a heartbeat and returns the response. Returns `None` if the heartbeat must not be acknowledged. The caller has to call
    /// [`acknowledged`](Self::acknowledged) when it sends the response.
    pub fn heartbeat(&mut self, now: Now, beat: Heartbeat) -> Option<HeartbeatReply> {
        if self.fences.ignores_responses(now, &beat, &self.attempts, &self.fleet) {
            return None;
        }
        self.fleet.ensure(&beat.node);
        let used = self.attempts.slots_on(&beat.node, beat.incarnation);
        let known = self.fleet.has_reported(&beat.node, beat.incarnation);
        let grant = self.fleet.record_heartbeat(now.at, &beat, used);
        if grant.is_some() {
            let withdrawals = self.fences.renew(now, &beat, &self.attempts);
            self.write_withdrawals(now, &beat.node, withdrawals);
        }
        let grant = grant.map(|grant| self.revoke_unconfirmed(now, &beat).unwrap_or(grant));
        let Heartbeat { node, incarnation, ended_incarnations, capacity, running, reports, leave_ms, .. } =
            beat;
        let shutdown_report = beat.farewell;
        let Some(grant) = grant else {
            tracing::warn!(target: "dispatcher::heartbeats", %node, %incarnation, "ignoring heartbeat: another process with this node ID is an active member");
            return None;
        };
        let mut offered = capacity.users.clone().unwrap_or_default();
        offered.extend(Runner::capabilities(&capacity).cloned());
        self.db.allowed(&offered, now.wall_ms);
        self.fleet.offer(&node, now.at, capacity);
        self.adopted(now, &node, incarnation, &ended_incarnations, &running);
        self.count_hook_slots(now, &node);
        if !known {
            self.fleet.check_gone();
        }
        let right = self.granted_fence(now, &node, leave_ms);
        let end = self.reconcile(now, &node, incarnation, &running);
        self.fences.reconciled(&node);
        self.reports(now, &node, incarnation, &running, reports);
        self.query_predecessors(now, &node, &ended_incarnations);
        if let Some(ended) = shutdown_report
            && !self.handle_shutdown(now, &node, incarnation, &ended_incarnations, running, ended)
        {
            return None;
        }
        Some(HeartbeatReply {
            token: self.settings.token,
            grant,
            fence_after_ms: u64::try_from(right.as_millis()).unwrap_or(u64::MAX),
            end,
            forgotten: self.fleet.take_purged(&node, now.at),
            tolerance_ms: self.db.tolerance_ms_max(),
            workspaces: Vec::new(),
        })
    }

    /// Schedules the deletion of the output of purged tasks' attempts. Each node receives the request in the response to its next
    /// heartbeat. If that response is lost, the output remains until the node's own limits remove it.
    pub fn delete_outputs(&mut self, outputs: Vec<(NodeId, AttemptId)>) {
        for (node, attempt) in outputs {
            self.fleet.purge_output(&node, attempt);
        }
    }

    /// Records that the response to a heartbeat is sent now.
    pub fn acknowledged(&mut self, now: Now, node: &NodeId, incarnation: Incarnation) {
        self.fences.acknowledged(now, node, incarnation);
        self.fleet.acknowledged(node, incarnation, now.at);
    }

    /// Compares a runner's running attempts with its assignments. Returns the attempts that the runner must terminate.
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
            let cancelling = self.db.get(attempt.task).is_none_or(|task| task.state() != TaskState::Running);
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
                self.request_status(now, attempt);
            }
        }
        end
    }

    /// Queries a restarted node about the attempts of its earlier incarnations, because it may have their outcomes.
    fn query_predecessors(&mut self, now: Now, node: &NodeId, ended: &[Incarnation]) {
        for incarnation in ended {
            for attempt in self.attempts.on(node, *incarnation) {
                self.request_status(now, attempt);
            }
        }
    }

    /// Handles the outcomes that a runner reports. Returns their attempts, which the runner may discard once the changes have
    /// committed.
    pub fn outcomes(&mut self, now: Now, report: OutcomeReport) -> Vec<AttemptId> {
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
        let is_current = theirs.is_some_and(|kept| kept.end.is_none())
            && self.db.get(attempt.task).is_some_and(|task| task.attempt_count == attempt.number);
        if let Some(line) = outcome.output_line.as_deref().filter(|_| is_current) {
            self.db.note_output_line(attempt, line);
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
            self.hold_unhealthy(now, node);
        }
        let task = self.db.get(attempt.task);
        let was_open = task.is_some_and(|task| !task.state().is_final());
        // The first success wins.
        let takes_result = self.has_feature(Feature::Jobs) && task.is_some_and(|task| !task.has_succeeded());
        if let Some(result) = outcome.result.filter(|_| takes_result && outcome.end.is_success()) {
            self.store_result(attempt.task, Some(result.into()));
            if self.db.is_input(attempt.task) {
                // The assignment of a dependent must not survive a crash that this result does not survive.
                self.db.write_first(attempt.task);
            }
        }
        self.finish_attempt(now, attempt, outcome.end, budget);
        if let Some(started_ms) = outcome.started_ms {
            self.backdate_end(now, attempt, started_ms, outcome.ended_ms.saturating_sub(started_ms));
        }
        if let Some(tail) = outcome.tail.filter(|_| was_open) {
            self.store_tail(attempt.task, &tail);
        }
    }

    /// Queries the attempt's runner for its status or outcome.
    pub(super) fn request_status(&mut self, now: Now, attempt: AttemptId) {
        self.query(now, attempt, false);
    }

    /// Requests that the attempt's runner terminate it.
    pub fn request_cancel(&mut self, now: Now, attempt: AttemptId) {
        self.query(now, attempt, true);
    }

    fn query(&mut self, now: Now, attempt: AttemptId, cancel: bool) {
        let Some(open) = self.attempts.get(attempt) else { return };
        // An unsent attempt that is no longer wanted is dropped from the outbox instead.
        if open.is_on_worker {
            self.workers.wake(&open.node);
        } else if open.sent != Sent::Unsent {
            self.fleet.query(&open.node, attempt, cancel, now.at);
        }
    }

    /// Returns the queries that may be sent to runners now.
    pub fn next_queries(&mut self, now: Now) -> Vec<Query> {
        self.fleet.next_queries(now.at)
    }

    /// Handles a runner's response to queries, or the reason why it did not respond.
    pub fn query_finished(&mut self, now: Now, query: Query, response: Result<QueryResponse, QueryError>) {
        let node = query.node.clone();
        self.fleet.finish_query(&node, now.at);
        let response = response.and_then(|response| {
            if response.inventory.node == node {
                Ok(response)
            } else {
                Err(QueryError::WrongNode(response.inventory.node))
            }
        });
        let QueryResponse { presences, inventory } = match response {
            Ok(response) => response,
            Err(error) => {
                let reason = error.to_string();
                tracing::debug!(target: "dispatcher::heartbeats", %node, reason, "runner did not respond; retrying");
                for (attempts, cancel) in [(query.cancel, true), (query.confirm, false)] {
                    for attempt in attempts {
                        self.query(now, attempt, cancel);
                    }
                }
                self.fleet.request_inventory(&node, now.at);
                if self.fleet.count_failed_query(&node, now.at) {
                    self.quarantine(now, &node, &reason);
                }
                return;
            }
        };
        self.fleet.reached(&node, query.probe, now.at);
        let incarnation = inventory.incarnation;
        let all_reported = inventory.outcomes.is_empty();
        for outcome in inventory.outcomes {
            self.outcome(now, &node, outcome);
        }
        for (attempt, presence) in presences {
            match presence {
                // While the node has outcomes to report, this one may be among them. Otherwise it is queried again later.
                Presence::Ended(outcome) if self.predates_its_task(&outcome) => {
                    if all_reported {
                        self.never_started(now, attempt, "the attempt ID was in use");
                    }
                }
                Presence::Ended(outcome) => self.outcome(now, &node, outcome),
                Presence::Running => self.attempts.runs(attempt),
                Presence::Unknown => {
                    self.resolve_unknown(now, attempt, incarnation, &inventory.ended_incarnations)
                }
            }
        }
        self.reconcile(now, &node, incarnation, &inventory.running);
        // An attempt that an earlier leader may have sent, and that is not in the inventory, has to be queried by ID:
        // after that query the runner rejects a start that is still in flight.
        for attempt in self.attempts.on(&node, incarnation) {
            if self.attempts.get(attempt).is_some_and(|open| open.sent == Sent::Unsure) {
                self.request_status(now, attempt);
            }
        }
        self.query_predecessors(now, &node, &inventory.ended_incarnations);
    }

    /// Finishes an attempt that is unknown to its node's current daemon, if that proves that the attempt is no longer running.
    pub(super) fn resolve_unknown(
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
                self.finish_attempt(now, attempt, proto::task::AttemptEnd::Lost { reason }, Budget::Counts);
            } else {
                self.never_started(now, attempt, "the start request did not reach the runner");
            }
        } else if ended.contains(&open.incarnation) {
            let reason = format!("node {} was restarted and terminated its running attempts", open.node);
            self.finish_attempt(now, attempt, proto::task::AttemptEnd::Lost { reason }, Budget::Counts);
        }
        // Otherwise the response is from an unrelated incarnation, so only the fence decides.
    }

    /// Removes departed nodes and silent workers, once none of their attempts can still run.
    pub fn remove_departed(&mut self, now: Now) {
        let departed = self.fleet.iter().filter(|(_, runner)| runner.member.is_none());
        let busy: Vec<NodeId> =
            departed.map(|(node, _)| node.clone()).filter(|node| self.attempts_in(node) > 0).collect();
        self.fleet.remove_idle(now.at, |node| busy.contains(node));
        self.fences.prune(now, &self.attempts, &self.fleet);
        self.expire_sessions(now);
    }
}
