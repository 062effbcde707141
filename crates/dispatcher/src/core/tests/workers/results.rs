//! The retention of results, as the list of workers reports it.

use proto::task::{TaskSpec, TaskState};
use task_engine::testing::workers::{Worker, task};

use super::fixture::Leader;

#[test]
fn results_are_bounded_by_bytes_and_spare_other_tasks() {
    let mut leader = Leader::with(|it| (it.retention.count, it.retention.bytes) = (2, 50_000));
    let plain = leader.submit(TaskSpec::new("noop", Vec::new()));
    leader.core.engine.cancel_task(leader.now(), plain).expect("queued");
    leader.pass(100);
    let mut worker = Worker::new("w", 100);
    for _ in 0..100 {
        leader.submit(task(&[]));
    }
    for attempt in leader.starts(&mut worker) {
        worker.succeed(attempt, &"x".repeat(1_000));
    }
    leader.sync(&mut worker);
    leader.pass(5_000);
    assert!((30..50).contains(&leader.core.db().iter().count()), "{}", leader.core.db().iter().count());
    assert!(leader.core.db().get(plain).is_some());
    assert_eq!(leader.core.workers(leader.now(), false).oldest_result_ms, Some(5_000));
}

#[test]
fn a_burst_of_successes_leaves_no_decoded_tasks() {
    let mut leader = Leader::with(|it| it.archive_backlog_bytes = Some(1 << 20));
    let mut worker = Worker::new("w", 50);
    let ids = [(); 50].map(|()| leader.submit(task(&[])));
    for start in leader.sync(&mut worker).starts {
        worker.succeed(start.attempt, "7");
    }
    leader.sync(&mut worker);
    leader.commit(usize::MAX);
    let batch = leader.core.archive_batch().unwrap().unwrap().batch.response;
    assert_eq!(Vec::from_iter(batch.tasks.iter().map(|it| it.task.result.as_deref())), [Some("7"); 50]);
    leader.pass(100);
    assert_eq!(leader.core.db().iter_except_backlog().count(), 0);

    // Reading decodes the tasks only until the next sweep, although the archive has not confirmed them.
    assert_eq!(ids.map(|id| leader.state(id)), [TaskState::Succeeded; 50]);
    (0..40).for_each(|_| leader.pass(1_000));
    assert_eq!(leader.core.db().iter_except_backlog().count(), 0);
}
