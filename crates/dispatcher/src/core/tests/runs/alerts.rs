//! Notices about stalled runs and lasting conditions.

use proto::config::Workload;
use proto::job::Job;
use proto::notify::{CertificateExpiry, DeliveryError, Event, Route};
use proto::task::{Condition, TaskSpec};
use runs::testing::{call, command, on_all_nodes, step, workload};

use super::fixture::Leader;
use super::notices::{deliver, notifying};

const NONE: [&str; 0] = [];

fn subscribed(route: Route) -> Workload {
    let other = Route { kinds: vec!["other.*".to_owned()], degraded_after_ms: None, ..route.clone() };
    Workload {
        routes: [("ops".to_owned(), route), ("other".to_owned(), other)].into(),
        ..Workload::default()
    }
}

fn reason(leader: &mut Leader) -> String {
    leader.core().notices().notices_of("ops").pop().unwrap().reason
}

fn run(leader: &mut Leader, code: i32) {
    leader.submit(TaskSpec { name: Some("t".to_owned()), ..command(&["true"]) });
    leader.exit("t", code, None);
    leader.core().take_counted();
}

#[test]
fn a_stalled_step_is_reported_once_while_another_runs_and_its_run_recovers() {
    let mut second = step("b", &[("a", Condition::Success)]);
    second.task.labels.insert("node".to_owned(), "n2".to_owned());
    let job = Job { steps: vec![step("a", &[]), second, step("long", &[])], ..Job::default() };
    let mut leader = Leader::new(notifying(workload(job)));
    leader.cluster.set_absent(2, true);
    leader.pass(20_000);
    deliver(&mut leader);
    leader.submit(call());
    leader.pass(5_000);
    leader.exit("a", 0, None);
    leader.pass(2_500);
    assert_eq!(deliver(&mut leader), NONE);
    leader.pass(500);
    assert!(reason(&mut leader).starts_with("the run has been stalled at step b for 3"));
    assert_eq!(deliver(&mut leader), ["late job j"]);
    leader.exit("long", 0, None);
    leader.fail_over();
    leader.pass(10_000);
    assert_eq!(deliver(&mut leader), NONE);
    leader.cluster.set_absent(2, false);
    leader.pass(2_000);
    leader.exit("b", 0, None);
    assert_eq!(deliver(&mut leader).last().unwrap(), "recovered job j");
}

#[test]
fn a_step_that_works_through_its_tasks_is_not_stalled() {
    let mut leader = Leader::new(notifying(Workload::default()));
    leader.pass(5_000);
    leader.submit(on_all_nodes(Some(1)));
    for node in ["t@n0", "t@n1", "t@n2"] {
        leader.pass(5_000);
        leader.exit(node, 0, None);
    }
    assert_eq!(deliver(&mut leader), NONE);
}

#[test]
fn an_absent_node_does_not_hide_the_failure_of_another() {
    let mut leader = Leader::new(notifying(Workload::default()));
    leader.pass(2_000);
    leader.cluster.set_absent(0, true);
    leader.submit(on_all_nodes(None));
    leader.pass(32_000);
    leader.exit("t@n1", 0, None);
    leader.exit("t@n2", 7, Some("disk full"));
    let notice = leader.core().notices().notices_of("ops").pop().unwrap();
    assert!(notice.reason.starts_with("the task failed on n2"), "{notice:?}");
    assert!(notice.reason.ends_with("all failures: node n2 and node n0"), "{notice:?}");
    assert_eq!(notice.output.as_deref(), Some("disk full"));
}

#[test]
fn an_old_backlog_is_reported_once_across_leaders_and_revisions() {
    let mut for_worker = TaskSpec::new("mail", b"{}".to_vec());
    for_worker.rules.get_or_insert_default().worker = true;
    let mut for_no_node = command(&["true"]);
    for_no_node.labels.insert("role".to_owned(), "none".to_owned());
    for spec in [for_worker, for_no_node] {
        let config = subscribed(Route { backlog_after_ms: Some(4_000), ..Route::default() });
        let (mut leader, subject) = (Leader::new(config.clone()), format!("queue of kind {}", spec.kind));
        let id = leader.submit(spec);
        leader.pass(6_000);
        assert_eq!(deliver(&mut leader), NONE);
        leader.pass(4_000);
        assert_eq!(deliver(&mut leader), [format!("backlog {subject}")]);
        leader.configure(config);
        leader.fail_over();
        leader.pass(10_000);
        let now = leader.cluster.now();
        leader.core().engine.control().cancel(now, id).unwrap();
        leader.pass(3_000);
        assert_eq!(deliver(&mut leader), NONE);
        leader.pass(3_000);
        assert_eq!(deliver(&mut leader), [format!("recovered {subject}")]);
    }
}

#[test]
fn the_most_common_error_is_that_of_the_reported_period() {
    let mut leader = Leader::new(subscribed(Route { failing_after_ms: Some(2_000), ..Route::default() }));
    for (codes, expected) in [
        (&[3; 20][..], "most common error: exit 3"),
        (&[0; 5], "0 of 5 attempts failed"),
        (&[3, 4, 4, 4, 5], "most common error: exit 4"),
    ] {
        codes.iter().for_each(|code| run(&mut leader, *code));
        leader.pass(5_000);
        let reason = reason(&mut leader);
        assert!(reason.contains(expected), "{reason}");
        deliver(&mut leader);
    }
}

#[test]
fn a_failing_kind_recovers_only_when_it_mostly_succeeds() {
    let mut leader = Leader::new(subscribed(Route { failing_after_ms: Some(2_000), ..Route::default() }));
    for (failed, succeeded, expected) in [
        (4, 0, ""),
        (4, 4, ""),
        (5, 3, "failing kind exec"),
        (8, 0, ""),
        (0, 0, ""),
        (3, 5, ""),
        (2, 6, "recovered kind exec"),
    ] {
        (0..failed + succeeded).for_each(|index| run(&mut leader, i32::from(index < failed)));
        leader.pass(5_000);
        assert_eq!(deliver(&mut leader).concat(), expected, "{failed} failed, {succeeded} succeeded");
        leader.fail_over();
        leader.pass(1_000);
    }
}

#[test]
fn only_lasting_changes_of_the_cluster_health_are_reported() {
    let mut leader = Leader::new(subscribed(Route { degraded_after_ms: Some(2_000), ..Route::default() }));
    for (counts, expected) in [
        ([1, 1, 0, 1, 1], ""),
        ([1; 5], "degraded cluster"),
        ([1; 5], ""),
        ([0, 0, 1, 0, 0], ""),
        ([2; 5], "degraded cluster"),
        ([1, 1, 2, 2, 2], ""),
        ([0; 5], "recovered cluster"),
        ([0; 5], ""),
    ] {
        for count in counts {
            let now = leader.cluster.now();
            leader.core().observe_health(now, &vec!["problem".to_owned(); count]);
            leader.pass(1_000);
        }
        assert_eq!(deliver(&mut leader).concat(), expected, "{counts:?}");
        leader.fail_over();
    }
}

#[test]
fn an_expiry_is_reported_once_for_each_reminder_and_only_to_general_targets() {
    let route = Route { events: [Event::Failed, Event::Recovered].into(), ..Route::default() };
    let mut leader = Leader::new(subscribed(route));
    for (days, expected) in [
        (Some(15), ""),
        (Some(13), "failed certificate"),
        (None, ""),
        (Some(12), ""),
        (Some(6), "failed certificate"),
        (Some(9), ""),
        (Some(1), "failed certificate"),
        (Some(0), "failed certificate"),
        (Some(365), "recovered certificate"),
        (Some(365), ""),
    ] {
        let now = leader.cluster.now();
        let certificate = days.map(|days: u64| CertificateExpiry {
            subject: "certificate".to_owned(),
            expires_ms: now.wall_ms + days * 86_400_000,
            hint: String::new(),
        });
        leader.core().observe_certificates(now, certificate.as_slice());
        leader.pass(1_000);
        assert_eq!(leader.core().notices().notices_of("other"), []);
        assert_eq!(deliver(&mut leader).concat(), expected, "{days:?}");
        leader.fail_over();
    }
}

#[test]
fn notices_for_a_deferred_recipient_survive_the_leader_and_yield_to_new_ones() {
    let route = Route { events: [Event::Failed].into(), kinds: vec!["*".to_owned()], ..Route::default() };
    let mut leader = Leader::new(subscribed(route));
    for _ in 0..300 {
        run(&mut leader, 1);
        let notice = leader.core().notices().notices_of("ops").pop().unwrap();
        assert_eq!((notice.subject.as_str(), notice.count, notice.deferred.len()), ("task t", 1, 0));
        leader.core().notices_delivered("ops", &[(notice.id, 1)], &[7]);
    }
    leader.settle();
    leader.fail_over();
    assert_eq!(reason(&mut leader), "exit 1 (attempt 1)");
    let notices = leader.core().notices().notices_of("ops");
    assert!(notices.len() == 256 && notices.iter().all(|notice| notice.deferred == [7]));
    for _ in 0..2 {
        leader.core().discard_notices("ops", &[(notices[0].id, 1)]);
    }
    let state = leader.core().update_targets([].into()).remove("ops").unwrap();
    assert_eq!((state.pending, state.discarded, state.discarded_ms.is_some()), (255, 45, true));
}

#[test]
fn the_error_of_a_target_outlasts_leaders_and_revisions_but_not_the_target() {
    let config = subscribed(Route::default());
    let mut leader = Leader::new(config.clone());
    let error = Some(DeliveryError { message: "refused".to_owned(), ..DeliveryError::default() });
    leader.core().update_targets([("ops".to_owned(), error.clone())].into());
    leader.settle();
    leader.fail_over();
    leader.configure(config.clone());
    assert_eq!(leader.core().update_targets([].into())["ops"].error, error);
    let mut without = config.clone();
    without.routes.remove("ops");
    leader.configure(without);
    leader.configure(config);
    assert_eq!(leader.core().update_targets([].into())["ops"].error, None);
}
