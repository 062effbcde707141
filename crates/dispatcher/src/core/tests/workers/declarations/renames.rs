//! The ticks of a schedule while a deployment renames it.

use proto::level::SEVENTH;
use proto::schedule::Misfire;
use task_engine::testing::workers::KIND;

use super::{Code, NEW, OLD, SETTLE_MS, Site, code, pause};

const SAME: &str = "*/5 * * * * *";

/// Another definition with the same ticks.
const CHANGED: &str = "0-59/5 * * * * *";

#[test]
fn a_rename_and_its_rollback_neither_repeat_nor_drop_a_tick() {
    // The tick at 15 s comes before the connection, before the request that applies the schedule, or after both.
    for delay_ms in (3_000..4_400).step_by(100) {
        let mut site = Site::deployed();
        site.pass(delay_ms);
        for (old, new, name, omitted) in [("v1", "v2", NEW, OLD), ("v2", "v1", OLD, NEW)] {
            site.stop(old);
            site.connect(new, &code(&[name]));
            site.pass(700);
            site.apply(&code(&[name]));
            site.pass(14_300);
            assert!(site.view(omitted).paused && !site.view(name).paused);
            let report = format!("schedule {omitted} is paused because the app shop no longer declares it");
            assert_eq!(site.reports(), [report]);
        }
        site.assert_each_tick_ran_once();
    }
}

#[test]
fn a_tick_between_the_requests_that_apply_several_schedules_runs_once() {
    let mut site = Site::deployed();
    for (old, new, name) in [("v1", "v2", NEW), ("v2", "v1", OLD)] {
        site.stop(old);
        site.connect(new, &code(&[name, "shop-pending"]));
        site.apply(&code(&[name]));
        site.pass(15_000);
    }
    site.assert_each_tick_ran_once();
}

#[test]
fn a_rename_that_changes_the_task_switches_all_schedules_at_one_tick() {
    let version = |kind, schedules| {
        let other = if kind == KIND { "shop.mail" } else { KIND };
        Code { kind, ..code(schedules) }.with_app(|app| app.other_kinds.push(other.to_owned()))
    };
    // The tick at 15 s comes before, between or after the two requests.
    for delay_ms in (3_000..5_400).step_by(200) {
        let mut site = Site::deployed();
        site.pass(delay_ms);
        site.stop("v1");
        site.connect("v2", &version("shop.mail", &[NEW, "shop-yearly"]));
        site.apply(&version("shop.mail", &[NEW]));
        site.pass(1_000);
        site.cron = "@yearly";
        site.apply(&version("shop.mail", &["shop-yearly"]));
        site.pass(15_000);
        assert!(site.view(OLD).paused);

        // The rollback resumes one schedule, and adds another after a tick.
        site.stop("v2");
        site.connect("v1", &version(KIND, &[OLD, "shop-annual"]));
        site.pass(6_000);
        site.apply(&version(KIND, &["shop-annual"]));
        site.pass(15_000);
        assert!(site.view(NEW).paused);
        site.assert_each_tick_ran_once();
    }
}

#[test]
fn a_first_deployment_loses_no_tick_while_a_schedule_is_missing() {
    let mut site = Site::at_level(SEVENTH);
    site.connect("v1", &code(&[NEW, "shop-rejected"]));
    site.apply(&code(&[NEW]));
    site.pass(30_000);
    site.assert_each_tick_ran_once();
}

#[test]
fn a_staged_schedule_runs_the_ticks_that_no_omitted_one_runs() {
    let cases: [fn(&mut Site) -> &'static str; 3] = [
        |site| {
            site.execute(pause());
            KIND
        },
        |site| {
            site.cron = "@yearly";
            site.apply(&code(&[OLD]));
            KIND
        },
        // No worker would start the runs of the omitted schedule.
        |_| "shop.mail",
    ];
    for prepare in cases {
        let mut site = Site::deployed();
        let kind = prepare(&mut site);
        site.stop("v1");
        site.cron = SAME;
        site.connect("v2", &Code { kind, ..code(&[NEW, "shop-pending"]) });
        site.apply(&Code { kind, ..code(&[NEW]) });
        site.pass(10_000);
        assert_eq!(site.view(NEW).counts.tasks, 2);
    }
}

#[test]
fn no_event_during_a_rename_repeats_or_drops_a_tick() {
    let events: [fn(&mut Site); 4] = [
        |site| site.leader.fail_over(),
        |site| drop(site.workers.remove("v2")),
        |site| site.stop("v2"),
        // This version is complete, so it causes the pause while the schedule is staged for the other one.
        |site| site.start("v3", &code(&[NEW])),
    ];
    for event in events {
        for delay_ms in [1_000, 4_900, 5_000, 9_900] {
            let mut site = Site::deployed();
            site.stop("v1");
            site.connect("v2", &code(&[NEW, "shop-pending"]));
            site.apply(&code(&[NEW]));
            site.pass(delay_ms);
            event(&mut site);
            site.pass(SETTLE_MS);
            site.assert_each_tick_ran_once();
        }
    }
}

#[test]
fn a_changed_schedule_stays_staged_if_its_worker_goes_before_it_has_applied_the_others() {
    let events: [fn(&mut Site); 2] = [|site| drop(site.workers.remove("v2")), |site| site.stop("v2")];
    for event in events {
        for (next, omitted) in [(code(&[NEW, "shop-yearly"]), OLD), (code(&[OLD]), NEW)] {
            let mut site = Site::deployed();
            site.stop("v1");
            site.connect("v2", &code(&[NEW, "shop-yearly"]));
            site.cron = CHANGED;
            site.apply(&code(&[NEW]));
            event(&mut site);
            site.pass(3 * SETTLE_MS);
            site.connect("next", &next);
            site.pass(6_000);
            site.cron = "@yearly";
            site.apply(&code(&["shop-yearly"]));
            site.pass(SETTLE_MS);
            assert!(site.view(omitted).paused);
            site.assert_each_tick_ran_once();
        }
    }
}

#[test]
fn a_schedule_with_another_task_or_time_does_not_stand_in_for_a_pending_replacement() {
    for (kind, cron) in [("shop.mail", SAME), (KIND, "@yearly")] {
        let mut site = Site::deployed();
        site.stop("v1");
        site.connect("v2", &code(&[NEW, "shop-other"]));
        site.cron = cron;
        site.apply(&Code { kind, ..code(&["shop-other"]) });
        site.pass(SETTLE_MS);
        site.assert_only_reported(OLD);
    }
}

#[test]
fn a_rename_shortly_after_a_leader_change_repeats_no_tick() {
    let events: [fn(&mut Site); 3] = [|_| {}, |site| site.leader.fail_over(), |site| site.execute(pause())];
    for event in events {
        for (cron, delay_ms) in
            [SAME, CHANGED].into_iter().flat_map(|it| [0, 3_000, 15_000].map(|ms| (it, ms)))
        {
            let mut site = Site::deployed();
            site.stop("v1");
            site.leader.fail_over();
            site.pass(delay_ms);
            site.cron = cron;
            site.start("v2", &code(&[NEW]));
            site.pass(11_000);
            event(&mut site);
            site.pass(SETTLE_MS);
            assert!(site.view(OLD).paused);
            site.assert_each_tick_ran_once();
        }
    }
}

#[test]
fn a_leader_change_before_the_pause_repeats_no_tick_while_the_workers_reconnect() {
    let mail = code(&[]).with_app(|app| app.entry_point = "mail".to_owned());
    for cron in [SAME, CHANGED] {
        for absent_ms in [1_000, 6_000, 25_000] {
            let mut site =
                Site { misfire: Misfire::Skip, misfire_grace_ms: 1_000, ..Site::at_level(SEVENTH) };
            site.start("v1", &code(&[OLD]));
            site.connect("mail", &mail);
            site.pass(11_000);
            site.cron = cron;
            site.start("v2", &code(&[NEW]));
            site.pass(2_000);
            site.workers.remove("v1");
            site.fail_over_without("v2", absent_ms);
            site.pass(SETTLE_MS);
            assert!(site.view(OLD).paused);
            site.assert_each_tick_ran_once();
        }
    }
}

#[test]
fn a_leader_change_between_the_requests_that_apply_several_schedules_repeats_no_tick() {
    let mut site = Site::deployed();
    // A deployment adds a schedule, and its rollback resumes one that has run before.
    for (old, new, name, cron, omitted) in [("v1", "v2", NEW, CHANGED, OLD), ("v2", "v1", OLD, SAME, NEW)] {
        let last = format!("shop-yearly-{new}");
        site.stop(old);
        site.connect(new, &code(&[name, &last]));
        site.cron = cron;
        site.apply(&code(&[name]));
        site.fail_over_without(new, 12_000);
        site.pass(6_000);
        site.cron = "@yearly";
        site.apply(&code(&[&last]));
        site.pass(SETTLE_MS);
        assert!(site.view(omitted).paused);
        site.assert_each_tick_ran_once();
    }
}

#[test]
fn a_leader_change_before_the_first_request_that_applies_a_schedule_repeats_no_tick() {
    for schedules in [&[NEW][..], &[NEW, "shop-yearly"]] {
        let mut site = Site::deployed();
        site.stop("v1");
        site.connect("v2", &code(schedules));
        let slow = site.workers.remove("v2").unwrap();
        site.leader.fail_over();
        site.cron = CHANGED;
        site.apply(&code(&[NEW]));
        site.pass(12_000);
        site.workers.insert("v2", slow);
        site.pass(6_000);
        site.cron = "@yearly";
        site.apply(&code(&schedules[1..]));
        site.pass(SETTLE_MS);
        assert!(site.view(OLD).paused);
        site.assert_each_tick_ran_once();
    }
}

#[test]
fn a_correction_of_an_unfinished_deployment_repeats_no_tick() {
    let mut site = Site::deployed();
    for (old, new, cron) in [("v1", "v2", CHANGED), ("v2", "v3", "0-55/5 * * * * *")] {
        site.stop(old);
        site.connect(new, &code(&[NEW, "shop-yearly"]));
        site.cron = cron;
        site.apply(&code(&[NEW]));
        site.pass(6_000);
    }
    site.cron = "@yearly";
    site.apply(&code(&["shop-yearly"]));
    site.pass(SETTLE_MS);
    assert!(site.view(OLD).paused);
    site.assert_each_tick_ran_once();
}

#[test]
fn an_added_schedule_skips_no_tick_for_one_that_its_version_retains() {
    let mut site = Site::deployed();
    site.connect("v2", &code(&[OLD, NEW, "shop-rejected"]));
    site.apply(&code(&[NEW]));
    site.stop("v1");
    site.stop("v2");
    site.pass(10_000);
    assert_eq!(site.view(NEW).counts.tasks, 2);
}

#[test]
fn a_schedule_that_an_older_sdk_resumes_skips_no_tick() {
    let mut site = Site::renamed();
    let before = site.view(OLD).counts.tasks;
    site.stop("v2");
    site.start("older", &Code { app: None, ..code(&[OLD]) });
    site.pass(10_000);
    assert_eq!(site.view(OLD).counts.tasks, before + 2);
}

#[test]
fn a_deferred_tick_runs_if_the_replacement_came_later() {
    let events: [fn(&mut Site); 2] = [|_| {}, |site| site.leader.fail_over()];
    for event in events {
        let mut site = Site::at_level(SEVENTH);
        site.start("v1", &code(&[OLD]));
        site.connect("v2", &code(&[NEW, "shop-yearly"]));
        site.cron = "@yearly";
        site.apply(&code(&["shop-yearly"]));
        site.workers.clear();
        site.leader.fail_over();
        site.pass(14_900);
        assert!(site.ticks().is_empty());

        site.connect("v2", &code(&[NEW, "shop-yearly"]));
        site.cron = CHANGED;
        site.apply(&code(&[NEW]));
        event(&mut site);
        site.pass(SETTLE_MS);
        assert!(site.view(OLD).paused);
        site.assert_each_tick_ran_once();
    }
}

#[test]
fn no_tick_is_lost_while_a_new_leader_waits_for_the_declaring_worker() {
    for (cron, period_ms) in [("* * * * *", 60_000), (SAME, 5_000)] {
        for misfire_grace_ms in [1_000, 15_000, 60_000] {
            let mut site = Site { cron, misfire: Misfire::Skip, misfire_grace_ms, ..Site::at_level(SEVENTH) };
            site.start("v1", &code(&[OLD]));
            site.start("v2", &code(&[]));
            site.pass(55_000);
            site.fail_over_without("v1", 25_000);
            site.pass(SETTLE_MS);
            assert_eq!(site.view(OLD).counts.tasks, site.leader.ms / period_ms);
        }
    }
}

#[test]
fn a_new_leader_defers_no_tick_after_a_deployment_has_finished() {
    let mut site = Site::at_level(SEVENTH);
    site.start("v1", &code(&[OLD, "shop-other"]));
    site.replace("v1", "v2", &code(&[NEW, "shop-other"]));
    site.stop("v2");
    site.leader.fail_over();
    let before = site.ticks().len();
    site.pass(5_000);
    assert_eq!(site.ticks().len(), before + 2);
}

#[test]
fn both_schedules_run_if_no_worker_reaches_the_new_leader() {
    let mut site = Site { misfire: Misfire::Skip, misfire_grace_ms: 1_000, ..Site::at_level(SEVENTH) };
    site.start("v1", &code(&[OLD]));
    site.start("v2", &code(&[NEW]));
    site.workers.clear();
    site.leader.fail_over();
    site.pass(2 * SETTLE_MS);
    assert_eq!([OLD, NEW].map(|name| site.view(name).counts.tasks), [site.leader.ms / 5_000; 2]);
}

#[test]
fn a_renamed_schedule_skips_no_tick_for_another_omitted_one() {
    let mut site = Site::at_level(SEVENTH);
    site.connect("v1", &code(&[OLD, "shop-other"]));
    site.apply(&code(&[OLD]));
    site.cron = CHANGED;
    site.apply(&code(&["shop-other"]));
    site.pass(SETTLE_MS);
    site.stop("v1");
    site.cron = SAME;
    site.connect("v2", &code(&[NEW, "shop-pending"]));
    site.apply(&code(&[NEW]));
    site.pass(SETTLE_MS);
    let count = |name| site.view(name).counts.tasks;
    assert_eq!(count(OLD) + count(NEW), count("shop-other"));
}
