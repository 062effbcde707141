//! Revisions that rename schedules or their jobs over several turns and leaders.

use std::collections::BTreeMap;

use proto::TaskId;
use proto::config::{ConfigRevision, Workload};
use proto::schedule::{Misfire, ScheduleOrder};
use proto::task::TaskSpec;
use task_engine::testing::Change;
use task_store::Owner;

use super::*;
use crate::core::Configuration;
use crate::core::configure::Step;

const PERIOD_MS: u64 = 10_000;

/// Returns schedules named `{prefix}-{index}`. Their tasks stay queued, because no node has their kind.
fn schedules(prefix: &str, count: usize) -> Workload {
    let spec = ScheduleSpec::new("*/10 * * * * *", TaskSpec::new("other", Vec::new()));
    let planned = PlannedSchedule { spec: ScheduleSpec { overlap: Overlap::Allow, ..spec }, paused: None };
    let names = (0..count).map(|index| format!("{prefix}-{index}").parse().unwrap());
    Workload { schedules: names.map(|name| (name, planned.clone())).collect(), ..Workload::default() }
}

/// Returns schedules that run a job with this name.
fn running(job: &str, count: usize) -> Workload {
    let mut workload = schedules("s", count);
    let mut task = call();
    task.rules.get_or_insert_default().job = Some(job.parse().unwrap());
    workload.schedules.values_mut().for_each(|it| it.spec.task = task.clone());
    workload.jobs.insert(job.parse().unwrap(), runs::testing::valid_job(vec![step("a", &[])]));
    workload
}

/// Starts a leader whose schedules have run their first tick.
fn begin(workload: Workload) -> Leader {
    let mut leader = Leader::at_fourth_level(Workload::default());
    leader.configure(workload);
    leader.pass(PERIOD_MS);
    leader
}

/// Performs one turn of a reconciliation. Returns its unwritten changes, and whether another turn follows.
fn turn(leader: &mut Leader, number: u64, workload: &Workload) -> (Vec<Change>, bool) {
    let step = configure(leader, number, workload, 1_000_000_000);
    assert_eq!(step.problems, [""; 0]);
    (leader.decide(), step.more)
}

fn configure(leader: &mut Leader, number: u64, workload: &Workload, mut room: u64) -> Step {
    let revision = ConfigRevision { number, applied_ms: 1 };
    let configuration = Configuration { revision, owner: None, workload: workload.clone(), again: false };
    let now = leader.cluster.now();
    leader.core().configure(now, configuration, &mut room).unwrap()
}

/// Completes a reconciliation, with a tick after each turn.
fn finish(leader: &mut Leader, number: u64, workload: &Workload, fails_over: bool) {
    for _ in 0..10 {
        let (changes, more) = turn(leader, number, workload);
        leader.write(changes);
        if fails_over {
            leader.fail_over();
        }
        leader.pass(PERIOD_MS);
        if !more {
            assert!(!leader.core().db().has_entry(Owner::Jobs, "schedule transition"));
            return;
        }
    }
    panic!("the reconciliation does not end");
}

/// Checks that each of `count` schedules has run every tick exactly once, under any of its names.
#[track_caller]
fn assert_each_tick_ran_once(leader: &mut Leader, count: usize) {
    let now_ms = leader.cluster.now().wall_ms;
    assert!(leader.core().db().iter_scheduled().all(|run| run.state() != TaskState::Failed));
    let mut ticks = BTreeMap::<_, Vec<_>>::new();
    for origin in leader.core().db().iter_scheduled().filter_map(|it| it.spec.origin.as_deref().cloned()) {
        let index = origin.schedule.as_str().split_once('-').unwrap().1.to_owned();
        ticks.entry(index).or_default().push(origin.tick_ms);
    }
    assert_eq!(ticks.len(), count);
    let first_ms = *ticks.values().flatten().min().unwrap();
    let expected: Vec<_> = (first_ms..=now_ms).step_by(PERIOD_MS as usize).collect();
    for (index, mut ticks) in ticks {
        ticks.sort_unstable();
        assert_eq!(ticks, expected, "schedule {index}");
    }
}

#[test]
fn a_rename_over_several_turns_runs_each_tick_once() {
    for fails_over in [false, true] {
        let mut leader = begin(schedules("old", 250));
        finish(&mut leader, 2, &schedules("new", 250), fails_over);
        assert_each_tick_ran_once(&mut leader, 250);
    }
}

#[test]
fn a_rename_runs_the_ticks_that_were_already_due() {
    let mut leader = begin(schedules("old", 250));
    leader.cluster.ms += PERIOD_MS;
    finish(&mut leader, 2, &schedules("new", 250), false);
    assert_each_tick_ran_once(&mut leader, 250);
}

#[test]
fn a_rename_runs_each_tick_once_after_any_prefix_of_its_changes() {
    for (old, new) in [(schedules("old", 2), schedules("new", 2)), (running("old", 2), running("new", 2))] {
        for (turns, is_due) in [(0, false), (0, true), (1, true)] {
            for count in 0.. {
                let mut leader = begin(old.clone());
                leader.cluster.ms += if is_due { PERIOD_MS } else { 0 };
                for _ in 0..turns {
                    let (changes, _) = turn(&mut leader, 2, &new);
                    leader.write(changes);
                }
                let (changes, _) = turn(&mut leader, 2, &new);
                if count > changes.len() {
                    break;
                }
                leader.write(changes.into_iter().take(count));
                leader.fail_over();
                leader.pass(2 * PERIOD_MS);
                finish(&mut leader, 2, &new, false);
                assert_each_tick_ran_once(&mut leader, 2);
            }
        }
    }
}

#[test]
fn an_addition_that_finds_the_log_full_runs_its_ticks_later() {
    let mut leader = begin(schedules("old", 2));
    let renamed = schedules("new", 2);
    for _ in 0..2 {
        assert_eq!(configure(&mut leader, 2, &renamed, 0).problems.len(), 2);
        leader.pass(PERIOD_MS);
        leader.fail_over();
    }
    finish(&mut leader, 2, &renamed, false);
    assert_each_tick_ran_once(&mut leader, 2);
}

#[test]
fn an_interrupted_rename_can_be_reverted_or_superseded() {
    // The first revision can return with a restored backup.
    for (number, prefix) in [(1, "old"), (3, "old"), (3, "new"), (3, "newer")] {
        let mut leader = begin(schedules("old", 250));
        let (changes, _) = turn(&mut leader, 2, &schedules("new", 250));
        leader.write(changes);
        leader.fail_over();
        leader.pass(PERIOD_MS);
        finish(&mut leader, number, &schedules(prefix, 250), true);
        assert_each_tick_ran_once(&mut leader, 250);
    }
}

#[test]
fn ticks_wait_for_the_new_name_of_their_job() {
    for (number, job, fails_over) in [(2, "new", false), (2, "new", true), (1, "old", true)] {
        let mut leader = begin(running("old", 250));
        leader.cluster.ms += PERIOD_MS;
        let (changes, _) = turn(&mut leader, 2, &running("new", 250));
        leader.write(changes);
        let trigger = ScheduleOrder::Trigger { name: "s-99".parse().unwrap(), task: TaskId::from_u128(7) };
        let now = leader.cluster.now();
        let error = leader.core().schedule_order(now, trigger, &mut 1_000_000).unwrap_err();
        assert!(error.message.contains("fully applied"), "{}", error.message);
        finish(&mut leader, number, &running(job, 250), fails_over);
        assert_each_tick_ran_once(&mut leader, 250);
    }
}

#[test]
fn a_schedule_that_is_added_as_paused_runs_no_earlier_tick() {
    let mut leader = begin(schedules("old", 250));
    let mut paused = schedules("new", 1);
    paused.schedules.values_mut().for_each(|it| it.paused = Some(true));
    finish(&mut leader, 2, &paused, false);
    assert_eq!(leader.core().db().iter_scheduled().count(), 250);
}

#[test]
fn a_rename_that_ends_a_pause_causes_a_warning() {
    let mut leader = begin(schedules("old", 2));
    let now = leader.cluster.now();
    leader.core().schedule_order(now, ScheduleOrder::Pause("old-1".parse().unwrap()), &mut 0).unwrap();
    let mut paused = schedules("new", 2);
    paused.schedules.values_mut().for_each(|it| it.paused = Some(true));
    for (workload, expected) in [(schedules("new", 2), 1), (paused, 0), (schedules("old", 1), 0)] {
        let notes = leader.core().examine_workload(&workload, 1_000_000).unwrap().notes;
        assert_eq!(notes.iter().filter(|it| it.contains("the schedule is paused")).count(), expected);
    }
}

#[test]
fn a_removed_schedule_creates_few_runs_of_a_backlog() {
    // The default grace period covers six ticks.
    for (misfire, expected) in [(Misfire::All, 10), (Misfire::Once, 7), (Misfire::Skip, 6)] {
        let mut workload = schedules("old", 1);
        workload.schedules.values_mut().for_each(|it| it.spec.misfire = misfire);
        let mut leader = Leader::at_fourth_level(Workload::default());
        leader.configure(workload);
        leader.cluster.ms += 500 * PERIOD_MS;
        finish(&mut leader, 2, &Workload::default(), false);
        assert_eq!(leader.core().db().iter_scheduled().count(), expected, "{misfire:?}");
    }
}

#[test]
fn a_transition_that_an_older_release_completed_has_no_effect() {
    let mut leader = begin(schedules("old", 250));
    let (changes, _) = turn(&mut leader, 2, &schedules("new", 250));
    leader.write(changes);
    leader.core().engine.set_configured(ConfigRevision { number: 3, applied_ms: 1 });
    leader.settle();
    leader.fail_over();
    leader.pass(PERIOD_MS);
    assert!(!leader.core().db().has_entry(Owner::Jobs, "schedule transition"));
    assert_eq!(leader.core().db().iter_scheduled().count(), 250 + 50);
}
