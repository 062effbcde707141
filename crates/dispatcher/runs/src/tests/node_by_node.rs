//! Jobs that run node by node, the check of unavailable nodes, and parameters that select nodes and locks.

use proto::gate::{self, Gate, Signal};
use proto::job::{Job, JobStep, Param, ParamType, Resume, RunQuery, UnavailableNodes};
use proto::task::Condition::Success;
use proto::task::{AttemptEnd, TaskSpec, TaskState};
use task_engine::testing::LeaderCore;

use super::fixture::{Leader, begin};
use crate::testing::{RunsCore, backup, call, on_all_nodes, rolling, step, turns, valid_job, workload};

fn call_with(params: &str) -> TaskSpec {
    TaskSpec { payload: params.into(), ..call() }
}

#[test]
fn a_failure_is_undone_on_its_node_and_a_resumed_run_continues_there() {
    let (mut leader, run) = begin(rolling(None));
    leader.exit("stop@n0", 0, None);
    leader.exit("copy@n0", 0, Some("7"));
    leader.succeed_in_turn("start@n0 stop@n1");
    leader.exit("copy@n1", 1, None);
    leader.succeed_in_turn("start@n1");
    assert_eq!(leader.states(run), (TaskState::Failed, "succeeded failed succeeded".to_owned()));
    let note = leader.note(run);
    assert!(
        note.starts_with("step copy failed on n1") && note.ends_with("; 1 of 3 nodes succeeded"),
        "{note}"
    );
    let copy = leader.core().run_view(&run.to_string(), &RunQuery::default()).unwrap().steps.remove(1);
    assert_eq!((copy.total, copy.succeeded, copy.failed, copy.remaining_nodes[0].as_str()), (3, 1, 1, "n2"));
    leader.fail_over();
    leader.retry(run);
    leader.succeed_in_turn(&turns("n1 n2"));
    assert_eq!(leader.states(run), (TaskState::Succeeded, "succeeded succeeded succeeded".to_owned()));
    let result = r#"{"n0":{"copy":7},"n1":{"copy":null},"n2":{"copy":null}}"#;
    assert_eq!(leader.task(run).view(true).result.unwrap(), result);
}

#[test]
fn a_run_that_starts_over_repeats_the_finished_nodes() {
    let (mut leader, run) = begin(rolling(None));
    leader.succeed_in_turn(&format!("{} stop@n1 copy@n1", turns("n0")));
    leader.exit("start@n1", 1, None);
    let (now, preview) = (leader.cluster.now(), Resume { dry_run: true, ..Resume::default() });
    let plan = leader.core().resume_run(now, &run.to_string(), &preview).unwrap();
    assert!(plan.steps.iter().all(|step| step.action == proto::job::StepAction::Continue), "{plan:?}");
    assert_eq!(plan.nodes, ["n1", "n2"].map(|node| node.parse::<proto::NodeId>().unwrap()));
    leader.resume(run, &Resume { start_over: true, ..Resume::default() });
    leader.succeed_in_turn(&format!("start@n1 {}", turns("n0 n1 n2")));
    assert_eq!(leader.task(run).state(), TaskState::Succeeded);
}

#[test]
fn an_allowed_failure_on_a_finished_node_is_shown_as_such() {
    let steps = vec![JobStep { allow_failure: Some(Default::default()), ..step("a", &[]) }];
    let (mut leader, run) = begin(Job { node_by_node: true, ..valid_job(steps) });
    leader.exit("a@n0", 1, None);
    leader.succeed_in_turn("a@n1 a@n2");
    assert_eq!(leader.states(run), (TaskState::Succeeded, "failed".to_owned()));
    assert!(leader.core().run_view(&run.to_string(), &RunQuery::default()).unwrap().steps[0].failure_allowed);
}

#[test]
fn no_node_is_touched_unless_all_are_available() {
    let mut steps = backup();
    steps[0].task.rules = on_all_nodes(None).rules;
    let plain = Job { unavailable_nodes: Some(UnavailableNodes::Fail), ..valid_job(steps) };
    for (job, first) in [(rolling(None), "stop@n0"), (plain, "stop@n0 stop@n1 stop@n2")] {
        let mut leader = Leader::at_fourth_level(workload(job));
        leader.set_drained("n2", true);
        let run = leader.submit(call());
        assert_eq!(leader.note(run), "the run requires all of its nodes, but n2 is drained");
        assert_eq!(leader.cluster.core.db().iter().count(), 1);
        // A node that restarts is awaited.
        leader.set_drained("n2", false);
        leader.cluster.set_absent(1, true);
        leader.retry(run);
        leader.pass(10_000);
        assert_eq!((leader.task(run).state(), leader.names()), (TaskState::Running, String::new()));
        leader.cluster.set_absent(1, false);
        leader.pass(2_000);
        assert_eq!(leader.names(), first);
    }
}

#[test]
fn a_node_that_becomes_unavailable_before_its_turn_stops_the_run_until_it_is_forgotten() {
    let (mut leader, run) = begin(rolling(None));
    leader.cluster.set_absent(1, true);
    leader.succeed_in_turn(&turns("n0"));
    leader.pass(32_000);
    assert_eq!(
        leader.note(run),
        "the run requires all of its nodes, but n1 is absent; 1 of 3 nodes succeeded"
    );
    leader.cluster.remove_absent_nodes();
    leader.retry(run);
    leader.pass(4_000);
    leader.succeed_in_turn(&turns("n2"));
    assert_eq!(leader.note(run), "skipped 1 node: n1 is no longer in the cluster");
}

#[test]
fn a_resumed_run_tries_its_skipped_nodes_after_the_failed_one() {
    let mut leader = Leader::at_fourth_level(workload(rolling(Some(UnavailableNodes::Skip))));
    leader.set_drained("n0", true);
    let run = leader.submit(call());
    leader.exit("stop@n1", 1, None);
    leader.succeed_in_turn("start@n1");
    leader.set_drained("n0", false);
    leader.retry(run);
    leader.succeed_in_turn(&turns("n1 n0 n2"));
    assert_eq!((leader.task(run).state(), leader.note(run)), (TaskState::Succeeded, ""));
}

#[test]
fn a_step_can_drain_its_own_node() {
    let (mut leader, _) = begin(rolling(None));
    leader.set_drained("n0", true);
    for name in turns("n0").split(' ') {
        leader.pass(1_500);
        assert!(!leader.cluster.core.engine.attempts().get(leader.running()[name]).unwrap().evicted);
        leader.succeed_in_turn(name);
    }
    assert_eq!(leader.names(), "stop@n1");
}

#[test]
fn parameters_select_the_nodes_their_order_and_the_lock_of_a_run() {
    let param = |name: &str, value_type| Param {
        name: name.to_owned(),
        value_type,
        pattern: Some(".+".to_owned()),
        ..Param::default()
    };
    let params = vec![param("hosts", ParamType::List), param("db", ParamType::String)];
    let mut job = Job {
        params,
        locks: vec!["db-{db}".to_owned()],
        node_by_node: true,
        ..valid_job(vec![step("a", &[])])
    };
    job.steps[0].task.labels.insert("node".to_owned(), "{hosts}".to_owned());
    let mut leader = Leader::at_fourth_level(workload(job));
    let misspelled = leader.submit(call_with(r#"{"hosts":"n0,n9","db":"x"}"#));
    assert!(
        leader.note(misspelled).starts_with("node \"n9\" is not in the cluster"),
        "{}",
        leader.note(misspelled)
    );
    leader.submit(call_with(r#"{"hosts":"n2,n0","db":"x"}"#));
    let waiting = leader.submit(call_with(r#"{"hosts":"n2","db":"x"}"#));
    leader.fail_over();
    leader.pass(2_000);
    leader.submit(call_with(r#"{"hosts":"n1","db":"y"}"#));
    leader.exit("a@n1", 0, None);
    leader.succeed_in_turn("a@n2");
    assert_eq!(leader.task(waiting).state(), TaskState::Queued);
    leader.succeed_in_turn("a@n0 a@n2");
    assert_eq!(leader.task(waiting).state(), TaskState::Succeeded);
}

#[test]
fn every_prefix_of_the_log_yields_the_same_steps() {
    let job = Job { workspace_bytes: Some(1 << 20), ..rolling(Some(UnavailableNodes::Skip)) };
    // The leader fails after this number of changes.
    for crash in 0.. {
        let mut leader = Leader::at_fourth_level(workload(job.clone()));
        leader.set_drained("n1", true);
        let proto::api::Submitted::Accepted { id: run } = leader.try_submit(call()) else {
            panic!("rejected")
        };
        let changes = leader.core().finish_turn();
        leader.write(changes);
        let (mut started, mut left) = (Vec::new(), Some(crash));
        for turn in 0.. {
            assert!(turn < 100, "crash {crash}: the run does not finish");
            for (name, attempt) in leader.running() {
                started.push((name, attempt));
                leader.report(attempt, AttemptEnd::Exited { code: 0 }, None);
            }
            let changes = leader.decide();
            let count = changes.len();
            leader.write(changes.into_iter().take(left.unwrap_or(count)));
            if left.is_some_and(|left| left < count) {
                leader.fail_over();
                leader.pass(2_000);
            }
            left = left.and_then(|left: usize| left.checked_sub(count));
            if leader.task(run).state().is_final() {
                break;
            }
        }
        started.dedup();
        assert_eq!(
            Vec::from_iter(started.into_iter().map(|(name, _)| name)).join(" "),
            turns("n0 n2"),
            "crash {crash}"
        );
        assert_eq!(
            (leader.task(run).state(), leader.note(run)),
            (TaskState::Succeeded, "skipped 1 node: n1 is drained")
        );
        if left.is_some() {
            return assert!(crash > 15);
        }
    }
}

#[test]
fn each_of_a_thousand_nodes_adds_a_constant_number_of_records() {
    let mut leader =
        Leader::with_nodes(1_000, workload(Job { node_by_node: true, ..valid_job(vec![step("a", &[])]) }));
    leader.pass(2_000);
    let (before, run) = (leader.cluster.log.written, leader.submit(call()));
    for _ in 0..1_000 {
        let name = leader.names();
        leader.exit(&name, 0, None);
    }
    assert_eq!(leader.task(run).state(), TaskState::Succeeded);
    assert!(leader.cluster.log.written - before < 7 * 1_000, "{}", leader.cluster.log.written - before);
}

#[test]
fn gates_pause_each_node_and_keep_its_workspace() {
    let waiting = |name: &str, gate: Gate, after| JobStep {
        task: gate::task(&gate),
        gate: Some(gate),
        ..step(name, &[(after, Success)])
    };
    let steps = vec![
        step("a", &[]),
        waiting("pause", gate::gate(None, Some(5_000)), "a"),
        waiting("approve", gate::gate(Some("go".to_owned()), None), "pause"),
        step("b", &[("approve", Success)]),
    ];
    for (node_by_node, places) in [(true, &["@n0", "@n1", "@n2"][..]), (false, &[""])] {
        let (mut leader, run) =
            begin(Job { node_by_node, workspace_bytes: Some(1 << 20), ..valid_job(steps.clone()) });
        for place in places {
            let node = leader.node_of(&format!("a{place}"));
            leader.succeed_in_turn(&format!("a{place}"));
            leader.fail_over();
            leader.pass(6_000);
            assert_eq!(leader.names(), "");
            let (now, signal) = (
                leader.cluster.now(),
                Signal { name: "go".to_owned(), value: "null".to_owned(), ..Signal::default() },
            );
            // The run's ID selects only the first node's gate, so that a repeated request approves no further node.
            let gate = leader.cluster.core.db().unfinished_steps(run).next().unwrap();
            let by_run = leader.core().signal(now, &run.to_string(), &signal);
            assert_eq!(by_run.is_ok(), *place == places[0]);
            if let Err(error) = by_run {
                assert!(error.message.ends_with(&format!("taskd task signal {gate} go")), "{error}");
                leader.core().signal(now, &gate.to_string(), &signal).unwrap();
            }
            leader.settle();
            assert_eq!(leader.node_of(&format!("b{place}")), node);
            leader.succeed_in_turn(&format!("b{place}"));
        }
        assert_eq!(leader.task(run).state(), TaskState::Succeeded);
    }
}

#[test]
fn a_run_fails_if_a_step_would_wait_for_its_lock_on_one_node() {
    let mut job = Job { locks: vec!["host-n1".to_owned()], ..rolling(None) };
    let limit = proto::task::Limit { key: "host-{node}".to_owned(), max: 1 };
    job.steps[1].task.rules.get_or_insert_default().limits.push(limit);
    let (leader, run) = begin(job);
    assert!(leader.note(run).starts_with("step copy would wait forever"), "{}", leader.note(run));
}

/// Lets the absent node `n1` rejoin.
fn rejoin(leader: &mut Leader) {
    // The list of absent nodes changes before the members do.
    leader.cluster.remove_absent_nodes();
    leader.pass(1_000);
    leader.cluster.set_absent(1, false);
    leader.pass(2_000);
}

#[test]
fn a_node_that_rejoins_does_not_count_as_removed() {
    let (mut leader, run) = begin(rolling(None));
    leader.cluster.set_absent(1, true);
    leader.succeed_in_turn(&turns("n0"));
    leader.pass(2_000);
    rejoin(&mut leader);
    leader.succeed_in_turn(&turns("n1 n2"));
    assert_eq!((leader.task(run).state(), leader.note(run)), (TaskState::Succeeded, ""));
}

#[test]
fn a_run_that_waits_for_an_absent_node_does_not_begin_without_it_while_it_rejoins() {
    let mut leader = Leader::at_fourth_level(workload(rolling(None)));
    leader.pass(2_000);
    leader.cluster.set_absent(1, true);
    leader.pass(2_000);
    let run = leader.submit(call());
    leader.pass(2_000);
    rejoin(&mut leader);
    leader.succeed_in_turn(&turns("n0 n1 n2"));
    assert_eq!((leader.task(run).state(), leader.note(run)), (TaskState::Succeeded, ""));
}

#[test]
fn a_submission_cannot_take_the_implicit_lock_of_a_job() {
    let (mut leader, _) = begin(rolling(None));
    let mut spec = call();
    let limit = proto::task::Limit { key: "\u{1}job j".to_owned(), max: 1 };
    spec.rules.get_or_insert_default().limits.push(limit);
    assert!(leader.core().engine.check_runnable(&spec).unwrap_err().message.contains("reserved"));
}
