//! Failsafe mode never gives an address to two nodes or runs two attempts, it recovers once the faults end, and the search detects
//! the removal of each rule.

use model::failsafe::{Bug, Scenario, Size, explore};

#[test]
fn failsafe_mode_is_safe_and_recovers_in_every_small_scenario() {
    for scenario in Scenario::all(Size::Small) {
        let report = explore(&scenario);
        assert!(report.passes(), "{report}");
    }
}

#[test]
fn each_removed_rule_of_failsafe_mode_is_detected() {
    // (bug, scenario, a part of the shortest trace)
    let rows = [
        (Bug::Majority, "service/messages", "m1 accepts the responses"),
        (Bug::Majority, "attempt/messages", "m1 accepts the responses"),
        (Bug::NoRestartWait, "service/restarts", "m2 crashes"),
        (Bug::NoRestartWait, "attempt/restarts", "m2 crashes"),
        (Bug::NoCleanup, "service/restarts", "m2 crashes"),
        (Bug::NoGraceAfterPromise, "service/messages", "m2 releases the service"),
        (Bug::ToleranceAfterPromise, "tolerance/messages", "m1 accepts the responses"),
        (Bug::NoSponsor, "service/joining", "m3 takes the service"),
        (Bug::NoSponsor, "attempt/joining", "m3 leads"),
        (Bug::NoSponsorWait, "service/joining", "n3#3 (pending)"),
        (Bug::NoSponsorWait, "attempt/joining", "n3#3 (pending)"),
        (Bug::EarlyAbstention, "attempt/abstaining", "n2#2 (abstains)"),
        (Bug::NoSuccessorWait, "attempt/forgetting", "`taskd node release n2`"),
        (Bug::NoSuccessorWait, "service/stopping", "n2#2 (withdrawn)"),
        (Bug::NoSuccessorWait, "service/restoring", "two nodes have the address"),
        (Bug::EarlyForget, "service/forgetting", "m2 forgets n3"),
        (Bug::NoWithdrawal, "attempt/succeeding", "cannot take over without an operator"),
        (Bug::WithdrawalWithCopy, "service/stopping", "two nodes have the address"),
        (Bug::WithdrawalWithCopy, "attempt/stopping", "two attempts are running"),
        (Bug::LeavesAdmitted, "service/leaving", "two nodes have the address"),
        (Bug::LeavesAdmitted, "attempt/leaving", "two attempts are running"),
        (Bug::LeavesWithService, "service/leaving", "two nodes have the address"),
        (Bug::ForgottenRemoval, "service/leaving", "two nodes have the address"),
        (Bug::ForgottenRemoval, "attempt/leaving", "two attempts are running"),
        (Bug::LeavesOneSponsor, "service/leaving", "cannot take over without an operator"),
        (Bug::IgnoredRename, "service/renaming", "cannot take over without an operator"),
        (Bug::TrustedCopy, "service/cloning", "two nodes have the address"),
        (Bug::TrustedCopy, "attempt/cloning", "m3 receives a copy of the disk of m1"),
        (Bug::TrustedAddress, "service/cloning", "two nodes have the address"),
        (Bug::TrustedImage, "service/reverting", "two nodes have the address"),
        (Bug::TrustedImage, "attempt/reverting", "two attempts are running"),
        (Bug::NoRebootWait, "service/reverting", "two nodes have the address"),
        (Bug::NoRebootWait, "attempt/reverting", "two attempts are running"),
        (Bug::ReplacedLastNode, "service/replacing", "two nodes have the address"),
        (Bug::ReplacedLastNode, "attempt/replacing", "two attempts are running"),
        (Bug::ReplacedMember, "service/returning", "the roster never stops changing"),
        (Bug::NoVacancyWait, "service/returning", "m3 starts as n2"),
        (Bug::RetainedTenure, "service/returning", "m3 starts as n1"),
        (Bug::EarlyResume, "service/returning", "m2 resumes the service"),
        (Bug::NoRestoreDelay, "service/restoring", "two nodes have the address"),
        (Bug::NoRestoreDelay, "attempt/restoring", "two attempts are running"),
        (Bug::NoNewcomerWait, "attempt/restoring", "two attempts are running"),
        (Bug::IgnoredRestore, "service/restoring", "two nodes have the address"),
        (Bug::IgnoredRestore, "attempt/restoring", "two attempts are running"),
    ];
    for (bug, name, step) in rows {
        let report = explore(&Scenario::planted(name, bug).unwrap());
        println!("{bug:?}: {report}\n");
        assert!(report.violation.is_some_and(|trace| trace.contains(step)), "{bug:?} in {name}");
    }
}
