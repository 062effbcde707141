//! Tasks that occupy several slots of a worker.

use proto::TaskId;
use proto::task::TaskSpec;

use super::Leader;
use crate::testing::LeaderCore;
use crate::testing::workers::{Worker, task};

fn with_slots(slots: u32) -> TaskSpec {
    let mut spec = task(&[]);
    spec.rules.get_or_insert_default().placing.get_or_insert_default().slots = slots;
    spec
}

fn started(leader: &mut Leader, worker: &mut Worker) -> Vec<TaskId> {
    leader.starts(worker).iter().map(|attempt| attempt.task).collect()
}

#[track_caller]
fn assert_reason(leader: &Leader, id: TaskId, expected: &str) {
    let task = leader.core.db().get(id).unwrap();
    let reason = leader.core.engine.why_unassigned(leader.now(), &task.spec, Some(task)).reason;
    assert!(reason.contains(expected), "{reason}");
}

#[test]
fn a_task_occupies_its_slots_and_smaller_ones_do_not_starve_it() {
    let mut leader = Leader::new();
    let mut worker = Worker::new("w", 3);
    let running = [leader.submit(task(&[])), leader.submit(task(&[]))];
    assert_eq!(started(&mut leader, &mut worker).len(), running.len());
    let large = leader.submit(with_slots(3));
    let small = leader.submit(task(&[]));
    assert_eq!(started(&mut leader, &mut worker), []);
    assert_reason(&leader, large, "needs 3 slots on one worker, but no eligible worker has more than 1 free");
    assert_reason(&leader, small, "reserved for a task that needs several");

    for expected in [vec![], vec![large]] {
        worker.succeed(worker.request.holding[0], "1");
        assert_eq!(started(&mut leader, &mut worker), expected);
    }
    leader.fail_over();
    assert_eq!(started(&mut leader, &mut worker), []);
    assert_reason(&leader, small, "all 3 slots");
    worker.succeed(worker.request.holding[0], "1");
    assert_eq!(started(&mut leader, &mut worker), [small]);
}

#[test]
fn a_task_that_fits_no_worker_is_explained_and_delays_no_other() {
    let mut leader = Leader::new();
    let large = leader.submit(with_slots(8));
    let small = leader.submit(task(&[]));
    assert_eq!(started(&mut leader, &mut Worker::new("small", 4)), [small]);
    assert_reason(&leader, large, "needs 8 slots on one worker, but the largest eligible worker");
    assert_reason(&leader, large, "has 4");
    assert_eq!(started(&mut leader, &mut Worker::new("large", 8)), [large]);
}

#[test]
fn a_worker_that_replaces_a_process_stays_reserved_for_a_limited_time() {
    for is_replaced in [true, false] {
        let mut leader = Leader::new();
        let mut worker = Worker::new("w", 3);
        let first = leader.submit(task(&[]));
        assert_eq!(started(&mut leader, &mut worker), [first]);
        let large = leader.submit(with_slots(3));
        let small = leader.submit(task(&[]));
        worker.succeed(worker.request.holding[0], "1");
        worker.request.slots = 2;
        for _ in 0..25 {
            assert_eq!(started(&mut leader, &mut worker), []);
            leader.pass(1_000);
        }
        worker.request.slots += u32::from(is_replaced);
        let mut starts = Vec::new();
        for _ in 0..10 {
            starts.extend(started(&mut leader, &mut worker));
            leader.pass(1_000);
        }
        assert_eq!(starts, [if is_replaced { large } else { small }]);
    }
}

#[test]
fn the_extra_slot_for_an_upload_does_not_enlarge_a_worker() {
    let mut leader = Leader::new();
    let mut worker = Worker::new("w", 2);
    let first = leader.submit(task(&[]));
    assert_eq!(started(&mut leader, &mut worker), [first]);
    worker.request.transferring = worker.request.holding.clone();
    worker.request.slots = 3;
    leader.sync(&mut worker);
    worker.request.transferring.clear();
    worker.request.slots = 2;
    worker.succeed(worker.request.holding[0], "1");
    leader.submit(with_slots(3));
    let small = leader.submit(task(&[]));
    assert_eq!(started(&mut leader, &mut worker), [small]);
}
