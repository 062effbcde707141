//! Retention changes no outcome: the data that repeated requests, waiters, failures and dependents need is retained, within
//! bounds.

mod aliases;

use std::collections::BTreeMap;
use std::time::Duration;

use proptest::prelude::*;
use proto::TaskId;
use proto::api::{Submission, Submitted};
use proto::task::TaskState::{Blocked, Cancelled, Failed, Queued, Succeeded};
use proto::task::{Condition, Dependency, TaskSpec};
use task_store::{Database, Retention, WAITER};

use crate::Unmet;
use crate::testing::retention::{self, id, ten};
use crate::testing::{EngineOnly, LeaderCore, sized};

type Cluster = retention::Cluster<EngineOnly>;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

#[test]
fn a_repeated_submission_returns_the_purged_task_under_every_leader() {
    for (level, warm, known) in [(3, false, true), (3, true, true), (2, true, true), (2, false, false)] {
        let mut cluster = Cluster::new(level, ten());
        cluster.run(1, Succeeded);
        cluster.flood(100);
        assert_eq!(cluster.shown(1), None);
        let existing = Submitted::Existing { id: id(1), state: Succeeded };
        assert_eq!(cluster.submit(1, &[], None), existing);
        let stored = cluster.records("final-states").next().is_some();
        assert_eq!(stored, level == 3, "older releases cannot read such records");
        cluster.fail_over(warm);
        assert_eq!(cluster.submit(1, &[], None) == existing, known, "level {level}, warm: {warm}");
    }
}

#[test]
fn a_task_whose_id_is_the_log_key_of_an_idempotency_key_coexists_with_it() {
    let key = || Some("key".to_owned());
    let purge_keyed_task = |cluster: &mut Cluster| {
        cluster.submit(1, &[], key());
        cluster.finish(id(1), Succeeded);
        cluster.flood(100);
        assert_eq!(cluster.shown(1), None);
    };
    let mut other = Cluster::new(3, ten());
    purge_keyed_task(&mut other);
    let colliding = TaskId::from_u128(other.records("key").next().unwrap().key);

    // The colliding task either remains, or is purged in the same turn as the other.
    for (warm, remains) in [(false, true), (true, true), (false, false), (true, false)] {
        let mut cluster = Cluster::new(3, ten());
        let submission = Submission { id: colliding, spec: TaskSpec::new("noop", Vec::new()) };
        cluster.core.engine.submit(cluster.now, vec![(submission, None)], &mut { u64::MAX });
        if !remains {
            cluster.finish(colliding, Succeeded);
            cluster.now.wall_ms += 1;
        }
        purge_keyed_task(&mut cluster);
        cluster.fail_over(warm);
        assert_eq!(cluster.core.db().get(colliding).map(|task| task.state()), remains.then_some(Queued));
        assert_eq!(cluster.submit(2, &[], key()), Submitted::Existing { id: id(1), state: Succeeded });
        cluster.pass(30 * DAY);
        assert_eq!(cluster.records("key").count(), 0);
        assert_eq!(cluster.log.contains_key(&colliding.as_u128()), remains);
    }
}

#[test]
fn final_states_are_bounded_in_count_bytes_and_age() {
    let mut cluster = Cluster::new(3, Retention { count: 0, state_count: 320, ..ten() });
    let empty = cluster.live_bytes() + 200;
    cluster.run(1, Cancelled);
    cluster.flood(300);
    cluster.fail_over(false);
    assert_eq!(cluster.core.db().state_of(id(1)), Some(Cancelled));
    cluster.flood(1_000);
    assert_eq!(cluster.core.db().state_of(id(1)), None);
    assert!((320 * 18..352 * 22 + empty).contains(&cluster.live_bytes()), "{}", cluster.live_bytes());
    cluster.measure(16 * 22 * 64);
    cluster.pass(Duration::ZERO);
    assert!(cluster.live_bytes() < 96 * 22 + empty, "a sixteenth of the budget: {}", cluster.live_bytes());
    cluster.pass(DAY);
    assert!(cluster.live_bytes() < empty);
    assert_eq!(cluster.standby.state_of(id(cluster.flooded)), None);
    cluster.add(1, &[]);
}

#[test]
fn a_task_can_follow_a_purged_one_that_only_its_key_remembers() {
    let mut cluster = Cluster::new(3, Retention { state_count: 0, ..ten() });
    cluster.submit(1, &[], Some("first".to_owned()));
    cluster.finish(id(1), Succeeded);
    cluster.flood(100);
    assert_eq!(cluster.shown(1), None);
    cluster.add(2, &[1]);
    assert_eq!(cluster.shown(2), Some(Queued));
    cluster.pass(2 * DAY);
    assert_eq!(
        cluster.core.db().state_of(id(1)),
        Some(Succeeded),
        "the key has expired, and 2 may be retried"
    );
    cluster.finish(id(2), Succeeded);
    cluster.pass(Duration::ZERO);
    assert_eq!(cluster.core.db().state_of(id(1)), None);
}

#[test]
fn a_batch_in_progress_can_name_its_purged_tasks() {
    let mut cluster = Cluster::new(1, ten());
    cluster.run(1, Succeeded);
    cluster.run(2, Cancelled);
    cluster.flood(100);
    cluster.add(3, &[1]);
    cluster.add(4, &[1, 2]);
    assert_eq!([1, 2, 3, 4].map(|n| cluster.shown(n)), [None, None, Some(Queued), Some(Cancelled)]);
    assert!(matches!(cluster.submit(5, &[99], None), Submitted::Refused(_)));
}

#[test]
fn a_failure_keeps_its_dependents_and_the_states_of_their_prerequisites() {
    let mut cluster = Cluster::new(3, Retention { state_count: 0, ..ten() });
    cluster.run(1, Succeeded);
    cluster.add(100, &[1]);
    // Dependents with lower IDs are examined before the tasks on which they depend.
    (50..100).rev().for_each(|n| cluster.add(n, &[1, n + 1]));
    cluster.finish(id(100), Failed);
    cluster.flood(100);
    cluster.pass(20 * DAY);
    cluster.fail_over(false);
    cluster.pass(DAY);
    assert_eq!(cluster.shown(1), None);
    // The failure alone is retried first, and succeeds.
    cluster.core.engine.retry_task(cluster.now, id(100), Unmet::Reject).expect("retried");
    cluster.flood(100);
    cluster.finish(id(100), Succeeded);
    cluster.pass(Duration::from_secs(60));
    let back = cluster
        .core
        .engine
        .requeue(cluster.now, &id(100).to_string(), true, Unmet::Reject, None)
        .expect("retried");
    assert_eq!((back.len(), cluster.shown(99), cluster.shown(50)), (51, Some(Queued), Some(Blocked)));

    cluster.finish(id(99), Failed);
    cluster.pass(31 * DAY);
    cluster.pass(Duration::ZERO);
    assert_eq!((cluster.core.db().iter().count(), cluster.log.len()), (0, 1), "all expire with the failure");
}

#[test]
fn a_retry_is_rejected_after_its_unmet_dependency_was_purged() {
    let mut cluster = Cluster::new(3, Retention { state_count: 0, ..ten() });
    cluster.run(1, Cancelled);
    cluster.add(2, &[1]);
    cluster.core.engine.retry_task(cluster.now, id(2), Unmet::Ignore).expect("the dependency is ignored");
    cluster.finish(id(2), Failed);
    cluster.flood(100);
    cluster.pass(2 * DAY);
    cluster.fail_over(false);
    assert_eq!(cluster.shown(1), None);
    let error =
        cluster.core.engine.retry_task(cluster.now, id(2), Unmet::Reject).expect_err("it is still unmet");
    assert!(error.message.contains("that task's state is cancelled"), "{error}");
}

#[test]
fn a_failure_with_too_many_dependents_is_purged_before_them() {
    let mut cluster = Cluster::new(3, Retention { bytes: 20_000, ..ten() });
    cluster.add(1, &[]);
    (2..200).for_each(|n| cluster.add(n, &[1]));
    cluster.finish(id(1), Failed);
    cluster.flood(5);
    assert!(cluster.core.db().finished_bytes() <= 20_000);
    assert_eq!(cluster.shown(1), None, "a retry would restore only some of them");
    assert_eq!(cluster.shown(cluster.flooded), Some(Succeeded));
}

#[test]
fn holds_of_clients_yield_to_the_limit_of_bytes() {
    let mut cluster = Cluster::new(3, Retention { bytes: 5_000, ..ten() });
    for n in 1..=200 {
        cluster.run(n, Succeeded);
        cluster.core.engine.internals().db.hold(id(n), WAITER);
    }
    cluster.pass(Duration::ZERO);
    assert!((4_000..=5_000).contains(&cluster.core.db().finished_bytes()));
}

#[test]
fn finished_tasks_yield_to_the_budget_and_keys_do_not() {
    const BUDGET: u64 = 256 * 1024;
    let mut cluster = Cluster::new(3, Retention::default());
    cluster.flood(700);
    (1..=700).for_each(|n| cluster.add(n, &[]));
    cluster.write();
    assert!(cluster.live_bytes() > BUDGET * 9 / 10, "{}", cluster.live_bytes());
    cluster.measure(BUDGET);
    cluster.pass(Duration::ZERO);
    assert!((BUDGET / 2..=BUDGET / 4 * 3).contains(&cluster.live_bytes()), "{}", cluster.live_bytes());
    assert!(!cluster.core.engine.log_space().full_error().message.contains("idempotency"));

    let mut cluster = Cluster::new(3, Retention::default());
    let key = |n: u64| Some(format!("{n:0100}"));
    for n in 1..=1_100 {
        cluster.submit(n, &[], key(n));
        cluster.finish(id(n), Succeeded);
    }
    for _ in 0..5 {
        cluster.pass(Duration::ZERO);
        cluster.measure(BUDGET);
    }
    assert!(cluster.core.db().finished_bytes() <= BUDGET / 32);
    assert_eq!(cluster.submit(5_000, &[], key(1)), Submitted::Existing { id: id(1), state: Succeeded });
    let message = cluster.core.engine.log_space().full_error().message;
    assert!(
        message.contains("by idempotency keys") && message.contains("tasks.idempotency_count"),
        "{message}"
    );
    let keys = cluster.records("key");
    let stored: u64 = keys.map(|live| live.body.len() as u64 + 48).sum();
    let reported = cluster.core.engine.log_space().status().and_then(|log| log.key_bytes).expect("measured");
    assert!(reported.abs_diff(stored) < stored / 50, "{reported} and {stored}");
}

#[test]
fn a_retry_is_rejected_if_a_required_failure_is_no_longer_known() {
    let mut cluster = Cluster::new(2, ten());
    cluster.run(1, Failed);
    let mut spec = TaskSpec::new("noop", vec![]);
    spec.rules.get_or_insert_default().after.push(Dependency { task: id(1), on: Condition::Failure });
    cluster.core.engine.submit(cluster.now, vec![(Submission { id: id(2), spec }, None)], &mut { u64::MAX });
    cluster.finish(id(2), Failed);
    cluster.core.engine.retry_task(cluster.now, id(1), Unmet::Reject).expect("retried");
    cluster.finish(id(1), Succeeded);
    cluster.add(4, &[1]);
    cluster.finish(id(4), Failed);
    cluster.flood(100);
    cluster.fail_over(false);
    assert_eq!(cluster.core.db().state_of(id(1)), None);
    let error =
        cluster.core.engine.retry_task(cluster.now, id(2), Unmet::Reject).expect_err("1 has succeeded");
    assert!(error.message.contains("no longer retained"), "{error}");
    cluster.core.engine.retry_task(cluster.now, id(4), Unmet::Reject).expect("a success never changes");
}

impl Cluster {
    /// Submits a task and a chain of dependents, and fails that task. Returns its number. Dependents have lower numbers, so they
    /// are examined before their prerequisites.
    fn fail_chain(&mut self, dependents: u64) -> u64 {
        let first = dependents + 1;
        self.add(first, &[]);
        (1..first).rev().for_each(|n| self.add(n, &[n + 1]));
        self.finish(id(first), Failed);
        while self.core.engine.has_pending_completions() {
            self.core.engine.deliver_completions(self.now);
        }
        self.write();
        first
    }

    /// Applies the retention limits for at most `limit` steps.
    fn expire(&mut self, limit: usize) {
        let retention = self.core.engine.settings().retention;
        self.core.engine.internals().db.expire(&retention, self.now.wall_ms, limit);
    }
}

#[test]
fn a_failure_is_purged_before_any_step_of_its_chain() {
    let mut cluster = Cluster::new(3, Retention { bytes: 40_000, ..ten() });
    let first = cluster.fail_chain(200);
    for _ in 0..1_000 {
        cluster.expire(1);
        assert!(cluster.shown(first).is_none() || cluster.core.db().iter().count() == 201);
    }
    assert_eq!(cluster.shown(first), None);
}

#[test]
fn dependents_of_a_retried_failure_count_towards_the_limit_only_once_it_has_finished() {
    let mut cluster = Cluster::new(3, Retention { bytes: 20_000, ..ten() });
    let first = cluster.fail_chain(200);
    cluster.core.engine.retry_task(cluster.now, id(first), Unmet::Reject).expect("retried");
    cluster.flood(5);
    cluster.flood(5);
    assert!((1..first).all(|n| cluster.shown(n) == Some(Cancelled)));
    assert_eq!(cluster.shown(cluster.flooded), Some(Succeeded), "they displace no other task");
    cluster.finish(id(first), Failed);
    cluster.pass(Duration::ZERO);
    assert_eq!(cluster.shown(first), None);
    assert!(cluster.live_bytes() < 30_000, "{}", cluster.live_bytes());
}

/// Tasks that were cancelled because of a prerequisite and not restored since, with their prerequisites.
type CancelledDependents = BTreeMap<TaskId, Vec<TaskId>>;

/// Updates `cancelled` with the retained tasks, and checks that no purged one has a retained prerequisite.
fn check_dependents(db: &Database, cancelled: &mut CancelledDependents) {
    for task in db.iter() {
        if task.was_cancelled_by_dependency() {
            cancelled.insert(task.id(), task.spec.rules().after.iter().map(|it| it.task).collect());
        } else {
            cancelled.remove(&task.id());
        }
    }
    for (task, after) in cancelled.iter().filter(|(task, _)| db.get(**task).is_none()) {
        let retained = after.iter().find(|id| db.get(**id).is_some());
        assert_eq!(retained, None, "{task} was purged before its prerequisite");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: sized(16, 64), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_retained_task_has_all_of_its_cancelled_dependents(
        (level, count, bytes) in (2..=3u32, 0..12usize, 500..12_000u64),
        actions in prop::collection::vec((0..20u8, any::<u8>(), any::<u8>()), 20..150),
    ) {
        let mut cluster = Cluster::new(level, Retention { count, bytes, ..ten() });
        let (mut tasks, mut cancelled) = (Vec::<u64>::new(), CancelledDependents::new());
        for (action, a, b) in actions {
            let recent = |choice: u8| tasks.iter().rev().nth(usize::from(choice)).copied();
            let open = cluster.core.db().queued().map(|task| task.id()).nth(usize::from(a % 2));
            match action {
                0..=8 => {
                    let mut after: Vec<u64> = [a % 4, b % 24].into_iter().filter_map(recent).collect();
                    after.retain(|n| a < 220 && cluster.core.db().state_of(id(*n)).is_some());
                    after.dedup();
                    // The order of IDs is unrelated to the order of submission.
                    let n = (u64::from(b) + 1) * 1_000 + tasks.len() as u64;
                    cluster.add(n, &after);
                    tasks.push(n);
                }
                9..=11 => open.into_iter().for_each(|task| {
                    cluster.finish(task, [Failed, Failed, Succeeded, Cancelled][usize::from(b % 4)]);
                }),
                12 => recent(a % 32).into_iter().for_each(|n| {
                    drop(cluster.core.engine.requeue(cluster.now, &id(n).to_string(), b % 2 == 0, Unmet::Reject, None));
                }),
                13 => cluster.fail_over(a % 2 == 0),
                14 => cluster.measure(u64::from(a) * 200),
                15 => recent(a % 32).into_iter().for_each(|n| cluster.core.engine.internals().db.hold(id(n), WAITER)),
                _ => {}
            }
            cluster.core.engine.deliver_completions(cluster.now);
            cluster.write();
            check_dependents(cluster.core.db(), &mut cancelled);
            match action {
                16 | 17 => cluster.expire(usize::from(a % 16)),
                18 => cluster.pass(Duration::from_secs(u64::from(a / 4))),
                19 => cluster.flood(u64::from(a % 8)),
                _ => continue,
            }
            check_dependents(cluster.core.db(), &mut cancelled);
        }
        // Once everything has finished, no hold escapes the byte limit, and none outlasts the age limits.
        loop {
            let Some(task) = cluster.core.db().queued().next().map(|task| task.id()) else { break };
            cluster.finish(task, Failed);
        }
        cluster.write();
        check_dependents(cluster.core.db(), &mut cancelled);
        (0..3).for_each(|_| cluster.pass(Duration::ZERO));
        check_dependents(cluster.core.db(), &mut cancelled);
        let stored = cluster.core.db().iter().map(|task| cluster.log[&task.id().as_u128()].body.len() as u64);
        prop_assert!(stored.sum::<u64>() <= bytes);
        (0..2).for_each(|_| cluster.pass(31 * DAY));
        prop_assert_eq!(cluster.core.db().iter().count(), 0);
    }
}
