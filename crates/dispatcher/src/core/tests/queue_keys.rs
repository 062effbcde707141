//! The status and the explanations of tasks with queue keys.

use std::collections::BTreeMap;

use attempts::WorkerId;
use proto::Incarnation;
use proto::task::{TaskSpec, TaskState};
use proto::worker::{Session, SyncRequest};
use task_engine::testing::queue_keys::{assert_in_next_round, debounced, merged, of, rules};
use task_engine::{LogState, WorkerSync};

use super::Cluster;

#[test]
fn worker_tasks_without_a_key_share_one() {
    let mut cluster = Cluster::with_slots(0);
    let for_worker = |mut spec: TaskSpec| {
        rules(&mut spec).worker = true;
        spec
    };
    (0..100).for_each(|_| _ = cluster.accept(for_worker(TaskSpec::new("noop", Vec::new()))));
    cluster.pass(20_000);
    let small = cluster.accept(for_worker(of("small")));
    assert_eq!(cluster.core.stalled_work(cluster.now()).expect("no worker").tasks, 100);
    let session = Session { id: Incarnation::from_u128(1), principal: None };
    let id = WorkerId::new(&session, "w").expect("valid");
    let request = SyncRequest { seq: 1, kinds: vec!["noop".to_owned()], slots: 2, ..SyncRequest::default() };
    let sync = WorkerSync {
        id,
        principal: None,
        request,
        bodies: BTreeMap::new(),
        rejected: Default::default(),
        uploads: Default::default(),
    };
    cluster.core.engine.begin_sync(cluster.now(), sync, LogState::Writable).expect("accepted");
    assert_in_next_round(&mut cluster, small);
}

#[test]
fn debouncing_restarts_the_delay_up_to_the_maximum() {
    let mut cluster = Cluster::with_slots(1);
    let id = cluster.accept(debounced("1"));
    cluster.pass(9_000);
    assert_eq!(merged(&mut cluster, debounced("2")), id);
    cluster.change_leader();
    cluster.pass(9_000);
    let reason = cluster.core.why(cluster.now(), cluster.core.db().get(id).expect("retained"), false).reason;
    assert!(reason.contains("it is debounced"), "{reason}");
    assert_eq!(merged(&mut cluster, debounced("3")), id);
    cluster.accept(TaskSpec::new("noop", Vec::new()));
    cluster.pass(6_900);
    assert_eq!(cluster.state_of(id), TaskState::Scheduled);
    cluster.pass(100);
    assert_eq!(merged(&mut cluster, debounced("4")), id);
    assert_eq!(cluster.state_of(id), TaskState::Queued);
    cluster.round(0);
    assert_eq!(cluster.round(0), [id]);
    assert_eq!(cluster.core.db().get(id).expect("retained").spec.payload, b"4");
}
