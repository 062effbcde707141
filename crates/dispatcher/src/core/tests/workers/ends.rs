//! Snoozed and declined tasks with their explanations, and the problems that workers report.

use proto::task::{LostPolicy, TaskSpec, TaskState};
use proto::worker::{TaskError, WorkerOutcome};
use task_engine::testing::workers::{Worker, task};

use super::fixture::{Explain, Leader};

#[test]
fn snoozing_costs_nothing_and_outlasts_a_leader_change() {
    let (mut leader, mut worker) = (Leader::new(), Worker::new("w", 1));
    let mut spec = TaskSpec { on_lost: LostPolicy::Fail, ..task(&[]) };
    spec.rules.as_mut().unwrap().delay_ms = Some(100);
    let id = leader.submit(spec);
    for _ in 0..20 {
        leader.pass(100);
        let attempt = leader.starts(&mut worker)[0];
        let end = worker.end(attempt, WorkerOutcome::Failed);
        (end.snoozed, end.retry_after_ms) = (true, Some(1_000));
        leader.sync(&mut worker);
        leader.fail_over();
        leader.pass(900);
        assert_eq!(leader.starts(&mut worker), []);
    }
    let task = leader.core.db().get(id).unwrap();
    assert_eq!((task.state(), task.failed, task.failure_group()), (TaskState::Scheduled, 0, None));
    assert!(leader.why(id).contains("snoozed"), "{}", leader.why(id));
}

#[test]
fn a_declined_task_waits_and_finds_the_one_worker_that_can_run_it() {
    let mut leader = Leader::new();
    let mut workers =
        [("old-a", 8), ("old-b", 8), ("old-c", 8), ("new", 1)].map(|(name, slots)| Worker::new(name, slots));
    let id = leader.submit(TaskSpec { on_lost: LostPolicy::Fail, ..task(&[]) });
    let mut error = TaskError::default();
    error.message = "unknown function".to_owned();
    for _ in 0..workers.len() {
        workers.iter_mut().for_each(|worker| leader.send(worker).unwrap());
        leader.pass(500);
        let starts = workers.each_ref().map(|worker| leader.respond(worker).unwrap().starts);
        let chosen = starts.iter().position(|starts| !starts.is_empty()).expect("assigned");
        if workers[chosen].request.name == "new" {
            return;
        }
        let end = workers[chosen].end(starts[chosen][0].attempt, WorkerOutcome::Declined);
        (end.error, end.retry_after_ms) = (Some(error.clone()), Some(500));
        assert_eq!((leader.starts(&mut workers[chosen]), leader.state(id)), (vec![], TaskState::Queued));
        assert!(leader.why(id).contains("unknown function"), "{}", leader.why(id));
    }
    panic!("the new worker never received the task");
}

#[test]
fn a_problem_is_reported_once_and_until_its_workers_leave() {
    let (mut leader, mut workers) = (Leader::new(), ["a", "b"].map(|name| Worker::new(name, 1)));
    for (leaving, expected) in [(false, 1), (true, 0)] {
        for worker in &mut workers {
            (worker.request.problems, worker.request.leaving) = (vec!["bad\x1bcron".to_owned()], leaving);
            leader.sync(worker);
        }
        let problems = leader.core.stalled_work(leader.now()).unwrap_or_default().worker_problems;
        assert_eq!(problems.len(), expected);
        assert!(problems.iter().all(|it| it.problem.ends_with("cron") && !it.problem.contains('\x1b')));
    }
}

#[test]
fn each_attempt_that_a_worker_has_run_is_timed_once() {
    let (mut leader, mut worker) = (Leader::new(), Worker::new("w", 1));
    let spec = task(&[]);
    let kind = spec.kind.clone();
    leader.submit(spec);
    for (outcome, ms) in [(WorkerOutcome::Declined, 100), (WorkerOutcome::Succeeded, 300)] {
        leader.pass(600);
        let attempt = leader.starts(&mut worker)[0];
        leader.pass(ms);
        worker.end(attempt, outcome).retry_after_ms = Some(500);
        leader.sync(&mut worker);
    }
    let timed = leader.core.engine.take_tally().0.worker_attempts;
    assert_eq!(timed, [(kind, vec![std::time::Duration::from_millis(300)])].into());
}
