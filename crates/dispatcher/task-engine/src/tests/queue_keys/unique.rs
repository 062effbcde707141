//! Unique tasks merge while they wait and never overlap; debouncing replaces the payload and restarts the delay.

use coord::log::BodyRef;
use proto::api::{ApiErrorKind, Submitted};
use proto::operate::Quota;
use proto::task::{Condition, Dependency, LostPolicy, TaskSpec, TaskState};

use super::Cluster;
use crate::testing::LeaderCore;
use crate::testing::queue_keys::{debounced, merged, rules, unique};
use crate::{Effect, Unmet};

#[test]
fn a_submission_during_a_run_queues_one_further_run() {
    let (mut cluster, mut spec) = (Cluster::with_slots(4), unique());
    (spec.retries.max, spec.on_lost) = (1, LostPolicy::RequeueNow);
    let first = cluster.accept(spec.clone());
    assert_eq!(merged(&mut cluster, unique()), first);
    let attempt = cluster.running()[0];
    let second = cluster.accept(unique());
    cluster.change_leader();
    cluster.core.engine.internals().settings.queue_tasks_max = 2;
    assert_eq!(merged(&mut cluster, unique()), second, "a full queue does not matter");
    cluster.core.engine.internals().settings.queue_tasks_max = 100;
    cluster.core.engine.requeue_now(cluster.now(), vec![attempt], "the node has left");
    assert_eq!(cluster.running(), [attempt]);
    cluster.assert_why(second, &format!("task {first} has the same unique key"));

    // A task that waits for a retry is not merged into, and does not overlap either.
    cluster.core.engine.cancel_task(cluster.now(), second).expect("waiting");
    cluster.round(1);
    assert_eq!(cluster.state_of(first), TaskState::Retrying);
    let third = cluster.accept(unique());
    cluster.pass(5_000);
    cluster.core.engine.retry_task(cluster.now(), second, Unmet::Reject).expect("cancelled");
    assert_eq!([(); 3].map(|()| cluster.round(0)), [[third], [first], [second]]);
}

#[test]
fn other_owners_kinds_and_dependents_are_not_merged() {
    let mut cluster = Cluster::with_slots(4);
    let first = cluster.accept(unique());
    cluster.accept(TaskSpec { owner: Some("user:bob".into()), ..unique() });
    cluster.accept(TaskSpec { kind: "exec".to_owned(), ..unique() });
    let mut dependent = unique();
    rules(&mut dependent).after.push(Dependency { task: first, on: Condition::Success });
    let dependent = cluster.accept(dependent);
    assert_eq!(cluster.round(0).len(), 3);
    assert_eq!(cluster.round(0), [dependent]);
}

#[test]
fn a_replaced_payload_is_admitted_and_placed_like_a_new_one() {
    let mut cluster = Cluster::with_slots(0);
    let command = |payload: &str| TaskSpec { kind: "exec".to_owned(), ..debounced(payload) };
    let body = rmp_serde::to_vec(&("body", 20, 0)).expect("serializable");
    let body: BodyRef = rmp_serde::from_slice(&body).expect("a reference");
    let Submitted::Accepted { id } = cluster.offer(command("{}"), Some(body.clone()), u64::MAX) else {
        panic!("not accepted")
    };
    cluster.pass(10_000);
    assert_eq!(cluster.core.load(), (0, 1));
    let as_user = command(r#"{"argv": ["id"], "user": "backup"}"#);
    let is_full =
        |response| matches!(response, Submitted::Refused(error) if error.kind == ApiErrorKind::Full);
    assert!(is_full(cluster.offer(as_user.clone(), None, 10)), "the log has no room");
    let quota = Quota { queued: Some(1), bytes: Some(40), ..Quota::default() };
    cluster.core.engine.internals().db.change_settings(|settings| settings.set_quota("exec", Some(quota)));
    cluster.core.engine.internals().db.recount_usage();
    assert!(is_full(cluster.offer(command(&" ".repeat(41)), None, u64::MAX)), "the quota has no room");

    assert_eq!(merged(&mut cluster, as_user), id);
    assert!(cluster.core.engine.take_effects().contains(&Effect::DeleteBody(body)));
    let task = cluster.core.db().get(id).expect("waiting");
    let user = task.spec.rules().placing.as_ref().and_then(|placing| placing.user.as_deref());
    assert_eq!((task.state(), &task.body, user), (TaskState::Scheduled, &None, Some("backup")));
    assert_eq!((cluster.core.load(), cluster.core.db().used("exec").bytes), ((0, 0), 34));
}
