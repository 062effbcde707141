//! Steps that undo other steps.

use proto::config::Workload;
use proto::job::{Job, Resume};
use proto::operate::Quota;
use proto::task::Condition::Success;
use proto::task::{AttemptEnd, TaskState};
use task_engine::testing::LeaderCore;

use super::fixture::begin;
use crate::testing::{backup, call, cleanup, command, on_all_nodes, step, valid_job, workload};

#[test]
fn a_cancelled_setup_is_undone_on_its_node_after_it_has_exited_and_before_the_next_run() {
    let (mut leader, run) = begin(Job { concurrency: Some(1), ..valid_job(backup()) });
    let (node, next) = (leader.node_of("stop"), leader.submit(call()));
    leader.cancel(run);
    assert_eq!(leader.states(run), (TaskState::Cancelling, "running cancelled pending".to_owned()));
    leader.exit("stop", 143, None);
    // Neither a second cancellation, a new leader nor the removal of the job affects the cleanup.
    leader.cancel(run);
    leader.fail_over();
    leader.configure(Workload::default());
    let start = leader.task(leader.running()["start"].task);
    assert_eq!((start.state(), &start.spec.labels["node"]), (TaskState::Running, &node));
    assert_eq!(leader.task(next).state(), TaskState::Queued);
    leader.exit("start", 0, None);
    assert_eq!(leader.states(run), (TaskState::Cancelled, "cancelled cancelled succeeded".to_owned()));
    assert_eq!(leader.names(), "stop");
}

#[test]
fn a_setup_that_never_started_is_not_undone() {
    let mut steps = backup();
    steps[0].task.rules.get_or_insert_default().delay_ms = Some(60_000);
    let (mut leader, run) = begin(valid_job(steps));
    leader.cancel(run);
    assert_eq!(leader.states(run), (TaskState::Cancelled, "cancelled cancelled skipped".to_owned()));
}

#[test]
fn nested_setups_are_undone_in_reverse_order_after_a_timeout() {
    let steps = vec![
        cleanup("start", "stop"),
        cleanup("unmount", "mount"),
        step("stop", &[]),
        step("mount", &[("stop", Success)]),
        step("copy", &[("mount", Success)]),
        step("verify", &[("start", Success), ("copy", Success)]),
    ];
    let (mut leader, run) = begin(Job { timeout_ms: Some(5_000), ..valid_job(steps) });
    leader.succeed_in_turn("stop mount");
    leader.pass(6_000);
    leader.exit("copy", 143, None);
    leader.succeed_in_turn("unmount start");
    assert_eq!(leader.task(run).state(), TaskState::TimedOut);
    leader.retry(run);
    leader.succeed_in_turn("stop mount copy unmount start");
    // A step that follows the cleanup does not rely on the setup.
    leader.exit("verify", 1, None);
    leader.retry(run);
    leader.succeed_in_turn("verify");
    assert_eq!(leader.task(run).state(), TaskState::Succeeded);
}

#[test]
fn a_cleanup_waits_for_its_node_and_is_reported_if_that_does_not_return() {
    for returns in [true, false] {
        let (mut leader, run) = begin(valid_job(backup()));
        let node = leader.node_of("stop");
        leader.exit("stop", 0, None);
        let index = node[1..].parse().unwrap();
        leader.cluster.set_absent(index, true);
        leader.exit("copy", 0, None);
        leader.pass(300_000);
        assert_eq!((leader.task(run).state(), leader.names()), (TaskState::Running, String::new()));
        leader.cluster.set_absent(index, !returns);
        leader.pass(301_000);
        if returns {
            assert_eq!(leader.node_of("start"), node);
        } else {
            let note = format!(
                "step stop was not undone on {node}, because cleanup start failed: node {node} is absent"
            );
            assert_eq!((leader.task(run).state(), leader.note(run)), (TaskState::Failed, &*note));
        }
    }
}

#[test]
fn a_lost_setup_is_not_repeated_on_another_node() {
    let (mut leader, run) = begin(valid_job(backup()));
    let node = leader.node_of("stop");
    leader.cluster.set_absent(node[1..].parse().unwrap(), true);
    leader.report(leader.running()["stop"], AttemptEnd::Lost { reason: "fenced".to_owned() }, None);
    leader.pass(5_000);
    assert_eq!(leader.names(), "");
    leader.pass(640_000);
    assert!(
        leader.note(run).starts_with(&format!("step stop was not undone on {node}")),
        "{}",
        leader.note(run)
    );
}

#[test]
fn a_cleanup_waits_for_an_attempt_that_a_late_success_has_superseded() {
    let (mut leader, _) = begin(valid_job(backup()));
    leader.succeed_in_turn("stop");
    let lost = leader.running()["copy"];
    leader.report(lost, AttemptEnd::Lost { reason: "fenced".to_owned() }, None);
    leader.pass(500);
    assert_ne!(leader.running()["copy"], lost);
    leader.report(lost, AttemptEnd::Exited { code: 0 }, None);
    leader.pass(2_000);
    assert_eq!((leader.task(lost.task).state(), leader.names()), (TaskState::Succeeded, "copy".to_owned()));
    leader.exit("copy", 143, None);
    leader.pass(2_000);
    assert_eq!(leader.names(), "start");
}

#[test]
fn only_the_started_items_and_nodes_are_undone() {
    let (mut items, mut nodes) = (backup(), backup());
    let fan_out = on_all_nodes(Some(1)).rules().fan_out;
    nodes[0].task.rules.get_or_insert_default().fan_out = fan_out;
    let (mut leader, run) = begin(valid_job(nodes));
    leader.exit("stop@n0", 0, None);
    leader.exit("stop@n1", 1, None);
    leader.exit("start@n0", 1, None);
    leader.fail_over();
    leader.succeed_in_turn("start@n1");
    assert!(leader.note(run).starts_with("step stop was not undone on n0,"), "{}", leader.note(run));
    leader.retry(run);
    leader.pass(2_000);
    leader.succeed_in_turn("start@n0 stop@n0 stop@n1 stop@n2 copy");

    // The second item cannot start, because it would be an option.
    (items[0].for_each, items[0].task) = (Some(r#"["a","-b","c"]"#.to_owned()), command(&["stop", "{item}"]));
    items[2].task = command(&["start", "{item}"]);
    let (mut leader, _) = begin(valid_job(items));
    let node = leader.node_of("stop[2]");
    leader.exit("stop[0]", 0, None);
    leader.exit("stop[2]", 0, None);
    assert_eq!((leader.names(), leader.node_of("start[2]")), ("start[0] start[2]".to_owned(), node));
    assert_eq!(leader.task(leader.running()["start[2]"].task).spec.payload, command(&["start", "c"]).payload);
}

#[test]
fn a_cleanup_runs_although_the_log_and_the_quota_admit_no_other_step() {
    let (mut leader, run) = begin(valid_job(backup()));
    let quotas = [("exec".to_owned(), Quota { queued: Some(0), ..Quota::default() })].into();
    leader.configure(Workload { quotas, ..workload(valid_job(backup())) });
    leader.cluster.room = 0;
    leader.exit("stop", 0, None);
    leader.pass(601_000);
    leader.fail_over();
    leader.succeed_in_turn("start");
    assert_eq!(leader.task(run).state(), TaskState::Failed);
    assert!(leader.note(run).starts_with("cannot create the next step"), "{}", leader.note(run));
}

#[test]
fn a_cleanup_does_not_wait_for_an_unrelated_step_that_is_not_admitted() {
    let steps =
        || valid_job([vec![step("first", &[]), step("other", &[("first", Success)])], backup()].concat());
    let (mut leader, _) = begin(steps());
    leader.exit("stop", 0, None);
    let quotas = [("exec".to_owned(), Quota { queued: Some(0), ..Quota::default() })].into();
    leader.configure(Workload { quotas, ..workload(steps()) });
    leader.exit("first", 0, None);
    leader.exit("copy", 0, None);
    leader.pass(2_000);
    assert_eq!(leader.names(), "start");
}

#[test]
fn cancelling_a_queued_retry_still_reports_the_pending_cleanups() {
    let (mut leader, run) = begin(Job { concurrency: Some(1), ..valid_job(backup()) });
    leader.succeed_in_turn("stop copy");
    leader.exit("start", 3, None);
    leader.submit(call());
    leader.retry(run);
    leader.cancel(run);
    assert_eq!(leader.task(run).state(), TaskState::Failed);
    assert!(leader.note(run).contains("pending cleanups"), "{}", leader.note(run));
}

#[test]
fn a_cleanup_on_a_worker_has_no_node_and_fails_if_no_worker_comes() {
    let mut steps = backup();
    steps[2].task = proto::task::TaskSpec::new("shop.open", b"{}".to_vec());
    steps[2].task.rules.get_or_insert_default().worker = true;
    let (mut leader, run) = begin(valid_job(steps));
    leader.succeed_in_turn("stop copy");
    let start = leader.cluster.core.db().unfinished_steps(run).next().unwrap();
    assert!(leader.task(start).spec.labels.is_empty());
    leader.pass(601_000);
    assert!(
        leader.note(run).starts_with("step stop was not undone, because cleanup start failed: queue timeout")
    );
}

#[test]
fn a_cleanup_runs_on_its_drained_node_even_after_the_deadline() {
    let (mut leader, run) = begin(valid_job(backup()));
    let node = leader.node_of("stop");
    leader.exit("stop", 0, None);
    leader.set_drained(&node, true);
    leader.exit("copy", 0, None);
    leader.pass(1_500);
    let (attempt, now) = (leader.running()["start"], leader.cluster.now());
    leader.core().engine.may_send(attempt);
    assert_eq!(leader.core().engine.next_start(now, &node.parse().unwrap()), Some(attempt));
    leader.fail_over();
    leader.settle();
    assert!(!leader.cluster.core.engine.attempts().get(attempt).unwrap().evicted);
    leader.exit("start", 0, None);
    assert_eq!(leader.task(run).state(), TaskState::Succeeded);
}

#[test]
fn an_operator_can_resume_without_a_cleanup_whose_node_was_forgotten() {
    let (mut leader, run) = begin(valid_job(backup()));
    let node = leader.node_of("stop");
    leader.exit("stop", 0, None);
    leader.cluster.set_absent(node[1..].parse().unwrap(), true);
    leader.exit("copy", 1, None);
    leader.pass(2_000);
    leader.cluster.remove_absent_nodes();
    leader.pass(4_000);
    assert!(leader.note(run).contains("taskd job resume --skip-cleanup"), "{}", leader.note(run));
    leader.resume(run, &Resume { skip_cleanup: true, ..Resume::default() });
    assert_ne!(leader.node_of("stop"), node);
    // The option does not apply to later cleanups.
    leader.succeed_in_turn("stop copy start");
    assert_eq!(leader.task(run).state(), TaskState::Succeeded);
}
