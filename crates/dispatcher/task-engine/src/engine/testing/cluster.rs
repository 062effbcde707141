//! A leader with its log and its nodes. Only the leader's state exists; each test decides what runs on the nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use coord::log::Change;
use placement::MemberInfo;
use proto::api::{Submission, Submitted};
use proto::leader::{Heartbeat, OutcomeReport};
use proto::runner::{Capacity, Outcome};
use proto::status::AbsentNode;
use proto::task::{AttemptEnd, TaskSpec};
use proto::{AttemptId, Grant, Incarnation, NodeId, TaskId};
use task_store::Database;

use super::turn::{self, LeaderCore};
use super::{Log, at, levels, settings};
use crate::{Now, Settings};

/// The incarnation of every node.
pub const INCARNATION: Incarnation = Incarnation::from_u128(1);

/// Interval between the heartbeats of a node, in milliseconds.
const HEARTBEAT_MS: u64 = 500;

/// A node of a [`Cluster`].
#[derive(Debug)]
pub struct Node {
    /// The node's name, which is `n` and its index.
    pub id: NodeId,
    /// The capacity that the next heartbeat reports.
    pub capacity: Capacity,
    /// True if [`Cluster::members`] lists the node.
    pub member: bool,
    /// True if [`Cluster::advance`] sends no heartbeats for the node.
    pub silent: bool,
    grant: Option<Grant>,
}

/// A leader with its log and its nodes, whose fences do not expire.
#[derive(Debug)]
pub struct Cluster<C> {
    /// The leader.
    pub core: C,
    /// The committed changes.
    pub log: Log,
    /// The room in the log that each turn offers to the controllers, in bytes.
    pub room: u64,
    /// The time of both clocks, in milliseconds.
    pub ms: u64,
    /// The nodes.
    pub nodes: Vec<Node>,
    /// The number of submissions, from which task IDs are derived.
    pub submitted: u64,
}

/// Returns the capacity of a node that runs tasks of these kinds.
pub fn capacity(slots: u32, kinds: &[&str], labels: &[(&str, &str)]) -> Capacity {
    let labels = labels.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
    let kinds = kinds.iter().map(|&kind| kind.to_owned()).collect();
    Capacity { slots, free: slots, labels, kinds, ..Capacity::default() }
}

/// Returns the heartbeat of a node that reports no attempts.
pub fn heartbeat(node: &NodeId, grant: Option<Grant>, capacity: Capacity) -> Heartbeat {
    Heartbeat {
        node: node.clone(),
        address: node.to_string(),
        incarnation: INCARNATION,
        ended_incarnations: vec![],
        grant,
        capacity,
        running: vec![],
        deadline_in_ms: None,
        leave_ms: None,
        reports: vec![],
        farewell: None,
        workspaces: Vec::new(),
    }
}

/// Returns the outcome of an attempt that has no start time, output or result.
pub fn outcome(attempt: AttemptId, end: AttemptEnd, ended_ms: u64) -> Outcome {
    Outcome {
        attempt,
        end,
        started_ms: None,
        ended_ms,
        output_bytes: 0,
        checkpoint: None,
        node_failed: false,
        leftovers: None,
        usage: None,
        result: None,
        tail: None,
        output_line: None,
    }
}

impl<C: LeaderCore> Cluster<C> {
    /// Creates a cluster in which every node is a member and has sent a heartbeat.
    pub fn new(nodes: impl IntoIterator<Item = Capacity>) -> Self {
        let settings = Settings {
            fence_after: Duration::from_secs(1_000_000),
            queue_tasks_max: 1_000_000,
            priority_ageing: Duration::from_secs(1),
            ..settings()
        };
        let nodes = (0..).zip(nodes).map(|(n, capacity)| {
            let id = format!("n{n}").parse().expect("valid");
            Node { id, capacity, grant: None, member: true, silent: false }
        });
        let ms = 1_000;
        let core = turn::recover(settings, Database::default(), at(ms), Duration::ZERO);
        let mut cluster =
            Self { core, log: Log::default(), room: u64::MAX, ms, nodes: nodes.collect(), submitted: 0 };
        cluster.join();
        cluster
    }

    /// Returns the current time.
    pub fn now(&self) -> Now {
        at(self.ms)
    }

    /// Sets the cluster's feature level.
    pub fn set_level(&mut self, level: u32) {
        self.core.engine_mut().settings.levels = levels(level);
    }

    /// Reports the current members to the leader.
    pub fn members(&mut self) {
        let members = self.nodes.iter().filter(|node| node.member).map(|node| MemberInfo {
            node: node.id.clone(),
            address: node.id.to_string(),
            incarnation: INCARNATION,
            labels: BTreeMap::new(),
        });
        let engine = self.core.engine_mut();
        engine.members(at(self.ms), &members.collect::<Vec<_>>(), Arc::clone(&engine.settings.absent));
    }

    /// Makes a node leave the cluster without a graceful shutdown, or return.
    pub fn set_absent(&mut self, index: usize, is_absent: bool) {
        self.nodes[index].member = !is_absent;
        let node = self.nodes[index].id.clone();
        let absent =
            is_absent.then(|| AbsentNode { node, address: String::new(), since_ms: self.ms, stopped: false });
        self.core.engine_mut().settings.absent = Arc::new(Vec::from_iter(absent));
        self.members();
    }

    /// Removes the absent nodes from the cluster, as `taskd node forget` does.
    pub fn remove_absent_nodes(&mut self) {
        self.core.engine_mut().settings.absent = Arc::default();
    }

    /// Sends a node's heartbeat.
    pub fn beat(&mut self, index: usize) {
        let now = self.now();
        let node = &mut self.nodes[index];
        let engine = self.core.engine_mut();
        // The second heartbeat confirms a grant that the first one has returned.
        for _ in 0..2 {
            let beat = heartbeat(&node.id, node.grant, node.capacity.clone());
            node.grant = engine.heartbeat(now, beat).map(|reply| reply.grant);
            engine.acknowledged(now, &node.id, INCARNATION);
        }
    }

    /// Submits a task, whose ID is the number of the submission shifted left by 64 bits.
    pub fn submit(&mut self, spec: TaskSpec) {
        self.submitted += 1;
        let id = TaskId::from_u128(u128::from(self.submitted) << 64);
        let tasks = vec![(Submission { id, spec }, None)];
        let response = self.core.engine_mut().submit(at(self.ms), tasks, &mut 1_000_000);
        // The task is rejected while no node runs its kind.
        assert!(matches!(response[..], [Submitted::Accepted { .. } | Submitted::Refused(_)]), "{response:?}");
    }

    /// Runs one turn, and returns its changes without writing them.
    pub fn decide(&mut self) -> Vec<Change> {
        turn::turn(&mut self.core, at(self.ms), self.room).0
    }

    /// Runs and commits turns until nothing is due.
    pub fn settle(&mut self) {
        turn::settle(&mut self.core, &mut self.log, at(self.ms), self.room);
    }

    /// Advances the time in one step, and then handles the heartbeats, the tick and the turns that are due.
    pub fn advance(&mut self, ms: u64) {
        self.ms += ms;
        self.core.engine_mut().set_wall(self.ms);
        for index in 0..self.nodes.len() {
            if self.ms.is_multiple_of(HEARTBEAT_MS) && self.nodes[index].member && !self.nodes[index].silent {
                self.beat(index);
            }
        }
        self.core.tick(at(self.ms));
        self.settle();
    }

    /// Advances the time in steps of 100 ms.
    pub fn pass(&mut self, ms: u64) {
        (0..ms / 100).for_each(|_| self.advance(100));
    }

    /// Replaces the leader by one that has read the committed changes.
    pub fn fail_over(&mut self) {
        turn::replace(&mut self.core, self.log.replay(), at(self.ms), Duration::ZERO);
        self.join();
    }

    /// Commits all changes, and then replaces the leader.
    pub fn change_leader(&mut self) {
        self.log.write(self.core.finish_turn());
        self.fail_over();
    }

    /// Reports the success of an attempt.
    pub fn end(&mut self, attempt: AttemptId) {
        self.end_at(attempt, None, self.ms);
    }

    /// Reports the success of an attempt with these times of the runner's clock.
    pub fn end_at(&mut self, attempt: AttemptId, started_ms: Option<u64>, ended_ms: u64) {
        if let Some(node) = self.core.engine().attempts.get(attempt).map(|open| open.node.clone()) {
            let success = outcome(attempt, AttemptEnd::Exited { code: 0 }, ended_ms);
            self.report(node, Outcome { started_ms, ..success });
        }
    }

    /// Sends a node's report of an outcome.
    pub fn report(&mut self, node: NodeId, outcome: Outcome) {
        let report = OutcomeReport { node, incarnation: INCARNATION, outcomes: vec![outcome] };
        self.core.engine_mut().outcomes(at(self.ms), report);
    }

    /// Introduces the members to a new leader.
    fn join(&mut self) {
        self.members();
        for index in 0..self.nodes.len() {
            if self.nodes[index].member {
                self.beat(index);
            }
        }
    }
}
