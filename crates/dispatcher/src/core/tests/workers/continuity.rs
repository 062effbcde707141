//! Attempts that outlive their lease, and schedules that outlive a deployment.

use proto::ScheduleId;
use proto::schedule::{ScheduleName, ScheduleOrder, ScheduleSpec};
use proto::task::{LostPolicy, TaskSpec};
use task_engine::testing::workers::{FENCE_MS, Worker, task};

use super::fixture::Leader;

#[test]
fn only_an_attempt_that_never_runs_elsewhere_is_reported_as_lost() {
    for (on_lost, is_final) in [(LostPolicy::Fail, true), (LostPolicy::Requeue, false)] {
        let (mut leader, mut worker) = (Leader::new(), Worker::new("w", 1));
        leader.submit(TaskSpec { on_lost, ..task(&[]) });
        let start = leader.sync(&mut worker).starts.remove(0);
        assert_eq!(start.at_most_once, is_final);
        leader.sync(&mut worker);
        leader.pass(2 * FENCE_MS);
        let response = leader.sync(&mut worker);
        assert_eq!(response.cancel, [start.attempt]);
        assert_eq!(response.lost, Vec::from_iter(is_final.then_some(start.attempt)));
    }
}

#[test]
fn a_schedule_is_not_removed_while_a_worker_of_its_application_declares_it() {
    let mut leader = Leader::new();
    let name: ScheduleName = "report".parse().unwrap();
    let run = |leader: &mut Leader, order| leader.core.schedule_order(leader.now(), order, &mut 1_000_000);
    let (id, spec) = (ScheduleId::from_u128(1), Box::new(ScheduleSpec::new("0 0 * * *", task(&[]))));
    run(&mut leader, ScheduleOrder::Add { name: name.clone(), id, spec, replace: false }).unwrap();
    let mut worker = Worker::new("w", 1);
    worker.request.schedules.push(name.clone());
    leader.sync(&mut worker);
    let error = run(&mut leader, ScheduleOrder::Remove(name.clone())).unwrap_err();
    assert!(error.message.contains("declares the schedule report"), "{error}");

    leader.pass(20_000);
    let mut stranger = Worker::of("token:mail", "other", 1);
    (stranger.request.kinds, stranger.request.schedules) = (vec!["mail.send".into()], vec![name.clone()]);
    leader.sync(&mut stranger);
    run(&mut leader, ScheduleOrder::Remove(name)).unwrap();
}

#[test]
fn a_new_leader_keeps_a_beat_schedule_until_its_workers_can_have_reconnected() {
    let mut leader = Leader::new();
    let name: ScheduleName = "report".parse().unwrap();
    let run = |leader: &mut Leader, order| leader.core.schedule_order(leader.now(), order, &mut 1_000_000);
    let id = ScheduleId::from_u128(1);
    let tick = TaskSpec { kind: "shop.taskd.beat".to_owned(), ..task(&[]) };
    let spec = Box::new(ScheduleSpec::new("0 0 * * *", tick));
    run(&mut leader, ScheduleOrder::Add { name: name.clone(), id, spec, replace: false }).unwrap();
    leader.pass(20_000);
    leader.fail_over();
    let error = run(&mut leader, ScheduleOrder::Remove(name.clone())).unwrap_err();
    assert!(error.message.contains("may still be reconnecting"), "{error}");
    leader.pass(20_000);
    run(&mut leader, ScheduleOrder::Remove(name)).unwrap();
}
