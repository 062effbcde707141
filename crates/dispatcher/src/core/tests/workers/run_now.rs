//! Requests that end a delay or a backoff.

use proto::TaskId;
use proto::api::ApiErrorKind;
use proto::task::{TaskSpec, TaskState};
use proto::worker::WorkerOutcome;
use task_engine::testing::workers::{Worker, task};

use super::fixture::Leader;

const HOUR_MS: u64 = 3_600_000;

fn run_now(leader: &mut Leader, id: TaskId) -> Result<TaskState, ApiErrorKind> {
    let task = leader.core.engine.run_now(leader.now(), &id.to_string());
    leader.commit(usize::MAX);
    task.map(|task| task.state).map_err(|error| error.kind)
}

fn delayed(after: &[TaskId]) -> TaskSpec {
    let mut spec = task(after);
    spec.rules.get_or_insert_default().delay_ms = Some(HOUR_MS);
    spec
}

#[test]
fn a_delayed_task_precedes_later_submissions_under_the_next_leader_and_runs_once() {
    let (mut leader, mut worker) = (Leader::new(), Worker::new("w", 1));
    let first = leader.submit(task(&[]));
    let ids = [leader.submit(delayed(&[])), leader.submit(delayed(&[first]))];
    assert_eq!(run_now(&mut leader, ids[1]), Err(ApiErrorKind::Conflict), "it waits for a dependency");
    let attempt = leader.starts(&mut worker)[0];
    worker.succeed(attempt, "1");
    leader.sync(&mut worker);
    leader.pass(100);
    for id in [ids[1], ids[0], ids[0]] {
        assert_eq!(run_now(&mut leader, id), Ok(TaskState::Queued));
        leader.pass(100);
    }
    assert_eq!(leader.core.workers(leader.now(), false).kinds[0].oldest_ms, Some(300));
    let later = leader.submit(task(&[]));
    leader.commit(usize::MAX);
    leader.fail_over();
    for expected in [ids[1], ids[0], later] {
        let attempt = leader.starts(&mut worker)[0];
        assert_eq!(attempt.task, expected);
        worker.succeed(attempt, "1");
    }
    leader.sync(&mut worker);
    assert_eq!(run_now(&mut leader, ids[0]), Err(ApiErrorKind::Conflict), "it has finished");
    leader.ms += HOUR_MS;
    leader.pass(200);
    assert_eq!(leader.starts(&mut worker), []);
}

#[test]
fn a_long_backoff_survives_a_leader_change_and_ends_on_request_without_new_retries() {
    let (mut leader, mut worker) = (Leader::new(), Worker::new("w", 1));
    let mut spec = task(&[]);
    (spec.retries.max, spec.retries.backoff_ms) = (3, HOUR_MS);
    let id = leader.submit(spec);
    let dependent = leader.submit(task(&[id]));
    let attempt = leader.starts(&mut worker)[0];
    worker.end(attempt, WorkerOutcome::Failed);
    leader.sync(&mut worker);
    leader.fail_over();
    leader.ms += HOUR_MS / 2;
    leader.pass(200);
    assert_eq!(leader.starts(&mut worker), []);
    assert_eq!(run_now(&mut leader, id), Ok(TaskState::Retrying));
    assert_eq!(leader.sync(&mut worker).starts[0].retries_left, 2);
    assert_eq!(leader.state(dependent), TaskState::Blocked);
}
