//! Steps that sleep or wait for a signal.

use proto::TaskId;
use proto::api::{ApiError, ApiErrorKind};
use proto::gate::{self, Gate, Signal, SignalReceipt};
use proto::job::{AllowedFailures, Comparison, JobStep, Operand, Resume, Test};
use proto::task::Condition::{Failure, Success};
use proto::task::{TaskSpec, TaskState};
use runs::testing::{call, cleanup, step, valid_job, workload};

use super::fixture::Leader;
use super::notices::{deliver, notifying};

fn waiting(gate: Gate, after: &str) -> JobStep {
    JobStep { task: gate::task(&gate), gate: Some(gate), ..step("wait", &[(after, Success)]) }
}

fn approval(timeout_ms: Option<u64>) -> JobStep {
    waiting(gate::gate(Some("release".to_owned()), timeout_ms), "canary")
}

/// Starts a run that the user `ada` owns, and lets its first step, `canary`, succeed.
fn start(mut steps: Vec<JobStep>) -> (Leader, TaskId) {
    steps.insert(0, step("canary", &[]));
    let mut leader = Leader::at_fourth_level(notifying(workload(valid_job(steps))));
    let run = leader.submit(TaskSpec { owner: Some("user:ada".into()), ..call() });
    let early = send(&mut leader, run, "user:bob", "1", false).unwrap_err();
    assert!(early.message.contains("is not waiting for signal release"), "{early}");
    leader.succeed_in_turn("canary");
    (leader, run)
}

fn send(
    leader: &mut Leader,
    id: TaskId,
    by: &str,
    value: &str,
    reject: bool,
) -> Result<SignalReceipt, ApiError> {
    let signal = Signal {
        name: "release".to_owned(),
        value: value.to_owned(),
        reject,
        by: Some(by.to_owned()),
        key: None,
    };
    let now = leader.cluster.now();
    let receipt = leader.core().signal(now, &id.to_string(), &signal);
    leader.settle();
    receipt
}

fn open_gate(leader: &Leader, run: TaskId) -> TaskId {
    leader.cluster.core.db().unfinished_steps(run).next().unwrap()
}

#[test]
fn a_sleep_keeps_its_deadline_across_leaders_and_is_no_stall() {
    let (mut leader, run) =
        start(vec![waiting(gate::gate(None, Some(10_000)), "canary"), step("all", &[("wait", Success)])]);
    leader.pass(6_000);
    leader.fail_over();
    leader.pass(3_500);
    assert_eq!(
        (leader.names().as_str(), leader.task(open_gate(&leader, run)).state()),
        ("", TaskState::Blocked)
    );
    leader.pass(500);
    leader.succeed_in_turn("all");
    assert_eq!(leader.task(run).state(), TaskState::Succeeded);
    assert_eq!(deliver(&mut leader), [""; 0]);
}

#[test]
fn an_approval_is_announced_once_and_stored_with_its_sender() {
    let (mut leader, run) = start(vec![approval(None), step("all", &[("wait", Success)])]);
    let gate = open_gate(&leader, run);
    leader.fail_over();
    leader.pass(10_000);
    assert_eq!(deliver(&mut leader), ["approval job j"]);
    let why = leader.cluster.core.why(leader.cluster.now(), leader.task(run), false);
    assert!(why.reason.ends_with("waiting for signal release"), "{}", why.reason);
    assert_eq!(why.remedy, Some(format!("taskd task signal {gate} release")));

    let receipt = send(&mut leader, run, "user:bob", r#"{"a":1,"b":2}"#, false).unwrap();
    leader.fail_over();
    leader.succeed_in_turn("all");
    assert_eq!((receipt.by.as_deref(), leader.task(run).state()), (Some("user:bob"), TaskState::Succeeded));
    assert_eq!(leader.cluster.core.engine.step_result(gate), Ok(Some(r#"{"a":1,"b":2}"#.to_owned())));
    assert_eq!(send(&mut leader, run, "user:eve", r#"{"b": 2, "a": 1}"#, false), Ok(receipt));
    for (value, reject) in [("null", false), (r#"{"a":1,"b":2}"#, true)] {
        assert_eq!(
            send(&mut leader, run, "user:bob", value, reject).unwrap_err().kind,
            ApiErrorKind::Conflict
        );
    }
    assert_eq!(send(&mut leader, run, "user:bob", "{", false).unwrap_err().kind, ApiErrorKind::Invalid);
}

#[test]
fn a_rejection_runs_the_cleanup_and_a_resumed_run_needs_a_new_approval() {
    let (mut leader, run) =
        start(vec![approval(None), step("all", &[("wait", Success)]), cleanup("undo", "canary")]);
    let first = open_gate(&leader, run);
    send(&mut leader, run, "user:bob", r#""too slow""#, true).unwrap();
    leader.succeed_in_turn("undo");
    assert_eq!(leader.note(run), r#"step wait failed: signal release was rejected by user:bob: "too slow""#);

    leader.retry(run);
    leader.succeed_in_turn("canary");
    send(&mut leader, first, "user:bob", "null", false).unwrap_err();
    send(&mut leader, run, "user:bob", "null", false).unwrap();
    leader.exit("all", 1, None);
    leader.succeed_in_turn("undo");

    // The setup was undone, so the approval is repeated with it.
    let now = leader.cluster.now();
    leader.core().resume_run(now, &run.to_string(), &Resume::default()).unwrap();
    leader.settle();
    send(&mut leader, run, "user:bob", "null", false).unwrap_err();
    leader.succeed_in_turn("canary");
    assert_eq!(leader.names(), "");
    leader.cancel(run);
    leader.succeed_in_turn("undo");
    assert_eq!(leader.task(run).state(), TaskState::Cancelled);
}

#[test]
fn exit_codes_tell_an_approval_from_a_rejection_and_a_timeout() {
    let approved = Comparison {
        operand: Operand::ExitCode("wait".to_owned()),
        test: Test::Equals(vec!["0".to_owned()]),
    };
    for (signal, next, state) in [
        (Some(false), "all", TaskState::Succeeded),
        (Some(true), "back", TaskState::Succeeded),
        (None, "back", TaskState::Failed),
    ] {
        let (mut leader, run) = start(vec![
            JobStep { allow_failure: Some(AllowedFailures { exit_codes: vec![1] }), ..approval(Some(2_000)) },
            JobStep { when: vec![approved.clone()], ..step("all", &[]) },
            step("back", &[("wait", Failure)]),
        ]);
        match signal {
            Some(reject) => drop(send(&mut leader, run, "user:bob", "null", reject).unwrap()),
            None => leader.pass(2_000),
        }
        leader.succeed_in_turn(next);
        assert_eq!(leader.task(run).state(), state);
    }
}

#[test]
fn a_gate_can_exclude_the_owner_of_the_run() {
    let mut gate = approval(None);
    gate.gate.as_mut().unwrap().excludes_owner = true;
    let (mut leader, run) = start(vec![gate]);
    assert!(send(&mut leader, run, "user:ada", "null", false).unwrap_err().is_forbidden());
    send(&mut leader, run, "user:bob", "null", false).unwrap();
    assert_eq!(leader.task(run).state(), TaskState::Succeeded);
}

#[test]
fn skipping_a_cleanup_is_reported_as_a_failure() {
    let (mut leader, run) = start(vec![approval(None), cleanup("undo", "canary")]);
    deliver(&mut leader);
    let now = leader.cluster.now();
    leader.core().engine.cancel_without_cleanup(now, &run.to_string()).unwrap();
    leader.settle();
    let reason = leader.core().notices().notices_of("ops").remove(0).reason;
    assert!(reason.starts_with("step canary was not undone"), "{reason}");
    assert_eq!(deliver(&mut leader), ["failed job j"]);
}

#[test]
fn a_notice_does_not_list_allowed_failures() {
    let optional =
        JobStep { allow_failure: Some(AllowedFailures::default()), ..step("a", &[("canary", Success)]) };
    let (mut leader, _) =
        start(vec![optional, step("b", &[("canary", Success)]), step("c", &[("canary", Success)])]);
    ["a", "b", "c"].into_iter().for_each(|name| leader.exit(name, 1, None));
    let reason = leader.core().notices().notices_of("ops").remove(0).reason;
    assert!(reason.ends_with("all failures: step b and step c"), "{reason}");
}
