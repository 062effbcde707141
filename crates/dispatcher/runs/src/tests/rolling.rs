//! Steps that reboot their nodes, and runs that process several nodes at a time.

use proto::job::{Job, JobStep, RunQuery};
use proto::task::Condition::Success;
use proto::task::{AttemptEnd, TaskState};

use super::fixture::{Leader, at_latest_level, begin_at_latest_level as begin, reboot};
use crate::testing::{RunsCore, call, rolling, step, valid_job};

fn update() -> Job {
    let mut job = Job {
        node_by_node: true,
        ..valid_job(vec![step("reboot", &[]), step("check", &[("reboot", Success)])])
    };
    job.steps[0] = JobStep { reboot_timeout_ms: Some(60_000), ..job.steps[0].clone() };
    job
}

fn begin_on_five_nodes(parallel: u32, max_failures: u32) -> (Leader, proto::TaskId) {
    let job = Job { parallel: Some(parallel), max_failures: Some(max_failures), ..rolling(None) };
    let mut leader = at_latest_level(5, job);
    let run = leader.submit(call());
    (leader, run)
}

fn finish(leader: &mut Leader, node: &str, code: i32) {
    for (step, code) in [("stop", 0), ("copy", code), ("start", 0)] {
        leader.exit(&format!("{step}@{node}"), code, None);
    }
}

#[test]
fn a_reboot_runs_once_and_succeeds_in_the_next_boot_however_its_command_ends() {
    let (mut leader, run) = begin(update());
    let lost = AttemptEnd::Lost { reason: "shutdown".to_owned() };
    for (index, end) in
        [AttemptEnd::Exited { code: 0 }, AttemptEnd::Signaled { signal: 15 }, lost].into_iter().enumerate()
    {
        let attempt = leader.running()[&format!("reboot@n{index}")];
        leader.report(attempt, end, None);
        leader.pass(5_000);
        leader.fail_over();
        leader.pass(5_000);
        assert_eq!((leader.task(attempt.task).state(), leader.names()), (TaskState::Blocked, String::new()));
        reboot(&mut leader, index);
        leader.pass(2_000);
        assert_eq!(leader.task(attempt.task).attempt_count, 1);
        leader.succeed_in_turn(&format!("check@n{index}"));
    }
    assert_eq!(leader.task(run).state(), TaskState::Succeeded);
}

#[test]
fn a_reboot_fails_if_its_command_does_or_the_node_does_not_return() {
    let (mut leader, run) = begin(update());
    leader.exit("reboot@n0", 1, None);
    assert_eq!(leader.task(run).state(), TaskState::Failed);
    for (is_absent, problem) in [(false, "has not rebooted"), (true, "is absent")] {
        leader.retry(run);
        let attempt = leader.running()["reboot@n0"];
        leader.report(attempt, AttemptEnd::Lost { reason: "silent".to_owned() }, None);
        // A late success does not prove a reboot.
        leader.report(attempt, AttemptEnd::Exited { code: 0 }, None);
        leader.cluster.set_absent(0, is_absent);
        leader.pass(62_000);
        assert!(leader.note(run).contains(&format!("node n0 {problem}")), "{}", leader.note(run));
    }
}

#[test]
fn a_cancelled_run_cleans_up_only_after_the_reboot_that_it_has_begun() {
    for has_exited in [true, false] {
        let mut job = rolling(None);
        job.steps[1].reboot_timeout_ms = Some(60_000);
        let (mut leader, run) = begin(job);
        leader.succeed_in_turn(if has_exited { "stop@n0 copy@n0" } else { "stop@n0" });
        leader.cancel(run);
        if !has_exited {
            leader.exit("copy@n0", 143, None);
        }
        leader.fail_over();
        leader.pass(5_000);
        assert_eq!(leader.names(), "");
        reboot(&mut leader, 0);
        leader.pass(2_000);
        leader.succeed_in_turn("start@n0");
        assert_eq!((leader.task(run).state(), leader.names()), (TaskState::Cancelled, String::new()));
    }
}

#[test]
fn an_overdue_reboot_that_is_lost_does_not_run_again() {
    let mut job = update();
    job.steps[0].task.run_timeout_ms = Some(1_000);
    job.steps[0].reboot_timeout_ms = Some(600_000);
    let (mut leader, _) = begin(job);
    let attempt = leader.running()["reboot@n0"];
    leader.cluster.core.engine.internals().attempts.runs(attempt);
    leader.pass(120_000);
    assert!(leader.cluster.core.engine.attempts().get(attempt).unwrap().overdue);
    leader.report(attempt, AttemptEnd::Lost { reason: "reset".to_owned() }, None);
    leader.settle();
    assert_eq!(leader.task(attempt.task).state(), TaskState::Blocked);
}

#[test]
fn each_node_that_finishes_makes_room_for_the_next() {
    let (mut leader, run) = begin_on_five_nodes(2, 0);
    assert_eq!(leader.names(), "stop@n0 stop@n1");
    finish(&mut leader, "n1", 0);
    leader.fail_over();
    assert_eq!(leader.names(), "stop@n0 stop@n2");
    let stop = leader.core().run_view(&run.to_string(), &RunQuery::default()).unwrap().steps.remove(0);
    assert_eq!((stop.total, stop.succeeded, stop.running, stop.remaining_nodes.len()), (5, 1, 2, 2));
    for node in ["n2", "n3", "n0", "n4"] {
        assert!(leader.running().len() <= 2);
        finish(&mut leader, node, 0);
    }
    assert_eq!(leader.states(run), (TaskState::Succeeded, "succeeded succeeded succeeded".to_owned()));
}

#[test]
fn a_failure_lets_the_begun_nodes_finish_and_begins_no_further_one() {
    let (mut leader, run) = begin_on_five_nodes(2, 0);
    leader.exit("stop@n1", 1, None);
    finish(&mut leader, "n0", 0);
    leader.succeed_in_turn("start@n1");
    assert!(leader.note(run).ends_with("1 of 5 nodes succeeded"), "{}", leader.note(run));
    leader.retry(run);
    assert_eq!(leader.names(), "stop@n1 stop@n2");
}

#[test]
fn tolerated_failures_fail_the_run_at_its_end_and_are_resumed_one_at_a_time() {
    let (mut leader, run) = begin_on_five_nodes(1, 2);
    for (node, code) in [("n0", 1), ("n1", 0), ("n2", 1), ("n3", 0), ("n4", 0)] {
        leader.fail_over();
        leader.pass(2_000);
        assert_eq!(leader.names(), format!("stop@{node}"));
        finish(&mut leader, node, code);
    }
    assert_eq!(leader.states(run), (TaskState::Failed, "succeeded failed succeeded".to_owned()));
    assert!(
        leader.note(run).ends_with("3 of 5 nodes succeeded; n0 and n2 have failed"),
        "{}",
        leader.note(run)
    );
    leader.retry(run);
    leader.succeed_in_turn("stop@n0 copy@n0 start@n0 stop@n2 copy@n2 start@n2");
    assert_eq!(leader.task(run).state(), TaskState::Succeeded);
}

#[test]
fn a_tolerated_node_reports_its_failed_cleanup_immediately() {
    let (mut leader, run) = begin_on_five_nodes(1, 1);
    leader.succeed_in_turn("stop@n0 copy@n0");
    leader.exit("start@n0", 1, None);
    assert_eq!(leader.names(), "stop@n1");
    let problems = leader.cluster.core.leftover_problems();
    assert_eq!(problems[0].problem, format!("run {run} has left step stop in effect on n0"));
}

#[test]
fn a_run_stops_at_one_failure_more_than_it_tolerates() {
    let (mut leader, run) = begin_on_five_nodes(1, 1);
    finish(&mut leader, "n0", 1);
    finish(&mut leader, "n1", 1);
    assert_eq!((leader.task(run).state(), leader.names()), (TaskState::Failed, String::new()));
}

#[test]
fn a_cancellation_cleans_up_on_every_current_node() {
    let (mut leader, run) = begin_on_five_nodes(2, 0);
    leader.cancel(run);
    ["stop@n0", "stop@n1"].into_iter().for_each(|name| leader.exit(name, 143, None));
    leader.exit("start@n0", 0, None);
    leader.exit("start@n1", 1, None);
    assert!(leader.note(run).starts_with("step stop was not undone on n1"), "{}", leader.note(run));
    leader.retry(run);
    leader.succeed_in_turn("start@n1");
    assert_eq!(leader.names(), "stop@n0 stop@n1");
}
