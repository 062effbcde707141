//! Cancellations that never terminate an attempt.

use proto::api::{ApiErrorKind, ListFilter};
use proto::bulk::{BulkAction, BulkOrder};
use proto::task::TaskState;
use task_engine::Unmet;
use task_engine::testing::workers::{Worker, task};

use super::fixture::Leader;
use crate::core::Bulk;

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

#[test]
fn a_request_for_queued_tasks_skips_one_that_starts_during_it() {
    let (mut leader, mut worker) = (Leader::new(), Worker::new("w", 1));
    let ids = [leader.submit(task(&[])), leader.submit(task(&[]))];
    let filter = ListFilter { state: Some(TaskState::Queued), ..ListFilter::default() };
    let order =
        BulkOrder { action: BulkAction::Cancel, filter, expect: Some(2), owner: None, as_of_ms: None };
    let mut bulk = Bulk::new(&leader.core, leader.now(), order, Unmet::Reject).unwrap();
    assert!(leader.core.advance(leader.now(), &mut bulk).is_none());
    assert_eq!(leader.starts(&mut worker).len(), 1);
    let done = leader.core.advance(leader.now(), &mut bulk).unwrap().unwrap();
    assert_eq!((done.matched, done.done), (2, 1));
    assert_eq!(ids.map(|id| leader.state(id)), [TaskState::Running, TaskState::Cancelled]);
}
