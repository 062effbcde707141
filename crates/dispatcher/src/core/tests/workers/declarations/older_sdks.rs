//! Deployments that add or remove workers whose SDK sends no declaration.

use proto::level::SEVENTH;

use super::{Code, NEW, OLD, SETTLE_MS, Site, code};

#[test]
fn a_rollback_to_an_older_sdk_reports_only_the_schedules_that_it_lacks() {
    let older = Code { app: None, ..code(&[OLD]) };
    for is_rolling in [false, true] {
        let mut site = Site::at_level(SEVENTH);
        site.start("0.6", &older);
        site.replace("0.6", "v2", &code(&[OLD, NEW]));
        site.start("restarted", &code(&[OLD, NEW]));
        site.stop("restarted");
        site.pass(SETTLE_MS);
        if is_rolling {
            site.start("0.6", &older);
            site.stop("v2");
        } else {
            site.replace("v2", "0.6", &older);
        }
        site.leader.fail_over();
        site.pass(SETTLE_MS);
        site.assert_only_reported(NEW);
        assert_eq!(site.reports().len(), 1);

        site.replace("0.6", "with both", &Code { app: None, ..code(&[OLD, NEW]) });
        assert!(site.reports().is_empty());
    }
}

#[test]
fn a_rolling_downgrade_of_the_sdk_reports_nothing() {
    let older = Code { app: None, ..code(&[OLD]) };
    for applies_first in [false, true] {
        let mut site = Site::deployed();
        site.pass(SETTLE_MS);
        if applies_first {
            site.apply(&older);
            site.pass(2_000);
            site.connect("0.6", &older);
        } else {
            site.start("0.6", &older);
        }
        site.pass(1_000);
        site.stop("v1");
        site.leader.fail_over();
        site.pass(SETTLE_MS);
        assert!(site.reports().is_empty() && site.view(OLD).undeclared.is_none());
    }
}

#[test]
fn the_rollback_of_a_rolling_upgrade_of_the_sdk_reports_the_added_schedule() {
    let mut site = Site::at_level(SEVENTH);
    site.start("0.6", &Code { app: None, ..code(&[OLD]) });
    site.pass(SETTLE_MS);
    for name in ["first", "second"] {
        site.start(name, &code(&[OLD, NEW]));
        site.pass(1_000);
    }
    site.stop("first");
    site.stop("second");
    site.pass(SETTLE_MS);
    site.assert_only_reported(NEW);
}

#[test]
fn a_schedule_stays_resumed_if_an_older_sdk_applies_it_before_it_connects() {
    let older = Code { app: None, ..code(&[OLD]) };
    let mut site = Site::renamed();
    site.apply(&older);
    site.pass(2_000);
    site.connect("0.6", &older);
    site.pass(SETTLE_MS);
    assert!(!site.view(OLD).paused);
    site.stop("0.6");
    site.pass(1_000);
    assert!(site.view(OLD).paused);
}
