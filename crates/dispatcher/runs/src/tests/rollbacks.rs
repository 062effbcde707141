//! Cleanups that apply only after a failure, and steps that a resumed run does not repeat.

use proto::job::{Job, JobStep, Resume};
use proto::task::Condition::{Always, Success};
use proto::task::TaskState;

use super::fixture::{Leader, begin_at_latest_level as begin};
use crate::testing::{cleanup, step, valid_job};

fn rollback(name: &str, setup: &str) -> JobStep {
    JobStep { is_rollback: true, ..cleanup(name, setup) }
}

pub(super) fn upgrade() -> Job {
    valid_job(vec![
        step("stop", &[]),
        JobStep { once: true, ..step("dump", &[("stop", Success)]) },
        step("install", &[("dump", Success)]),
        step("migrate", &[("install", Success)]),
        step("test", &[("migrate", Success)]),
        rollback("uninstall", "install"),
        rollback("restore", "migrate"),
        cleanup("start", "stop"),
        step("verify", &[("test", Success), ("start", Success)]),
    ])
}

/// Like [`Leader::succeed_in_turn`], with a new leader before each step if `changes_leader`.
fn succeed(leader: &mut Leader, names: &str, changes_leader: bool) {
    for name in names.split(' ') {
        if changes_leader {
            leader.fail_over();
        }
        leader.succeed_in_turn(name);
    }
}

#[test]
fn a_successful_run_is_not_rolled_back() {
    for changes_leader in [false, true] {
        let (mut leader, run) = begin(upgrade());
        succeed(&mut leader, "stop dump install migrate test start verify", changes_leader);
        let (state, steps) = leader.states(run);
        assert_eq!((state, steps.matches("skipped").count()), (TaskState::Succeeded, 2));
    }
}

#[test]
fn a_failure_is_rolled_back_before_the_outer_cleanup_and_a_resumed_run_repeats_what_was_undone() {
    for changes_leader in [false, true] {
        let (mut leader, run) = begin(upgrade());
        leader.succeed_in_turn("stop dump install migrate");
        leader.exit("test", 1, None);
        succeed(&mut leader, "restore uninstall start", changes_leader);
        assert!(leader.note(run).starts_with("step test failed"), "{}", leader.note(run));
        leader.retry(run);
        succeed(&mut leader, "stop install migrate test start verify", changes_leader);
        assert_eq!(leader.task(run).state(), TaskState::Succeeded);
    }
}

#[test]
fn a_failure_after_the_outer_cleanup_is_rolled_back_last() {
    for changes_leader in [false, true] {
        let (mut leader, run) = begin(upgrade());
        leader.succeed_in_turn("stop dump install migrate test start");
        leader.exit("verify", 1, None);
        succeed(&mut leader, "restore uninstall", changes_leader);
        assert!(leader.note(run).starts_with("step verify failed"), "{}", leader.note(run));
        leader.resume(run, &Resume { from: vec!["dump".to_owned()], ..Resume::default() });
        succeed(&mut leader, "stop dump install migrate test start verify", changes_leader);
        assert_eq!(leader.task(run).state(), TaskState::Succeeded);
    }
}

#[test]
fn a_cancellation_and_a_timeout_roll_back_the_steps_that_have_started() {
    for expected in [TaskState::Cancelled, TaskState::TimedOut] {
        let (mut leader, run) = begin(Job { timeout_ms: Some(5_000), ..upgrade() });
        leader.succeed_in_turn("stop dump");
        match expected {
            TaskState::Cancelled => leader.cancel(run),
            _ => leader.pass(6_000),
        }
        leader.exit("install", 0, None);
        leader.succeed_in_turn("uninstall start");
        assert_eq!(leader.task(run).state(), expected);
        leader.retry(run);
        leader.succeed_in_turn("stop install migrate");
    }
}

#[test]
fn a_failed_rollback_is_completed_before_the_run_resumes() {
    let steps = vec![step("install", &[]), rollback("uninstall", "install"), step("unrelated", &[])];
    let (mut leader, run) = begin(valid_job(steps));
    leader.exit("install", 0, None);
    assert_eq!(leader.states(run).1, "succeeded pending running");
    leader.exit("unrelated", 1, None);
    leader.exit("uninstall", 1, None);
    assert!(leader.note(run).starts_with("step install was not undone"), "{}", leader.note(run));
    leader.retry(run);
    leader.succeed_in_turn("uninstall");
    assert_eq!(leader.names(), "install unrelated");
}

#[test]
fn a_retained_step_after_the_outer_cleanup_is_not_repeated_and_does_not_defer_a_rollback() {
    let (mut leader, run) = begin(valid_job(vec![
        step("stop", &[]),
        step("install", &[("stop", Success)]),
        rollback("uninstall", "install"),
        cleanup("start", "stop"),
        JobStep { once: true, ..step("announce", &[("install", Success), ("start", Always)]) },
    ]));
    leader.succeed_in_turn("stop install");
    leader.exit("start", 1, None);
    leader.succeed_in_turn("announce uninstall");
    leader.retry(run);
    leader.succeed_in_turn("start stop");
    leader.exit("install", 1, None);
    leader.succeed_in_turn("uninstall start");
    leader.retry(run);
    leader.succeed_in_turn("stop install start");
    assert_eq!(leader.task(run).state(), TaskState::Succeeded);
}

#[test]
fn only_the_failed_node_is_rolled_back() {
    let steps =
        vec![step("install", &[]), step("check", &[("install", Success)]), rollback("undo", "install")];
    let (mut leader, run) = begin(Job { node_by_node: true, ..valid_job(steps) });
    leader.succeed_in_turn("install@n0 check@n0 install@n1");
    leader.exit("check@n1", 1, None);
    leader.succeed_in_turn("undo@n1");
    assert_eq!((leader.task(run).state(), leader.names()), (TaskState::Failed, String::new()));
    leader.retry(run);
    leader.succeed_in_turn("install@n1 check@n1 install@n2 check@n2");
    assert_eq!(leader.task(run).state(), TaskState::Succeeded);
}
