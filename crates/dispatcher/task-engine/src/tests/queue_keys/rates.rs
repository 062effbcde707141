//! Rate limits count retries, survive a leader change, and do not count attempts that never started.

use std::time::Duration;

use placement::KEYS_MAX;
use proto::TaskId;
use proto::task::{Rate, TaskSpec, TaskState};
use task_store::Task;

use super::Cluster;
use crate::testing::LeaderCore;
use crate::testing::queue_keys::{rules, task};

fn limited(count: u32, seconds: u64) -> TaskSpec {
    task(|keys| keys.rate = Some(Rate::new(count, Duration::from_secs(seconds))))
}

#[test]
fn starts_and_retries_share_a_sliding_window() {
    let (mut cluster, mut spec) = (Cluster::with_slots(8), limited(3, 10));
    (spec.retries.max, spec.retries.backoff_ms) = (1, 0);
    cluster.accept(spec.clone());
    assert_eq!(cluster.round(0).len(), 1);
    cluster.pass(4_000);
    let ids = [(); 4].map(|()| cluster.accept(spec.clone()));
    assert_eq!(cluster.round(1).len(), 2);
    cluster.assert_why(
        ids[3],
        "rate limit 3/10s of key \"noop\" has been reached; it allows the next start in 6",
    );
    let unlimited = cluster.accept(TaskSpec::new("noop", Vec::new()));
    assert_eq!(cluster.round(0), [unlimited]);
    cluster.core.engine.cancel_task(cluster.now(), ids[2]).expect("waiting");

    let mut seconds = Vec::new();
    for _ in 0..200 {
        cluster.pass(100);
        seconds.extend(cluster.round(0).iter().map(|_| (cluster.ms - 1_000) as f64 / 1e3));
    }
    assert_eq!(seconds, [10.0, 14.0, 14.0]);
    assert_eq!(cluster.core.engine.start_conditions().next_rate_timer(), None);
}

#[test]
fn a_new_leader_continues_the_window_although_retention_is_short() {
    let mut cluster = Cluster::with_slots(8);
    cluster.core.engine.internals().settings.retention.count = 0;
    let [first, second] = [(); 2].map(|()| cluster.accept(limited(1, 100)));
    let attempt = cluster.running()[0];
    cluster.core.engine.never_started(cluster.now(), attempt, "the node refused it");
    assert_eq!(cluster.round(0), [first], "the start is not wasted");
    cluster.pass(60_000);
    cluster.change_leader();
    cluster.pass(39_900);
    assert_eq!(cluster.state_of(second), TaskState::Queued);
    cluster.pass(100);
    assert_eq!(cluster.round(0), [second]);
    cluster.pass(1_000);
    assert!(cluster.core.db().get(first).is_none(), "retained only while it counts");
}

#[test]
fn a_kind_that_has_exhausted_its_rate_keys_does_not_delay_another() {
    let (mut cluster, spec) = (Cluster::with_slots(8), limited(3, 10));
    let waiting = cluster.accept(spec.clone());
    let now = cluster.now();
    for user in 0..KEYS_MAX {
        let mut spec = limited(3, if user < 10 { 10 } else { 86_400 });
        rules(&mut spec).keys.get_or_insert_default().rate_key = Some(user.to_string());
        let task = Task::new(TaskId::from_u128(1), spec, None, now.wall_ms);
        cluster.core.engine.internals().start_conditions.assigned(now, &task);
    }
    assert_eq!(cluster.round(0), []);
    cluster.assert_why(waiting, "too many rate keys");
    let other = cluster.accept(TaskSpec { kind: "exec".to_owned(), ..spec });
    assert_eq!(cluster.round(0), [other]);
    cluster.pass(10_000);
    assert_eq!(cluster.round(0), [waiting]);
}
