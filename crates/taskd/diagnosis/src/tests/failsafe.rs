//! The status of failsafe mode.

use proto::failsafe::FailsafeStatus;
use proto::finding::Advice;
use proto::status::{AbsentNode, FenceStatus, Health};

use super::{healthy, node, s, silent};
use crate::health::is_ready;
use crate::input::{Link, StatusInput};
use crate::summary::diagnose;

fn with_roster(mut input: StatusInput, change: impl FnOnce(&mut FailsafeStatus)) -> StatusInput {
    let mut status = FailsafeStatus::default();
    status.enabled = true;
    status.roster = ["n1", "n2", "n3"].map(node).into();
    change(&mut status);
    input.failsafe = Some(status);
    input
}

fn outage(change: impl FnOnce(&mut FailsafeStatus)) -> StatusInput {
    let link = Link::Over { why: "the session expired".to_owned(), since: s(40.0), tries: 9 };
    with_roster(StatusInput { link, leader: None, serving: None, ..healthy() }, change)
}

#[test]
fn an_outage_reports_what_happens_to_addresses_and_tasks() {
    let mut partitioned = outage(|_| ());
    silent(&mut partitioned.members[2]);
    let rows = [
        // Each row has the input, a part of the summary, and whether the node is ready.
        (
            outage(|it| it.active = true),
            "; failsafe mode is keeping virtual IPs and running tasks only where",
            true,
        ),
        (outage(|it| it.enabled = false), "; failsafe mode is off, so virtual IPs are removed", false),
        (outage(|it| it.problem = Some("it is off on n1".to_owned())), "because it is off on n1, so", false),
        (partitioned, "; failsafe mode is unavailable because n3 is absent, so", false),
    ];
    for (input, expected, ready) in rows {
        let diagnosis = diagnose(&input);
        assert!(diagnosis.summary.contains(expected), "{}", diagnosis.summary);
        assert_eq!(diagnosis.hint.unwrap().message.contains("do not stop any node"), ready, "{expected}");
        assert_eq!(is_ready(&input).is_ok(), ready, "{expected}");
    }
}

#[test]
fn a_node_without_promises_does_not_claim_that_addresses_are_kept() {
    let summary = diagnose(&outage(|_| ())).summary;
    assert!(summary.contains("; failsafe mode is not active, so check"), "{summary}");
}

#[test]
fn an_absent_node_makes_it_unavailable_and_the_hint_leads_to_its_release() {
    let absent =
        |stopped| vec![AbsentNode { node: node("n4"), address: String::new(), since_ms: 0, stopped }];
    // The last row is the state after `node forget`.
    for (absent, health) in
        [(absent(true), Health::Healthy), (absent(false), Health::Degraded), (Vec::new(), Health::Degraded)]
    {
        for active in [false, true] {
            let input = with_roster(StatusInput { absent: absent.clone(), ..healthy() }, |it| {
                it.active = active;
                it.roster.push(node("n4"));
            });
            assert_eq!(crate::failsafe::status(&input).unwrap().problem.as_deref(), Some("n4 is absent"));
            let diagnosis = diagnose(&input);
            assert_eq!(diagnosis.health, health, "{diagnosis:?}");
            assert!(
                diagnosis.hint.is_none_or(|it| it.message.contains("taskd node release n4")),
                "{absent:?}"
            );
        }
    }
}

#[test]
fn a_pending_node_is_reported_after_a_minute_or_without_a_sponsor() {
    let mut input = with_roster(healthy(), |it| it.pending = vec![node("n3")]);
    input.pending_for.insert(node("n3"), s(59.0));
    assert_eq!(diagnose(&input).health, Health::Healthy);
    input.pending_for.insert(node("n3"), s(61.0));
    let summary = diagnose(&input).summary;
    assert!(
        summary.contains("n3 cannot take over") && summary.contains("pending for 1 min 1 s"),
        "{summary}"
    );

    let diagnosis = diagnose(&with_roster(healthy(), |it| {
        it.pending = it.roster.clone();
        it.awaited = vec![node("old1"), node("old2")];
        it.roster.extend(it.awaited.clone());
    }));
    assert_eq!(diagnosis.health, Health::Degraded);
    assert_eq!(diagnosis.hint.unwrap().command.unwrap().line, "taskd node release old1 old2");
}

#[test]
fn a_node_that_waits_for_its_namesake_is_not_told_to_start_it() {
    let diagnosis = diagnose(&with_roster(healthy(), |it| it.awaited = vec![node("n2")]));
    assert!(diagnosis.summary.contains("n2 cannot take over"), "{}", diagnosis.summary);
    let expected = "make sure that the previous n2 is powered off, and then run taskd node release n2";
    assert_eq!(diagnosis.hint.unwrap().message, expected);
}

#[test]
fn a_node_that_cannot_join_is_not_told_to_keep_running() {
    let mut input = outage(|it| it.active = true);
    input.own.barrier = Some(Advice::new("ZooKeeper contains a different cluster", "stop this node"));
    assert!(!diagnose(&input).hint.unwrap().message.contains("do not stop any node"));
}

#[test]
fn an_absent_node_that_sends_heartbeats_is_not_missing() {
    let mut input = healthy();
    input.members.remove(2);
    input.absent = vec![AbsentNode { node: node("n3"), address: String::new(), since_ms: 0, stopped: false }];
    input.sessionless = vec![node("n3")];
    let diagnosis = diagnose(&input);
    assert!(
        diagnosis.summary.ends_with("members; n3 is running but has no ZooKeeper session"),
        "{diagnosis:?}"
    );
    assert!(diagnosis.hint.unwrap().message.starts_with("on n3: check the connection"));
}

#[test]
fn a_renamed_node_is_to_be_forgotten_instead_of_started() {
    let mut input = healthy();
    let address = input.members[2].address.clone();
    input.absent = vec![AbsentNode { node: node("old"), address, since_ms: 0, stopped: false }];
    let diagnosis = diagnose(&input);
    assert!(diagnosis.summary.ends_with("and n3 now has its address"), "{diagnosis:?}");
    assert_eq!(diagnosis.hint.unwrap().command.unwrap().line, "taskd node forget old");
}

#[test]
fn an_outage_names_the_node_that_failsafe_mode_needs() {
    let mut input = outage(|_| ());
    silent(&mut input.members[2]);
    assert!(diagnose(&input).hint.unwrap().message.contains("if taskd has stopped on n3, start it"));
}

#[test]
fn the_fences_of_one_node_are_reported_once() {
    let fence = |over_in_ms| FenceStatus { node: node("n3"), attempts: 1, run_again: 1, over_in_ms };
    let mut input = StatusInput { fences: [9_000, 6_600, 31_600].map(fence).into(), ..healthy() };
    input.members[2].heard_ms = Some(400);
    let diagnosis = diagnose(&input);
    let expected = "members; 3 tasks on n3 are waiting for the node's fence to expire; the first will be \
                    rescheduled in 6.6 s, and the last fence expires in 31.6 s";
    assert!(diagnosis.summary.ends_with(expected), "{diagnosis:?}");
    assert!(diagnosis.hint.unwrap().message.contains("an earlier daemon"));
}
