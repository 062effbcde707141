//! Failback delays, and priorities that are not known yet.

use super::*;

/// Returns the first node of the assignment after `by` has passed.
fn first_after(desk: &mut Desk, by: Duration) -> String {
    let effects = desk.after(by);
    desk.commit(effects);
    desk.services[&service("a")].order().first().map(NodeId::to_string).unwrap_or_default()
}

fn delayed_desk() -> Desk {
    let mut desk = Desk::new("n1 n2", "a+", "a@n2");
    desk.cluster.weigh([150, 100], [-60, -1], "");
    desk.cluster.config.services.get_mut(&service("a")).unwrap().failback_delay = ms(30_000);
    desk
}

fn forget_results(desk: &mut Desk, name: &str) {
    let report = desk.cluster.nodes.get_mut(&node(name)).unwrap();
    report.services.get_mut(&service("a")).unwrap().failed_checks = None;
}

#[test]
fn the_delay_restarts_when_the_better_node_fails_a_check() {
    let mut desk = delayed_desk();
    assert_eq!(first_after(&mut desk, ms(0)), "n2");
    assert_eq!(first_after(&mut desk, ms(29_000)), "n2");
    assert!(
        desk.services[&service("a")]
            .assignment
            .as_ref()
            .unwrap()
            .document
            .why
            .ends_with("waiting for failback")
    );
    for failures in ["n1:x", ""] {
        desk.cluster.weigh([150, 100], [-60, -1], failures);
        assert_eq!(first_after(&mut desk, ms(1)), "n2");
    }
    assert_eq!(first_after(&mut desk, ms(29_999)), "n2");
    assert_eq!(desk.placer.wake(), Some(desk.now + ms(1)));
    assert_eq!(first_after(&mut desk, ms(1)), "n1");
}

#[test]
fn the_delay_does_not_apply_to_a_failover() {
    let mut desk = delayed_desk();
    assert_eq!(first_after(&mut desk, ms(0)), "n2");
    desk.cluster.drained.insert(node("n2"), drained());
    assert_eq!(first_after(&mut desk, ms(1)), "n1");
}

#[test]
fn a_provisional_priority_causes_no_failback() {
    let mut desk = Desk::new("n1 n2", "a+", "a@n2");
    desk.cluster.weigh([150, 100], [-60, -1], "n1:x");
    forget_results(&mut desk, "n1");
    assert_eq!(first_after(&mut desk, ms(60_000)), "n2");
}

#[test]
fn an_enabled_service_waits_for_the_priorities_of_all_nodes() {
    let mut desk = Desk::new("n1 n2", "a", "");
    desk.assigned("a", Vec::new(), "the configuration says enabled = false");
    desk.cluster.weigh([150, 100], [-60, -1], "n1:x");
    forget_results(&mut desk, "n1");
    assert_eq!(first_after(&mut desk, ms(1)), "");
    desk.cluster.weigh([150, 100], [-60, -1], "n1:x");
    assert_eq!(first_after(&mut desk, ms(1)), "n2");
}

#[test]
fn a_report_about_a_renamed_check_causes_no_failback() {
    let mut desk = Desk::new("n1 n2", "a+", "a@n2");
    desk.cluster.weigh([150, 100], [-60, -1], "n1:old-name");
    assert_eq!(first_after(&mut desk, ms(0)), "n2");
    assert_eq!(first_after(&mut desk, ms(60_000)), "n2");
}

#[test]
fn failback_waits_for_the_reports_after_the_weighted_checks_change() {
    for (failures, expected) in [("n1:x", "n2"), ("", "n1")] {
        let mut desk = Desk::new("n1 n2", "a+", "a@n2");
        desk.cluster.weigh([90, 100], [0, -1], "");
        assert_eq!(first_after(&mut desk, ms(0)), "n2");
        desk.cluster.weigh([150, 100], [-60, -1], "");
        assert_eq!(first_after(&mut desk, ms(1)), "n2");
        assert!(desk.placer.wake().is_some_and(|at| at <= desk.now + SETTLE));
        desk.cluster.weigh([150, 100], [-60, -1], failures);
        assert_eq!(first_after(&mut desk, SETTLE), expected);
    }
}
