//! Isolation, declining, log records and reminders.

use proto::level::Feature;
use proto::task::{LostPolicy, TaskSpec, TaskState};
use proto::worker::WorkerOutcome;

use super::Leader;
use crate::testing::workers::{FENCE_MS, Worker, task};
use crate::testing::{LeaderCore, levels, set_budget};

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
fn a_tolerant_attempt_is_isolated_and_not_repeated_before_its_tolerance_has_passed() {
    const TOLERANCE_MS: u64 = 120_000;
    for fails_over in [false, true] {
        let (mut leader, mut spec) =
            (Leader::with(|it| it.levels = levels(Feature::WorkerTolerance.level())), task(&[]));
        spec.rules.as_mut().unwrap().disconnect_tolerance_ms = Some(TOLERANCE_MS);
        let id = leader.submit(spec);
        let response = leader.sync(&mut Worker::new("silent", 1));
        let start = &response.starts[0];
        assert_eq!((start.disconnect_tolerance_ms, start.isolate), (Some(TOLERANCE_MS), Some(true)));
        assert!(response.from_leader);
        if fails_over {
            leader.fail_over();
        }
        leader.pass(response.lease_ms + TOLERANCE_MS);
        assert_eq!(leader.core.db().get(id).unwrap().lost, 0);
        leader.pass(FENCE_MS);
        assert_eq!(leader.core.db().get(id).unwrap().lost, 1);
    }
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
