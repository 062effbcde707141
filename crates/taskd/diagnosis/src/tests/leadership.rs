//! Situations in which a node starts, loses its session, or finds no serving leader.

use proto::finding::Advice;

use super::*;

/// Passes the description and the input of each situation to `row`.
pub(super) fn situations(mut row: impl FnMut(&str, &StatusInput)) {
    row("a node whose runner boots", &fresh(Work::BootRunner, 4.1));
    row("a node whose former life left addresses", &fresh(Work::CleanVips, 0.2));
    row("a node that joins, unasked servers", &fresh(Work::Join, 0.3));
    let mut input = fresh(Work::Join, 95.0);
    input.own.joins_failed = 3;
    input.own.last_error = Some("no session with ZooKeeper".to_owned());
    servers(&mut input, &[ServerState::Refuses, ServerState::NoAnswer, ServerState::Silent]);
    row("ZooKeeper unreachable at boot, each server in its own way", &input);
    servers(&mut input, &[ServerState::NoRoute; 3]);
    row("the route is gone, at boot", &input);
    servers(&mut input, &[ServerState::NoQuorum, ServerState::NoQuorum, ServerState::Refuses]);
    row("an ensemble without quorum, at boot", &input);
    input.service.servers.truncate(1);
    input.service.servers[0].state = ServerState::UnknownName;
    row("a name that leads nowhere, at boot", &input);
    input.service.servers[0].state = ServerState::Closes;
    row("a private keeper of another user, at boot", &input);
    let mut input = fresh(Work::Join, 12.0);
    servers(&mut input, &[ServerState::Serves; 3]);
    let barrier = |error: quorum::JoinError| error.barrier();
    input.own.barrier = barrier(quorum::JoinError::AccessDenied { path: "/taskd/cluster".to_owned() });
    row("ZooKeeper refuses the node's credentials", &input);
    let named = input.service.hosts.parse::<coord::Hosts>().unwrap().servers;
    let lone = vec![named[1].clone()];
    input.own.barrier = barrier(quorum::JoinError::Alone { lone, named: named.clone() });
    row("a server that serves alone, before there is a cluster", &input);
    let lone = named[1..].to_vec();
    input.own.barrier = barrier(quorum::JoinError::Alone { lone, named });
    row("two of them", &input);
    let mut input = fresh(Work::StartKeeper, 2.0);
    (input.service.embedded, input.service.hosts) = (true, "127.0.0.1:2181".to_owned());
    row("an embedded keeper starts", &input);

    let mut input = vacant(1.1);
    says(&mut input.members[1], ConditionKind::Starting, "its runner has been booting for 4.1 s", None);
    input.node = node("n3");
    input.line = vec![place("n2", Some(s(0.0))), place("n3", Some(s(0.9)))];
    asked(&mut input.members[0], &fresh(Work::BootRunner, 4.1));
    input.members[1].condition = None;
    row("first in line is booting again", &input);
    silent(&mut input.members[0]);
    row("first in line does not answer", &input);
    row("first in line is about to claim", &vacant(0.2));
    let mut input = vacant(2.5);
    input.line.truncate(1);
    input.line[0].held_down = Some(s(12.3));
    input.line[0].failed = Some((3, "the dispatcher could not recover: the log has a hole".to_owned()));
    row("the only candidate is held down", &input);
    let mut input = vacant(7.0);
    input.line.clear();
    input.own.eligible = false;
    silent(&mut input.members[1]);
    let mut stopping = member("n4", 4);
    let mut theirs = healthy();
    theirs.own.ending = Some(EndingFor { since: s(1.2), left: s(3.8), failure: None });
    theirs.own.busy = vec![(Work::DrainRunner, s(1.1))];
    asked(&mut stopping, &theirs);
    input.members.push(stopping);
    row("nobody stands: not eligible, silent, stopping", &input);
    let mut input = vacant(7.0);
    input.line.clear();
    input.own.last_error = Some("there are 7 candidates already, so this node does not stand".to_owned());
    row("nobody stands yet", &input);
    input.own.last_error = Some(
        "it cannot read the task log, since record 7 is of the kind \"x\", which this release does not know: upgrade this node"
            .to_owned(),
    );
    input.members.truncate(1);
    row("the only node is too old for the log", &input);
    let mut input = vacant(0.4);
    (input.line, input.members) = (Vec::new(), Vec::new());
    row("the first moments of a cluster", &input);

    let recovering = || TermState::Recovering { left: s(5.9) };
    let busy = |input: &mut StatusInput| input.own.busy = vec![(Work::Recover, s(4.1))];
    let mut input = leading(recovering());
    busy(&mut input);
    row("elected and recovering, asked at the elected", &input);
    row("elected and recovering, asked elsewhere", &told(recovering(), busy));
    let mut input = told(recovering(), busy);
    input.line.truncate(1);
    row("elected and recovering, with nobody behind it", &input);
    let mut input = healthy();
    (input.serving, input.members_queried) = (None, false);
    if let Some(leader) = &mut input.leader {
        (leader.serving, leader.known_for) = (false, s(2.2));
    }
    row("elected and not serving, as a write hears it", &input);

    let suspended = || TermState::Suspended { since: s(1.3), left: s(4.7) };
    let mut input = leading(suspended());
    input.link = Link::Lost(s(1.4));
    servers(&mut input, &[ServerState::Refuses, ServerState::NoAnswer, ServerState::NoAnswer]);
    row("the leader lost its connection, asked at the leader", &input);
    let lost = |input: &mut StatusInput| input.link = Link::Lost(s(1.4));
    row("the leader lost its connection, asked elsewhere", &told(suspended(), lost));
    let mut input = leading(suspended());
    servers(&mut input, &[ServerState::Serves, ServerState::NoQuorum, ServerState::NoQuorum]);
    row("the leader is connected to a follower without quorum", &input);

    let mut input = healthy();
    input.serving = None;
    silent(&mut input.members[0]);
    row("the leader is gone, just now", &input);
    let mut refused = input.clone();
    let reason = "its certificate is not accepted here: it has expired".to_owned();
    refused.rejections = [(refused.leader.as_ref().unwrap().address.clone(), reason)].into();
    row("the leader has an expired certificate", &refused);
    let leader = |input: &mut StatusInput, since: f64| {
        if let Some(leader) = &mut input.leader {
            leader.silent_for = Some(s(since));
        }
    };
    leader(&mut input, 2.3);
    row("the leader is gone or paused: its session is waited out", &input);
    input.line.truncate(1);
    row("the same with nobody behind it", &input);
    input.line = vec![place("n1", None), place("n3", None)];
    says(
        &mut input.members[2],
        ConditionKind::Disconnected,
        "it has had no connection to ZooKeeper for 1.0 s",
        None,
    );
    row("the same, and the next one is in trouble", &input);
    leader(&mut input, 30.0);
    row("the leader is cut off from here alone, or hangs", &input);
    let why = "its certificate is not accepted here: it has expired".to_owned();
    input.rejections.insert("10.0.0.1:10601".to_owned(), why);
    row("this node does not accept the leader's certificate", &input);
    let mut input = healthy();
    input.serving = None;
    asked(&mut input.members[0], &fresh(Work::BootRunner, 0.8));
    row("the leader was killed and is started again", &input);
    input.members[0].condition = None;
    row("the leader has lost its lease and says nothing of it", &input);

    let handover = || TermState::Resigning {
        why: "it hands over to n3".to_owned(),
        to: Some(node("n3")),
        left: s(8.2),
        overdue: false,
    };
    row("a handover, asked at the old leader", &leading(handover()));
    row("a handover, asked elsewhere", &told(handover(), |_| ()));
    let resigning = |overdue| TermState::Resigning {
        why: "the dispatcher cannot go on: the log is full".to_owned(),
        to: None,
        left: s(8.2),
        overdue,
    };
    row("a term is given up", &told(resigning(false), |_| ()));
    row("a term is given up and does not end", &told(resigning(true), |_| ()));

    let mut input = healthy();
    input.link = Link::Lost(s(3.1));
    servers(&mut input, &[ServerState::NoRoute; 3]);
    row("the node that answers is cut off, another leads", &input);
    input.serving = None;
    silent(&mut input.members[0]);
    silent(&mut input.members[2]);
    row("the node that answers is cut off from everybody", &input);
    let mut input = healthy();
    (input.link, input.serving) = (Link::Lost(s(3.1)), None);
    for at in [0, 2] {
        says(&mut input.members[at], ConditionKind::Disconnected, "it has had no connection either", None);
    }
    servers(&mut input, &[ServerState::Refuses; 3]);
    row("ZooKeeper is down, every node is up", &input);
    (input.service.kind, input.service.hosts) = (Some(CoordinationKind::Keeper), "10.0.0.9:2181".to_owned());
    servers(&mut input, &[ServerState::Refuses]);
    row("the keeper is down", &input);
    input.members.truncate(2);
    input.members.remove(0);
    input.service.embedded = true;
    input.service.servers.clear();
    row("one node whose own keeper is down", &input);
    let mut input = healthy();
    input.serving = None;
    let why = "the session expired".to_owned();
    input.link = Link::Over { why, since: s(2.3), tries: 2 };
    servers(&mut input, &[ServerState::Closes, ServerState::Serves, ServerState::NoQuorum]);
    row("the session expired, and the node joins again", &input);
    let said =
        "joining again: this node belongs to cluster 1, but /taskd/cluster is cluster 2: check the root";
    input.own.last_error = Some(said.to_owned());
    let (expected, found) = (proto::ClusterId::from_u128(1), proto::ClusterId::from_u128(2));
    let path = "/taskd/cluster".to_owned();
    input.own.barrier = barrier(quorum::JoinError::Foreign { expected, found, path });
    input.service.servers.clear();
    row("the session expired, and joining again is refused", &input);
    let path = "/taskd/cluster".to_owned();
    input.own.barrier = barrier(quorum::JoinError::Wiped { expected, path });
    servers(&mut input, &[ServerState::Serves; 3]);
    row("the session expired, and the servers have no cluster", &input);
    (input.own.barrier, input.service.servers) = (None, Vec::new());
    input.own.last_error =
        Some("joining again: no session with ZooKeeper at 10.0.0.1:2181 within 4s".to_owned());
    input.serving = Some((node("n1"), Epoch(5)));
    row("the same while another leads", &input);

    let mut input = vacant(3.0);
    let evidence = "n2 has seen epoch 5, but the stored epoch is 4".to_owned();
    let problem = quorum::Rollback { evidence, resumes_at: None }.problem();
    let rollback = Rollback { problem, command: quorum::Rollback::COMMAND, resumes_in: None };
    input.rollback = Some(rollback.clone());
    row("a restored ensemble", &input);
    let deposed = StatusInput { serving: Some((node("n1"), Epoch(4))), ..input.clone() };
    assert_eq!(diagnose(&deposed).health, proto::status::Health::NoLeader);
    input.rollback = Some(Rollback { resumes_in: Some(Duration::from_secs(42)), ..rollback });
    row("an accepted rollback", &input);
    input.rollback = None;
    input.obstacle = Some(Advice::with_semicolon(
        "/taskd/epoch does not exist any more: the ensemble was wiped",
        "restore its newest data",
    ));
    row("a wiped ensemble", &input);
    input.obstacle = Some(Advice::new(
        "this node belongs to cluster 1, but /taskd/cluster is cluster 2",
        "check the coordination hosts and root",
    ));
    row("another cluster", &input);

    let mut input = seen_by_leader();
    input.serving = None;
    let (component, phase) = ("runner".to_owned(), "Running".to_owned());
    input.own.wedged = Some(WedgedFor { component, phase, since: s(2.3), left: s(1.7) });
    row("a component blocks its thread, asked at the leader", &input);
    let mut elsewhere = healthy();
    elsewhere.serving = None;
    asked(&mut elsewhere.members[0], &input);
    row("a component of the leader blocks its thread, asked elsewhere", &elsewhere);
    let mut input = healthy();
    let failure = Some("the runner failed: the disk is full".to_owned());
    let mut theirs = healthy();
    theirs.own.ending = Some(EndingFor { since: s(0.4), left: s(4.6), failure });
    asked(&mut input.members[2], &theirs);
    row("a member stops because something failed", &input);
}
