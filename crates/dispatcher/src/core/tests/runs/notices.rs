//! The notices that events raise.

use proto::config::{PlannedSchedule, Workload};
use proto::job::Job;
use proto::notify::{Event, Route};
use proto::schedule::{Overlap, ScheduleSpec};
use proto::task::{AttemptEnd, TaskSpec, TaskState};
use runs::testing::{call, command, step, workload};

use super::fixture::Leader;

pub(super) fn notifying(mut workload: Workload) -> Workload {
    let events = Event::ALL.into_iter().filter(|event| *event != Event::Succeeded).collect();
    let route = Route { events, late_after_ms: 3_000, output: true, ..Route::default() };
    let other = Route { jobs: vec!["other-*".to_owned()], events: [Event::Failed].into(), ..route.clone() };
    workload.routes = [("ops".to_owned(), route), ("other".to_owned(), other)].into();
    workload
}

/// Confirms the delivery of all notices, and returns their events and subjects.
pub(super) fn deliver(leader: &mut Leader) -> Vec<String> {
    assert_eq!(leader.core().notices().notices_of("other"), []);
    let notices = leader.core().notices().notices_of("ops");
    leader.core().notices_delivered("ops", &Vec::from_iter(notices.iter().map(|it| (it.id, it.count))), &[]);
    leader.settle();
    notices.iter().map(|notice| format!("{} {}", notice.name(), notice.subject)).collect()
}

#[test]
fn a_failure_waits_for_delivery_across_leaders_and_the_next_success_is_a_recovery() {
    let job = Job { steps: vec![step("a", &[])], warn_after_ms: Some(2_000), ..Job::default() };
    let mut leader = Leader::new(notifying(workload(job)));
    let run = leader.submit(call());
    leader.exit("a", 1, Some("disk full"));
    leader.fail_over();
    let [notice] = &leader.core().notices().notices_of("ops")[..] else { panic!("one notice") };
    assert_eq!((notice.task, notice.output.as_deref()), (Some(run), Some("disk full")));
    assert_eq!(deliver(&mut leader), ["failed job j"]);
    leader.fail_over();
    for expected in [&["overlong job j", "recovered job j"][..], &["overlong job j"]] {
        leader.submit(call());
        leader.pass(5_000);
        leader.exit("a", 0, None);
        assert_eq!(deliver(&mut leader), expected);
    }
}

#[test]
fn a_run_that_cannot_start_is_late_once_and_the_ticks_behind_it_are_missed() {
    let mut task = command(&["true"]);
    task.labels.insert("role".to_owned(), "none".to_owned());
    let spec = ScheduleSpec { overlap: Overlap::Forbid, ..ScheduleSpec::new("*/5 * * * * *", task) };
    let schedules = [("s".parse().unwrap(), PlannedSchedule { spec, paused: None })].into();
    let mut leader = Leader::new(notifying(Workload { schedules, ..Workload::default() }));
    leader.pass(15_000);
    assert_eq!(deliver(&mut leader), ["late schedule s", "missed schedule s", "missed schedule s"]);
}

#[test]
fn a_lost_node_and_a_moved_address_are_reported_once_even_if_the_leader_changes() {
    let mut leader = Leader::new(notifying(Workload::default()));
    leader.core().observe_vip("web".to_owned(), Some("n0".parse().unwrap()), "");
    leader.pass(2_000);
    leader.cluster.set_absent(0, true);
    for expected in [&["vip_moved virtual IP web", "node_lost node n0"][..], &[]] {
        leader.fail_over();
        leader.core().observe_vip("web".to_owned(), Some("n1".parse().unwrap()), "");
        leader.pass(20_000);
        assert_eq!(deliver(&mut leader), expected);
    }
    leader.cluster.set_absent(0, false);
    leader.pass(2_000);
    assert_eq!(deliver(&mut leader), ["node_returned node n0"]);
}

#[test]
fn a_storm_is_counted_in_a_bounded_number_of_notices() {
    let route = Route { events: [Event::Failed].into(), kinds: vec!["*".to_owned()], ..Route::default() };
    let mut leader =
        Leader::new(Workload { routes: [("ops".to_owned(), route)].into(), ..Workload::default() });
    let fail = |leader: &mut Leader, number: u128| {
        let mut spec = command(&["false"]);
        spec.name = Some(number.to_string());
        let now = leader.cluster.now();
        leader.core().engine.create(now, proto::TaskId::from_u128(number + 1), spec, None);
        leader.settle();
        leader.report(leader.running()[&number.to_string()], AttemptEnd::Exited { code: 1 }, None);
        leader.settle();
    };
    (0..400).for_each(|number| fail(&mut leader, number));
    let (id, now_ms) = (proto::TaskId::from_u128(1_000), leader.cluster.ms);
    let spec = TaskSpec { name: Some("payment".to_owned()), ..TaskSpec::new("pay", Vec::new()) };
    leader.core().engine.internals().db.insert(task_store::Task::new(id, spec, None, now_ms));
    leader.core().engine.internals().db.change(id, |task| task.finish(TaskState::Failed, now_ms));
    leader.settle();
    let sent = leader.core().notices().notices_of("ops");
    assert!(sent.last().is_some_and(|it| it.subject.contains("payment")), "another kind is not merged");
    assert_eq!((sent.len(), sent.iter().map(|it| it.count).sum::<u64>()), (258, 401));

    // One more failure is merged while the others are being delivered.
    fail(&mut leader, 400);
    for _ in 0..2 {
        leader.core().notices_delivered("ops", &Vec::from_iter(sent.iter().map(|it| (it.id, it.count))), &[]);
    }
    assert_eq!(Vec::from_iter(leader.core().notices().notices_of("ops").iter().map(|it| it.count)), [1]);
}

#[test]
fn a_run_that_is_replaced_before_it_finishes_is_missed() {
    let spec =
        ScheduleSpec { overlap: Overlap::Replace, ..ScheduleSpec::new("*/5 * * * * *", command(&["true"])) };
    let schedules = [("s".parse().unwrap(), PlannedSchedule { spec, paused: None })].into();
    let mut leader = Leader::new(notifying(Workload { schedules, ..Workload::default() }));
    leader.pass(9_500);
    assert_eq!(deliver(&mut leader), ["missed schedule s"]);
}
