//! Resuming runs from chosen steps and with the current definition.

use proto::TaskId;
use proto::job::{JobStep, Resume};
use proto::task::Condition::{Failure, Success};
use proto::task::TaskState;

use super::fixture::{Leader, begin};
use crate::testing::{RunsCore, backup, call, command, step, valid_job, workload};

/// Returns the pending cleanups and the actions of the plan, or the error.
fn resume(
    leader: &mut Leader,
    run: TaskId,
    from: &[&str],
    current_definition: bool,
    dry_run: bool,
) -> String {
    let options = Resume {
        from: from.iter().map(|it| (*it).to_owned()).collect(),
        current_definition,
        dry_run,
        ..Resume::default()
    };
    let now = leader.cluster.now();
    let plan = leader.core().resume_run(now, &run.to_string(), &options);
    leader.settle();
    plan.map_or_else(
        |error| error.message,
        |plan| {
            let steps = plan.steps.iter().map(|it| format!("{}:{:?}", it.name, it.action));
            plan.cleanups.iter().cloned().chain(steps).collect::<Vec<_>>().join(" ")
        },
    )
}

fn pipeline() -> Vec<JobStep> {
    let each = JobStep { for_each: Some("[1,2]".to_owned()), ..step("b", &[("a", Success)]) };
    vec![step("a", &[]), each, step("c", &[("b", Success)]), step("alert", &[("c", Failure)])]
}

fn failed_pipeline() -> (Leader, TaskId) {
    let (mut leader, run) = begin(valid_job(pipeline()));
    for (name, code) in [("a", 0), ("b[0]", 0), ("b[1]", 1), ("alert", 0)] {
        leader.exit(name, code, None);
    }
    (leader, run)
}

#[test]
fn a_preview_changes_nothing_and_a_chosen_step_is_repeated_with_its_dependents() {
    let (mut leader, run) = failed_pipeline();
    let written = leader.cluster.log.written;
    assert_eq!(resume(&mut leader, run, &[], false, true), "a:Keep b:Continue c:Run alert:Conditional");
    assert!(resume(&mut leader, run, &["alart"], false, false).ends_with("did you mean alert?"));
    assert_eq!(leader.cluster.log.written, written);
    assert_eq!(resume(&mut leader, run, &["a"], false, false), "a:Run b:Run c:Run alert:Conditional");
    assert!(resume(&mut leader, run, &["a"], false, false).contains("in state running"));
    leader.succeed_in_turn("a");
    assert_eq!(leader.names(), "b[0] b[1]");
}

#[test]
fn the_current_definition_keeps_successes_by_name_unless_the_items_have_changed() {
    for (for_each, names) in [("[1,2]", "b[1]"), ("[2,1]", "b[0] b[1]")] {
        let (mut leader, run) = failed_pipeline();
        let mut steps = pipeline();
        (steps[0].task, steps[1].task) = (command(&["other"]), command(&["fixed"]));
        steps[1].for_each = Some(for_each.to_owned());
        steps.reverse();
        leader.configure(workload(valid_job(steps)));
        assert!(resume(&mut leader, run, &[], true, false).ends_with("a:Keep"));
        leader.fail_over();
        assert_eq!(leader.names(), names);
        assert_eq!(leader.task(leader.running()["b[1]"].task).spec.payload, command(&["fixed"]).payload);
    }
}

#[test]
fn a_new_definition_can_fix_a_pending_cleanup_but_cannot_drop_it() {
    let (mut leader, run) = begin(valid_job(backup()));
    leader.succeed_in_turn("stop copy");
    leader.exit("start", 127, None);
    leader.configure(workload(valid_job(backup()[..2].to_vec())));
    assert!(resume(&mut leader, run, &[], true, false).contains("cannot complete the pending cleanup start"));
    let mut steps = backup();
    steps[2].task = command(&["fixed"]);
    leader.configure(workload(valid_job(steps)));
    assert_eq!(resume(&mut leader, run, &[], true, true), "start stop:Keep copy:Keep start:Keep");
    assert_eq!(resume(&mut leader, run, &["copy"], true, false), "start stop:Run copy:Run start:Run");
    assert_eq!(leader.task(leader.running()["start"].task).spec.payload, command(&["fixed"]).payload);
    leader.succeed_in_turn("start stop copy start");
    assert_eq!(leader.task(run).state(), TaskState::Succeeded);
}

#[test]
fn an_undone_setup_is_repeated_although_the_new_definition_lacks_its_cleanup() {
    let (mut leader, run) = begin(valid_job(backup()));
    leader.succeed_in_turn("stop");
    leader.exit("copy", 1, None);
    leader.succeed_in_turn("start");
    leader.configure(workload(valid_job(backup()[..2].to_vec())));
    assert_eq!(resume(&mut leader, run, &[], true, false), "stop:Run copy:Run");
    assert_eq!(leader.names(), "stop");
}

#[test]
fn the_options_require_the_fourth_level() {
    let mut leader = Leader::with_steps(pipeline());
    let (run, now) = (leader.submit(call()), leader.cluster.now());
    let error = leader.core().engine.cancel_without_cleanup(now, &run.to_string()).unwrap_err();
    for message in [error.message, resume(&mut leader, run, &[], false, true)] {
        assert!(message.contains("require feature level 4"), "{message}");
    }
}
