//! Handlers and services that run inside a node.

use std::collections::BTreeMap;

use attempts::attempt_id;
use proto::api::{ApiErrorKind, Submission};
use proto::runner::Outcome;
use proto::task::{AttemptEnd, TaskSpec, TaskState};
use proto::worker::hosted_session;
use proto::{NodeId, TaskId, level};

use super::Cluster;
use crate::testing::workers::{Worker, task};
use crate::testing::{INCARNATION, LeaderCore, capacity, outcome, set_budget};
use crate::{LogState, WorkerSync};

const SERVICE: &str = "copy";

fn one_node() -> Cluster {
    let mut cluster = Cluster::new([capacity(64, &[SERVICE], &[])]);
    cluster.set_level(level::FOURTH);
    cluster
}

fn submit(cluster: &mut Cluster, number: u128, spec: TaskSpec) -> TaskId {
    let id = TaskId::from_u128(number << 64);
    cluster.core.engine.submit(cluster.now(), vec![(Submission { id, spec }, None)], &mut 1_000_000);
    assert!(cluster.core.db().get(id).is_some());
    id
}

fn service_task() -> TaskSpec {
    TaskSpec { owner: task(&[]).owner, ..TaskSpec::new(SERVICE, Vec::new()) }
}

fn succeed(cluster: &mut Cluster, id: TaskId) {
    let success = outcome(attempt_id(id, 1), AttemptEnd::Exited { code: 0 }, cluster.ms);
    cluster.report(cluster.nodes[0].id.clone(), Outcome { result: Some("7".into()), ..success });
}

/// Returns the worker inside the node.
fn hosted(cluster: &Cluster) -> Worker {
    let node = &cluster.nodes[0].id;
    Worker::of(&hosted_session(node, INCARNATION).principal.unwrap(), node.as_str(), 1)
}

/// Performs an exchange without committing it, after which the worker must hold one attempt.
fn sync(cluster: &mut Cluster, worker: &mut Worker) {
    let now = cluster.now();
    worker.request.seq += 1;
    let sync = WorkerSync {
        id: worker.id.clone(),
        principal: None,
        request: worker.request.clone(),
        bodies: BTreeMap::new(),
        rejected: Default::default(),
        uploads: Default::default(),
    };
    cluster.core.begin_sync(now, sync, LogState::Writable).unwrap();
    cluster.core.dispatch(now);
    let response = cluster.core.respond(now, &worker.id.name, LogState::Writable).unwrap();
    worker.request.holding.extend(response.starts.iter().map(|start| start.attempt));
    assert_eq!(worker.request.holding.len(), 1);
}

fn release(cluster: &mut Cluster, name: &NodeId) -> Result<u64, ApiErrorKind> {
    cluster.core.engine.release_node(cluster.now(), name).map(|it| it.attempts).map_err(|error| error.kind)
}

#[test]
fn releasing_a_node_includes_its_handlers_once_they_are_silent() {
    let mut cluster = one_node();
    let node = cluster.nodes[0].id.clone();
    let mut worker = hosted(&cluster);
    let inside = submit(&mut cluster, 1, task(&[]));
    sync(&mut cluster, &mut worker);
    let outside = submit(&mut cluster, 2, task(&[]));
    sync(&mut cluster, &mut Worker::new(node.as_str(), 1));
    cluster.set_absent(0, true);
    cluster.pass(60_000);
    sync(&mut cluster, &mut worker);
    assert_eq!(release(&mut cluster, &node), Err(ApiErrorKind::Conflict));

    cluster.pass(60_000);
    assert_eq!(release(&mut cluster, &node), Ok(1));
    let is_open = |id| cluster.core.engine.attempts().get(attempt_id(id, 1)).is_some();
    assert_eq!([inside, outside].map(is_open), [false, true]);
}

#[test]
fn a_leader_that_never_saw_the_node_releases_its_handlers_by_their_own_name() {
    let mut cluster = one_node();
    let node = cluster.nodes[0].id.clone();
    let mut worker = hosted(&cluster);
    submit(&mut cluster, 1, task(&[]));
    sync(&mut cluster, &mut worker);
    cluster.set_absent(0, true);
    cluster.change_leader();
    cluster.pass(60_000);
    assert_eq!(release(&mut cluster, &node), Ok(0));
    assert_eq!(release(&mut cluster, &worker.id.name), Ok(1));
}

#[test]
fn the_result_of_a_service_is_written_before_the_assignment_of_its_dependent() {
    let mut cluster = one_node();
    // Other changes are written in the order of their IDs.
    let producer = submit(&mut cluster, 2, service_task());
    let consumer = submit(&mut cluster, 1, task(&[producer]));
    cluster.pass(100);
    succeed(&mut cluster, producer);
    sync(&mut cluster, &mut Worker::new("w", 1));
    let mut changes = cluster.decide();
    let assignment = changes.iter().position(|change| change.key == consumer.as_u128()).unwrap();
    changes.truncate(assignment + 1);
    cluster.log.write(changes);
    cluster.fail_over();
    assert_eq!(cluster.core.db().state_of(consumer), Some(TaskState::Running));
    assert_eq!(cluster.core.engine.step_result(producer), Ok(Some("7".to_owned())));
}

#[test]
fn services_wait_until_the_log_has_room_for_their_needed_results() {
    let mut cluster = one_node();
    set_budget(&mut cluster.core, 4 << 20);
    let producers = Vec::from_iter((1..=64).map(|number| submit(&mut cluster, number, service_task())));
    let consumer = submit(&mut cluster, 65, task(&producers));
    cluster.pass(100);
    let (running, _) = cluster.core.load();
    assert!((1..=20).contains(&running), "{running} results of up to 256 KiB are expected");

    for _ in &producers {
        let open = Vec::from_iter(cluster.core.engine.attempts().iter().map(|(attempt, _)| attempt.task));
        open.into_iter().for_each(|id| succeed(&mut cluster, id));
        cluster.pass(500);
    }
    assert_eq!(cluster.core.db().state_of(consumer), Some(TaskState::Queued));
}
