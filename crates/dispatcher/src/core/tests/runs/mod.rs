//! Runs of jobs and tasks on all nodes.

mod alerts;
mod backfills;
mod branches;
mod cleanup_faults;
mod cleanups;
mod fixture;
mod gates;
mod interactions;
mod node_by_node;
mod nodes;
mod notices;
mod prefixes;
mod renames;
mod resume;
mod views;
mod workspaces;

use std::time::Duration;

use proto::api::Submitted;
use proto::config::PlannedSchedule;
use proto::job::{Job, JobStep};
use proto::schedule::{Overlap, ScheduleSpec};
use proto::task::Condition::{Always, Failure, Success};
use proto::task::{AttemptEnd, ExecPayload, TaskState};

use self::fixture::{Leader, call, command, step, workload};

fn pipeline() -> Vec<JobStep> {
    let for_each = Some("\"{steps.list}\"".to_owned());
    vec![
        step("list", &[]),
        JobStep { for_each, task: command(&["copy", "{item}"]), ..step("copy", &[("list", Success)]) },
        step("check", &[("copy", Success)]),
        step("alert", &[("check", Failure)]),
        step("clean", &[("check", Always)]),
    ]
}

#[test]
fn a_retry_repeats_only_the_failed_items_and_what_follows_them_under_the_old_definition() {
    let mut leader = Leader::with_steps(pipeline());
    let run = leader.submit(call());
    let long = "x".repeat(9_000);
    leader.exit("list", 0, Some(&format!("[\"a\", \"{long}\"]")));
    leader.exit("copy[0]", 0, Some("1"));
    let failed = leader.running()["copy[1]"].task;
    leader.exit("copy[1]", 3, None);
    assert_eq!(leader.names(), "alert clean");
    leader.exit("alert", 0, None);
    leader.exit("clean", 0, None);
    assert_eq!(
        leader.states(run),
        (TaskState::Failed, "succeeded failed skipped succeeded succeeded".to_owned())
    );
    assert!(
        leader
            .task(run)
            .note
            .as_deref()
            .unwrap()
            .starts_with("step copy failed for item 1 (1 of 2 items succeeded)")
    );
    let now = leader.cluster.now();
    assert!(leader.core().retry(now, &failed.to_string()).unwrap_err().message.contains(&run.to_string()));

    leader.configure(Default::default());
    leader.fail_over();
    leader.retry(run);
    assert_eq!(leader.names(), "copy[1]");
    let copy = leader.task(leader.running()["copy[1]"].task);
    assert_eq!(serde_json::from_slice::<ExecPayload>(&copy.spec.payload).unwrap().argv, ["copy", &long]);
    assert_eq!(leader.cluster.core.start_context(copy).unwrap().variables["TASKD_ITEM"], long);
    leader.exit("copy[1]", 0, Some("2"));
    let check = leader.task(leader.running()["check"].task);
    assert_eq!(leader.cluster.core.start_context(check).unwrap().inputs.unwrap(), r#"{"copy":[1,2]}"#);
    leader.exit("check", 0, None);
    assert_eq!(leader.names(), "clean");
    leader.exit("clean", 0, Some("\"done\""));
    assert_eq!(
        leader.states(run),
        (TaskState::Succeeded, "succeeded succeeded succeeded skipped succeeded".to_owned())
    );
    assert_eq!(leader.task(run).view(true).result.unwrap(), r#"{"clean":"done"}"#);
}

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
fn a_late_success_does_not_change_what_the_run_has_decided() {
    let mut steps = vec![step("a", &[]), step("next", &[("a", Success)]), step("undo", &[("a", Failure)])];
    steps[0].task.on_lost = proto::task::LostPolicy::Fail;
    let mut leader = Leader::with_steps(steps);
    let run = leader.submit(call());
    let (attempt, now) = (leader.running()["a"], leader.cluster.now());
    leader.core().engine.internals().attempts.runs(attempt);
    leader.core().engine.finish_attempt(
        now,
        attempt,
        AttemptEnd::Lost { reason: "fenced".to_owned() },
        attempts::Budget::Counts,
    );
    leader.settle();
    leader.report(attempt, AttemptEnd::Exited { code: 0 }, None);
    leader.settle();
    leader.fail_over();
    leader.settle();
    assert_eq!(
        (leader.task(attempt.task).state(), leader.names()),
        (TaskState::Succeeded, "undo".to_owned())
    );
    leader.exit("undo", 0, None);
    assert_eq!(leader.task(run).state(), TaskState::Failed);
    leader.retry(run);
    assert_eq!(leader.names(), "next");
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
fn steps_are_retained_as_long_as_their_run_and_nothing_remains_afterward() {
    let mut leader = Leader::with_steps(pipeline());
    leader.pass(2_000);
    let records = leader.log.len();
    let retention = &mut leader.core().engine.internals().settings.retention;
    (retention.count, retention.failed_age, retention.state_age) =
        (0, Duration::from_secs(60), Duration::ZERO);
    let run = leader.submit(call());
    leader.exit("list", 0, Some(&format!("[\"{}\"]", "x".repeat(9_000))));
    leader.pass(40_000);
    for (name, code) in [("copy[0]", 1), ("alert", 0), ("clean", 0)] {
        leader.exit(name, code, None);
    }
    leader.pass(40_000);
    assert_eq!(leader.cluster.core.db().steps_of(leader.task(run)).count(), 4);
    leader.pass(30_000);
    assert_eq!((leader.cluster.core.db().iter().count(), leader.log.len()), (0, records));
}

#[test]
fn a_run_waits_for_room_to_begin_and_then_always_continues() {
    let mut leader = Leader::with_steps(pipeline());
    leader.room = 0;
    let run = leader.submit(call());
    let why = leader.cluster.core.why(leader.cluster.now(), leader.task(run), false).reason;
    assert!(why.contains("log budget is exhausted"), "{why}");
    leader.pass(602_000);
    leader.room = u64::MAX;
    leader.pass(1_000);
    leader.room = 0;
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
fn forged_steps_and_records_that_no_segment_can_hold_are_rejected() {
    let mut leader = Leader::with_steps(pipeline());
    let run = leader.submit(call());
    let mut forged = command(&["true"]);
    forged.rules.get_or_insert_default().step =
        Some(Box::new(proto::job::step_of(run, None, "list".to_owned())));
    let mut huge = command(&["true"]);
    let term = format!("key={}", vec!["v".repeat(256); 16].join("|"));
    huge.rules.get_or_insert_default().placing.get_or_insert_default().prefer =
        vec![term.parse().unwrap(); 32];
    for spec in [forged, huge] {
        assert!(matches!(leader.try_submit(spec), Submitted::Refused(_)));
    }
}

#[test]
fn the_records_per_step_do_not_grow_with_the_run() {
    let records = |items: usize| {
        let for_each = Some(serde_json::to_string(&vec![0; items]).unwrap());
        let mut leader = Leader::with_steps(vec![JobStep { for_each, ..step("each", &[]) }]);
        let run = leader.submit(call());
        while !leader.task(run).state().is_final() {
            for attempt in leader.running().into_values() {
                leader.report(attempt, AttemptEnd::Exited { code: 0 }, None);
            }
            leader.settle();
        }
        leader.written as f64 / items as f64
    };
    let (small, large) = (records(200), records(2_000));
    assert!(large <= 3.1 && large <= small * 1.5, "{small} and {large}");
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
    let refusals = leader.core().examine_workload(&changed, u64::MAX).unwrap().refusals;
    assert!(
        refusals[0].starts_with("job.j.step.a: disconnect_tolerance exceeds the limit of 1.0 s"),
        "{refusals:?}"
    );
}
