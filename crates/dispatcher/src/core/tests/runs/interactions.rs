//! Runs together with bulk requests, pauses, priorities, stall detection and a full log.

use proto::api::ListFilter;
use proto::bulk::{BulkAction, BulkOrder};
use proto::config::PlannedSchedule;
use proto::job::{Job, JobStep};
use proto::operate::{OperateOrder, Said};
use proto::schedule::{Overlap, ScheduleSpec};
use proto::task::Condition::{Failure, Success};
use proto::task::{TaskSpec, TaskState};
use task_engine::Unmet;

use super::fixture::{Leader, call, step, workload};
use crate::core::Bulk;
use crate::core::tests::bounds::set_budget;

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
fn a_pause_delays_the_timeout_and_waiting_runs_start_by_priority() {
    let job =
        Job { steps: vec![step("a", &[])], timeout_ms: Some(3_000), concurrency: Some(1), ..Job::default() };
    let mut leader = Leader::new(workload(job));
    let now = leader.cluster.now();
    leader.core().operate(now, OperateOrder::Pause { said: Said::default() }).unwrap();
    let runs = [0, -5, 100].map(|priority| leader.submit(TaskSpec { priority, ..call() }));
    leader.pass(5_000);
    leader.core().operate(now, OperateOrder::Resume).unwrap();
    leader.pass(1_000);
    leader.exit("a", 0, None);
    assert_eq!(
        runs.map(|run| leader.task(run).state()),
        [TaskState::Succeeded, TaskState::Queued, TaskState::Running]
    );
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

#[test]
fn a_retry_repeats_a_step_whose_result_found_no_room() {
    let mut steps = Vec::from_iter((0..9).map(|n| step(&format!("large{n}"), &[])));
    steps.extend([step("a", &[]), step("b", &[("a", Success)])]);
    let mut leader = Leader::with_steps(steps);
    let (run, result) = (leader.submit(call()), format!("{:?}", "x".repeat(250_000)));
    for n in 0..9 {
        leader.exit(&format!("large{n}"), 0, Some(&result));
    }
    set_budget(leader.core(), 1 << 20);
    leader.exit("a", 0, Some(&result));
    assert_eq!(leader.states(run), (TaskState::Failed, "succeeded ".repeat(10) + "failed"));
    assert!(
        leader.core().engine.lost_results().is_some_and(|it| it.remedy.unwrap().contains(&run.to_string()))
    );
    set_budget(leader.core(), 1 << 30);
    leader.retry(run);
    leader.exit("a", 0, Some(&result));
    assert_eq!((leader.names().as_str(), leader.core().engine.lost_results()), ("b", None));
}
