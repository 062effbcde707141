//! Runs, the status and the archive in a full log.

use attempts::attempt_id;
use proto::config::{ConfigRevision, Workload};
use proto::job::{Job, JobStep};
use proto::level;
use proto::task::{TaskSpec, TaskState};
use proto::worker::{Unavailable, WorkerOutcome};
use task_engine::Unmet;
use task_engine::testing::workers::{Worker, retried, task};
use task_engine::testing::{levels, set_budget};

use super::fixture::Leader;
use crate::core::Configuration;

#[test]
fn the_results_of_runs_reach_consumers_that_start_late() {
    const BUDGET: u64 = 4 << 20;
    let (mut leader, mut worker) = (Leader::with_large_results(), Worker::new("w", 8));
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
fn a_lost_result_is_reported_and_only_an_explicit_retry_repeats_its_task() {
    let (mut leader, mut worker) = (Leader::with_large_results(), Worker::new("w", 16));
    leader.core.engine.internals().settings.levels = levels(level::FOURTH);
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
    assert_eq!(task_engine::lost_results(leader.core.engine.db()), None);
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
            let batch = leader.core.archive_batch().unwrap().unwrap().batch.response;
            assert_eq!((batch.tasks.len(), batch.gap), (200, None));
            leader.core.engine.batch_archived(leader.now(), batch.id, &[]);
        }
        leader.pass(6_000);
        assert!(leader.core.db().finished_bytes() <= 30_000);
        assert_eq!(leader.core.engine.archive_backlog().unwrap().gap.is_none(), is_available);
    }
}
