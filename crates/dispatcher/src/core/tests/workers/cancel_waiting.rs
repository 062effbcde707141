//! Cancellations that never terminate an attempt.

use proto::api::ApiErrorKind;
use proto::task::TaskState;
use task_engine::testing::workers::{Worker, task};

use super::fixture::Leader;

#[test]
fn only_a_waiting_task_is_cancelled() {
    let (mut leader, mut worker) = (Leader::new(), Worker::new("w", 1));
    let (running, waiting) = (leader.submit(task(&[])), leader.submit(task(&[])));
    let attempt = leader.starts(&mut worker)[0];
    for (id, expected) in [
        (running, Err(ApiErrorKind::Conflict)),
        (waiting, Ok(TaskState::Cancelled)),
        (waiting, Ok(TaskState::Cancelled)),
    ] {
        let result = leader.core.engine.cancel_waiting(leader.now(), &id.to_string());
        assert_eq!(result.map(|task| task.state).map_err(|error| error.kind), expected);
    }
    assert_eq!(leader.state(running), TaskState::Running);
    worker.succeed(attempt, "1");
    assert_eq!(leader.starts(&mut worker), []);
    assert_eq!(leader.state(running), TaskState::Succeeded);
}
