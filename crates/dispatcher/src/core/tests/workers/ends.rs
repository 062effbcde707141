//! Isolation, snoozing, declining, log records, reminders and reported problems.

use proto::task::{LostPolicy, TaskSpec, TaskState};
use proto::worker::{TaskError, WorkerOutcome};

use super::fixture::{Leader, Worker, task};
use crate::core::tests::bounds::set_budget;

#[test]
fn a_suspect_is_isolated_on_every_worker_and_under_every_leader() {
    let (mut leader, mut worker) = (Leader::new(), Worker::new("w", 2));
    let suspect = leader.submit(task(&[]));
    leader.submit(TaskSpec { on_lost: LostPolicy::Fail, ..task(&[]) });
    for start in leader.sync(&mut worker).starts {
        assert_eq!(start.isolate, Some(start.attempt.task != suspect));
        worker.end(start.attempt, WorkerOutcome::Released).isolate = true;
    }
    worker.request.slots = 0;
    leader.sync(&mut worker);
    leader.fail_over();
    let start = leader.sync(&mut Worker::new("next", 2)).starts.remove(0);
    assert_eq!((start.attempt.task, start.isolate), (suspect, Some(true)));
    assert_eq!(leader.core.db().get(suspect).unwrap().lost, 0);
}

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
fn the_queue_timeout_continues_while_a_declined_task_waits() {
    let (mut leader, mut worker, mut spec) = (Leader::new(), Worker::new("w", 1), task(&[]));
    spec.rules.as_mut().unwrap().queue_timeout_ms = Some(3_000);
    let id = leader.submit(spec);
    let attempt = leader.starts(&mut worker)[0];
    worker.end(attempt, WorkerOutcome::Declined).retry_after_ms = Some(60_000);
    leader.sync(&mut worker);
    leader.pass(3_000);
    assert_eq!(leader.state(id), TaskState::TimedOut);
}

#[test]
fn log_records_are_bounded_and_dropped_before_tracebacks() {
    for outcome in [WorkerOutcome::Failed, WorkerOutcome::TimedOut, WorkerOutcome::Lost] {
        for (used_percent, is_stored) in [(40, true), (60, false)] {
            let (mut leader, mut worker) = (Leader::new(), Worker::new("w", 1));
            let id = leader.submit(TaskSpec { on_lost: LostPolicy::Fail, ..task(&[]) });
            let attempt = leader.starts(&mut worker)[0];
            let budget = leader.core.db().required_bytes() * 100 / used_percent;
            set_budget(&mut leader.core, budget);
            let end = worker.end(attempt, outcome);
            end.error.get_or_insert_default().traceback = Some("line 7".to_owned());
            end.log = Some(format!("{}last", "€".repeat(5_000)));
            leader.sync(&mut worker);
            leader.fail_over();
            let error = leader.core.db().get(id).unwrap().view(true).error.unwrap();
            assert_eq!(error.traceback.as_deref(), Some("line 7"));
            assert_eq!(
                error.log.map(|log| log.len() <= 4_096 && log.ends_with("€last")),
                is_stored.then_some(true)
            );
            assert_eq!(leader.result(id).error.unwrap().log, None);
        }
    }
}

#[test]
fn a_reminder_moves_earlier_and_later_also_across_a_leader_change() {
    for (first_ms, second_ms) in [(60_000, 2_000), (2_000, 60_000)] {
        let mut leader = Leader::new();
        let reminder = |delay_ms| {
            let mut spec = task(&[]);
            let keys = spec.rules.as_mut().unwrap().keys.get_or_insert_default();
            (keys.unique, keys.debounce_ms) = (Some("order-7".to_owned()), Some(delay_ms));
            spec
        };
        let id = leader.submit(reminder(first_ms));
        leader.pass(1_000);
        leader.try_submit(reminder(second_ms));
        leader.pass(100);
        leader.fail_over();
        leader.pass(second_ms - 200);
        assert_eq!(leader.state(id), TaskState::Scheduled);
        leader.pass(100);
        assert_eq!(leader.starts(&mut Worker::new("w", 2)).len(), 1);
    }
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
