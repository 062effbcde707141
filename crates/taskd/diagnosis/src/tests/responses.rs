//! Merging the responses of members into the status.

use proto::status::{ClusterStatus, CoordinationStatus};

use super::*;

fn response(from: &str, members: Vec<MemberStatus>) -> ClusterStatus {
    ClusterStatus {
        health: Health::NoLeader,
        summary: String::new(),
        remedy: None,
        command: None,
        findings: Vec::new(),
        notes: Vec::new(),
        answered_by: node(from),
        condition: None,
        cluster: None,
        level: None,
        leader: None,
        members,
        coordination: CoordinationStatus {
            ensemble: None,
            local_servers: None,
            has_clock_majority: false,
            clock_off_ms: None,
            hosts: String::new(),
            state: "connected".to_owned(),
            for_ms: 0,
            session: None,
            session_timeout_ms: 4_000,
            servers: Vec::new(),
            service: None,
        },
        log: None,
        tasks: BTreeMap::new(),
        fences: Vec::new(),
        paused: None,
        paused_kinds: BTreeMap::new(),
        notification_problems: Vec::new(),
        drained: BTreeMap::new(),
        schedules_ahead: None,
        stalled_work: None,
        absent: Vec::new(),
        maintenance: Vec::new(),
        access: None,
        stalls: None,
        archive: None,
        failsafe: None,
    }
}

#[test]
fn a_starting_member_is_not_reported_as_lacking_a_certificate() {
    let problems = |listed_by_n3| {
        let mut input = healthy();
        let required = EncryptionStatus { step: Some("require".to_owned()), ..EncryptionStatus::default() };
        input.members.iter_mut().for_each(|member| member.encryption = Some(required.clone()));
        let (mut status, address) = (response("n2", Vec::new()), input.members[2].address.clone());
        members::merge_response(&mut input, &mut status, &address, Ok(response("n3", listed_by_n3)));
        crate::encryption::findings(&input).into_iter().map(|finding| finding.message).collect::<Vec<_>>()
    };
    assert_eq!(problems(Vec::new()), [""; 0]);
    let of_release_1 = MemberStatus { encryption: None, ..member("n3", 3) };
    assert_eq!(
        problems(vec![of_release_1]),
        ["n3 has no certificate, so some connections between nodes are not encrypted"]
    );
}

#[test]
fn a_problem_of_any_member_makes_failsafe_mode_unavailable() {
    let rows = [
        ("this node cannot store the roster", "n3 cannot store the roster"),
        ("n1 did not respond", "n1 did not respond (reported by n3)"),
    ];
    for (problem, expected) in rows {
        let mut failsafe = proto::failsafe::FailsafeStatus::default();
        failsafe.enabled = true;
        let mut input = StatusInput { failsafe: Some(failsafe.clone()), ..healthy() };
        failsafe.problem = Some(problem.to_owned());
        let theirs = ClusterStatus { failsafe: Some(Box::new(failsafe)), ..response("n3", Vec::new()) };
        let address = input.members[2].address.clone();
        members::merge_response(&mut input, &mut response("n2", Vec::new()), &address, Ok(theirs));
        assert_eq!(input.failsafe.unwrap().problem.as_deref(), Some(expected));
    }
}

#[test]
fn a_lasting_delivery_failure_degrades_the_status_of_every_member() {
    for (seconds, pending, degrades) in [(59, 1, false), (60, 1, true), (600, 0, false)] {
        let target = proto::notify::TargetStatus {
            name: "ops".to_owned(),
            pending,
            error: Some("the certificate is not valid for mailhost".to_owned()),
            error_summary: Some("cannot establish a connection".to_owned()),
            failing_since_ms: Some(0),
            ..Default::default()
        };
        let notification_problems = crate::target_problems(&[target], Vec::new(), seconds * 1_000);
        let status = |notification_problems| {
            crate::complete(response("n1", Vec::new()), StatusInput { notification_problems, ..healthy() })
        };
        let follower = status(crate::notifications::reported_in(&status(notification_problems)));
        assert_eq!(follower.summary.starts_with("DEGRADED"), degrades);
        let text = if degrades { follower.summary } else { follower.notes.concat() };
        assert!(
            text.contains("target ops") && text.contains("cannot establish") && !text.contains("mailhost"),
            "{text}"
        );
    }
}

#[test]
fn discarded_events_are_noted_for_a_week() {
    let target = proto::notify::TargetStatus {
        name: "ops".to_owned(),
        discarded: 3,
        discarded_ms: Some(0),
        ..Default::default()
    };
    for (days, is_noted) in [(7, true), (8, false)] {
        let notification_problems =
            crate::target_problems(std::slice::from_ref(&target), Vec::new(), days * 86_400_000);
        let status =
            crate::complete(response("n1", Vec::new()), StatusInput { notification_problems, ..healthy() });
        assert_eq!(status.notes.concat().contains("target ops has discarded 3 events"), is_noted);
    }
}

#[test]
fn the_check_of_the_nodes_ignores_only_the_problems_of_applications() {
    let check = |input: &StatusInput| {
        let leader = proto::status::LeaderStatus {
            node: node("n1"),
            address: "10.0.0.1:10601".to_owned(),
            epoch: Epoch(5),
            sequence: None,
            serving: true,
            lease_ms: None,
        };
        let status = ClusterStatus { leader: Some(leader), ..response("n2", Vec::new()) };
        crate::nodes_only(crate::complete(status, input.clone()))
    };
    let problem = |text: &str| proto::finding::finding(text.to_owned(), Some("fix it".to_owned()), None);
    let mut input = healthy();
    let work = input.stalled_work.insert(Default::default());
    work.schedules = 3;
    work.first_schedules = [("backup".parse().unwrap(), problem("it has no worker"))].into();
    work.worker_problems = vec![problem("a workflow is suspended")];
    input.log.as_mut().unwrap().live_bytes = 90 << 20;
    input.notification_problems =
        vec![crate::input::TargetProblem { finding: problem("ops fails"), degrades: true }];
    let status = check(&input);
    assert_eq!((status.health, status.remedy), (Health::Healthy, None));
    assert_eq!(status.summary, "HEALTHY: n1 leads (epoch 5), 3 members");
    // Release 0.4 sends these texts, so a new wording must also recognize them.
    let notes = [
        "the task log uses 90% of its budget; new tasks will be rejected at 100%",
        "schedule backup is stalled: it has no worker",
        "2 more schedules are stalled",
        "a workflow is suspended",
        "ops fails",
    ];
    assert_eq!(status.notes, notes);

    let mut full_disk = input.clone();
    full_disk.log.as_mut().unwrap().limit = Some(LogLimit::Quota);
    assert_eq!(check(&full_disk).health, Health::Degraded);
    silent(&mut input.members[2]);
    let status = check(&input);
    assert_eq!(status.health, Health::Degraded);
    assert_eq!(
        status.summary,
        "DEGRADED: n1 leads (epoch 5), 3 members; n3 is not responding at 10.0.0.3:10601"
    );
    assert_eq!(check(&vacant(5.0)).health, Health::NoLeader);
}

#[test]
fn the_certificate_of_a_zookeeper_server_degrades_the_cluster_but_not_its_nodes() {
    let mut input = healthy();
    let mut server = proto::ensemble::EnsembleServer::default();
    server.address = "zk:2281".to_owned();
    server.certificate_expires_ms = Some(input.wall_ms + 3_600_000);
    input.service.ensemble.get_or_insert_default().servers.push(server);
    let mut status = crate::complete(response("n1", Vec::new()), input);
    assert!(status.summary.ends_with("ZooKeeper server zk:2281 expires in 1 h"), "{}", status.summary);
    assert_eq!(crate::certificates(&status).len(), 1);
    status.leader = Some(proto::status::LeaderStatus {
        node: node("n1"),
        address: String::new(),
        epoch: Epoch(1),
        sequence: None,
        serving: true,
        lease_ms: None,
    });
    assert_eq!(crate::nodes_only(status).health, Health::Healthy);
}

#[test]
fn a_status_from_or_under_an_older_node_notes_the_missing_probes() {
    for (responder, leader, has_note) in [("n2", "n3", false), ("n1", "n3", true), ("n2", "n1", true)] {
        let members = [("n1", 6), ("n2", 7), ("n3", 7)];
        let members = members.map(|(name, level)| MemberStatus { level: Some(level), ..member(name, 1) });
        let mut status = response(responder, members.into());
        status.leader = Some(proto::status::LeaderStatus {
            node: node(leader),
            address: String::new(),
            epoch: Epoch(5),
            sequence: None,
            serving: true,
            lease_ms: None,
        });
        assert_eq!(crate::omitted_probes(&status), None, "a keeper has no connections to probe");
        status.coordination.ensemble.get_or_insert_default().servers.resize_with(3, Default::default);
        assert_eq!(crate::omitted_probes(&status).is_some(), has_note, "{responder} under {leader}");
    }
}
