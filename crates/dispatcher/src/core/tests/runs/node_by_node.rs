//! The reports of nodes that a run has skipped.

use proto::job::{Job, RunQuery, UnavailableNodes};
use proto::task::TaskState;
use runs::testing::{call, on_all_nodes, rolling, step, turns, valid_job, workload};

use super::fixture::Leader;
use super::notices::{deliver, notifying};

#[test]
fn skipped_nodes_are_reported_in_the_status_the_result_and_a_notice() {
    let mut steps = vec![step("a", &[])];
    steps[0].task.rules = on_all_nodes(Some(1)).rules;
    let plain = Job { unavailable_nodes: Some(UnavailableNodes::Skip), ..valid_job(steps) };
    for (job, names) in
        [(rolling(Some(UnavailableNodes::Skip)), turns("n1 n2")), (plain, "a@n1 a@n2".to_owned())]
    {
        let mut leader = Leader::at_fourth_level(notifying(workload(job)));
        leader.set_drained("n0", true);
        let run = leader.submit(call());
        leader.fail_over();
        leader.pass(2_000);
        let view = leader.core().run_view(&run.to_string(), &RunQuery::default()).unwrap();
        assert_eq!(view.task.note.as_deref(), Some("skipped 1 node: n0 is drained"));
        leader.succeed_in_turn(&names);
        assert_eq!(
            (leader.task(run).state(), leader.note(run)),
            (TaskState::Succeeded, "skipped 1 node: n0 is drained")
        );
        assert!(leader.task(run).view(true).result.unwrap().ends_with(r#","$skipped":{"n0":"is drained"}}"#));
        assert_eq!(deliver(&mut leader), ["missed job j"]);

        ["n1", "n2"].into_iter().for_each(|node| leader.set_drained(node, true));
        let run = leader.submit(call());
        assert!(
            leader.task(run).state() == TaskState::Failed
                && leader.note(run).starts_with("no node is available")
        );
    }
}
