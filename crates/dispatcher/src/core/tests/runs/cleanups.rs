//! Cleanups together with notices and bulk requests.

use proto::api::ListFilter;
use proto::bulk::{BulkAction, BulkOrder};
use proto::task::TaskState;
use runs::testing::{backup, valid_job};
use task_engine::Unmet;

use super::fixture::begin;
use super::notices::deliver;
use crate::core::Bulk;

#[test]
fn a_failed_cleanup_is_reported_and_a_resumed_run_completes_it_first() {
    let (mut leader, run) = begin(valid_job(backup()));
    let node = leader.node_of("stop");
    leader.exit("stop", 0, None);
    leader.cancel(run);
    leader.exit("copy", 143, None);
    leader.exit("start", 3, Some("port in use"));
    assert_eq!(leader.states(run), (TaskState::Failed, "succeeded cancelled failed".to_owned()));
    let note = format!("step stop was not undone on {node}, because cleanup start failed: ");
    assert!(leader.note(run).starts_with(&note), "{}", leader.note(run));
    let [notice] = &leader.core().notices().notices_of("ops")[..] else { panic!("one notice") };
    assert!(
        notice.reason.starts_with(&note) && notice.output.as_deref() == Some("port in use"),
        "{notice:?}"
    );
    assert_eq!(deliver(&mut leader), ["failed job j"]);
    leader.retry(run);
    leader.exit("start", 3, None);
    assert_eq!((leader.task(run).state(), leader.names()), (TaskState::Failed, String::new()));
    leader.retry(run);
    leader.succeed_in_turn("start stop copy");
    leader.exit("start", 3, None);
    leader.retry(run);
    leader.succeed_in_turn("start");
    assert_eq!(leader.task(run).state(), TaskState::Succeeded);
}

#[test]
fn a_bulk_cancellation_spares_cleanups_and_a_forced_one_reports_them() {
    let (mut leader, run) = begin(valid_job(backup()));
    leader.succeed_in_turn("stop");
    for name in ["copy", "start"] {
        assert_eq!(leader.names(), name);
        let filter = ListFilter::default();
        let order =
            BulkOrder { action: BulkAction::Cancel, filter, expect: Some(2), owner: None, as_of_ms: None };
        let now = leader.cluster.now();
        let mut bulk = Bulk::new(leader.core(), now, order, Unmet::Reject).unwrap();
        let done = std::iter::repeat_with(|| leader.core().advance(now, &mut bulk)).flatten().next();
        assert_eq!(done.unwrap().unwrap().refused.len(), usize::from(name == "start"));
        if name == "copy" {
            leader.exit(name, 143, None);
        }
    }
    let (start, now) = (leader.running()["start"].task, leader.cluster.now());
    assert_eq!(leader.task(start).state(), TaskState::Running);
    leader.core().engine.cancel_without_cleanup(now, &run.to_string()).unwrap();
    assert_eq!(leader.task(start).state(), TaskState::Cancelling);
    leader.exit("start", 143, None);
    assert_eq!(leader.task(run).state(), TaskState::Cancelled);
    assert!(leader.note(run).ends_with("because cleanup start was cancelled"), "{}", leader.note(run));
}
