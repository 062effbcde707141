//! A submission that resolved to another task gets the same response when it is repeated, and changes nothing.

use std::time::Duration;

use coord::log::Live;
use proto::api::{ApiErrorKind, Submission, Submitted};
use proto::status::LogStatus;
use proto::task::TaskSpec;
use proto::task::TaskState::{Scheduled, Succeeded};
use task_store::Retention;

use super::{Cluster, DAY};
use crate::testing::LeaderCore;
use crate::testing::retention::{id, ten};

fn unique() -> TaskSpec {
    let mut spec = TaskSpec { owner: Some("user:ada".into()), ..TaskSpec::new("noop", Vec::new()) };
    spec.rules.get_or_insert_default().keys.get_or_insert_default().unique = Some("item".to_owned());
    spec
}

fn debounced(payload: &str) -> TaskSpec {
    let mut spec = TaskSpec { payload: payload.into(), ..unique() };
    spec.rules.get_or_insert_default().keys.get_or_insert_default().debounce_ms = Some(10_000);
    spec
}

fn keyed() -> TaskSpec {
    TaskSpec { idempotency_key: Some("key".to_owned()), rules: None, ..unique() }
}

impl Cluster {
    fn offer(&mut self, n: u64, spec: TaskSpec) -> Submitted {
        let submissions = vec![(Submission { id: id(n), spec }, None)];
        self.core.engine.submit(self.now, submissions, &mut { u64::MAX }).remove(0)
    }

    /// Submits `n`, and checks that the response is the task `expected`.
    #[track_caller]
    fn expect(&mut self, n: u64, spec: TaskSpec, expected: u64) {
        match self.offer(n, spec) {
            Submitted::Accepted { id: task } => assert_eq!((task, n), (id(expected), expected)),
            Submitted::Existing { id: task, .. } => assert_eq!(task, id(expected)),
            Submitted::Refused(error) => panic!("{error:?}"),
        }
    }

    fn payload(&self, n: u64) -> &[u8] {
        &self.core.db().get(id(n)).expect("retained").spec.payload
    }
}

#[test]
fn a_repetition_returns_the_same_task_for_as_long_as_its_id_is_retained() {
    for (spec, warm) in [(unique(), false), (debounced("x"), true), (keyed(), false), (keyed(), true)] {
        let mut cluster = Cluster::new(4, Retention { idempotency_age: Duration::ZERO, ..ten() });
        cluster.expect(1, spec.clone(), 1);
        cluster.expect(2, spec.clone(), 1);
        cluster.pass(2 * DAY);
        cluster.finish(id(1), Succeeded);
        let existing = Submitted::Existing { id: id(1), state: Succeeded };
        assert_eq!(cluster.offer(2, spec.clone()), existing);
        cluster.flood(100);
        cluster.pass(Duration::from_secs(60));
        assert_eq!(cluster.shown(1), None);
        cluster.fail_over(warm);
        cluster.write();
        assert_eq!(cluster.offer(2, spec.clone()), existing);
        assert!(!cluster.core.db().is_dirty());

        cluster.pass(2 * DAY);
        assert_eq!(cluster.records("entry").count(), 0);
        cluster.expect(2, spec, 2);
    }
}

#[test]
fn a_late_repetition_keeps_the_newer_payload_and_delay() {
    let mut cluster = Cluster::new(4, ten());
    for (n, payload) in [(1, "first"), (2, "second"), (3, "third"), (2, "second")] {
        cluster.expect(n, debounced(payload), 1);
    }
    cluster.pass(Duration::from_secs(5));
    cluster.fail_over(true);
    cluster.write();
    assert_eq!(cluster.offer(2, debounced("second")), Submitted::Existing { id: id(1), state: Scheduled });
    assert_eq!(cluster.payload(1), b"third");
    assert!(!cluster.core.db().is_dirty());
}

#[test]
fn the_idempotency_key_of_a_merged_submission_is_taken_until_it_expires() {
    let hour = Duration::from_secs(3_600);
    let with_key = |payload| TaskSpec { idempotency_key: Some("key".to_owned()), ..debounced(payload) };
    let mut cluster = Cluster::new(4, Retention { idempotency_age: hour, ..ten() });
    cluster.expect(1, debounced("first"), 1);
    cluster.expect(2, with_key("second"), 1);
    cluster.expect(3, debounced("third"), 1);
    cluster.expect(4, with_key("second"), 1);
    assert_eq!(cluster.payload(1), b"third");

    cluster.finish(id(1), Succeeded);
    cluster.flood(100);
    cluster.pass(Duration::from_secs(60));
    cluster.fail_over(true);
    assert_eq!(cluster.shown(1), None);
    assert_eq!(cluster.offer(5, with_key("second")), Submitted::Existing { id: id(1), state: Succeeded });

    // The expired key is used for another merge, and then lasts while that task is unfinished.
    cluster.pass(hour);
    cluster.expect(6, debounced("sixth"), 6);
    cluster.expect(7, with_key("seventh"), 6);
    assert_eq!(cluster.payload(6), b"seventh");
    cluster.expect(8, debounced("eighth"), 6);
    cluster.pass(2 * hour);
    cluster.fail_over(false);
    cluster.expect(9, with_key("seventh"), 6);
    // Another owner neither sees nor displaces the key.
    cluster.expect(10, TaskSpec { owner: Some("user:bob".into()), ..with_key("bob") }, 10);
    cluster.expect(11, with_key("seventh"), 6);
    assert_eq!(cluster.payload(6), b"eighth");
}

#[test]
fn aliases_yield_their_space_in_a_log_that_exceeds_its_budget() {
    let mut cluster = Cluster::new(4, ten());
    for n in 1..2_000 {
        cluster.expect(n, unique(), 1);
    }
    cluster.write();
    let budget_bytes = cluster.live_bytes();
    cluster.measure(budget_bytes);
    cluster.pass(Duration::ZERO);
    let within = cluster.live_bytes();
    assert!((budget_bytes / 32..budget_bytes / 10).contains(&within), "{within} of {budget_bytes}");
    let bytes = budget_bytes + 1;
    let log = LogStatus { bytes, live_bytes: bytes, budget_bytes, segments: 1, limit: None, key_bytes: None };
    cluster.core.engine.measure(log, 0);
    cluster.pass(Duration::ZERO);
    assert!(cluster.live_bytes() < within / 2, "{} of {within}", cluster.live_bytes());
}

#[test]
fn an_alias_does_not_vouch_for_a_finished_task_that_was_never_committed() {
    let mut cluster = Cluster::new(4, ten());
    cluster.write();
    cluster.expect(1, keyed(), 1);
    cluster.finish(id(1), Succeeded);
    cluster.expect(2, keyed(), 1);
    let changes = cluster.core.engine.internals().db.take_changes();
    for change in changes.into_iter().take_while(|change| change.key != id(1).as_u128()) {
        let (key, revision) = (change.key, change.revision);
        cluster.log.extend(change.body.map(|body| (key, Live { key, revision, body })));
    }
    assert_eq!(cluster.records("entry").count(), 1);
    cluster.fail_over(false);
    cluster.expect(2, keyed(), 2);
}

#[test]
fn an_alias_outlasts_a_task_that_had_finished_before_it() {
    let mut cluster = Cluster::new(4, ten());
    cluster.expect(1, keyed(), 1);
    cluster.finish(id(1), Succeeded);
    cluster.pass(DAY - Duration::from_secs(1));
    cluster.expect(2, keyed(), 1);
    cluster.pass(Duration::from_secs(60));
    cluster.fail_over(false);
    assert_eq!(cluster.core.db().state_of(id(1)), None);
    assert_eq!(cluster.offer(2, keyed()), Submitted::Existing { id: id(1), state: Succeeded });
}

#[test]
fn every_prefix_of_a_write_has_both_a_merge_and_its_alias_or_neither() {
    for is_task_committed in [false, true] {
        for count in 0.. {
            let mut cluster = Cluster::new(4, ten());
            cluster.write();
            cluster.expect(1, debounced("first"), 1);
            cluster.expect(2, debounced("second"), 1);
            if is_task_committed {
                cluster.write();
            }
            cluster.expect(3, debounced("third"), 1);
            let changes = cluster.core.engine.internals().db.take_changes();
            let Some(prefix) = changes.get(..count) else { break };
            for change in prefix {
                let (key, revision) = (change.key, change.revision);
                match change.body.clone() {
                    Some(body) => cluster.log.insert(key, Live { key, revision, body }),
                    None => cluster.log.remove(&key),
                };
            }
            cluster.fail_over(false);
            let is_merged = cluster.shown(1).is_some() && cluster.payload(1) == b"third";
            // A further merge must not validate an alias for the next leader.
            cluster.expect(1, debounced("first"), 1);
            cluster.expect(4, debounced("fourth"), 1);
            cluster.fail_over(false);
            cluster.expect(3, debounced("third"), 1);
            let expected = if is_merged { "fourth" } else { "third" };
            assert_eq!(cluster.payload(1), expected.as_bytes(), "{count} of {}", changes.len());
            if is_task_committed {
                cluster.expect(2, debounced("second"), 1);
                assert_eq!(cluster.payload(1), expected.as_bytes());
            }
        }
    }
}

#[test]
fn another_owner_gets_only_what_its_own_key_would_return() {
    let mut cluster = Cluster::new(4, ten());
    let bob = |spec| TaskSpec { owner: Some("user:bob".into()), ..spec };
    for (n, spec, task) in [(1, debounced("1"), 1), (2, debounced("2"), 1), (3, keyed(), 3), (4, keyed(), 3)]
    {
        cluster.expect(n, spec, task);
    }
    for n in [2, 4] {
        let Submitted::Refused(error) = cluster.offer(n, bob(debounced("bob"))) else { panic!("accepted") };
        assert_eq!(error.kind, ApiErrorKind::Conflict);
    }
    cluster.expect(2, bob(keyed()), 3);
    cluster.expect(2, debounced("2"), 1);
    assert_eq!(cluster.payload(1), b"2");
}

#[test]
fn a_flood_of_merges_is_bounded_and_displaces_nothing_else() {
    let mut cluster = Cluster::new(4, Retention { count: 0, state_count: 720, ..ten() });
    let retained_ms = |cluster: &mut Cluster| {
        let now_ms = cluster.now.wall_ms;
        cluster.core.engine.internals().db.ids_retained_ms(now_ms)
    };
    retained_ms(&mut cluster);
    cluster.run(1, Succeeded);
    let quiet = TaskSpec { owner: Some("user:bob".into()), ..debounced("old") };
    cluster.expect(2, quiet.clone(), 2);
    cluster.expect(3, quiet.clone(), 2);
    cluster.pass(Duration::from_secs(600));
    assert_eq!(retained_ms(&mut cluster), 600_000);

    let before = cluster.live_bytes();
    for n in 10..3_000 {
        cluster.expect(n, unique(), 10);
        if n % 7 == 0 {
            cluster.pass(Duration::ZERO);
        }
    }
    cluster.pass(Duration::ZERO);
    assert!(cluster.live_bytes() < before + 360 * 70, "{}", cluster.live_bytes());
    assert_eq!(retained_ms(&mut cluster), 0, "a relay has to know that aliases were evicted");
    cluster.finish(id(10), Succeeded);
    cluster.fail_over(false);
    cluster.expect(2_900, unique(), 10);
    cluster.expect(11, unique(), 11);
    cluster.expect(3, TaskSpec { payload: "new".into(), ..quiet }, 2);
    assert_eq!((cluster.payload(2), cluster.core.db().state_of(id(1))), (&b"old"[..], Some(Succeeded)));
}

#[test]
fn no_alias_is_stored_while_an_older_release_may_lead() {
    let mut cluster = Cluster::new(3, ten());
    cluster.expect(1, unique(), 1);
    cluster.expect(2, TaskSpec { idempotency_key: Some("key".to_owned()), ..unique() }, 1);
    cluster.write();
    assert_eq!(cluster.records("entry").count(), 0);
}
