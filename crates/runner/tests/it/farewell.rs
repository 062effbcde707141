//! The shutdown report of a stopping runner: its contents, and the wait for a leader's response.

use std::time::Duration;

use proto::runner::{RunnerError, Start};
use proto::task::TaskSpec;

use crate::common::{Link, Node, attempt, eventually, options};

#[tokio::test]
async fn a_runner_ends_once_a_leader_has_recorded_its_farewell() {
    let (dir, link) = (tempfile::tempdir().unwrap(), Link::new());
    let node = Node::boot(options(dir.path(), &link, 1), &link).await;
    link.with(|leader| leader.acknowledges = false);
    node.start(attempt(1), TaskSpec::new("noop", vec![])).await;
    node.start(attempt(2), TaskSpec::new("sleep", br#"{"ms": 100000}"#.to_vec())).await;
    link.end_of(attempt(1)).await;
    assert!(link.with(|leader| leader.beats.iter().all(|beat| beat.farewell.is_none())));

    // No more starts are accepted, and each heartbeat lists all running and unacknowledged attempts.
    link.with(|leader| leader.answers = false);
    node.handle.prepare_to_stop();
    let farewell = eventually("a farewell", || {
        link.with(|leader| leader.beats.last().filter(|beat| beat.farewell.is_some()).cloned())
    });
    let farewell = farewell.await;
    assert_eq!((farewell.running, farewell.farewell), (vec![attempt(2)], Some(vec![attempt(1)])));
    let start =
        Start { attempt: attempt(3), spec: TaskSpec::new("noop", vec![]), checkpoint: None, context: None };
    assert_eq!(node.try_start(node.batch(vec![start])).await, Err(RunnerError::Draining));
    assert!(!node.handle.status().borrow().parted);

    // The runner repeats the report until a leader responds, and then stops.
    link.with(|leader| leader.acknowledges = true);
    let said = link.with(|leader| leader.beats.len());
    let stopping = node.runner.drain().stop(Duration::from_secs(20));
    let answering = async {
        eventually("it is repeated", || link.with(|leader| (leader.beats.len() >= said + 2).then_some(())))
            .await;
        link.with(|leader| leader.answers = true);
    };
    let (stopped, ()) = tokio::join!(stopping, answering);
    assert!(stopped.report().is_clean() && stopped.report().undelivered == 0, "{:?}", stopped.report());
    assert!(node.handle.status().borrow().parted);
}
