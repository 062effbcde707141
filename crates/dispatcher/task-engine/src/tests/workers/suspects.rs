//! Crashes of single-process workers.

mod simulation;

use proto::TaskId;
use proto::level::Feature;
use proto::task::{Limit, LostPolicy, TaskSpec, TaskState};

use super::Leader;
use crate::Unmet;
use crate::testing::workers::{FENCE_MS, Worker, task};
use crate::testing::{LeaderCore, levels};

const MINUTE_MS: u64 = 60_000;

fn leader() -> Leader {
    Leader::with(|it| it.levels = levels(Feature::Suspects.level()))
}

/// Returns a worker with a new session.
fn worker(leader: &Leader) -> Worker {
    let mut worker = Worker::new(&format!("w{}", leader.ms), 8);
    worker.request.single_process = true;
    worker
}

fn submit<const N: usize>(leader: &mut Leader) -> [TaskId; N] {
    std::array::from_fn(|_| leader.submit(task(&[])))
}

/// Performs an exchange, and returns the tasks that it starts in the order of their submission.
fn starts(leader: &mut Leader, worker: &mut Worker) -> Vec<TaskId> {
    let mut tasks: Vec<_> = leader.starts(worker).iter().map(|attempt| attempt.task).collect();
    tasks.sort_by_key(|id| std::cmp::Reverse(*id));
    tasks
}

/// Lets a new worker take tasks and crash. Returns those tasks.
fn crash(leader: &mut Leader) -> Vec<TaskId> {
    let mut worker = worker(leader);
    let tasks = starts(leader, &mut worker);
    leader.pass(FENCE_MS + 100);
    tasks
}

fn lost(leader: &Leader, id: TaskId) -> u32 {
    leader.core.db().get(id).unwrap().lost
}

fn finish(worker: &mut Worker, id: TaskId) {
    let attempt = *worker.request.holding.iter().find(|attempt| attempt.task == id).unwrap();
    worker.succeed(attempt, "1");
}

#[test]
fn only_the_crashing_task_uses_up_retries_although_new_tasks_keep_arriving() {
    let mut leader = leader();
    let [poison] = submit(&mut leader);
    let mut healthy = Vec::new();
    let mut crashes = 0;
    while leader.state(poison) != TaskState::Dead {
        healthy.extend(submit::<3>(&mut leader));
        assert!(crash(&mut leader).contains(&poison));
        crashes += 1;
    }
    assert_eq!(crashes, 6, "one makes it a suspect, one accuses it, and four use up its retries");
    assert!(healthy.iter().all(|id| lost(&leader, *id) == 0 && leader.state(*id) == TaskState::Queued));

    let error = leader.result(poison).error.unwrap().message;
    assert!(error.contains("this task is the likely cause of a crash"), "{error}");

    leader.core.engine.retry_task(leader.now(), poison, Unmet::Reject).unwrap();
    assert_eq!(leader.core.db().get(poison).unwrap().suspicion, None);
}

#[test]
fn suspects_run_one_at_a_time_on_each_worker_under_every_leader() {
    let mut leader = leader();
    let suspects = submit::<4>(&mut leader);
    let mut crashing = worker(&leader);
    leader.sync(&mut crashing);
    // The worker of an embedded node crashes together with the leader.
    leader.fail_over();
    leader.pass(2 * FENCE_MS);
    leader.fail_over();
    let [first, second] = submit(&mut leader);
    let mut one = worker(&leader);
    assert_eq!(starts(&mut leader, &mut one), [suspects[0], first, second]);
    leader.fail_over();
    assert_eq!(starts(&mut leader, &mut one), []);
    let waiting = leader.core.db().get(suspects[1]).unwrap();
    let reason = leader.core.engine.why_unassigned(leader.now(), &waiting.spec, Some(waiting)).reason;
    assert!(reason.contains("one such task at a time"), "{reason}");
    finish(&mut one, suspects[0]);
    assert_eq!(starts(&mut leader, &mut one), [suspects[1]]);
    assert_eq!(leader.core.db().get(suspects[0]).unwrap().suspicion, None);

    // A worker with handler processes isolates them itself.
    let response = leader.sync(&mut Worker::new("pool", 8));
    assert_eq!(response.starts.iter().map(|start| start.isolate).collect::<Vec<_>>(), [Some(true); 2]);
    assert_eq!(suspects.map(|id| lost(&leader, id)), [0; 4]);
}

#[test]
fn a_suspect_keeps_its_retries_when_new_tasks_crash_its_worker() {
    let mut leader = leader();
    let [healthy, _] = submit(&mut leader);
    crash(&mut leader);
    let [poison] = submit(&mut leader);
    assert_eq!(crash(&mut leader), [healthy, poison]);

    // As the prime suspect, it has the worker to itself until it finishes.
    let [next] = submit(&mut leader);
    let mut worker = worker(&leader);
    assert_eq!(starts(&mut leader, &mut worker), [healthy]);
    finish(&mut worker, healthy);
    assert!(starts(&mut leader, &mut worker).contains(&next));
    assert_eq!(lost(&leader, healthy), 0);
}

#[test]
fn a_restarted_worker_stays_free_for_the_prime_suspect() {
    let mut leader = leader();
    let [prime, _] = submit(&mut leader);
    crash(&mut leader);
    let mut crashing = worker(&leader);
    assert_eq!(starts(&mut leader, &mut crashing), [prime]);
    leader.pass(100);
    let mut restarted = worker(&leader);
    let started = (0..FENCE_MS / 1_000 + 2).flat_map(|_| {
        leader.pass(1_000);
        starts(&mut leader, &mut restarted)
    });
    assert_eq!(started.collect::<Vec<_>>(), [prime]);
}

#[test]
fn an_additional_worker_takes_a_suspect_once_the_others_have_responded() {
    let mut leader = leader();
    let [first, second] = submit(&mut leader);
    crash(&mut leader);
    let mut one = worker(&leader);
    assert_eq!(starts(&mut leader, &mut one), [first]);
    leader.pass(100);
    let mut two = worker(&leader);
    assert_eq!(starts(&mut leader, &mut two), []);
    leader.pass(100);
    leader.sync(&mut one);
    leader.pass(100);
    assert_eq!(starts(&mut leader, &mut two), [second]);
}

#[test]
fn the_policies_for_lost_attempts_keep_their_meaning() {
    let mut leader = leader();
    let policies = [LostPolicy::Fail, LostPolicy::RequeueNow];
    let [fail, now] = policies.map(|on_lost| leader.submit(TaskSpec { on_lost, ..task(&[]) }));
    let mut tolerant = task(&[]);
    tolerant.rules.as_mut().unwrap().disconnect_tolerance_ms = Some(MINUTE_MS);
    let tolerant = leader.submit(tolerant);
    crash(&mut leader);
    leader.pass(2 * MINUTE_MS);
    assert_eq!(leader.state(fail), TaskState::Lost);
    // They are abandoned at different times, but neither was alone.
    assert_eq!([now, tolerant].map(|id| (leader.state(id), lost(&leader, id))), [(TaskState::Queued, 0); 2]);
}

#[test]
fn other_losses_use_up_a_retry() {
    let level = Feature::Suspects.level();
    // The columns are the level, whether the worker is a single process, and the number of its tasks.
    for row @ (level, single_process, count) in [(level - 1, true, 2), (level, false, 2), (level, true, 1)] {
        let mut leader = Leader::with(|it| it.levels = levels(level));
        let tasks: Vec<_> = (0..count).map(|_| leader.submit(task(&[]))).collect();
        let mut worker = worker(&leader);
        worker.request.single_process = single_process;
        leader.sync(&mut worker);
        leader.pass(FENCE_MS + 100);
        assert_eq!(lost(&leader, tasks[0]), 1, "{row:?}");
    }
}

#[test]
fn a_waiting_suspect_is_not_overtaken_by_a_task_that_shares_its_lock() {
    for is_cancelled in [false, true] {
        let mut leader = leader();
        let mut locked = task(&[]);
        locked.rules.as_mut().unwrap().limits.push(Limit { key: "account".to_owned(), max: 1 });
        let [other] = submit(&mut leader);
        let [first, second] = [(); 2].map(|()| leader.submit(locked.clone()));
        assert_eq!(crash(&mut leader), [other, first]);
        leader.fail_over();
        let mut worker = worker(&leader);
        assert_eq!(starts(&mut leader, &mut worker), [other]);
        if is_cancelled {
            leader.core.engine.cancel_task(leader.now(), first).unwrap();
        } else {
            finish(&mut worker, other);
            assert_eq!(starts(&mut leader, &mut worker), [first]);
            finish(&mut worker, first);
        }
        leader.pass(100);
        assert_eq!(starts(&mut leader, &mut worker), [second]);
    }
}
