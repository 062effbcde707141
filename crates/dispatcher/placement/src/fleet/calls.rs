//! Calls to runners. Starts wait in each node's outbox, queries in a list alongside it.

use std::time::Duration;

use clock::Instant;
use coord::log::BodyRef;
use proto::runner::Start;
use proto::{AttemptId, Incarnation, NodeId};

use super::Fleet;
use crate::requests::{Batch, Query};

/// Maximum number of start requests in flight to one runner.
const CALLS_MAX: u32 = 2;

/// Maximum number of attempts in one query.
const QUERY_ATTEMPTS_MAX: usize = 1_024;

/// Minimum time between two queries to the same runner.
const QUERY_PAUSE: Duration = Duration::from_millis(500);

/// Maximum number of output deletions in one heartbeat response.
const PURGED_PER_RESPONSE_MAX: usize = 1_024;

/// The effect of a start request's result on further requests to the same runner.
#[derive(Debug, Default)]
pub struct CallEnd {
    /// Time for which no further attempt is sent to the runner; none if there is no reason to wait.
    pub hold: Option<Duration>,
    /// True if the runner reported that its node is being stopped.
    pub draining: bool,
    /// True if the runner has been restarted or has lost contact in the meantime. It then has to send a heartbeat before anything
    /// else is sent to it.
    pub regrant: bool,
}

impl Fleet {
    /// Adds an attempt to those that have to be sent to the node.
    pub fn queue_start(&mut self, node: &NodeId, attempt: AttemptId) {
        let Some(runner) = self.list.get_mut(node) else { return };
        // A node whose outbox is not empty is already due.
        if runner.outbox.is_empty() {
            self.outbox_due.insert(node.clone());
        }
        runner.outbox.push_back(attempt);
    }

    /// Makes the next [`take_outboxes`](Self::take_outboxes) return the node.
    pub fn check_outbox(&mut self, node: &NodeId) {
        self.outbox_due.insert(node.clone());
    }

    /// Returns the nodes that may have attempts waiting to be sent.
    pub fn take_outboxes(&mut self) -> impl Iterator<Item = NodeId> + use<> {
        std::mem::take(&mut self.outbox_due).into_iter()
    }

    /// Returns true if so many calls to the node are in flight that no further attempts may be sent.
    #[inline]
    pub fn is_calling(&self, node: &NodeId) -> bool {
        self.get(node).is_some_and(|runner| runner.calls >= CALLS_MAX)
    }

    /// Removes and returns the next attempt that has to be sent to the node.
    pub fn next_start(&mut self, node: &NodeId) -> Option<AttemptId> {
        self.list.get_mut(node)?.outbox.pop_front()
    }

    /// Begins a start request to the node's runner and returns the batch to send, or `None` if the node is unknown.
    pub fn begin_call(
        &mut self,
        node: &NodeId,
        starts: Vec<(Start, Option<BodyRef>)>,
        now: Instant,
    ) -> Option<Batch> {
        self.change(node, now, |runner| {
            runner.calls += 1;
            Batch {
                node: node.clone(),
                address: runner.address.clone(),
                incarnation: runner.incarnation.unwrap_or(Incarnation::from_u128(0)),
                grant: runner.grant,
                starts,
            }
        })
    }

    /// Completes a start request to the node's runner, with or without a response.
    pub fn end_call(&mut self, node: &NodeId, end: CallEnd, now: Instant) {
        self.change(node, now, |runner| {
            runner.calls = runner.calls.saturating_sub(1);
            runner.capacity.draining |= end.draining;
            if let Some(hold) = end.hold {
                runner.hold_until = Some(now + hold);
            }
            if end.regrant {
                runner.acknowledged = None;
            }
        });
        self.outbox_due.insert(node.clone());
    }

    /// Adds an attempt to those about which the node's runner is queried. With `cancel`, the runner has to terminate the attempt.
    pub fn query(&mut self, node: &NodeId, attempt: AttemptId, cancel: bool, now: Instant) {
        self.change(node, now, |runner| *runner.query.entry(attempt).or_default() |= cancel);
        self.query_due.insert(node.clone());
    }

    /// Returns the queries that may be sent to runners now, and treats them as sent.
    pub fn next_queries(&mut self, now: Instant) -> Vec<Query> {
        let mut queries = Vec::new();
        for node in std::mem::take(&mut self.query_due) {
            let Some(runner) = self.get(&node) else { continue };
            let quarantined = runner.quarantine.is_active() && runner.member.is_some();
            if runner.query.is_empty() && !runner.inventory_due && !quarantined {
                continue;
            }
            let spare = || self.iter().any(|(_, other)| other.ready(now, self.fresh));
            let probe = runner.quarantine.is_probe_due(now, spare);
            let backs_off = quarantined && !probe && runner.query.is_empty();
            if runner.is_querying || runner.address.is_empty() || now < runner.query_at || backs_off {
                self.query_due.insert(node);
                continue;
            }
            let query = self.change(&node, now, |runner| {
                let mut query = Query {
                    node: node.clone(),
                    address: runner.address.clone(),
                    cancel: Vec::new(),
                    confirm: Vec::new(),
                    probe,
                };
                if probe {
                    runner.quarantine.probing(now);
                }
                while query.cancel.len() + query.confirm.len() < QUERY_ATTEMPTS_MAX
                    && let Some((attempt, cancel)) = runner.query.pop_first()
                {
                    if cancel { query.cancel.push(attempt) } else { query.confirm.push(attempt) }
                }
                runner.inventory_due = false;
                runner.is_querying = true;
                runner.query_at = now + QUERY_PAUSE;
                query
            });
            queries.extend(query);
        }
        queries
    }

    /// Allows further queries to the node's runner, because the last one has completed or failed.
    pub fn finish_query(&mut self, node: &NodeId, now: Instant) {
        self.change(node, now, |runner| runner.is_querying = false);
        self.query_due.insert(node.clone());
    }

    /// Schedules another query for the runner's inventory, if the node is a member of the cluster.
    pub fn request_inventory(&mut self, node: &NodeId, now: Instant) {
        self.change(node, now, |runner| runner.inventory_due |= runner.member.is_some());
    }

    /// Removes and returns attempts whose output the node has to delete, as many as one response may contain.
    pub fn take_purged(&mut self, node: &NodeId, now: Instant) -> Vec<AttemptId> {
        let purged = self.change(node, now, |runner| {
            let count = runner.purged.len().min(PURGED_PER_RESPONSE_MAX);
            runner.purged.drain(..count).collect()
        });
        purged.unwrap_or_default()
    }
}
