//! `@reboot` schedules, which depend on the boots that the controller of runs observes.

use proto::Incarnation;
use proto::config::{PlannedSchedule, Workload};
use proto::runner::Boot;
use proto::schedule::ScheduleSpec;
use proto::task::TaskSpec;
use runs::testing::command;
use task_store::Owner;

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

#[test]
fn boots_of_former_nodes_are_deleted_without_running_again() {
    const DAY_MS: u64 = 86_400_000;
    let spec = ScheduleSpec::new("@reboot", TaskSpec { name: Some("up".to_owned()), ..command(&["true"]) });
    let schedules = [("s".parse().unwrap(), PlannedSchedule { spec, paused: None })].into();
    let mut leader = Leader::new(Workload { schedules, ..Workload::default() });
    let retention = &mut leader.core().engine.internals().settings.retention;
    (retention.count, retention.schedule_count, retention.state_age) = (0, 0, Default::default());
    let schedule = |leader: &Leader| leader.cluster.core.db().schedules_after(None).next().unwrap().clone();
    let boot = Boot { id: Incarnation::from_u128(7), at_ms: 1_500 };
    leader.cluster.nodes[1].capacity.boot = Some(boot);
    leader.pass(3_000);
    leader.exit("up", 0, None);
    leader.cluster.set_absent(1, true);
    leader.pass(3_000);
    leader.cluster.remove_absent_nodes();
    leader.pass(20_000);
    let id = schedule(&leader).id;
    for n in 0..999 {
        leader.core().engine.control().put_entry(Owner::Boots, &format!("{id}/old{n}"), &boot.id);
    }
    for (level, days, entries) in [(5, 10, 1_000), (6, 6, 1_001), (6, 4, 1)] {
        leader.cluster.set_level(level);
        for _ in 0..days {
            leader.cluster.advance(DAY_MS);
        }
        assert_eq!(leader.cluster.core.db().entry_names(Owner::Boots).count(), entries);
    }

    leader.fail_over();
    leader.cluster.set_absent(1, false);
    leader.pass(3_000);
    assert_eq!(schedule(&leader).progress.counts.tasks, 1, "the node has returned without a reboot");
    let at_ms = leader.cluster.ms - 5 * DAY_MS;
    leader.cluster.nodes[0].capacity.boot = Some(Boot { at_ms, ..boot });
    leader.pass(3_000);
    assert_eq!(schedule(&leader).progress.counts.tasks, 2, "a machine may join days after its boot");
}
