//! Tests that the backlog of one fairness key delays a task with another key by at most one round of slots.

use std::time::Duration;

use proptest::prelude::*;
use proto::task::{Limit, Rate, TaskSpec, TaskState};

use super::Cluster;
use crate::testing::LeaderCore;
use crate::testing::queue_keys::{assert_in_next_round, of, rules};

const SLOTS: u32 = 4;

fn with_limit(mut spec: TaskSpec, key: &str, max: u32) -> TaskSpec {
    rules(&mut spec).limits.push(Limit { key: key.to_owned(), max });
    spec
}

fn with_rate(mut spec: TaskSpec, key: &str, count: u32) -> TaskSpec {
    let keys = rules(&mut spec).keys.get_or_insert_default();
    (keys.rate, keys.rate_key) = (Some(Rate::new(count, Duration::from_secs(10))), Some(key.to_owned()));
    spec
}

#[test]
fn a_large_backlog_delays_another_tenant_by_one_round() {
    let mut cluster = Cluster::with_slots(SLOTS);
    let big: Vec<_> = (0..10_000).map(|_| cluster.accept(of("big"))).collect();
    // Aging adds sixty points of priority.
    cluster.pass(60_000);
    let small = cluster.accept(of("small"));
    cluster.assert_why(small, "tasks ahead in the queue: 1 (0 with the same fairness key \"small\"");
    cluster.assert_why(big[14], "tasks ahead in the queue: 10 (10 with");
    assert_eq!(cluster.core.load(), (4, 9_997));
    let examined = cluster.core.engine.queue().examined;
    cluster.round(0);
    assert_in_next_round(&mut cluster, small);
    assert!(cluster.core.engine.queue().examined - examined < 10);

    let small = cluster.accept(of("small"));
    cluster.change_leader();
    let mut round = cluster.round(0);
    round.sort_unstable_by(|a, b| b.cmp(a));
    assert_eq!(round, [big[7], big[8], big[9], small], "a key keeps its own order");
}

#[test]
fn a_backlog_that_was_held_back_gets_no_extra_turns() {
    let backlogs: [fn(usize) -> TaskSpec; 4] = [
        |_| with_limit(of("big"), "pool", 100),
        |_| with_rate(of("big"), "api", 100),
        |n| with_rate(of("big"), &format!("user-{}", n % 100), 1),
        |_| TaskSpec { labels: [("gpu".to_owned(), "yes".to_owned())].into(), ..of("big") },
    ];
    for backlog in backlogs {
        let mut cluster = Cluster::with_slots(101);
        let blocker = TaskSpec::new("noop", Vec::new());
        (0..100).for_each(|_| _ = cluster.accept(with_limit(blocker.clone(), "pool", 100)));
        let blockers = cluster.running();
        (0..1_000).for_each(|n| _ = cluster.accept(backlog(n)));
        // The last slot serves the big tenant until its tasks are held back, and then only the small one.
        let mut last = None;
        for _ in 0..150 {
            last = Some(cluster.accept(of("small")));
            let attempts = cluster.running();
            attempts.into_iter().filter(|it| !blockers.contains(it)).for_each(|it| cluster.end(it));
        }
        while last.is_some_and(|id| cluster.state_of(id) != TaskState::Succeeded) {
            let attempts = cluster.running();
            attempts.into_iter().filter(|it| !blockers.contains(it)).for_each(|it| cluster.end(it));
        }
        let own = cluster.accept(of("big"));
        assert!(cluster.running().iter().any(|it| it.task == own), "held tasks do not block their key");

        cluster.round(0);
        cluster.ms += 10_000;
        cluster.nodes[0].capacity.slots = SLOTS;
        cluster.nodes[0].capacity.labels.insert("gpu".to_owned(), "yes".to_owned());
        cluster.beat(0);
        for _ in 0..10 {
            let small = cluster.accept(of("small"));
            let round = cluster.round(0);
            assert!(round.len() == SLOTS as usize && round.contains(&small), "{:?}", backlog(0));
            cluster.core.engine.queue().check();
        }
    }
}

#[test]
fn tenants_take_turns_for_a_shared_rate() {
    let mut cluster = Cluster::with_slots(SLOTS);
    (0..100).for_each(|_| _ = cluster.accept(with_rate(of("big"), "api", 2)));
    cluster.round(0);
    let small = cluster.accept(with_rate(of("small"), "api", 2));
    cluster.pass(10_000);
    assert_in_next_round(&mut cluster, small);
}

#[test]
fn tasks_behind_their_key_time_out_and_can_be_cancelled() {
    let (mut cluster, mut hurried) = (Cluster::with_slots(1), of("big"));
    rules(&mut hurried).queue_timeout_ms = Some(1_000);
    let ids = [of("big"), of("big"), hurried, of("big"), of("big")].map(|spec| cluster.accept(spec));
    cluster.pass(1_000);
    assert_eq!(cluster.state_of(ids[2]), TaskState::TimedOut);
    assert!(
        cluster
            .core
            .engine
            .queue()
            .only_lacks_a_slot(cluster.core.engine.place(cluster.core.db().get(ids[4]).expect("queued")))
    );
    for id in [ids[1], ids[3]] {
        cluster.core.engine.cancel_task(cluster.now(), id).expect("waiting");
    }
    assert_eq!([(); 3].map(|()| cluster.round(0)), [vec![ids[0]], vec![ids[4]], vec![]]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn no_task_is_stranded(steps in prop::collection::vec((0..10u8, 0..3u8, 0..3usize), 1..120)) {
        let (mut cluster, mut ids) = (Cluster::with_slots(3), Vec::new());
        for (step, tenant, n) in steps {
            let (mut spec, key) = (of(&tenant.to_string()), n.to_string());
            match step {
                0 => ids.push(cluster.accept(spec)),
                1 => ids.push(cluster.accept(with_limit(spec, &key, 1))),
                2 => ids.push(cluster.accept(with_rate(spec, &key, 2))),
                3 => ids.push(cluster.accept(with_limit(with_rate(spec, "0", 2), &key, 1))),
                4 => {
                    spec.priority = n as i32;
                    rules(&mut spec).placing.get_or_insert_default().slots = 2;
                    ids.push(cluster.accept(spec));
                }
                5 => ids.push(cluster.accept(with_limit(TaskSpec::new("noop", Vec::new()), &key, 1))),
                6 => drop(ids.iter().rev().nth(n).map(|id| cluster.core.engine.cancel_task(cluster.now(), *id))),
                7 => cluster.ms += 4_000,
                _ => drop(cluster.running().get(n).map(|attempt| cluster.end(*attempt))),
            }
            cluster.core.engine.queue().check();
        }
        while cluster.core.db().open_len() > 0 {
            cluster.ms += 10_000;
            cluster.beat(0);
            prop_assert!(!cluster.round(0).is_empty());
            cluster.core.engine.queue().check();
        }
        prop_assert_eq!(cluster.core.load(), (0, 0));
    }
}

#[test]
fn tasks_of_one_key_take_a_lock_in_the_order_of_submission() {
    let mut cluster = Cluster::with_slots(2);
    let locked = || with_limit(of("tenant"), "x", 1);
    let [first, second, _, third] =
        [locked(), locked(), of("tenant"), locked()].map(|spec| cluster.accept(spec));
    for expected in [first, second, third] {
        assert_in_next_round(&mut cluster, expected);
    }
}
