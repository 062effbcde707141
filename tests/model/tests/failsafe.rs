//! Failsafe mode never gives an address to two nodes or runs two attempts, and the search detects the removal of each rule.

use model::failsafe::{Bug, Scenario, Size, explore};

#[test]
fn failsafe_mode_is_safe_in_every_small_scenario() {
    for scenario in Scenario::all(Size::Small) {
        let report = explore(&scenario);
        assert!(report.passes(), "{report}");
    }
}

#[test]
fn each_removed_rule_of_failsafe_mode_is_detected() {
    // (bug, scenario, a step of the shortest trace)
    let rows = [
        (Bug::Majority, "service/messages", "n1 accepts the responses"),
        (Bug::Majority, "attempt/messages", "n1 accepts the responses"),
        (Bug::NoRestartWait, "service/restarts", "n2 crashes"),
        (Bug::NoRestartWait, "attempt/restarts", "n2 crashes"),
        (Bug::NoCleanup, "service/restarts", "n2 crashes"),
        (Bug::NoGraceAfterPromise, "service/messages", "n2 releases the service"),
        (Bug::ToleranceAfterPromise, "tolerance/messages", "n1 accepts the responses"),
        (Bug::NoSponsor, "service/joining", "n3 takes the service"),
        (Bug::NoSponsor, "attempt/joining", "n3 leads"),
        (Bug::NoSponsorWait, "service/joining", "n3 (pending)"),
        (Bug::NoSponsorWait, "attempt/joining", "n3 (pending)"),
        (Bug::EarlyAbstention, "attempt/abstaining", "n2 (abstains)"),
        (Bug::NoOrphanWait, "attempt/forgetting", "`taskd node release` for n2"),
        (Bug::EarlyForget, "service/forgetting", "n2 forgets n3"),
    ];
    for (bug, name, step) in rows {
        let report = explore(&Scenario::planted(name, bug).unwrap());
        println!("{bug:?}: {report}\n");
        assert!(report.violation.is_some_and(|trace| trace.contains(step)), "{bug:?} in {name}");
    }
}
