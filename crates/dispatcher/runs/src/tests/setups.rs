//! Setups and their nodes: full slots, drains, reboots, and setups that remain in effect.

use proto::job::{Job, JobStep};
use proto::operate::{Annotation, OperateOrder};
use proto::task::Condition::Success;
use proto::task::{AttemptEnd, TaskState};
use task_engine::testing::{LeaderCore, set_budget};

use super::fixture::{Leader, begin_at_latest_level as begin, reboot};
use crate::testing::{RunsCore, backup, call, cleanup, command, step, valid_job, workload};

fn on(node: &str, mut step: JobStep) -> JobStep {
    step.task.labels.insert("node".to_owned(), node.to_owned());
    step
}

/// Returns the backup with its setup on `n1`, and its copy on this node.
fn backup_with_copy_on(node: &str) -> Vec<JobStep> {
    vec![on("n1", step("stop", &[])), on(node, step("copy", &[("stop", Success)])), cleanup("start", "stop")]
}

fn drain(leader: &mut Leader, deadline_in_ms: Option<u64>) {
    let (node, now) = ("n1".parse().unwrap(), leader.cluster.now());
    let order = OperateOrder::Drain { node, said: Annotation::default(), deadline_in_ms, absent: false };
    leader.core().engine_mut().operate(now, order).unwrap();
    leader.settle();
}

fn problems(leader: &Leader) -> Vec<String> {
    leader.cluster.core.leftover_problems().into_iter().map(|it| it.problem).collect()
}

#[test]
fn a_cleanup_starts_on_a_full_node() {
    let (mut leader, run) = begin(valid_job(backup_with_copy_on("n1")));
    leader.succeed_in_turn("stop");
    for _ in 0..70 {
        let mut filler = command(&["sleep"]);
        filler.labels.insert("node".to_owned(), "n1".to_owned());
        leader.submit(filler);
    }
    leader.exit("copy", 0, None);
    assert_eq!(leader.cluster.core.engine.attempts().iter().count(), 65);
    leader.exit("start", 0, None);
    assert_eq!(leader.task(run).state(), TaskState::Succeeded);
}

#[test]
fn a_drain_lets_the_steps_of_a_setup_finish() {
    let plain = valid_job(backup_with_copy_on("n1"));
    for job in [plain.clone(), Job { workspace_bytes: Some(1 << 20), ..plain }] {
        let (mut leader, run) = begin(job);
        drain(&mut leader, None);
        leader.pass(40_000);
        leader.succeed_in_turn("stop copy start");
        assert_eq!(leader.task(run).state(), TaskState::Succeeded);
    }
}

#[test]
fn the_deadline_of_a_drain_stops_the_steps_of_a_setup_on_any_node() {
    for node in ["n1", "n2"] {
        let (mut leader, run) = begin(valid_job(backup_with_copy_on(node)));
        drain(&mut leader, Some(5_000));
        leader.succeed_in_turn("stop");
        leader.pass(4_000);
        assert_eq!(leader.task(run).state(), TaskState::Running);
        leader.pass(2_000);
        leader.report(leader.running()["copy"], AttemptEnd::Cancelled, None);
        leader.settle();
        leader.succeed_in_turn("start");
        assert_eq!(leader.task(run).state(), TaskState::Failed);
        assert_eq!(leader.note(run), "node n1 was drained while step stop was in effect");
    }
}

#[test]
fn a_step_that_outlasts_the_cleanup_is_terminated_at_the_deadline_of_a_drain() {
    let mut steps = backup_with_copy_on("n1");
    steps.extend([on("n2", step("other", &[])), on("n1", step("long", &[("other", Success)]))]);
    let (mut leader, _) = begin(valid_job(steps));
    drain(&mut leader, Some(5_000));
    ["stop", "other", "copy", "start"].into_iter().for_each(|name| leader.exit(name, 0, None));
    leader.pass(6_000);
    assert!(leader.cluster.core.engine.attempts().get(leader.running()["long"]).unwrap().evicted);
}

#[test]
fn no_step_starts_on_a_setup_from_an_earlier_boot() {
    for changes_leader in [false, true] {
        let (mut leader, run) = begin(valid_job(backup_with_copy_on("n1")));
        leader.succeed_in_turn("stop");
        let copy = leader.running()["copy"];
        leader.report(copy, AttemptEnd::Lost { reason: "shutdown".to_owned() }, None);
        reboot(&mut leader, 1);
        if changes_leader {
            leader.cluster.change_leader();
        }
        leader.settle();
        assert_eq!((leader.names().as_str(), leader.task(copy.task).attempt_count), ("start", 1));
        leader.succeed_in_turn("start");
        assert_eq!(leader.note(run), "node n1 rebooted while step stop was in effect");
        leader.retry(run);
        leader.succeed_in_turn("stop copy start");
        assert_eq!(leader.task(run).state(), TaskState::Succeeded);
    }
}

#[test]
fn a_step_on_another_node_does_not_count_if_the_cleanup_finds_another_boot() {
    let mut steps = backup_with_copy_on("n2");
    steps.push(step("upload", &[("copy", Success), ("start", Success)]));
    let (mut leader, run) = begin(valid_job(steps));
    leader.succeed_in_turn("stop");
    leader.cluster.set_absent(1, true);
    leader.succeed_in_turn("copy");
    leader.cluster.set_absent(1, false);
    reboot(&mut leader, 1);
    leader.pass(1_000);
    leader.succeed_in_turn("start");
    assert_eq!((leader.task(run).state(), leader.names()), (TaskState::Failed, String::new()));
    leader.retry(run);
    leader.succeed_in_turn("stop copy start upload");
}

#[test]
fn a_setup_can_survive_reboots() {
    let mut steps = backup_with_copy_on("n1");
    steps[0].survives_reboot = Some(true);
    let by_node = Job { node_by_node: true, ..valid_job(backup_with_copy_on("n1")) };
    for (job, suffix) in [(valid_job(steps), ""), (by_node, "@n1")] {
        let (mut leader, run) = begin(job);
        leader.succeed_in_turn(&format!("stop{suffix}"));
        reboot(&mut leader, 1);
        leader.pass(2_000);
        leader.succeed_in_turn(&format!("copy{suffix} start{suffix}"));
        assert_eq!(leader.task(run).state(), TaskState::Succeeded);
    }
}

#[test]
fn a_setup_that_remains_in_effect_is_reported_until_it_is_undone_or_acknowledged() {
    let (mut leader, run) = begin(valid_job(backup()));
    let node = leader.node_of("stop");
    leader.succeed_in_turn("stop copy");
    leader.exit("start", 1, None);
    leader.fail_over();
    let expected = [format!("run {run} of job j has left step stop in effect on {node}")];
    assert_eq!(problems(&leader), expected);
    let now = leader.cluster.now();
    leader.core().engine_mut().acknowledge(now, &run.to_string(), Annotation::default()).unwrap();
    assert_eq!(problems(&leader), [""; 0]);
    leader.retry(run);
    leader.exit("start", 1, None);
    assert_eq!(problems(&leader), expected);
    leader.retry(run);
    leader.succeed_in_turn("start");
    assert_eq!((leader.task(run).state(), problems(&leader)), (TaskState::Succeeded, vec![]));
}

#[test]
fn skipping_the_cleanups_acknowledges_their_setups_unless_one_has_failed() {
    for (code, state, reports) in [(0, TaskState::Cancelled, 0), (1, TaskState::Failed, 1)] {
        let steps = [backup(), vec![cleanup("remove", "copy")]].concat();
        let (mut leader, run) = begin(valid_job(steps));
        leader.succeed_in_turn("stop copy");
        leader.exit("remove", code, None);
        let now = leader.cluster.now();
        leader.core().engine.cancel_without_cleanup(now, &run.to_string()).unwrap();
        leader.exit("start", 143, None);
        leader.fail_over();
        assert_eq!((leader.task(run).state(), problems(&leader).len()), (state, reports));
        assert!(leader.note(run).contains("step stop was not undone"), "{}", leader.note(run));

        // The acknowledgment does not extend to the resumed run.
        let now = leader.cluster.now();
        leader.core().retry(now, &run.to_string()).unwrap();
        leader.cancel(run);
        assert!(leader.note(run).contains("before its pending cleanups ran"), "{}", leader.note(run));
        assert_eq!(problems(&leader).len(), 1);
    }
}

#[test]
fn runs_beyond_their_share_of_the_log_stay_reported_and_stop_new_runs() {
    for is_resumed in [false, true] {
        let (mut leader, run) = begin(valid_job(backup()));
        leader.core().engine.internals().settings.retention.bytes = 0;
        leader.succeed_in_turn("stop copy");
        leader.exit("start", 1, None);
        leader.pass(3_000);
        leader.fail_over();
        leader.pass(3_000);
        assert_eq!(problems(&leader).len(), 1);
        set_budget(leader.core(), 8_000);
        leader.pass(3_000);
        assert!(problems(&leader)[0].contains("has left step stop in effect"));
        assert!(problems(&leader)[1].contains("starts no new runs"));

        // The rejected run must be retained for the assertions.
        leader.core().engine.internals().settings.retention.bytes = 8_000;
        set_budget(leader.core(), 8_000);
        let next = leader.submit(call());
        assert_eq!(leader.task(next).state(), TaskState::Failed);
        assert!(leader.note(next).contains(&format!("taskd task ack {run}")), "{}", leader.note(next));
        assert_eq!((leader.names(), problems(&leader).len()), (String::new(), 2));

        if is_resumed {
            leader.retry(run);
            leader.succeed_in_turn("start");
        } else {
            let now = leader.cluster.now();
            leader.core().engine_mut().acknowledge(now, &run.to_string(), Annotation::default()).unwrap();
        }
        leader.retry(next);
        assert_eq!(leader.names(), "stop", "{is_resumed}");
        leader.succeed_in_turn("stop copy start");
        leader.core().engine.internals().settings.retention.bytes = 0;
        set_budget(leader.core(), 8_000);
        leader.pass(3_000);
        assert_eq!(leader.core().engine.db().iter().count(), 0, "{is_resumed}");
    }
}

#[test]
fn a_blocked_job_does_not_stop_other_jobs() {
    let (mut leader, _) = begin(valid_job(backup()));
    let (mut both, mut other) = (workload(valid_job(backup())), call());
    both.jobs.insert("other".parse().unwrap(), valid_job(backup()));
    other.rules.get_or_insert_default().job = Some("other".parse().unwrap());
    leader.configure(both);
    leader.succeed_in_turn("stop copy");
    leader.exit("start", 1, None);
    set_budget(leader.core(), 10_000);
    leader.pass(3_000);
    assert!(problems(&leader)[1].contains("job j starts no new runs"));
    leader.submit(other);
    assert_eq!(leader.names(), "other/stop");
}
