//! A fixture with a leader and its nodes. Only the leader's state exists; each test decides what runs on the nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use attempts::Fence;
use clock::Instant;
use lifecycle::Progress;
use placement::MemberInfo;
use proto::api::{Submission, Submitted};
use proto::leader::{Heartbeat, OutcomeReport};
use proto::runner::{Capacity, Outcome};
use proto::task::{AttemptEnd, TaskSpec};
use proto::{AttemptId, Grant, Incarnation, NodeId, TaskId};
use rand::SeedableRng;
use rand::rngs::StdRng;
use task_engine::testing::settings;
use task_engine::{Now, Settings};
use task_store::Database;

use crate::core::Core;
use crate::storage::Live;

const LIFE: Incarnation = Incarnation::from_u128(1);

pub(super) struct Node {
    pub(super) id: NodeId,
    pub(super) capacity: Capacity,
    pub(super) member: bool,
    /// True if [`Cluster::pass`] sends no heartbeats for the node.
    pub(super) silent: bool,
    grant: Option<Grant>,
}

pub(super) struct Cluster {
    pub(super) core: Core,
    pub(super) ms: u64,
    pub(super) nodes: Vec<Node>,
    pub(super) submitted: u64,
}

/// Returns the capacity of a node that runs tasks of these kinds.
pub(super) fn capacity(slots: u32, kinds: &[&str], labels: &[(&str, &str)]) -> Capacity {
    let labels = labels.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
    let kinds = kinds.iter().map(|&kind| kind.to_owned()).collect();
    Capacity { slots, free: slots, labels, kinds, ..Capacity::default() }
}

impl Cluster {
    /// Creates a cluster in which every node is a member and has sent a heartbeat.
    pub(super) fn new(nodes: impl IntoIterator<Item = Capacity>) -> Self {
        let settings = Settings {
            fence_after: Duration::from_secs(1_000_000),
            queue_tasks_max: 1_000_000,
            priority_ageing: Duration::from_secs(1),
            ..settings()
        };
        let now = Now { at: Instant::from_nanos(1_000_000_000), wall_ms: 1_000 };
        let fence = Fence::new(now.at, Duration::ZERO, settings.fence_after, Duration::ZERO);
        let (rng, fresh) = (StdRng::seed_from_u64(1), Duration::from_secs(3));
        let core = Core::recover(settings, Database::default(), fence, fresh, rng, now, &Progress::default());
        let nodes = (0..).zip(nodes).map(|(n, capacity)| {
            let id = format!("n{n}").parse().expect("valid");
            Node { id, capacity, grant: None, member: true, silent: false }
        });
        let mut cluster = Self { core, ms: 1_000, nodes: nodes.collect(), submitted: 0 };
        cluster.members();
        (0..cluster.nodes.len()).for_each(|index| cluster.beat(index));
        cluster
    }

    pub(super) fn now(&self) -> Now {
        Now { at: Instant::from_nanos(self.ms * 1_000_000), wall_ms: self.ms }
    }

    pub(super) fn members(&mut self) {
        let members = self.nodes.iter().filter(|node| node.member).map(|node| MemberInfo {
            node: node.id.clone(),
            address: node.id.to_string(),
            incarnation: LIFE,
            labels: BTreeMap::new(),
        });
        self.core.engine.members(self.now(), &members.collect::<Vec<_>>());
    }

    pub(super) fn beat(&mut self, index: usize) {
        let now = self.now();
        let node = &mut self.nodes[index];
        // The second heartbeat confirms a grant that the first one has returned.
        for _ in 0..2 {
            let beat = Heartbeat {
                node: node.id.clone(),
                address: node.id.to_string(),
                incarnation: LIFE,
                ended_incarnations: vec![],
                grant: node.grant,
                capacity: node.capacity.clone(),
                running: vec![],
                deadline_in_ms: None,
                leave_ms: None,
                reports: vec![],
                farewell: None,
                workspaces: Vec::new(),
            };
            node.grant = self.core.engine.heartbeat(now, beat).map(|reply| reply.grant);
            self.core.engine.acknowledged(now, &node.id, LIFE);
        }
    }

    pub(super) fn submit(&mut self, spec: TaskSpec) {
        self.submitted += 1;
        let id = TaskId::from_u128(u128::from(self.submitted) << 64);
        let answer =
            self.core.engine.submit(self.now(), vec![(Submission { id, spec }, None)], &mut 1_000_000);
        // The task is rejected while no node runs its kind.
        assert!(matches!(answer[..], [Submitted::Accepted { .. } | Submitted::Refused(_)]), "{answer:?}");
    }

    /// Advances the time in steps of 100 ms, and calls the core as the driver does.
    pub(super) fn pass(&mut self, ms: u64) {
        for _ in 0..ms / 100 {
            self.ms += 100;
            for index in 0..self.nodes.len() {
                if self.ms.is_multiple_of(500) && self.nodes[index].member && !self.nodes[index].silent {
                    self.beat(index);
                }
            }
            let now = self.now();
            self.core.engine.set_wall(now.wall_ms);
            self.core.tick(now);
            self.core.take_effects();
            self.core.run_schedules(now, &mut 1_000_000);
            self.core.run_hooks(now, &mut 1_000_000);
            self.core.dispatch(now);
        }
    }

    /// Replaces the leader by one that has read all of its changes. Works once for each cluster.
    pub(super) fn change_leader(&mut self) {
        let changes = self.core.take_changes().into_iter();
        let live = changes.filter_map(|it| Some(Live { key: it.key, revision: it.revision, body: it.body? }));
        let db = Database::replay(live).expect("readable");
        let (mut settings, now) = (self.core.engine.settings().clone(), self.now());
        settings.token.epoch.0 += 1;
        let fence = Fence::new(now.at, Duration::ZERO, settings.fence_after, Duration::ZERO);
        let (rng, fresh) = (StdRng::seed_from_u64(2), self.core.engine.fleet().fresh);
        self.core = Core::recover(settings, db, fence, fresh, rng, now, &Progress::default());
        self.members();
        (0..self.nodes.len()).for_each(|index| self.beat(index));
    }

    /// Reports the success of an attempt.
    pub(super) fn end(&mut self, attempt: AttemptId) {
        self.end_at(attempt, None, self.ms);
    }

    /// Reports the success of an attempt with these times of the runner's clock.
    pub(super) fn end_at(&mut self, attempt: AttemptId, started_ms: Option<u64>, ended_ms: u64) {
        let Some(node) = self.core.engine.attempts().get(attempt).map(|open| open.node.clone()) else {
            return;
        };
        let outcome = Outcome {
            attempt,
            end: AttemptEnd::Exited { code: 0 },
            started_ms,
            ended_ms,
            output_bytes: 0,
            checkpoint: None,
            node_failed: false,
            leftovers: None,
            usage: None,
            result: None,
            tail: None,
        };
        self.core
            .engine
            .outcomes(self.now(), OutcomeReport { node, incarnation: LIFE, outcomes: vec![outcome] });
    }
}
