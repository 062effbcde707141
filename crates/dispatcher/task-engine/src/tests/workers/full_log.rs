//! Admission, trimming and backpressure in a full log.

use attempts::attempt_id;
use proto::TaskId;
use proto::api::{Submission, Submitted};
use proto::task::{TaskSpec, TaskState};
use proto::worker::{TaskError, WorkerOutcome};

use super::Leader;
use crate::testing::workers::{FENCE_MS, Worker, retried, task};
use crate::testing::{LeaderCore, set_budget};

fn fail_all(leader: &mut Leader, worker: &mut Worker) {
    let mut error = TaskError::default();
    (error.message, error.traceback) = ("m".repeat(500), Some("t".repeat(4_000)));
    leader.sync(worker);
    for attempt in worker.request.holding.clone() {
        worker.end(attempt, WorkerOutcome::Failed).error = Some(error.clone());
    }
    leader.sync(worker);
}

#[test]
fn each_further_kind_gets_a_part_of_the_remaining_reserve() {
    for limits_bytes in [true, false] {
        let mut leader = Leader::with(|it| it.queue_tasks_max = if limits_bytes { 100_000 } else { 1_000 });
        let (budget, mut id): (u64, _) = (if limits_bytes { 300_000 } else { 1 << 30 }, 0);
        set_budget(&mut leader.core, budget);
        let accepted = ["a", "b", "c", "a"].map(|kind| {
            let mut submit = || {
                id += 1;
                let spec = TaskSpec { kind: kind.to_owned(), ..task(&[]) };
                let tasks = vec![(Submission { id: TaskId::from_u128(id << 64), spec }, None)];
                let mut room = budget.saturating_sub(leader.core.db().required_bytes());
                let response = leader.core.engine.submit(leader.now(), tasks, &mut room);
                leader.commit(usize::MAX);
                matches!(response[0], Submitted::Accepted { .. })
            };
            (0..5_000).take_while(|_| submit()).count()
        });
        let [first, second, third, again] = accepted;
        assert!(first >= 1_000 && second < 50 && third < second && third > 10 && again == 0, "{accepted:?}");
    }
}

#[test]
fn a_tight_log_trims_retrying_tasks_but_still_accepts_a_late_success() {
    let (mut leader, mut slow, mut worker) = (Leader::new(), Worker::new("slow", 1), Worker::new("w", 1));
    let id = leader.submit(retried());
    leader.sync(&mut slow);
    leader.pass(FENCE_MS + 100);
    for _ in 0..4 {
        fail_all(&mut leader, &mut worker);
        leader.pass(1_500);
    }
    for (budget, attempts, error_bytes) in [(1 << 20, &[1, 2, 3, 4, 5][..], 4_500), (4_000, &[1, 5], 64)] {
        set_budget(&mut leader.core, budget);
        leader.commit(usize::MAX);
        leader.fail_over();
        let task = leader.core.db().get(id).unwrap();
        assert_eq!(Vec::from_iter(task.attempts.iter().map(|it| it.number)), attempts);
        assert_eq!(
            (task.returned.as_ref().unwrap().bytes(), task.failed, task.was_retried()),
            (error_bytes, 4, false)
        );
        assert_eq!(task.starts().map(|(_, count)| count).sum::<u32>(), 5, "rate limits count every start");
    }
    slow.succeed(attempt_id(id, 1), "late");
    leader.sync(&mut slow);
    assert_eq!(leader.result(id).result.as_deref(), Some("late"));
}

#[test]
fn retries_hold_back_only_the_first_attempts_of_their_own_account() {
    let (mut leader, mut worker) = (Leader::new(), Worker::new("w", 4));
    let ids = [(); 1_000].map(|()| leader.submit(retried()));
    leader.commit(usize::MAX);
    let budget = leader.core.db().required_bytes();
    set_budget(&mut leader.core, budget);
    for _ in 0..20 {
        fail_all(&mut leader, &mut worker);
        set_budget(&mut leader.core, budget);
    }
    assert!(leader.core.db().required_bytes() < budget + budget / 8);
    assert!(
        leader.core.why_queued(leader.now(), ids[999]).contains("fewer similar tasks are retrying"),
        "{}",
        leader.core.why_queued(leader.now(), ids[999])
    );
    let other = leader.submit(TaskSpec { owner: Some("user:ada".into()), ..task(&[]) });
    assert_eq!(leader.starts(&mut worker), [attempt_id(other, 1)]);
}

#[test]
fn groups_finish_even_if_their_first_members_fill_the_log() {
    let (mut leader, mut worker) = (Leader::with_large_results(), Worker::new("w", 32));
    set_budget(&mut leader.core, 4 << 20);
    // The consumer of the largest result never runs.
    let unused = leader.submit(task(&[]));
    let idle = leader.submit(TaskSpec { kind: "idle".to_owned(), ..task(&[unused]) });
    leader.sync(&mut worker);
    worker.succeed(attempt_id(unused, 1), &"x".repeat(70_000));
    let members = [(); 3].map(|()| [(); 150].map(|()| leader.submit(task(&[]))));
    let consumers = Vec::from_iter((0..150).map(|group| leader.submit(task(&members.map(|it| it[group])))));
    for _ in 0..800 {
        for start in leader.sync(&mut worker).starts {
            assert!(start.inputs.iter().all(|input| input.result.is_some()));
            worker.succeed(start.attempt, &"x".repeat(if start.inputs.is_empty() { 30_000 } else { 1 }));
        }
        leader.pass(100);
        assert!(leader.core.db().required_bytes() < (4 << 20) + (512 << 10));
    }
    assert!(consumers.iter().all(|id| leader.state(*id) == TaskState::Succeeded));
    leader.core.engine.cancel_task(leader.now(), idle).unwrap();
    leader.commit(usize::MAX);
    assert_eq!((leader.core.db().required_bytes(), leader.core.db().total_balance()), Default::default());
}

#[test]
fn expected_results_are_stored_although_their_space_was_taken_and_block_only_their_own_account() {
    let (mut leader, mut worker) = (Leader::with_large_results(), Worker::new("w", 32));
    let idle = |after: &[TaskId]| TaskSpec { kind: "idle".to_owned(), ..task(after) };
    let producers = [(); 24].map(|()| leader.submit(task(&[])));
    leader.submit(idle(&producers));
    for attempt in leader.starts(&mut worker) {
        worker.succeed(attempt, &"x".repeat(250_000));
    }
    set_budget(&mut leader.core, 4 << 20);
    assert_eq!(leader.sync(&mut worker).acknowledged.len(), 24);
    assert_eq!(
        [task(&[]), idle(&[])].map(|spec| leader.core.engine.log_space().fits_allowance(
            leader.core.engine.db(),
            &spec,
            1_000
        )),
        [false, true]
    );
}
