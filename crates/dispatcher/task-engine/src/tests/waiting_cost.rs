//! Waiting tasks add no dispatch cost for other tasks, as counted with ten times as many tasks, classes, locks and nodes.

use proto::operate::{OperateOrder, Quota};
use proto::placement::Placing;
use proto::task::{Limit, Rules, TaskSpec, TaskState};

use super::Cluster;
use crate::testing::{LeaderCore, capacity, sized};

const SLOTS: u32 = 8;

/// The resource that the waiting tasks wait for.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Waiters {
    Nobody,
    /// A label that no node has; each has a lock of its own.
    NoNode,
    /// A different label for each task.
    OwnLabel,
    /// The node that is full; each has a lock of its own.
    FullNode,
    /// A limit that is used up; each has a lock of its own.
    UsedUpLimit,
    /// The quota of their kind.
    Quota,
    /// The per-node quota of their kind.
    NodeQuota,
    /// More slots than any node has.
    TooLarge,
}

impl Waiters {
    fn task(self, n: u64) -> TaskSpec {
        let kind = match self {
            Self::Quota => "b",
            Self::NodeQuota => "c",
            _ => "a",
        };
        let mut spec = TaskSpec::new(kind, vec![]);
        let mut rules = Rules::default();
        let own = Limit { key: format!("volume {n}"), max: 1 };
        match self {
            Self::Nobody | Self::Quota | Self::NodeQuota => {}
            Self::NoNode => _ = spec.labels.insert("gpu".to_owned(), "h100".to_owned()),
            Self::OwnLabel => _ = spec.labels.insert("disk".to_owned(), n.to_string()),
            Self::FullNode => _ = spec.labels.insert("node".to_owned(), "0".to_owned()),
            Self::UsedUpLimit => rules.limits.push(Limit { key: "licence".to_owned(), max: 1 }),
            Self::TooLarge => {
                let slots = SLOTS + 1 + (n % 1_000) as u32;
                rules.placing = Some(Box::new(Placing { slots, ..Placing::default() }));
            }
        }
        rules.limits.push(own);
        spec.rules = Some(Box::new(rules));
        spec
    }
}

/// Returns the average numbers of queue entries and of nodes that are examined for each task that can run.
fn looks(nodes: usize, waiters: Waiters, waiting: u64) -> (f64, f64) {
    let offer = |n: usize| capacity(SLOTS, &["a", "b", "c"], &[("node", &n.to_string())]);
    let mut cluster = Cluster::new((0..nodes).map(offer));
    let quotas = [
        ("b", Quota { running: Some(1), ..Quota::default() }),
        ("c", Quota { per_node: Some(1), ..Quota::default() }),
    ];
    for (kind, quota) in quotas {
        let order = OperateOrder::SetQuota { kind: kind.to_owned(), quota };
        cluster.core.engine.operate(cluster.now(), order).expect("it is set");
    }
    // The first eligible tasks start and keep running, which fills one node and exhausts the limit and the quota.
    (0..SLOTS.into()).for_each(|n| cluster.submit(Waiters::FullNode.task(n + u64::MAX / 2)));
    (0..waiting).for_each(|n| cluster.submit(waiters.task(n)));
    while cluster.core.dispatch(cluster.now()) {}
    let goes_on = cluster.core.engine.attempts().len();
    assert!(goes_on < SLOTS as usize + nodes, "{waiters:?}: {goes_on} run");
    let counts = |cluster: &Cluster| {
        let nodes = cluster.core.engine.fleet().examined.load(std::sync::atomic::Ordering::Relaxed);
        (cluster.core.engine.queue().examined, nodes)
    };

    let measured: u64 = sized(200, 2_000);
    let before = counts(&cluster);
    let mut ended = 0;
    for n in 0..measured / 100 {
        (0..100).for_each(|_| cluster.submit(TaskSpec::new("a", vec![])));
        while ended < (n + 1) * 100 {
            (0..nodes).for_each(|node| cluster.beat(node));
            cluster.core.tick(cluster.now());
            cluster.core.dispatch(cluster.now());
            let others = cluster.core.engine.attempts().iter().map(|(id, _)| id).filter(|attempt| {
                cluster.core.db().get(attempt.task).is_some_and(|task| task.spec.rules().limits.is_empty())
            });
            for attempt in others.collect::<Vec<_>>() {
                cluster.end(attempt);
                ended += 1;
            }
        }
    }
    let after = counts(&cluster);
    let queued = cluster.core.db().counts().into_iter().find(|(state, _)| *state == TaskState::Queued);
    let left = queued.map_or(0, |(_, count)| count);
    assert!(
        left + nodes as u64 >= waiting && cluster.core.engine.attempts().len() == goes_on,
        "{waiters:?}: {left} wait"
    );
    let each = |before: u64, after: u64| (after - before) as f64 / measured as f64;
    (each(before.0, after.0), each(before.1, after.1))
}

#[test]
fn tasks_that_wait_cost_the_others_no_looks() {
    println!(
        "{:>12} {:>8} {:>6} {:>15} {:>15}",
        "waits for", "waiting", "nodes", "looks per task", "nodes per task"
    );
    for nodes in [4, 40] {
        let (alone, alone_nodes) = looks(nodes, Waiters::Nobody, 0);
        println!("{:>12} {:>8} {nodes:>6} {alone:>15.3} {alone_nodes:>15.3}", "", 0);
        for waiters in [
            Waiters::NoNode,
            Waiters::OwnLabel,
            Waiters::FullNode,
            Waiters::UsedUpLimit,
            Waiters::Quota,
            Waiters::NodeQuota,
            Waiters::TooLarge,
        ] {
            for waiting in sized([50, 500], [500, 5_000]) {
                let (queue, on) = looks(nodes, waiters, waiting);
                println!("{:>12} {waiting:>8} {nodes:>6} {queue:>15.3} {on:>15.3}", format!("{waiters:?}"));
                // In each pass, a node with room is offered once to the tasks that wait for a per-node quota.
                let most = if waiters == Waiters::NodeQuota { 1.5 } else { 1.01 };
                assert!(queue <= alone * most && on <= alone_nodes * most, "{waiters:?}");
            }
        }
    }
}
