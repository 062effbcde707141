//! Admission, trimming and backpressure in a full log.

use std::sync::Arc;

use attempts::attempt_id;
use proto::TaskId;
use proto::api::{Submission, Submitted};
use proto::config::{ConfigRevision, Workload};
use proto::job::{Job, JobStep};
use proto::level::{self, Levels};
use proto::task::{TaskSpec, TaskState};
use proto::worker::{RESULT_BYTES_MAX, TaskError, Unavailable, WorkerOutcome};
use task_engine::Unmet;

use super::fixture::{FENCE_MS, Leader, Worker, task};
use crate::core::Configuration;
use crate::core::tests::bounds::set_budget;

fn retried() -> TaskSpec {
    let mut spec = task(&[]);
    (spec.retries.max, spec.retries.backoff_ms_max) = (20, 1_000);
    spec
}

fn fail_all(leader: &mut Leader, worker: &mut Worker) {
    let mut error = TaskError::default();
    (error.message, error.traceback) = ("m".repeat(500), Some("t".repeat(4_000)));
    leader.sync(worker);
    for attempt in worker.request.holding.clone() {
        worker.end(attempt, WorkerOutcome::Failed).error = Some(error.clone());
    }
    leader.sync(worker);
}

fn with_large_results() -> Leader {
    Leader::with(|settings| settings.payload_inline_max = RESULT_BYTES_MAX)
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
    assert!(leader.why(ids[999]).contains("fewer similar tasks are retrying"), "{}", leader.why(ids[999]));
    let other = leader.submit(TaskSpec { owner: Some("user:ada".into()), ..task(&[]) });
    assert_eq!(leader.starts(&mut worker), [attempt_id(other, 1)]);
}

#[test]
fn groups_finish_even_if_their_first_members_fill_the_log() {
    let (mut leader, mut worker) = (with_large_results(), Worker::new("w", 32));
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
fn the_results_of_runs_reach_consumers_that_start_late() {
    const BUDGET: u64 = 4 << 20;
    let (mut leader, mut worker) = (with_large_results(), Worker::new("w", 8));
    let spec = TaskSpec { owner: None, payload: format!("{:?}", "p".repeat(3_000)).into(), ..task(&[]) };
    let step = JobStep::new("only", spec);
    let jobs = [("j".parse().unwrap(), Job { steps: vec![step], ..Job::default() })].into();
    let (revision, workload) =
        (ConfigRevision { number: 1, applied_ms: 1 }, Workload { jobs, ..Workload::default() });
    let configuration = Configuration { revision, owner: None, workload, again: false };
    leader.core.configure(leader.now(), configuration, &mut 1_000_000).unwrap();
    let mut run = TaskSpec { owner: task(&[]).owner, ..TaskSpec::new("job", Vec::new()) };
    run.rules.get_or_insert_default().job = Some("j".parse().unwrap());
    // The steps of the single runs take the job's allowance before the second members of the pairs can create theirs.
    let [first, single, second] = [(); 3].map(|()| [(); 150].map(|()| leader.submit(run.clone())));
    let groups = (0..150).flat_map(|n| [vec![first[n], second[n]], vec![single[n]]]);
    let consumers =
        Vec::from_iter(groups.map(|runs| leader.submit(TaskSpec { kind: "late".to_owned(), ..task(&runs) })));
    for turn in 0..3_000 {
        if turn == 300 {
            worker.request.kinds.push("late".to_owned());
        }
        set_budget(&mut leader.core, BUDGET);
        leader.core.run_controllers(leader.now(), &mut 0);
        for start in leader.sync(&mut worker).starts {
            assert!(start.inputs.iter().all(|input| input.result.is_some()), "an input was lost");
            worker.succeed(start.attempt, &"1".repeat(if start.kind == "late" { 1 } else { 30_000 }));
        }
        leader.pass(100);
        assert!(leader.core.db().required_bytes() < BUDGET + BUDGET / 8);
        if consumers.iter().all(|id| leader.state(*id) == TaskState::Succeeded) {
            return;
        }
    }
    panic!("unfinished: {:?}", leader.core.db().counts());
}

#[test]
fn expected_results_are_stored_although_their_space_was_taken_and_block_only_their_own_account() {
    let (mut leader, mut worker) = (with_large_results(), Worker::new("w", 32));
    let idle = |after: &[TaskId]| TaskSpec { kind: "idle".to_owned(), ..task(after) };
    let producers = [(); 24].map(|()| leader.submit(task(&[])));
    leader.submit(idle(&producers));
    for attempt in leader.starts(&mut worker) {
        worker.succeed(attempt, &"x".repeat(250_000));
    }
    set_budget(&mut leader.core, 4 << 20);
    assert_eq!(leader.sync(&mut worker).acknowledged.len(), 24);
    assert_eq!(
        [task(&[]), idle(&[])].map(|spec| leader.core.engine.fits_allowance(&spec, 1_000)),
        [false, true]
    );
}

#[test]
fn a_lost_result_is_reported_and_only_an_explicit_retry_repeats_its_task() {
    let (mut leader, mut worker) = (with_large_results(), Worker::new("w", 16));
    let levels = Arc::new(Levels { cluster: level::FOURTH, members: Vec::new() });
    leader.core.engine.internals().settings.levels = tokio::sync::watch::channel(levels).1;
    // The first result makes the leader expect small ones.
    let small = leader.submit(task(&[]));
    leader.submit(TaskSpec { kind: "idle".to_owned(), ..task(&[small]) });
    leader.sync(&mut worker);
    worker.succeed(attempt_id(small, 1), "1");
    leader.sync(&mut worker);
    let mut delayed = task(&[(); 9].map(|()| leader.submit(task(&[]))));
    delayed.rules.as_mut().unwrap().delay_ms = Some(3_600_000);
    leader.submit(delayed);
    let [producer, plain] = [(); 2].map(|()| leader.submit(retried()));
    let consumer = leader.submit(task(&[producer]));
    let last = leader.submit(task(&[consumer]));
    let mut later = task(&[producer]);
    later.rules.as_mut().unwrap().delay_ms = Some(40_000);
    leader.submit(later);
    let mut started = leader.starts(&mut worker);
    started.sort_by_key(|attempt| attempt.task == producer);
    for attempt in started {
        worker.succeed(attempt, &"x".repeat(250_000));
    }
    set_budget(&mut leader.core, 1 << 20);
    leader.sync(&mut worker);
    assert!(leader.result(plain).result.is_some());
    leader.pass(20_000);
    assert_eq!(leader.sync(&mut worker).acknowledged, []);
    leader.pass(10_000);
    assert_eq!(leader.sync(&mut worker).acknowledged, [attempt_id(producer, 1)]);
    set_budget(&mut leader.core, 1 << 30);
    leader.pass(100);
    let start = leader.sync(&mut worker).starts.remove(0);
    assert_eq!(start.inputs[0].unavailable, Some(Unavailable::Expired));
    worker.end(start.attempt, WorkerOutcome::Failed).permanent = true;
    leader.sync(&mut worker);
    leader.fail_over();
    assert_eq!((leader.starts(&mut worker), leader.state(producer)), (vec![], TaskState::Succeeded));
    let report = leader.core.stalled_work(leader.now()).and_then(|it| it.lost_results).unwrap();
    assert!(report.problem.contains(&producer.to_string()));

    let repeated = leader.core.requeue(leader.now(), &producer.to_string(), true, Unmet::Reject, None);
    assert_eq!(repeated, Ok(vec![producer, consumer, last]));
    leader.pass(15_000);
    assert_eq!(leader.starts(&mut worker), [attempt_id(producer, 2)]);
    worker.succeed(attempt_id(producer, 2), "again");
    let starts = leader.sync(&mut worker).starts;
    assert_eq!(Vec::from_iter(starts.iter().map(|it| it.inputs[0].result.as_deref())), [Some("again"); 2]);
    assert_eq!(leader.core.engine.lost_results(), None);
}

#[test]
fn a_cancelled_backlog_leaves_a_gap_only_if_the_archive_is_unavailable() {
    for is_available in [true, false] {
        let mut leader = Leader::with(|it| it.archive_backlog_bytes = Some(10_000));
        let ids = [(); 200].map(|()| leader.submit(task(&[])));
        ids.iter().for_each(|id| leader.core.engine.cancel_task(leader.now(), *id).unwrap());
        leader.commit(usize::MAX);
        set_budget(&mut leader.core, 40_000);
        leader.pass(5_000);
        if is_available {
            let batch = leader.core.archive_batch().unwrap().unwrap().response;
            assert_eq!((batch.tasks.len(), batch.gap), (200, None));
            leader.core.engine.batch_archived(leader.now(), batch.id, &[]);
        }
        leader.pass(6_000);
        assert!(leader.core.db().finished_bytes() <= 30_000);
        assert_eq!(leader.core.engine.archive_backlog().unwrap().gap.is_none(), is_available);
    }
}
