//! The steps of a run: their retries, results, records and retention.

use std::time::Duration;

use proto::api::Submitted;
use proto::job::{Job, JobStep};
use proto::operate::{Annotation, OperateOrder};
use proto::task::Condition::{Failure, Success};
use proto::task::{AttemptEnd, ExecPayload, TaskSpec, TaskState};
use task_engine::testing::{LeaderCore, set_budget};

use super::fixture::Leader;
use crate::testing::{RunsCore, call, command, pipeline, step, workload};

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
    let note =
        format!("step copy failed for item 1 \"{0}…{0}\" (1 of 2 items succeeded): exit 3", &long[..40]);
    assert_eq!(leader.note(run), note);
    let now = leader.cluster.now();
    assert!(leader.core().retry(now, &failed.to_string()).unwrap_err().message.contains(&run.to_string()));

    leader.configure(Default::default());
    leader.fail_over();
    leader.retry(run);
    assert_eq!(leader.names(), "copy[1]");
    let copy = leader.task(leader.running()["copy[1]"].task);
    assert_eq!(serde_json::from_slice::<ExecPayload>(&copy.spec.payload).unwrap().argv, ["copy", &long]);
    assert_eq!(leader.cluster.core.command_context(copy).variables["TASKD_ITEM"], long);
    leader.exit("copy[1]", 0, Some("2"));
    let check = leader.task(leader.running()["check"].task);
    assert_eq!(leader.cluster.core.command_context(check).inputs.unwrap(), r#"{"copy":[1,2]}"#);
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
fn steps_are_retained_as_long_as_their_run_and_nothing_remains_afterward() {
    let mut leader = Leader::with_steps(pipeline());
    leader.pass(2_000);
    let records = leader.cluster.log.records.len();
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
    assert_eq!((leader.cluster.core.db().iter().count(), leader.cluster.log.records.len()), (0, records));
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
        leader.cluster.log.written as f64 / items as f64
    };
    let (small, large) = (records(200), records(2_000));
    assert!(large <= 3.1 && large <= small * 1.5, "{small} and {large}");
}

#[test]
fn a_pause_delays_the_timeout_and_waiting_runs_start_by_priority() {
    let job =
        Job { steps: vec![step("a", &[])], timeout_ms: Some(3_000), concurrency: Some(1), ..Job::default() };
    let mut leader = Leader::new(workload(job));
    let now = leader.cluster.now();
    leader.core().engine.operate(now, OperateOrder::Pause { said: Annotation::default() }).unwrap();
    let runs = [0, -5, 100].map(|priority| leader.submit(TaskSpec { priority, ..call() }));
    leader.pass(5_000);
    leader.core().engine.operate(now, OperateOrder::Resume).unwrap();
    leader.pass(1_000);
    leader.exit("a", 0, None);
    assert_eq!(
        runs.map(|run| leader.task(run).state()),
        [TaskState::Succeeded, TaskState::Queued, TaskState::Running]
    );
}

#[test]
fn aged_runs_take_turns_with_urgent_ones_for_a_limit() {
    let job = Job { steps: vec![step("a", &[])], concurrency: Some(1), ..Job::default() };
    let mut leader = Leader::new(workload(job));
    leader.core().engine.internals().settings.priority_ageing = Duration::from_millis(100);
    let aged = [(); 5].map(|()| leader.submit(call()));
    leader.pass(2_000);
    let [cancelled, first, second] = [(); 3].map(|()| leader.submit(TaskSpec { priority: 1, ..call() }));
    leader.pass(100);
    let now = leader.cluster.now();
    leader.core().engine.cancel_task(now, cancelled).unwrap();
    for run in [aged[0], aged[1], first, aged[2], second, aged[3], aged[4]] {
        assert_eq!(leader.task(run).state(), TaskState::Running);
        leader.exit("a", 0, None);
    }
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
        task_engine::lost_results(leader.core().engine.db())
            .is_some_and(|it| it.remedy.unwrap().contains(&run.to_string()))
    );
    set_budget(leader.core(), 1 << 30);
    leader.retry(run);
    leader.exit("a", 0, Some(&result));
    assert_eq!((leader.names().as_str(), task_engine::lost_results(leader.core().engine.db())), ("b", None));
}
