//! Runs and schedules whose work is spread over several turns.

use proto::api::Submitted;
use proto::config::ConfigRevision;
use proto::job::{Comparison, JobStep, Operand, Test};
use runs::testing::valid_job;
use task_engine::testing::shortest_slices;

use super::*;
use crate::core::Configuration;

fn slow_leader(job: Job) -> Leader {
    let mut leader = Leader::at_fourth_level(workload(job));
    leader.core().engine.internals().settings.time_slices = shortest_slices();
    leader
}

#[test]
fn runs_complete_although_each_turn_creates_one_task() {
    let mut leader = slow_leader(Job { steps: pipeline(), concurrency: Some(1), ..Job::default() });
    let runs = [(); 3].map(|()| leader.submit(call()));
    for run in runs {
        leader.exit("list", 0, Some("[1]"));
        leader.succeed_in_turn("copy[0] check clean");
        assert_eq!(leader.task(run).state(), TaskState::Succeeded);
    }
}

#[test]
fn skipped_steps_use_up_a_time_slice() {
    let when = vec![Comparison {
        operand: Operand::ExitCode("a".to_owned()),
        test: Test::NotEquals(vec!["0".to_owned()]),
    }];
    let skipped = ["b", "c", "d"].map(|name| JobStep { when: when.clone(), ..step(name, &[("a", Success)]) });
    let mut leader =
        slow_leader(Job { steps: [step("a", &[])].into_iter().chain(skipped).collect(), ..Job::default() });
    let run = leader.submit(call());
    leader.report(leader.running()["a"], AttemptEnd::Exited { code: 0 }, None);
    let mut states = Vec::new();
    while !leader.task(run).state().is_final() && states.len() < 10 {
        let changes = leader.decide();
        leader.write(changes);
        states.push(leader.states(run).1);
    }
    assert!(states.contains(&"succeeded skipped pending pending".to_owned()), "{states:?}");
    assert_eq!(leader.task(run).state(), TaskState::Succeeded);
}

#[test]
fn schedules_are_added_run_and_removed_in_slices() {
    let job = valid_job(vec![step("a", &[])]);
    let mut leader = slow_leader(job.clone());
    let mut planned = workload(job);
    for name in (0..250).map(|index| format!("s{index}")) {
        let spec = ScheduleSpec::new("0 * * * * *", call());
        planned.schedules.insert(name.parse().unwrap(), PlannedSchedule { spec, paused: None });
    }
    // Returns the numbers of schedules and jobs after each turn.
    let apply = |leader: &mut Leader, number, workload: &proto::config::Workload| {
        let (revision, mut counts) = (ConfigRevision { number, applied_ms: 1 }, Vec::new());
        while leader.core().db().settings().configured() != Some(revision) && counts.len() < 10 {
            let order = Configuration { revision, owner: None, workload: workload.clone(), again: false };
            let (now, core) = (leader.cluster.now(), leader.core());
            assert!(core.configure(now, order, &mut 1_000_000_000).unwrap().problems.is_empty());
            counts.push((core.db().schedules_after(None).count(), core.engine.jobs().iter().len()));
            leader.settle();
        }
        counts
    };
    assert_eq!(apply(&mut leader, 2, &planned), [(200, 1), (250, 1)]);
    leader.pass(60_000);
    assert_eq!(leader.core().db().runs_of(&"j".parse().unwrap()).count(), 250);
    assert_eq!(apply(&mut leader, 3, &Default::default()), [(50, 1), (0, 0), (0, 0)]);
}

#[test]
fn postponed_runs_do_not_starve_a_newer_one() {
    let mut leader = slow_leader(valid_job(vec![step("a", &[])]));
    leader.cluster.room = 0;
    let runs = [(); 3].map(|()| leader.submit(call()));
    let Submitted::Accepted { id } = leader.try_submit(call()) else { panic!("rejected") };
    // Each turn advances one run, and is followed by a scan.
    for _ in 0..2 * (runs.len() + 1) {
        leader.cluster.ms += 1_000;
        let changes = leader.decide();
        leader.write(changes);
    }
    assert_eq!(leader.task(id).state(), TaskState::Running);
}

#[test]
fn a_busy_run_does_not_prevent_the_retry_of_a_postponed_one() {
    let steps = (0..60).map(|index| step(&format!("s{index}"), &[])).collect();
    let mut leader = slow_leader(valid_job(steps));
    let turn = |leader: &mut Leader, ms, room| {
        (leader.cluster.ms, leader.cluster.room) = (leader.cluster.ms + ms, room);
        let changes = leader.decide();
        leader.write(changes);
    };
    leader.cluster.room = 0;
    let postponed = leader.submit(call());
    leader.cluster.room = u64::MAX;
    for _ in 0..2 {
        assert!(matches!(leader.try_submit(call()), Submitted::Accepted { .. }));
    }
    (0..6).for_each(|_| turn(&mut leader, 0, u64::MAX));
    (0..2).for_each(|_| turn(&mut leader, 1_000, 0));
    let steps = |leader: &Leader| leader.cluster.core.db().steps_of(leader.task(postponed)).count();
    assert_eq!(steps(&leader), 0);
    (0..15).for_each(|_| turn(&mut leader, 1_000, u64::MAX));
    assert!(steps(&leader) > 0);
}
