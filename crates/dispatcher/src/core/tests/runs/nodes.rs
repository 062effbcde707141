//! Tasks on all nodes, and `@reboot` schedules.

use std::sync::Arc;

use proto::Incarnation;
use proto::config::{PlannedSchedule, Workload};
use proto::job::FanOut;
use proto::runner::Boot;
use proto::schedule::ScheduleSpec;
use proto::status::AbsentNode;
use proto::task::{TaskSpec, TaskState};

use super::fixture::{Leader, command};

pub(super) fn on_all_nodes(parallel: Option<u32>) -> TaskSpec {
    let (mut spec, mut fan_out) = (command(&["echo", "{item}"]), FanOut::default());
    (fan_out.all_nodes, fan_out.parallel, fan_out.stop_on_failure) = (true, parallel, parallel.is_some());
    spec.rules.get_or_insert_default().fan_out = Some(fan_out);
    spec.name = Some("t".to_owned());
    spec
}

/// Makes a node leave the cluster without a graceful shutdown, or return.
pub(super) fn set_absent(leader: &mut Leader, node: usize, is_absent: bool) {
    leader.cluster.nodes[node].member = !is_absent;
    let (node, since_ms) = (leader.cluster.nodes[node].id.clone(), leader.cluster.ms);
    let absent = is_absent.then(|| AbsentNode { node, address: String::new(), since_ms, stopped: false });
    leader.core().engine.internals().settings.absent =
        tokio::sync::watch::channel(Arc::new(Vec::from_iter(absent))).1;
    leader.cluster.members();
}

/// Removes the absent nodes from the cluster, as `taskd node forget` does.
pub(super) fn forget(leader: &mut Leader) {
    leader.core().engine.internals().settings.absent = tokio::sync::watch::channel(Arc::default()).1;
}

#[test]
fn a_new_leader_reports_an_absent_node_only_if_its_labels_match() {
    for (absent, state) in [(0, TaskState::Failed), (2, TaskState::Succeeded)] {
        let mut leader = Leader::new(Workload::default());
        leader.pass(2_000);
        set_absent(&mut leader, absent, true);
        leader.fail_over();
        let mut spec = on_all_nodes(None);
        spec.labels.insert("role".to_owned(), "db".to_owned());
        let run = leader.submit(spec);
        leader.pass(2_000);
        for name in leader.running().into_keys() {
            leader.exit(&name, 0, None);
        }
        leader.pass(30_000);
        assert_eq!(leader.task(run).state(), state);
        if state == TaskState::Failed {
            let note = leader.task(run).note.as_deref();
            assert_eq!(note, Some("the task failed on n0 (1 of 2 nodes succeeded): node n0 is absent"));
            set_absent(&mut leader, absent, false);
            leader.pass(500);
            leader.retry(run);
            assert_eq!(leader.names(), "t@n0");
        }
    }
}

#[test]
fn a_rollout_stops_at_a_failure_and_resumes_there() {
    let mut leader = Leader::new(Workload::default());
    leader.pass(2_000);
    let run = leader.submit(on_all_nodes(Some(1)));
    assert_eq!(leader.task(leader.running()["t@n0"].task).spec.payload, on_all_nodes(None).payload);
    leader.exit("t@n0", 0, Some("0"));
    leader.exit("t@n1", 1, None);
    assert_eq!((leader.task(run).state(), leader.names()), (TaskState::Failed, String::new()));
    leader.retry(run);
    assert_eq!(leader.names(), "t@n1");
    leader.exit("t@n1", 0, Some("1"));
    leader.exit("t@n2", 0, None);
    assert_eq!(leader.task(run).view(true).result.unwrap(), r#"{"n0":0,"n1":1,"n2":null}"#);
}

#[test]
fn a_reboot_runs_once_on_its_node_even_after_its_task_is_purged() {
    let spec = ScheduleSpec::new("@reboot", TaskSpec { name: Some("up".to_owned()), ..command(&["true"]) });
    let schedules = [("s".parse().unwrap(), PlannedSchedule { spec, paused: None })].into();
    let mut leader = Leader::new(Workload { schedules, ..Workload::default() });
    let retention = &mut leader.core().engine.internals().settings.retention;
    (retention.count, retention.schedule_count, retention.state_age) = (0, 0, Default::default());
    for (node, at_ms) in [(0, 0), (1, 1_500)] {
        leader.cluster.nodes[node].capacity.boot = Some(Boot { id: Incarnation::from_u128(7), at_ms });
    }
    leader.pass(3_000);
    assert_eq!(leader.cluster.core.db().iter().count(), 1);
    assert_eq!(leader.task(leader.running()["up"].task).attempts[0].node.as_str(), "n1");
    leader.exit("up", 0, None);
    assert_eq!(leader.cluster.core.db().schedules_after(None).next().unwrap().progress.counts.tasks, 1);
    leader.pass(35_000);
    leader.fail_over();
    leader.pass(3_000);
    assert_eq!(leader.cluster.core.db().iter().count(), 0);
}

#[test]
fn a_removed_node_is_dropped_from_new_runs_and_from_resumed_ones() {
    let mut leader = Leader::new(Workload::default());
    leader.pass(2_000);
    let run = leader.submit(on_all_nodes(Some(1)));
    set_absent(&mut leader, 0, true);
    leader.exit("t@n0", 1, None);
    leader.pass(2_000);
    forget(&mut leader);
    leader.retry(run);
    leader.exit("t@n1", 0, None);
    leader.fail_over();
    leader.settle();
    leader.exit("t@n2", 0, None);
    assert_eq!(leader.task(run).state(), TaskState::Succeeded);
    leader.pass(20_000);
    leader.submit(on_all_nodes(None));
    assert_eq!((leader.names(), leader.cluster.core.db().open_len()), ("t@n1 t@n2".to_owned(), 3));
}
