//! Runs that keep their steps on one node.

use proto::TaskId;
use proto::job::{Job, JobStep, Resume, Workspace, WorkspaceId, WorkspaceState};
use proto::task::Condition::Success;
use proto::task::TaskState;
use task_engine::testing::LeaderCore;

use super::fixture::{Leader, begin};
use crate::testing::{RunsCore, call, cleanup, etl, on_all_nodes, step, valid_job, workload};

fn workspace(leader: &Leader, name: &str) -> Option<Workspace> {
    leader.cluster.core.command_context(leader.task(leader.running()[name].task)).workspace
}

fn state(leader: &Leader, id: WorkspaceId) -> WorkspaceState {
    crate::workspace_states(&leader.cluster.core.engine, vec![id])[0].1
}

#[test]
fn a_resumed_run_returns_to_its_workspace_which_lasts_until_the_run_succeeds() {
    let mut leader = Leader::at_fourth_level(workload(etl()));
    leader.set_drained("n0", true);
    let run = leader.submit(call());
    leader.set_drained("n0", false);
    let first = workspace(&leader, "extract").unwrap();
    assert_eq!((leader.node_of("extract").as_str(), first.must_exist), ("n1", false));
    assert!(first.exited.is_empty());
    let mut exited = Vec::new();
    for name in ["extract", "load[0]"] {
        exited.push(leader.running()[name]);
        leader.exit(name, 0, None);
        assert_eq!(workspace(&leader, "load[1]").unwrap().exited, exited);
    }
    assert_eq!(state(&leader, first.id), WorkspaceState::Active);
    assert_eq!(
        state(&leader, WorkspaceId { run: TaskId::from_u128(9), ..first.id }),
        WorkspaceState::Obsolete
    );
    leader.exit("load[1]", 1, None);
    leader.fail_over();
    assert_eq!(state(&leader, first.id), WorkspaceState::Resumable);
    leader.retry(run);
    assert_eq!(leader.node_of("load[1]"), "n1");
    assert_eq!(workspace(&leader, "load[1]"), Some(Workspace { must_exist: true, exited, ..first.clone() }));
    leader.exit("load[1]", 0, None);
    assert_eq!(state(&leader, first.id), WorkspaceState::Obsolete);
}

#[test]
fn a_run_fails_without_its_node_and_can_start_over_on_another() {
    let (mut leader, run) = begin(etl());
    let (node, first) = (leader.node_of("extract"), workspace(&leader, "extract").unwrap());
    leader.cluster.set_absent(node[1..].parse().unwrap(), true);
    leader.exit("extract", 0, None);
    for _ in 0..2 {
        assert_eq!(leader.names(), "");
        leader.pass(32_000);
        assert_eq!(leader.task(run).state(), TaskState::Failed);
        assert!(leader.note(run).contains(&format!("the workspace is on {node}")), "{}", leader.note(run));
        leader.retry(run);
    }
    leader.pass(2_000);
    leader.resume(run, &Resume { start_over: true, ..Resume::default() });
    let second = workspace(&leader, "extract").unwrap();
    assert!(leader.node_of("extract") != node && !second.must_exist && second.exited.is_empty());
    assert_eq!(
        [first.id, second.id].map(|id| state(&leader, id)),
        [WorkspaceState::Obsolete, WorkspaceState::Active]
    );
}

#[test]
fn each_node_of_a_run_expects_only_its_own_exits() {
    let steps = vec![step("build", &[]), step("install", &[("build", Success)])];
    let (mut leader, _) =
        begin(Job { workspace_bytes: Some(1 << 20), node_by_node: true, ..valid_job(steps) });
    for node in ["n0", "n1"] {
        let (build, install) = (format!("build@{node}"), format!("install@{node}"));
        assert!(workspace(&leader, &build).unwrap().exited.is_empty());
        let attempt = leader.running()[&build];
        leader.exit(&build, 0, None);
        assert_eq!(workspace(&leader, &install).unwrap().exited, [attempt]);
        leader.exit(&install, 0, None);
    }
}

#[test]
fn steps_on_all_nodes_and_on_workers_have_no_workspace() {
    let mut steps = vec![step("build", &[]), step("reload", &[]), step("announce", &[])];
    steps[1].task.rules = on_all_nodes(None).rules;
    steps[2].task = proto::task::TaskSpec::new("shop.announce", b"{}".to_vec());
    steps[2].task.rules.get_or_insert_default().worker = true;
    let (leader, run) = begin(Job { workspace_bytes: Some(1 << 20), ..valid_job(steps) });
    assert_eq!(leader.names(), "build reload@n0 reload@n1 reload@n2");
    assert!(workspace(&leader, "build").is_some() && workspace(&leader, "reload@n0").is_none());
    let announce = leader.cluster.core.db().steps_of(leader.task(run)).find(|it| it.is_for_worker()).unwrap();
    assert!(announce.spec.labels.is_empty());
}

#[test]
fn an_allowed_failure_does_not_hide_the_loss_of_the_node() {
    let mut job = etl();
    job.steps[1].allow_failure = Some(Default::default());
    let (mut leader, run) = begin(job);
    let node = leader.node_of("extract");
    leader.cluster.set_absent(node[1..].parse().unwrap(), true);
    leader.exit("extract", 0, None);
    leader.pass(32_000);
    assert_eq!(leader.task(run).state(), TaskState::Failed);
}

#[test]
fn a_definition_that_excludes_the_node_of_the_workspace_has_to_start_over() {
    let on = |node: &str| {
        let mut job = etl();
        job.steps[0].task.labels.insert("node".to_owned(), node.to_owned());
        job
    };
    let (mut leader, run) = begin(on("n0"));
    leader.exit("extract", 1, None);
    leader.configure(workload(on("n1")));
    let (now, options) = (leader.cluster.now(), Resume { current_definition: true, ..Resume::default() });
    let error = leader.core().resume_run(now, &run.to_string(), &options).unwrap_err();
    assert!(error.message.contains("no longer runs on n0"), "{error}");
    leader.resume(run, &Resume { start_over: true, ..options });
    assert_eq!(leader.node_of("extract"), "n1");
}

#[test]
fn neither_a_failure_nor_a_cleanup_is_expected_in_the_record() {
    let steps = vec![
        step("stop", &[]),
        JobStep { allow_failure: Some(Default::default()), ..step("copy", &[("stop", Success)]) },
        cleanup("start", "stop"),
        step("verify", &[("start", Success), ("copy", Success)]),
    ];
    let (mut leader, _) = begin(Job { workspace_bytes: Some(1 << 20), ..valid_job(steps) });
    let stop = leader.running()["stop"];
    for (name, code) in [("stop", 0), ("copy", 1), ("start", 0)] {
        leader.exit(name, code, None);
    }
    assert_eq!(workspace(&leader, "verify").unwrap().exited, [stop]);
}
