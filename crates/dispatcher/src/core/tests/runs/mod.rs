//! Runs together with schedules, hooks, notices, explanations and the configuration.

mod alerts;
mod backfills;
mod causes;
mod cleanup_faults;
mod cleanups;
mod clock_steps;
mod fixture;
mod gates;
mod interactions;
mod node_by_node;
mod nodes;
mod notices;
mod prefixes;
mod renames;
mod repairs;
mod time_slices;
mod transitions;
mod views;
mod workspaces;

use std::time::Duration;

use proto::config::PlannedSchedule;
use proto::job::Job;
use proto::schedule::{Overlap, ScheduleSpec};
use proto::task::Condition::Success;
use proto::task::{AttemptEnd, ExecPayload, TaskState};
use runs::testing::{call, pipeline, step, workload};

use self::fixture::Leader;

#[test]
fn a_timeout_holds_the_concurrency_limit_until_the_steps_have_stopped_and_starts_no_handler() {
    let job = Job { steps: pipeline(), timeout_ms: Some(5_000), concurrency: Some(1), ..Job::default() };
    let mut leader = Leader::new(workload(job));
    let (first, second) = (leader.submit(call()), leader.submit(call()));
    leader.pass(3_000);
    leader.fail_over();
    leader.pass(2_500);
    assert_eq!(
        (leader.task(first).state(), leader.task(second).state()),
        (TaskState::Cancelling, TaskState::Queued)
    );
    let why = leader.cluster.core.why(leader.cluster.now(), leader.task(second), false).reason;
    assert!(why.contains("concurrency limit of 1") && why.contains(&first.to_string()), "{why}");

    leader.report(leader.running()["list"], AttemptEnd::Cancelled, None);
    leader.settle();
    assert_eq!(leader.states(first), (TaskState::TimedOut, ["cancelled"; 5].join(" ")));
    assert_eq!(
        leader.task(first).note.as_deref(),
        Some("the run exceeded its timeout of 5.0 s at step list")
    );
    assert_eq!((leader.task(second).state(), leader.names()), (TaskState::Running, "list".to_owned()));
}

#[test]
fn the_overlap_policy_covers_the_whole_run_including_its_retry() {
    let mut config =
        workload(Job { steps: vec![step("a", &[]), step("b", &[("a", Success)])], ..Job::default() });
    let spec = ScheduleSpec { overlap: Overlap::Forbid, ..ScheduleSpec::new("*/2 * * * * *", call()) };
    config.schedules.insert("s".parse().unwrap(), PlannedSchedule { spec, paused: None });
    let mut leader = Leader::new(config);
    let runs = |leader: &Leader| {
        Vec::from_iter(leader.cluster.core.db().runs_of(&"j".parse().unwrap()).map(|run| run.id()))
    };
    leader.pass(1_000);
    let context = leader.cluster.core.start_context(leader.task(leader.running()["a"].task)).unwrap();
    assert_eq!((&*context.variables["TASKD_SCHEDULE"], &*context.variables["TASKD_TICK_EPOCH"]), ("s", "2"));
    leader.exit("a", 0, None);
    leader.pass(2_000);
    let [first] = runs(&leader)[..] else { panic!("one run") };
    leader.exit("b", 1, None);
    leader.pass(2_000);
    leader.retry(first);
    assert_eq!((leader.task(first).state(), leader.names()), (TaskState::Queued, "a".to_owned()));
    leader.exit("a", 0, None);
    leader.exit("b", 0, None);
    assert_eq!((leader.task(first).state(), leader.names()), (TaskState::Running, "b".to_owned()));
}

#[test]
fn a_run_waits_for_room_to_begin_and_then_always_continues() {
    let mut leader = Leader::with_steps(pipeline());
    leader.cluster.room = 0;
    let run = leader.submit(call());
    let why = leader.cluster.core.why(leader.cluster.now(), leader.task(run), false).reason;
    assert!(why.contains("log budget is exhausted"), "{why}");
    leader.pass(602_000);
    leader.cluster.room = u64::MAX;
    leader.pass(1_000);
    leader.cluster.room = 0;
    leader.exit("list", 0, Some("[1, 2]"));
    assert_eq!(leader.names(), "copy[0]");
}

#[test]
fn the_hook_of_a_run_gets_the_output_of_the_failed_step_and_the_general_hook_runs_once() {
    let mut leader = Leader::with_steps(vec![step("a", &[])]);
    leader.core().engine.internals().settings.on_failure.command = Some("general".to_owned());
    leader.fail_over();
    let mut hooked = call();
    hooked.rules.get_or_insert_default().on_failure = Some("own".to_owned());
    for (spec, script, stdin) in [(hooked, "own", Some("disk full")), (call(), "general", None)] {
        leader.submit(spec);
        leader.exit("a", 1, Some("disk full"));
        assert_eq!(leader.names(), "on-failure j");
        let hook = leader.task(leader.running()["on-failure j"].task);
        let hook: ExecPayload = serde_json::from_slice(&hook.spec.payload).unwrap();
        assert_eq!((hook.argv[2].as_str(), hook.stdin.as_deref()), (script, stdin));
        leader.exit("on-failure j", 0, None);
    }
}

#[test]
fn the_tolerance_limit_rejects_a_new_job_and_shortens_the_steps_of_a_stored_one() {
    let mut tolerant = step("a", &[]);
    tolerant.task.rules.get_or_insert_default().disconnect_tolerance_ms = Some(60_000);
    let mut leader = Leader::with_steps(vec![tolerant.clone()]);
    leader.core().engine.internals().settings.disconnect_tolerance_max = Duration::from_secs(1);
    leader.submit(call());
    assert_eq!(leader.core().db().tolerance_ms_max(), Some(1_000));
    let changed = workload(Job { steps: vec![tolerant, step("b", &[])], ..Job::default() });
    let refusals = leader.core().examine_workload(&changed, u64::MAX).unwrap().rejections;
    assert!(
        refusals[0].starts_with("job.j.step.a: disconnect_tolerance exceeds the limit of 1.0 s"),
        "{refusals:?}"
    );
}
