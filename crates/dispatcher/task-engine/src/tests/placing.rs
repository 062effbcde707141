//! Compares each placement pass with a stateless model that examines every task and node.

use std::time::Duration;

use proptest::prelude::*;
use proto::TaskId;
use proto::operate::{Annotation, OperateOrder, Quota};
use proto::placement::Placing;
use proto::task::{Limit, Rules, TaskSpec};

use super::Cluster;
use crate::testing::placement_model::dispatch;
use crate::testing::{LeaderCore, capacity, sized};

const NODES: usize = 4;
/// Bounds the queue, because the model examines every waiting task in each pass.
const WAITING_MAX: usize = 60;
const KINDS: [&str; 2] = ["a", "b"];

/// A cluster that is subjected to random events.
struct RandomCluster {
    cluster: Cluster,
    assigned: usize,
    /// Number of passes that reserved slots.
    gathered: usize,
}

impl RandomCluster {
    fn new(overtakes_max: u32) -> Self {
        let nodes = (0..NODES).map(|n| {
            capacity(1 + n as u32, &KINDS, &[("node", &n.to_string()), ("zone", &(n % 2).to_string())])
        });
        let mut cluster = Cluster::new(nodes);
        cluster.core.engine.internals().settings.priority_overtakes_max = overtakes_max;
        Self { cluster, assigned: 0, gathered: 0 }
    }

    /// Decodes two random bytes into a task.
    fn any_task(a: u8, b: u8) -> TaskSpec {
        let mut spec = TaskSpec::new(KINDS[usize::from(a.is_multiple_of(8))], vec![]);
        spec.priority = i32::from(a / 8 % 3);
        let mut placing = Placing::default();
        let term = |text: &str| text.parse().expect("a term");
        match b % 12 {
            0 => placing.slots = 2 + u32::from(a % 3),
            1 => placing.require = vec![term("zone=1")],
            2 => placing.require = vec![term("zone!=1"), term("node")],
            3 => _ = spec.labels.insert("node".to_owned(), (a % 5).to_string()),
            4 => placing.spread = Some("copies".to_owned()),
            5 => placing.prefer = vec![term("zone=1"), term("node=0|2")],
            6 => (placing.slots, placing.require) = (2, vec![term("zone=1")]),
            7 => placing.require = vec![term(&format!("disk={}", a % 3))],
            _ => {}
        }
        let limit = |key: String, max| Limit { key, max };
        let limits = match b / 12 {
            0 | 1 => vec![limit("pool".to_owned(), 2)],
            2 => vec![limit("pool".to_owned(), 3), limit("db".to_owned(), 1)],
            3 => vec![limit("pool".to_owned(), 2), limit(format!("own{}", a % 8), 1)],
            4..7 => vec![limit(format!("own{}", a % 16), 1)],
            _ => vec![],
        };
        spec.rules = Some(Box::new(Rules { placing: Some(Box::new(placing)), limits, ..Rules::default() }));
        spec
    }

    fn operate(&mut self, index: usize, choice: u8) {
        let node = self.cluster.nodes[index].id.clone();
        let said = Annotation::default();
        let kind = KINDS[index % 2].to_owned();
        let at_most = |choice: u8| (choice > 0).then_some(u32::from(choice));
        let order = match choice % 8 {
            0 => OperateOrder::Drain { node, deadline_in_ms: None, absent: true, said },
            1 | 2 => OperateOrder::Undrain { node },
            3 if choice % 16 < 8 => OperateOrder::Pause { said },
            3 | 4 => OperateOrder::Resume,
            5 | 6 => {
                let quota = Quota {
                    running: at_most(choice / 8 % 4),
                    per_node: at_most(choice / 32 % 3),
                    ..Quota::default()
                };
                OperateOrder::SetQuota { kind, quota }
            }
            _ => OperateOrder::RemoveQuota { kind },
        };
        let now = self.cluster.now();
        self.cluster.core.engine.operate(now, order).expect("it is carried out");
    }

    fn step(&mut self, (op, a, b): (u8, u8, u8)) {
        let index = usize::from(a) % NODES;
        let cluster = &mut self.cluster;
        let now = cluster.now();
        let open = cluster
            .core
            .engine
            .attempts()
            .iter()
            .map(|(id, _)| id)
            .nth(usize::from(b) % cluster.core.engine.attempts().len().max(1));
        match op % 24 {
            0..8 if cluster.core.engine.queue().len() < WAITING_MAX => {
                for n in 1..=a % 4 + 1 {
                    cluster.submit(Self::any_task(a.wrapping_mul(n), b));
                }
            }
            0..14 => open.into_iter().for_each(|attempt| cluster.end(attempt)),
            14 => {
                let all: Vec<_> = cluster.core.engine.attempts().iter().map(|(id, _)| id).collect();
                all.into_iter().skip(usize::from(a % 4)).for_each(|attempt| cluster.end(attempt));
            }
            15 => cluster.beat(index),
            16 => {
                // Nodes that miss their heartbeats receive no further tasks.
                cluster.ms += u64::from(b) * 20;
                (0..NODES)
                    .filter(|index| (a >> index).is_multiple_of(2))
                    .for_each(|index| cluster.beat(index));
                cluster.core.tick(cluster.now());
            }
            17 => {
                let (node, until) = (cluster.nodes[index].id.clone(), now.at + Duration::from_millis(100));
                cluster.core.engine.internals().fleet.hold(&node, until, now.at);
            }
            18 => {
                let offer = &mut cluster.nodes[index].capacity;
                match b % 4 {
                    0 => _ = offer.labels.insert("disk".to_owned(), (b / 4 % 3).to_string()),
                    1 => _ = offer.labels.remove("disk"),
                    2 => offer.slots = u32::from(b / 4 % 6),
                    _ => {
                        offer.kinds =
                            KINDS[..usize::from(b / 4 % 3)].iter().map(|&it| it.to_owned()).collect()
                    }
                }
                cluster.beat(index);
            }
            19 | 20 => self.operate(index, b),
            21 => {
                let id = u128::from(b) % u128::from(cluster.submitted.max(1)) + 1;
                let _ = cluster.core.engine.cancel(now, &TaskId::from_u128(id << 64).to_string());
            }
            22 => {
                cluster.nodes[index].member = !b.is_multiple_of(4);
                cluster.members();
            }
            // The task returns to its previous position in the queue.
            _ => {
                open.into_iter().for_each(|it| cluster.core.engine.never_started(now, it, "no slot was free"))
            }
        }
        let now = self.cluster.now();
        self.assigned += dispatch(&mut self.cluster.core.engine, now);
        self.gathered += usize::from(self.cluster.core.engine.fleet().is_gathering());
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: sized(16, 300), failure_persistence: None, max_shrink_iters: 4_000, ..ProptestConfig::default() })]

    #[test]
    fn each_pass_assigns_what_one_would_that_looks_at_everything(
        steps in prop::collection::vec(any::<(u8, u8, u8)>(), 20..200)
    ) {
        let mut cluster = RandomCluster::new(0);
        for step in steps {
            cluster.step(step);
        }
    }

    #[test]
    fn the_bound_on_overtaking_strands_no_task(
        steps in prop::collection::vec(any::<(u8, u8, u8)>(), 20..200)
    ) {
        let mut cluster = RandomCluster::new(1);
        for step in steps {
            cluster.step(step);
        }
    }
}

/// Guards the property test above, which would be vacuous in a cluster in which no task waits.
#[test]
fn the_compared_cluster_is_busy() {
    let mut cluster = RandomCluster::new(0);
    let mut bits = 0x9e37_79b9_7f4a_7c15_u64;
    let steps = sized(1_500, 3_000);
    for _ in 0..steps {
        bits ^= bits << 13;
        bits ^= bits >> 7;
        bits ^= bits << 17;
        cluster.step((bits as u8, (bits >> 8) as u8, (bits >> 16) as u8));
    }
    let RandomCluster { cluster, assigned, gathered } = &cluster;
    let (submitted, waiting) = (cluster.submitted, cluster.core.engine.queue().len());
    assert!(
        submitted as usize > steps / 6 && *assigned > steps / 6 && *gathered > steps / 30,
        "{submitted} {assigned} {gathered}"
    );
    assert!(waiting > WAITING_MAX / 2, "{waiting} wait");
}
