//! `@reboot` schedules, which depend on the boots that the controller of runs observes.

use proto::Incarnation;
use proto::config::{PlannedSchedule, Workload};
use proto::runner::Boot;
use proto::schedule::ScheduleSpec;
use proto::task::TaskSpec;
use runs::testing::command;

use super::fixture::Leader;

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
