//! Commands that poll for a condition.

use attempts::Budget;
use proto::TaskId;
use proto::level;
use proto::task::{AttemptEnd, Limit, Rules, TaskSpec, TaskState};
use task_store::Task;

use super::Cluster;
use crate::why_finished;

/// Returns a command that takes a lock, has two retries, and polls every 10 s for `timeout_ms`.
fn polling(timeout_ms: u64) -> TaskSpec {
    let mut spec = TaskSpec::new("exec", br#"{"argv": ["false"]}"#.to_vec());
    let mut rules = Rules { limits: vec![Limit { key: "disk".to_owned(), max: 1 }], ..Rules::default() };
    let poll = rules.poll.get_or_insert_default();
    (poll.timeout_ms, poll.interval_ms) = (Some(timeout_ms), Some(10_000));
    spec.rules = Some(Box::new(rules));
    spec.retries.max = 2;
    spec
}

fn start(timeout_ms: u64) -> (Cluster, TaskId) {
    let mut cluster = Cluster::with_slots(1);
    cluster.set_level(level::SEVENTH);
    let id = cluster.accept(polling(timeout_ms));
    (cluster, id)
}

fn task(cluster: &Cluster, id: TaskId) -> &Task {
    cluster.core.engine.task(id).expect("retained")
}

#[test]
fn a_polling_task_holds_no_slot_or_lock_and_records_no_failure() {
    let (mut cluster, id) = start(3_600_000);
    for _ in 0..20 {
        assert_eq!(cluster.round(1), [id]);
        let waiting = task(&cluster, id);
        assert_eq!((waiting.state(), waiting.failed), (TaskState::Scheduled, 0));
        assert_eq!(waiting.failure_group(), None);
        let other = cluster.accept(polling(1));
        assert_eq!(cluster.round(0), [other]);
        cluster.pass(9_900);
        assert_eq!(cluster.state_of(id), TaskState::Scheduled);
        cluster.pass(100);
    }
    assert_eq!(cluster.round(0), [id]);
    let finished = task(&cluster, id);
    assert_eq!((finished.state(), finished.attempts.len()), (TaskState::Succeeded, 8));
}

#[test]
fn the_last_check_starts_at_the_deadline_of_the_first_leader() {
    let (mut cluster, id) = start(15_000);
    assert_eq!(cluster.round(1), [id]);
    cluster.pass(4_000);
    cluster.change_leader();
    cluster.pass(6_000);
    assert_eq!(cluster.round(1), [id]);
    cluster.pass(5_000);
    assert_eq!(cluster.round(2), [id]);
    let finished = task(&cluster, id);
    assert_eq!((finished.state(), finished.attempt_count), (TaskState::TimedOut, 3));
    let cause = why_finished(finished);
    assert!(cause.contains("poll timeout of 15") && cause.ends_with("last check: exit 2"), "{cause}");
}

#[test]
fn an_error_uses_a_retry_and_does_not_extend_the_deadline() {
    let (mut cluster, id) = start(15_000);
    cluster.round(1);
    let deadline_ms = task(&cluster, id).poll_deadline_ms();
    cluster.pass(10_000);
    cluster.round(127);
    assert_eq!((cluster.state_of(id), task(&cluster, id).failed), (TaskState::Retrying, 1));
    cluster.pass(1_000);
    cluster.round(1);
    assert_eq!(cluster.state_of(id), TaskState::Scheduled);
    assert_eq!(task(&cluster, id).poll_deadline_ms(), deadline_ms);
}

#[test]
fn a_check_that_hangs_is_terminated_soon_after_the_deadline_without_a_retry() {
    let (mut cluster, id) = start(15_000);
    cluster.round(1);
    cluster.pass(10_000);
    let attempt = cluster.running()[0];
    assert_eq!(task(&cluster, id).attempt_timeout_ms(), Some(65_000));
    let now = cluster.now();
    cluster.core.engine.finish_attempt(now, attempt, AttemptEnd::TimedOut, Budget::Counts);
    assert_eq!(cluster.state_of(id), TaskState::TimedOut);
    let cause = why_finished(task(&cluster, id));
    assert!(cause.contains("a check did not finish within the poll timeout of 15"), "{cause}");
}

#[test]
fn polling_and_files_of_variables_require_the_seventh_level() {
    let mut cluster = Cluster::with_slots(1);
    let command = |payload: &str| TaskSpec::new("exec", payload.into());
    for (spec, is_new) in [
        (polling(1_000), true),
        (command(r#"{"argv": ["id"], "env_files": ["app.env"]}"#), true),
        (command(r#"{"argv": ["echo", "env_files"]}"#), false),
    ] {
        cluster.set_level(level::SIXTH);
        assert_eq!(cluster.core.engine.check_runnable(&spec).is_err(), is_new);
        cluster.set_level(level::SEVENTH);
        assert_eq!(cluster.core.engine.check_runnable(&spec), Ok(()));
    }
}
