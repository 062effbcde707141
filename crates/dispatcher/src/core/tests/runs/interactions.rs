//! Runs together with bulk requests and stall detection.

use proto::api::ListFilter;
use proto::bulk::{BulkAction, BulkOrder};
use proto::config::PlannedSchedule;
use proto::job::{Job, JobStep};
use proto::schedule::{Overlap, ScheduleSpec};
use proto::task::Condition::Failure;
use proto::task::TaskState;
use runs::testing::{call, step, workload};
use task_engine::Unmet;

use super::fixture::Leader;
use crate::core::Bulk;

#[test]
fn a_bulk_cancel_in_several_slices_cancels_the_run_and_starts_no_handler() {
    let mut each = JobStep { for_each: serde_json::to_string(&vec![0; 1_000]).ok(), ..step("each", &[]) };
    each.task.labels.insert("role".to_owned(), "none".to_owned());
    let mut leader = Leader::with_steps(vec![each, step("alert", &[("each", Failure)])]);
    let (run, now) = (leader.submit(call()), leader.cluster.now());
    let (action, filter) = (BulkAction::Cancel, ListFilter::default());
    let order = BulkOrder { action, filter, expect: Some(2_000), owner: None, as_of_ms: None };
    let mut bulk = Bulk::new(leader.core(), now, order, Unmet::Reject).unwrap();
    while leader.core().advance(now, &mut bulk).is_none() {
        leader.settle();
        assert_eq!(leader.names(), "");
    }
    leader.settle();
    assert_eq!(leader.task(run).state(), TaskState::Cancelled);
}

#[test]
fn a_schedule_is_stalled_if_no_node_can_run_a_step_of_its_job() {
    let mut steps = vec![step("a", &[])];
    steps[0].task.labels.insert("role".to_owned(), "none".to_owned());
    let mut config = workload(Job { steps, ..Job::default() });
    let spec = ScheduleSpec { overlap: Overlap::Replace, ..ScheduleSpec::new("*/2 * * * * *", call()) };
    config.schedules.insert("s".parse().unwrap(), PlannedSchedule { spec, paused: None });
    let mut leader = Leader::new(config);
    leader.pass(20_000);
    let view = leader.cluster.core.schedule_view(leader.cluster.now(), &"s".parse().unwrap()).unwrap();
    assert!(view.trouble.as_ref().is_some_and(|it| it.contains("role=none")), "{:?}", view.trouble);
}
