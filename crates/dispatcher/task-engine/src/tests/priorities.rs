//! Tests that an aged backlog overtakes a higher priority only a bounded number of times, and still starts.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use proto::task::{Limit, Rate, TaskSpec};
use proto::{TaskId, level};

use super::Cluster;
use crate::testing::queue_keys::{of, rules};
use crate::testing::workers::{Leader, Worker, task};
use crate::testing::{EngineOnly, LeaderCore, capacity, levels};

const URGENT: i32 = 3;

/// A waiting time that is worth more than any difference between the priorities of these tests.
const AGED_MS: u64 = 300_000;

/// Tasks without fairness keys, and tasks with a key each.
const BACKLOGS: [fn(usize) -> TaskSpec; 2] = [|_| plain(), |n| of(&n.to_string())];

fn plain() -> TaskSpec {
    TaskSpec::new("noop", Vec::new())
}

fn urgent(spec: TaskSpec) -> TaskSpec {
    TaskSpec { priority: URGENT, ..spec }
}

fn on_node(node: usize, spec: TaskSpec) -> TaskSpec {
    TaskSpec { labels: [("node".to_owned(), node.to_string())].into(), ..spec }
}

fn with_limit(mut spec: TaskSpec, key: &str, max: u32) -> TaskSpec {
    rules(&mut spec).limits.push(Limit { key: key.to_owned(), max });
    spec
}

fn with_rate(mut spec: TaskSpec, count: u32) -> TaskSpec {
    let keys = rules(&mut spec).keys.get_or_insert_default();
    keys.rate = Some(Rate::new(count, Duration::from_secs(1)));
    keys.rate_key = Some("api".to_owned());
    spec
}

/// Returns `U` for an urgent task, and `.` for any other.
fn symbol(core: &EngineOnly, id: TaskId) -> char {
    if core.db().get(id).expect("retained").spec.priority == URGENT { 'U' } else { '.' }
}

impl Cluster {
    /// Returns a cluster of labeled nodes with these slots, and an aged backlog.
    fn with_backlog(slots: &[u32], len: usize, spec: impl Fn(usize) -> TaskSpec) -> Self {
        let node = |(n, slots): (usize, &u32)| capacity(*slots, &["noop"], &[("node", &n.to_string())]);
        let mut cluster = Self::new(slots.iter().enumerate().map(node));
        cluster.set_level(level::THIRD);
        (0..len).for_each(|n| _ = cluster.accept(spec(n)));
        cluster.ms += AGED_MS;
        (0..slots.len()).for_each(|node| cluster.beat(node));
        cluster
    }

    /// Runs a round in each second, and returns the symbols of its tasks, sorted.
    fn rounds(&mut self, count: usize) -> Vec<String> {
        let round = |_| {
            self.ms += 1_000;
            (0..self.nodes.len()).for_each(|node| self.beat(node));
            let mut symbols = Vec::from_iter(self.round(0).into_iter().map(|id| symbol(&self.core, id)));
            self.core.engine.queue().check();
            symbols.sort_unstable();
            String::from_iter(symbols)
        };
        (0..count).map(round).collect()
    }
}

#[test]
fn the_setting_bounds_the_starts_that_overtake() {
    for backlog in BACKLOGS {
        for (overtakes_max, expected) in [(1, ".U.U......"), (3, "...U...U.."), (0, "........UU")] {
            let mut cluster = Cluster::with_backlog(&[1], 8, backlog);
            cluster.core.engine.internals().settings.priority_overtakes_max = overtakes_max;
            (0..2).for_each(|n| _ = cluster.accept(urgent(backlog(n))));
            assert_eq!(cluster.rounds(10).concat(), expected);
        }
    }
}

#[test]
fn the_reported_position_is_the_number_of_earlier_starts() {
    for overtakes_max in 0..4 {
        let mut cluster = Cluster::with_backlog(&[1], 0, |_| plain());
        cluster.core.engine.internals().settings.priority_overtakes_max = overtakes_max;
        let mut waiting = Vec::new();
        for n in 0..40 {
            cluster.ms += 500;
            waiting.push(cluster.accept(TaskSpec { priority: n * 7 % 5, ..plain() }));
        }
        cluster.beat(0);
        let mut reported = Vec::new();
        let mut order = Vec::new();
        while let [attempt] = cluster.running()[..] {
            order.push(attempt.task);
            waiting.retain(|id| *id != attempt.task);
            let why = |id: &TaskId| (order.len(), *id, cluster.core.why_queued(cluster.now(), *id));
            reported.extend(waiting.iter().map(why));
            cluster.end(attempt);
        }
        assert_eq!(order.len(), 40);
        for (started, id, reason) in reported {
            let ahead = order.iter().position(|it| *it == id).expect("it has started") - started;
            assert!(reason.ends_with(&format!("queue: {ahead}")), "{overtakes_max}: {ahead}, not {reason}");
        }
    }
}

#[test]
fn the_bound_holds_for_a_lock_a_limit_and_a_rate_across_nodes() {
    type Condition = fn(TaskSpec) -> TaskSpec;
    let cases: [(Condition, &[&str]); 4] = [
        (|spec| with_limit(spec, "db", 1), &[".", "U", ".", "U", ".", "U", "."]),
        (|spec| with_limit(spec, "pool", 4), &["..UU", "...U", "...."]),
        (|spec| with_rate(spec, 1), &[".", "U", ".", "U", ".", "U", "."]),
        (|spec| with_rate(spec, 4), &["..UU", "...U", "...."]),
    ];
    for (condition, expected) in cases {
        for node in 0..2 {
            for spec in BACKLOGS {
                let mut cluster = Cluster::with_backlog(&[8, 8], 50, |n| on_node(0, condition(spec(n))));
                cluster.rounds(1);
                (0..3).for_each(|n| _ = cluster.accept(on_node(node, urgent(condition(spec(n))))));
                assert_eq!(cluster.rounds(expected.len()), expected, "node {node}");
            }
        }
    }
}

#[test]
fn a_task_that_has_waited_for_a_lock_competes_for_slots_again() {
    let mut cluster = Cluster::with_backlog(&[2], 0, |_| plain());
    cluster.accept(with_limit(plain(), "db", 1));
    cluster.running();
    cluster.ms += AGED_MS;
    cluster.beat(0);
    cluster.accept(urgent(with_limit(plain(), "db", 1)));
    cluster.running();
    // The clock steps back, so that the backlog ranks first although it arrives later.
    cluster.ms -= AGED_MS;
    (0..20).for_each(|_| _ = cluster.accept(plain()));
    cluster.ms += AGED_MS;
    assert_eq!(cluster.rounds(2), ["..", ".U"]);
}

#[test]
fn tasks_that_cannot_start_neither_use_the_turn_nor_delay_the_backlog() {
    let mut cluster = Cluster::with_backlog(&[1, 1], 20, |_| on_node(0, plain()));
    cluster.accept(on_node(1, with_limit(TaskSpec { priority: 100, ..plain() }, "db", 1)));
    let holder = cluster.running().into_iter().find(|it| {
        cluster.core.engine.attempts().get(*it).is_some_and(|open| open.node == cluster.nodes[1].id)
    });
    for n in 0..300 {
        let blocked = TaskSpec { priority: 50, ..plain() };
        cluster.accept(with_limit(blocked.clone(), "db", 1));
        cluster.accept(on_node(1 + n, blocked));
    }
    cluster.accept(urgent(plain()));
    let mut symbols = String::new();
    for _ in 0..5 {
        let attempt = cluster.running().into_iter().find(|it| Some(*it) != holder).expect("a start");
        symbols.push(symbol(&cluster.core, attempt.task));
        cluster.end(attempt);
    }
    assert_eq!(symbols, "..U..");
}

#[test]
fn an_urgent_task_gathers_several_slots() {
    let mut cluster = Cluster::with_backlog(&[3], 20, |_| plain());
    let mut running = cluster.running();
    let mut large = urgent(plain());
    rules(&mut large).placing.get_or_insert_default().slots = 3;
    cluster.accept(large);
    let mut symbols = String::new();
    for _ in 0..5 {
        cluster.end(running.remove(0));
        let started = Vec::from_iter(cluster.running().into_iter().filter(|it| !running.contains(it)));
        symbols.extend(started.iter().map(|it| symbol(&cluster.core, it.task)).chain(['|']));
        running.extend(started);
    }
    assert_eq!(symbols, ".|||U|...|");
}

/// Starts on one node must not earn the turns of urgent tasks that then take every slot of another node.
#[test]
fn a_stream_of_urgent_tasks_starves_the_backlog_of_no_node() {
    let mut cluster = Cluster::with_backlog(&[1, 1], 200, |n| on_node(n % 2, plain()));
    (0..200).for_each(|_| _ = cluster.accept(urgent(plain())));
    let mut symbols = [String::new(), String::new()];
    let mut all = String::new();
    cluster.running();
    for node in (0..2).cycle().take(40) {
        let on_node =
            |cluster: &Cluster| cluster.core.engine.attempts().on_node(&cluster.nodes[node].id).next();
        cluster.end(on_node(&cluster).expect("busy"));
        cluster.running();
        let started = symbol(&cluster.core, on_node(&cluster).expect("busy").task);
        symbols[node].push(started);
        all.push(started);
    }
    assert!(symbols.iter().all(|it| !it.contains("UU")), "{symbols:?}");
    assert!(!all.contains("..."), "the second backlog adds only one start: {all}");
}

#[test]
fn the_bound_holds_across_the_kinds_of_a_worker() {
    type Change = fn(&mut TaskSpec, usize);
    let backlogs: [Change; 4] = [
        |_, _| (),
        |spec, n| rules(spec).keys.get_or_insert_default().fair = Some(n.to_string()),
        |spec, _| rules(spec).fifo = true,
        |spec, _| *spec = with_limit(spec.clone(), "db", 1),
    ];
    for change in backlogs {
        let mut leader = Leader::<EngineOnly>::with(|settings| {
            settings.levels = levels(level::SIXTH);
            settings.priority_ageing = Duration::from_millis(100);
        });
        let spec = |kind: usize, n| {
            let mut spec = TaskSpec { kind: format!("kind{kind}"), ..task(&[]) };
            change(&mut spec, n);
            spec
        };
        (0..40).for_each(|n| _ = leader.submit(spec(n / 2, n)));
        leader.pass(1_000);
        let submitted = [0, 20, 21].map(|kind| leader.submit(urgent(spec(kind, 0))));
        let mut worker = Worker::new("w", 1);
        worker.request.kinds = (0..22).map(|kind| format!("kind{kind}")).collect();
        let mut order = Vec::new();
        for _ in 0..7 {
            let attempt = leader.starts(&mut worker)[0];
            leader.core.engine.queue().check();
            worker.succeed(attempt, "1");
            order.push(attempt.task);
        }
        assert_eq!(String::from_iter(order.iter().map(|id| symbol(&leader.core, *id))), ".U.U.U.");
        assert_eq!([order[1], order[3], order[5]], submitted);
    }
}

/// Runs an aged backlog of three priorities to its end, while an urgent task is always waiting.
fn simulate(len: usize, tenants: Option<usize>) {
    let spec = |n: usize| match tenants {
        Some(tenants) => {
            TaskSpec { priority: (n % tenants % 3) as i32 - 1, ..of(&(n % tenants).to_string()) }
        }
        None => TaskSpec { priority: (n % 3) as i32 - 1, ..plain() },
    };
    let mut cluster = Cluster::with_backlog(&[1], len, spec);
    let mut backlog: BTreeSet<TaskId> = cluster.core.db().iter().map(|task| task.id()).collect();
    let mut waiting = cluster.accept(urgent(spec(0)));
    let mut starts = 0;
    let mut overtakes = 0;
    let mut overtakes_max = 0;
    let mut steps_max = 0;
    let mut has_changed_leader = false;
    while !backlog.is_empty() {
        starts += 1;
        // After a leader change, the keys age again for four seconds.
        assert!(starts <= 2 * len + 50, "{} tasks starve", backlog.len());
        cluster.ms += 100;
        cluster.beat(0);
        let steps = |cluster: &Cluster| {
            let engine = &cluster.core.engine;
            engine.queue().examined + engine.fleet().examined.load(Ordering::Relaxed)
        };
        let before = steps(&cluster);
        let [started] = cluster.round(0)[..] else { panic!("the slot is idle") };
        steps_max = steps_max.max(steps(&cluster) - before);
        if started == waiting {
            overtakes = 0;
            waiting = cluster.accept(urgent(spec(starts)));
            if starts >= len && !has_changed_leader {
                has_changed_leader = true;
                cluster.change_leader();
            }
        } else {
            assert!(backlog.remove(&started));
            overtakes += 1;
            overtakes_max = overtakes_max.max(overtakes);
        }
    }
    println!("{len} tasks, {starts} starts, overtaken {overtakes_max} times, {steps_max} steps per start");
    assert_eq!(overtakes_max, 1);
    assert!(steps_max <= 10, "{steps_max}");
    assert!(has_changed_leader);
}

#[test]
fn an_urgent_task_is_among_the_next_two_starts_and_no_task_starves() {
    simulate(1_000, Some(200));
    simulate(1_000, None);
}

#[test]
#[ignore = "long: 400,000 starts"]
fn the_bound_holds_for_100_000_aged_tasks_of_10_000_tenants() {
    simulate(100_000, Some(10_000));
    simulate(100_000, None);
}
