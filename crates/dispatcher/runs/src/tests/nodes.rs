//! Tasks on all nodes.

use proto::config::Workload;
use proto::task::TaskState;
use task_engine::testing::LeaderCore;

use super::fixture::Leader;
use crate::testing::on_all_nodes;

#[test]
fn a_new_leader_reports_an_absent_node_only_if_its_labels_match() {
    for (absent, state) in [(0, TaskState::Failed), (2, TaskState::Succeeded)] {
        let mut leader = Leader::new(Workload::default());
        leader.pass(2_000);
        leader.cluster.set_absent(absent, true);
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
            leader.cluster.set_absent(absent, false);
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
fn a_removed_node_is_dropped_from_new_runs_and_from_resumed_ones() {
    let mut leader = Leader::new(Workload::default());
    leader.pass(2_000);
    let run = leader.submit(on_all_nodes(Some(1)));
    leader.cluster.set_absent(0, true);
    leader.exit("t@n0", 1, None);
    leader.pass(2_000);
    leader.cluster.remove_absent_nodes();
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
