//! The cause of a failure in views, explanations, failure groups and notices.

use proto::cause::of_task_with_output;
use proto::config::Workload;
use proto::job::Job;
use proto::notify::{Event, Route};
use proto::task::{AttemptEnd, LostPolicy, TaskSpec};
use runs::testing::{call, command, pipeline, workload};

use super::fixture::Leader;

/// Adds the target `full`, which receives output, and `plain`, which does not.
fn with_targets(workload: Workload, route: Route) -> Leader {
    let plain = Route { events: [Event::Failed].into(), ..route };
    let full = Route { output: true, ..plain.clone() };
    Leader::new(Workload {
        routes: [("full".to_owned(), full), ("plain".to_owned(), plain)].into(),
        ..workload
    })
}

fn notice(leader: &mut Leader, target: &str) -> String {
    leader.core().notices().notices_of(target).pop().unwrap().reason
}

fn groups(leader: &mut Leader) -> Vec<String> {
    let groups = leader.core().db().failures(None).groups.into_iter();
    groups.map(|group| format!("{} × {}", group.failed + group.retrying, group.error)).collect()
}

fn named() -> TaskSpec {
    TaskSpec { name: Some("t".to_owned()), ..command(&["true"]) }
}

#[test]
fn every_description_of_an_outcome_begins_with_its_cause() {
    let rows = [
        (AttemptEnd::Exited { code: 3 }, "exit 3"),
        (AttemptEnd::Signaled { signal: 11 }, "signal 11 (SIGSEGV)"),
        (AttemptEnd::Signaled { signal: 40 }, "signal 40"),
        (AttemptEnd::TimedOut, "the last attempt exceeded the run timeout of 5 min"),
        (
            AttemptEnd::NoProgress { after_ms: 60_000 },
            "the last attempt exceeded the progress timeout of 1 min",
        ),
        (AttemptEnd::Lost { reason: "the node crashed".to_owned() }, "the node crashed"),
        (AttemptEnd::Failed { message: "KeyError: 'a'".to_owned() }, "KeyError: 'a'"),
        (AttemptEnd::Refused { message: "invalid payload".to_owned() }, "invalid payload"),
    ];
    for (end, cause) in rows {
        let route = Route { kinds: vec!["*".to_owned()], ..Route::default() };
        let mut leader = with_targets(Workload::default(), route);
        let id =
            leader.submit(TaskSpec { on_lost: LostPolicy::Fail, run_timeout_ms: Some(300_000), ..named() });
        let attempt = leader.running()["t"];
        leader.report(attempt, end, Some("no space"));
        leader.settle();
        leader.fail_over();
        let shown = of_task_with_output(&leader.task(id).view(false));
        assert_eq!(shown, Some(format!("{cause}; output: no space")));
        let why = leader.cluster.core.why(leader.cluster.now(), leader.task(id), false).reason;
        for (text, has_output) in
            [(why, false), (notice(&mut leader, "plain"), false), (notice(&mut leader, "full"), true)]
        {
            assert!(text.starts_with(cause), "{text}");
            assert_eq!(text.contains("no space"), has_output, "{text}");
        }
    }
}

#[test]
fn items_reach_only_targets_with_output_and_do_not_split_groups() {
    let mut leader = with_targets(workload(Job { steps: pipeline(), ..Job::default() }), Route::default());
    for item in ["home", "mail"] {
        let run = leader.submit(call());
        leader.exit("list", 0, Some(&format!("[{item:?}]")));
        leader.exit("copy[0]", 3, Some("no space"));
        leader.exit("alert", 0, None);
        leader.exit("clean", 0, None);
        let full = format!(
            "step copy failed for item 0 {item:?} (0 of 1 items succeeded): exit 3; output: no space"
        );
        assert_eq!(notice(&mut leader, "full"), full);
        assert_eq!(of_task_with_output(&leader.task(run).view(false)), Some(full));
        assert_eq!(
            notice(&mut leader, "plain"),
            "step copy failed for item 0 (0 of 1 items succeeded): exit 3"
        );
    }
    assert_eq!(
        groups(&mut leader),
        ["2 × step copy failed for item # (# of # items succeeded): exit 3; output: no space"]
    );
}

#[test]
fn lines_of_progress_do_not_split_a_group() {
    let mut leader = Leader::new(Workload::default());
    for line in ["processing alice", "processing bob"] {
        leader.submit(named());
        leader.exit("t", 1, Some(line));
    }
    assert_eq!(groups(&mut leader), ["2 × exit 1"]);
}

#[test]
fn errors_for_programs_have_the_released_wording() {
    let lost = AttemptEnd::Lost { reason: "crash".to_owned() };
    let rows = [
        (AttemptEnd::Exited { code: 3 }, "the attempt failed (exit 3), and no retries are configured"),
        (AttemptEnd::TimedOut, "the last attempt exceeded the run timeout"),
        (AttemptEnd::NoProgress { after_ms: 1 }, "the last attempt exceeded the progress timeout"),
        (lost, "the task's node was lost, and its on-lost policy is fail (lost: crash)"),
    ];
    for (end, expected) in rows {
        let mut leader = Leader::new(Workload::default());
        let id =
            leader.submit(TaskSpec { on_lost: LostPolicy::Fail, run_timeout_ms: Some(300_000), ..named() });
        let attempt = leader.running()["t"];
        leader.report(attempt, end, Some("no space"));
        assert_eq!(leader.core().engine.error_of_step(id).unwrap().message, expected);
    }
}

#[test]
fn a_line_of_output_describes_only_its_attempt() {
    let mut leader = Leader::new(Workload::default());
    let mut spec = named();
    spec.retries.max = 1;
    let id = leader.submit(spec);
    leader.exit("t", 3, Some("disk 7 failed"));
    assert_eq!(groups(&mut leader), ["1 × exit 3; output: disk # failed"]);
    leader.pass(2_000);
    leader.exit("t", 4, None);
    assert_eq!(groups(&mut leader), ["1 × exit 4"]);
    assert_eq!(task_engine::why_finished(leader.task(id)), "exit 4; the task exhausted its 2 attempts");
    let error = leader.core().engine.error_of_step(id).unwrap();
    assert_eq!(error.message, "the task exhausted its attempts (2 failed, 0 lost); last result: exit 4");
}
