//! Operations on graphs that are too large for one turn.

use proto::TaskId;
use proto::worker::JOIN_PREFIX;
use task_engine::testing::{LeaderCore, shortest_slices};
use task_store::INPUTS_MAX;

use super::*;

/// Submits tasks that wait for `ids` together, as a batch file would.
fn joins(leader: &mut Leader, ids: &[TaskId]) -> Vec<TaskId> {
    let join = |ids| {
        let mut spec =
            TaskSpec { kind: "noop".to_owned(), name: Some(format!("{JOIN_PREFIX}all")), ..task(ids) };
        spec.rules.get_or_insert_default().worker = false;
        leader.submit(spec)
    };
    ids.chunks(64).map(join).collect()
}

#[test]
fn a_cancellation_reaches_its_dependents_in_slices_and_under_the_next_leader() {
    let mut leader = Leader::with(|it| it.time_slices = shortest_slices());
    let root = leader.submit(task(&[]));
    let dependents = [(); 5].map(|()| leader.submit(task(&[root])));
    leader.core.engine.cancel_task(leader.now(), root).unwrap();
    let cancelled = |leader: &Leader| dependents.iter().filter(|id| leader.state(**id).is_final()).count();
    assert!(leader.core.dispatch(leader.now()));
    assert_eq!(cancelled(&leader), 1);
    leader.commit(usize::MAX);
    leader.fail_over();
    leader.pass(100);
    assert_eq!(cancelled(&leader), 5);
}

#[test]
fn timers_fire_in_slices() {
    let mut leader = Leader::with(|it| it.time_slices = shortest_slices());
    let mut spec = task(&[]);
    spec.rules.get_or_insert_default().queue_timeout_ms = Some(1_000);
    let ids = [(); 3].map(|()| leader.submit(spec.clone()));
    leader.ms += 1_000;
    for (count, has_work) in [(1, true), (2, true)] {
        assert_eq!(leader.core.dispatch(leader.now()), has_work);
        assert_eq!(ids.iter().filter(|id| leader.state(**id) == TaskState::TimedOut).count(), count);
    }
}

#[test]
fn slots_are_assigned_in_slices() {
    let mut leader = Leader::with(|it| (it.time_slices, it.queue_tasks_max) = (shortest_slices(), 100));
    let mut worker = Worker::new("w", 40);
    assert!(leader.starts(&mut worker).is_empty());
    (0..40).for_each(|_| _ = leader.submit(task(&[])));
    leader.send(&mut worker).unwrap();
    let mut assigned = Vec::new();
    while leader.core.dispatch(leader.now()) && assigned.len() < 10 {
        assigned.push(leader.core.engine.attempts().iter().count());
    }
    assert!(matches!(assigned[..], [1..=16, 17..=32, ..]), "{assigned:?}");
    assert_eq!(leader.core.engine.attempts().iter().count(), 40);
}

#[test]
fn a_batch_for_the_archive_omits_a_task_that_is_retried_between_its_slices() {
    let mut leader = Leader::with(|it| {
        (it.time_slices, it.archive_backlog_bytes) = (shortest_slices(), Some(1 << 20));
    });
    let ids = [(); 3].map(|()| leader.submit(task(&[])));
    ids.iter().for_each(|id| leader.core.engine.cancel_task(leader.now(), *id).unwrap());
    let draft = leader.core.archive_batch().unwrap().unwrap();
    assert!(!draft.is_complete());
    leader.core.retry(leader.now(), &ids[1].to_string()).unwrap();
    let draft = leader.core.extend_batch(draft);
    assert!(draft.is_complete());
    assert_eq!(Vec::from_iter(draft.batch.response.tasks.iter().map(|it| it.task.id)), [ids[0], ids[2]]);
}

#[test]
fn outcomes_with_many_dependents_are_acknowledged_over_several_requests() {
    let mut leader = Leader::new();
    let mut worker = Worker::new("w", 65);
    let inputs = [(); 64].map(|()| leader.submit(task(&[])));
    let independent = leader.submit(task(&[]));
    let consumers = [(); 400].map(|()| leader.submit(task(&inputs)));
    leader.starts(&mut worker);
    inputs.iter().chain([&independent]).for_each(|id| worker.succeed(attempt_id(*id, 1), "1"));
    assert_eq!(leader.sync(&mut worker).acknowledged.len(), 50 + 1);
    assert_eq!(
        [inputs[63], independent].map(|id| leader.state(id)),
        [TaskState::Running, TaskState::Succeeded]
    );
    let response = leader.sync(&mut worker);
    assert_eq!((response.acknowledged.len(), response.cancel.len()), (14, 0));
    leader.pass(100);
    assert!(consumers.iter().all(|id| leader.state(*id) != TaskState::Blocked));
    assert!(inputs.iter().all(|id| leader.core.db().get(*id).is_some_and(|it| it.attempt_count == 1)));
}

#[test]
fn joins_do_not_count_toward_the_limit_on_dependencies() {
    let mut leader = Leader::new();
    let inputs = Vec::from_iter((0..=INPUTS_MAX).map(|_| leader.submit(task(&[]))));
    for (count, expected) in [(INPUTS_MAX, Some(INPUTS_MAX)), (INPUTS_MAX + 1, None)] {
        let first = joins(&mut leader, &inputs[..count]);
        let second = joins(&mut leader, &first);
        let consumer = leader.submit(task(&second));
        let db = leader.core.db();
        assert_eq!(db.inputs(db.get(consumer).unwrap()).map(|inputs| inputs.len()), expected);
    }
}

#[test]
fn the_leases_of_many_workers_expire_over_several_ticks() {
    let mut leader = Leader::with(|it| it.queue_tasks_max = 5_000);
    let count = 4_097;
    (0..count).for_each(|_| _ = leader.submit(task(&[])));
    for (name, slots) in [("a", 4_096), ("b", 1)] {
        let mut worker = Worker::new(name, slots);
        while worker.request.holding.len() < slots as usize {
            leader.sync(&mut worker);
        }
    }
    leader.ms += FENCE_MS;
    for left in [1, 0] {
        LeaderCore::tick(&mut leader.core, task_engine::testing::at(leader.ms));
        assert_eq!(leader.core.engine.attempts().iter().count(), left);
    }
}
