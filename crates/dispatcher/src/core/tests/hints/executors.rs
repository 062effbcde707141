//! Nodes and workers that run the application, and obey the leader's cancellations.

use std::collections::{BTreeMap, BTreeSet};

use attempts::Sent;
use placement::MemberInfo;
use proto::leader::Heartbeat;
use proto::progress::{AttemptReport, Progress};
use proto::runner::Capacity;
use proto::task::AttemptEnd;
use proto::worker::{TaskError, WorkerOutcome, WorkerStart};
use proto::{AttemptId, Grant, Incarnation, NodeId};
use task_engine::testing::workers::Worker;
use task_engine::testing::{INCARNATION, LeaderCore as _, capacity, heartbeat, outcome};
use task_engine::{LogState, WorkerSync};

use super::application::{Application, Code, WORKFLOW_KIND};
use crate::core::tests::Cluster;

/// The number of slots of a new node or worker.
pub(super) const SLOTS: u32 = 4;

pub(super) struct Node {
    pub(super) id: NodeId,
    pub(super) capacity: Capacity,
    pub(super) is_member: bool,
    /// True if the node sends heartbeats and outcomes.
    pub(super) is_connected: bool,
    /// True if its attempts have processes that it cannot terminate.
    pub(super) has_unkillable_processes: bool,
    incarnation: Incarnation,
    grant: Option<Grant>,
    running: BTreeSet<AttemptId>,
}

impl Node {
    pub(super) fn new(name: &str) -> Self {
        Self {
            id: name.parse().unwrap(),
            capacity: capacity(SLOTS, &["exec"], &[("node", name)]),
            is_member: true,
            is_connected: true,
            has_unkillable_processes: false,
            incarnation: INCARNATION,
            grant: None,
            running: BTreeSet::new(),
        }
    }

    /// Starts a daemon that knows nothing about its predecessor.
    pub(super) fn reinstall(&mut self) {
        *self = Self { incarnation: Incarnation::from_u128(2), ..Self::new(self.id.as_str()) };
    }

    /// Leaves the cluster, and stops sending heartbeats. The attempts continue.
    pub(super) fn set_disconnected(&mut self, is_disconnected: bool) {
        self.is_member = !is_disconnected;
        self.is_connected = !is_disconnected;
    }

    pub(super) fn power_off(&mut self) {
        self.set_disconnected(true);
        self.running.clear();
    }

    pub(super) fn member(&self) -> Option<MemberInfo> {
        self.is_member.then(|| MemberInfo {
            node: self.id.clone(),
            address: self.id.to_string(),
            incarnation: self.incarnation,
            labels: BTreeMap::new(),
        })
    }

    /// Accepts the assigned attempts, sends heartbeats, and reports outcomes.
    pub(super) fn work(&mut self, cluster: &mut Cluster, application: &mut Application) {
        if !self.is_connected {
            return;
        }
        let now = cluster.now();
        let engine = &mut cluster.core.engine;
        for attempt in engine.attempts().on(&self.id, self.incarnation) {
            if engine.attempts().get(attempt).is_some_and(|open| open.sent == Sent::Unsent) {
                engine.internals().attempts.runs(attempt);
                self.running.insert(attempt);
            }
        }
        let mut cancelled = Vec::new();
        // The second heartbeat confirms a grant that the first one has returned.
        for _ in 0..2 {
            let reply = engine.heartbeat(now, self.heartbeat()).expect("acknowledged");
            engine.acknowledged(now, &self.id, self.incarnation);
            self.grant = Some(reply.grant);
            cancelled = reply.end;
        }
        if self.has_unkillable_processes {
            return;
        }
        for attempt in self.running.clone() {
            let end = match cancelled.contains(&attempt) {
                true => Some(AttemptEnd::Cancelled),
                false => application.execute(cluster.core.db().get(attempt.task).unwrap()),
            };
            if let Some(end) = end {
                self.running.remove(&attempt);
                cluster.report(self.id.clone(), outcome(attempt, end, now.wall_ms));
            }
        }
    }

    fn heartbeat(&self) -> Heartbeat {
        let left = self.has_unkillable_processes.then(|| "process 7 (sleep, of user root)".to_owned());
        let report = |attempt: &AttemptId| AttemptReport {
            attempt: *attempt,
            progress: Progress::default(),
            checkpoint: None,
            left: left.clone(),
        };
        Heartbeat {
            incarnation: self.incarnation,
            running: self.running.iter().copied().collect(),
            reports: self.running.iter().map(report).collect(),
            ..heartbeat(&self.id, self.grant, self.capacity.clone())
        }
    }
}

pub(super) struct WorkerProcess {
    pub(super) session: Worker,
    pub(super) has_exited: bool,
    running: BTreeMap<AttemptId, WorkerStart>,
}

impl WorkerProcess {
    pub(super) fn new(name: &str, kinds: &[&str]) -> Self {
        let mut session = Worker::new(name, SLOTS);
        session.request.kinds = kinds.iter().map(|kind| (*kind).to_owned()).collect();
        session.request.workflows = true;
        Self { session, has_exited: false, running: BTreeMap::new() }
    }

    /// Runs the attempts that the worker holds, and exchanges a request and a response with the leader.
    pub(super) fn work(&mut self, cluster: &mut Cluster, application: &mut Application) {
        if self.has_exited {
            return;
        }
        for (attempt, start) in std::mem::take(&mut self.running) {
            if !self.execute(cluster, application, &start) {
                self.running.insert(attempt, start);
            }
        }
        let now = cluster.now();
        self.session.request.seq += 1;
        let sync = WorkerSync {
            id: self.session.id.clone(),
            principal: None,
            request: self.session.request.clone(),
            bodies: BTreeMap::new(),
            rejected: BTreeSet::new(),
            uploads: BTreeSet::new(),
        };
        cluster.core.begin_sync(now, sync, LogState::Writable).unwrap();
        cluster.settle();
        let response = cluster.core.respond(now, &self.session.id.name, LogState::Writable).unwrap();
        self.session.request.ends.retain(|end| !response.acknowledged.contains(&end.attempt));
        for start in response.starts {
            self.session.request.holding.push(start.attempt);
            self.running.insert(start.attempt, start);
        }
        for attempt in response.cancel {
            if self.running.remove(&attempt).is_some() {
                self.session.end(attempt, WorkerOutcome::Cancelled);
            }
        }
    }

    /// Adds the outcome of an attempt to the next request. Returns false if the attempt keeps running.
    fn execute(&mut self, cluster: &Cluster, application: &mut Application, start: &WorkerStart) -> bool {
        let attempt = start.attempt;
        if let Some(replay) = start.workflow.as_deref() {
            let is_affected = start.kind == WORKFLOW_KIND && !replay.steps.is_empty();
            match application.code {
                Code::Buggy if is_affected => self.fail(attempt),
                Code::Outdated if is_affected => {
                    self.session.end(attempt, WorkerOutcome::Declined).retry_after_ms = Some(500);
                }
                _ => {
                    let decision = application.decide(&start.kind, replay);
                    self.session.end(attempt, WorkerOutcome::Succeeded).decided =
                        Some(Box::new(Ok(decision)));
                }
            }
            return true;
        }
        match application.execute(cluster.core.db().get(attempt.task).unwrap()) {
            Some(end) if end.is_success() => self.session.succeed(attempt, "1"),
            Some(_) => self.fail(attempt),
            None => return false,
        }
        true
    }

    fn fail(&mut self, attempt: AttemptId) {
        let mut error = TaskError::default();
        error.message = "the carrier is down".to_owned();
        self.session.end(attempt, WorkerOutcome::Failed).error = Some(error);
    }
}
