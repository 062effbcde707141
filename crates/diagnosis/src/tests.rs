//! Every sentence that `cluster status` can say, one situation after the other: `snapshots/` is there to be read.

mod archive;
mod failsafe;

use std::collections::BTreeMap;
use std::time::Duration;

use proto::operate::{Drain, Said};
use proto::runner::NodeFault;
use proto::schedule::SchedulesAhead;
use proto::status::{
    AbsentNode, Condition, ConditionKind, CoordinationKind, EncryptionStatus, FenceStatus, Health, LogLimit,
    LogStatus, MemberStatus, RemedyCommand, ServerState, ServerStatus,
};
use proto::{Epoch, NodeId};

use crate::condition;
use crate::input::{
    EndingFor, Excluded, Flapping, Holder, InLine, Link, Own, OwnTerm, Rollback, Service, StatusInput,
    TermState, Timing, VipProblem, Vips, WedgedFor, Work,
};
use crate::members::{self, TWINS, UNREACHABLE};
use crate::remedy::Remedy;
use crate::summary::diagnose;

fn node(name: &str) -> NodeId {
    name.parse().unwrap()
}

fn s(seconds: f64) -> Duration {
    Duration::from_secs_f64(seconds)
}

fn member(name: &str, index: u32) -> MemberStatus {
    MemberStatus {
        index,
        sequence: u64::from(index),
        node: node(name),
        address: format!("10.0.0.{index}:10601"),
        role: if index == 1 { "leader" } else { "candidate" }.to_owned(),
        phase: "Running".to_owned(),
        priority: 0,
        slots: None,
        version: "0.2.0".to_owned(),
        level: Some(2),
        note: None,
        condition: None,
        heard_ms: None,
        clock_off_ms: None,
        fault: None,
        access: Some("open".to_owned()),
        encryption: Some(EncryptionStatus::default()),
        audit_trouble: None,
        machine: None,
    }
}

fn place(name: &str, claims_in: Option<Duration>) -> InLine {
    InLine { node: node(name), held_down: None, claims_in, failed: None }
}

/// n1 leads n1, n2 and n3, and n2 is asked.
fn healthy() -> StatusInput {
    StatusInput {
        node: node("n2"),
        wall_ms: 1_800_000_000_000,
        asked: true,
        own: Own { eligible: true, ..Own::default() },
        link: Link::Connected,
        leader: Some(Holder {
            node: node("n1"),
            address: "10.0.0.1:10601".to_owned(),
            epoch: Epoch(5),
            serving: true,
            known_for: s(3_600.0),
            silent_for: None,
            misses_members: false,
        }),
        serving: Some((node("n1"), Epoch(5))),
        leaderless_for: None,
        line: vec![place("n1", None), place("n2", None), place("n3", None)],
        obstacle: None,
        rollback: None,
        unrecorded: None,
        refusals: BTreeMap::new(),
        excluded: Vec::new(),
        members: vec![member("n1", 1), member("n2", 2), member("n3", 3)],
        exposed: None,
        level: 2,
        fences: Vec::new(),
        paused: None,
        drained: BTreeMap::new(),
        schedules_ahead: None,
        stalled_work: None,
        absent: Vec::new(),
        sessionless: Vec::new(),
        log: Some(LogStatus {
            bytes: 30 << 20,
            live_bytes: 10 << 20,
            budget_bytes: 100 << 20,
            segments: 9,
            limit: None,
            key_bytes: None,
        }),
        stalls: proto::status::Stalls::default(),
        archives: BTreeMap::new(),
        flapping: Vec::new(),
        failsafe: None,
        pending_for: BTreeMap::new(),
        vips: Vips::default(),
        timing: Timing {
            session: s(4.0),
            session_asked: s(4.0),
            tick: s(2.0),
            serve: s(10.0),
            certificate_warning: Duration::from_hours(14 * 24),
        },
        service: Service {
            embedded: false,
            kind: Some(CoordinationKind::Ensemble),
            hosts: "10.0.0.1:2181,10.0.0.2:2181,10.0.0.3:2181".to_owned(),
            root: "/taskd".to_owned(),
            servers: Vec::new(),
        },
        unit: Some("taskd".to_owned()),
    }
}

/// The same seen by the leader itself.
fn seen_by_leader() -> StatusInput {
    let own = Own {
        eligible: true,
        term: Some(OwnTerm { epoch: Epoch(5), state: TermState::Serving }),
        ..Own::default()
    };
    StatusInput { node: node("n1"), own, ..healthy() }
}

/// Nobody holds `leader`; n2 is asked, and is first in line.
fn vacant(since: f64) -> StatusInput {
    let mut input = healthy();
    (input.leader, input.serving, input.log) = (None, None, None);
    input.leaderless_for = Some(s(since));
    input.line = vec![place("n2", Some(s(0.0))), place("n3", Some(s(0.9)))];
    input.members.remove(0);
    input
}

fn silent(member: &mut MemberStatus) {
    UNREACHABLE.clone_into(&mut member.phase);
}

fn says(member: &mut MemberStatus, kind: ConditionKind, words: &str, remedy: Option<&str>) {
    member.condition = Some(Condition { kind, words: words.to_owned(), remedy: remedy.map(str::to_owned) });
}

fn servers(input: &mut StatusInput, states: &[ServerState]) {
    let hosts: Vec<_> = input.service.hosts.split(',').map(str::to_owned).collect();
    let each = hosts.into_iter().zip(states);
    input.service.servers = each.map(|(address, state)| ServerStatus { address, state: *state }).collect();
}

/// What `member` would say of itself if it saw `input`.
fn asked(member: &mut MemberStatus, input: &StatusInput) {
    member.condition = condition::own_condition(&StatusInput { node: member.node.clone(), ..input.clone() });
}

/// n2 has not joined yet.
fn fresh(busy: Work, since: f64) -> StatusInput {
    let mut input = vacant(0.0);
    input.leaderless_for = None;
    input.link = Link::Never;
    (input.line, input.members) = (Vec::new(), Vec::new());
    input.own.busy = vec![(busy, s(since))];
    input
}

/// A input in which n1's term is in that state, seen by n1.
fn leading(state: TermState) -> StatusInput {
    let mut input = seen_by_leader();
    input.serving = None;
    input.own.term = Some(OwnTerm { epoch: Epoch(5), state });
    input
}

/// The same seen by n2, whom n1 has told.
fn told(state: TermState, change: impl Fn(&mut StatusInput)) -> StatusInput {
    let mut theirs = leading(state);
    change(&mut theirs);
    let mut input = healthy();
    input.serving = None;
    asked(&mut input.members[0], &theirs);
    input
}

#[test]
fn texts() {
    let mut table = String::new();
    let mut row = |situation: &str, input: &StatusInput| {
        let diagnosis = diagnose(input);
        assert_eq!(
            diagnosis.summary.starts_with("HEALTHY"),
            diagnosis.health == Health::Healthy,
            "{situation}"
        );
        assert!(
            diagnosis.remedy.is_some() || diagnosis.health == Health::Healthy,
            "{situation}: it does not say what to do"
        );
        table.push_str(&format!("# {situation}\n{}\n", diagnosis.summary));
        if let Some(Remedy { words, command }) = diagnosis.remedy {
            table.push_str(&format!("hint: {words}\n"));
            if let Some(RemedyCommand { on, line }) = command {
                assert!(words.contains(&line), "{situation}: {words} is not {line}");
                let on = on.map(|node| format!(", on {node}")).unwrap_or_default();
                table.push_str(&format!("command{on}: {line}\n"));
            }
        }
        for note in diagnosis.notes {
            table.push_str(&format!("note: {note}\n"));
        }
        table.push('\n');
    };
    let suspended = || TermState::Suspended { since: s(1.3), left: s(4.7) };

    row("all is well", &healthy());
    row("all is well, asked at the leader", &seen_by_leader());
    let mut input = healthy();
    input.vips.notes = vec!["DRY RUN on n1 and n2: no address is put on an interface there".to_owned()];
    row("all is well, but virtual IPs are nowhere", &input);
    input.vips.findings = vec![VipProblem {
        words: "service iscsi: BLOCKED: n1 does not put its addresses, since 52:54:00:12:34:56 answers for 172.0.20.241 on eth1"
            .to_owned(),
        remedy: Some("find the machine with 52:54:00:12:34:56 and take the address off it".to_owned()),
        command: None,
    }];
    row("a service is blocked", &input);

    let said = |by: &str, reason: &str| Said { by: Some(by.into()), reason: Some(reason.into()), at_ms: 0 };
    let mut input = healthy();
    input.drained =
        BTreeMap::from([(node("n3"), Drain { said: said("ada", "new disks"), deadline_ms: None })]);
    row("a node is drained", &input);
    input.paused = Some(said("bob", "the storage moves"));
    row("the cluster is paused, too", &input);
    silent(&mut input.members[2]);
    row("the same, and a node does not answer", &input);
    let mut input = healthy();
    input.members.remove(2);
    let since_ms = input.wall_ms - 12_000;
    input.absent =
        vec![AbsentNode { node: node("n3"), address: "10.0.0.3:10601".to_owned(), since_ms, stopped: false }];
    row("a node is missing", &input);
    input.unit = None;
    row("a node is missing that systemd does not start", &input);

    let mut input = healthy();
    input.members[1].clock_off_ms = Some(3_600_000);
    row("a clock is an hour ahead", &input);
    input.members[0].clock_off_ms = Some(-12_000);
    row("another one is behind", &input);
    input.members.iter_mut().for_each(|member| member.clock_off_ms = Some(-3_600_000));
    row("ZooKeeper's clock is an hour ahead", &input);
    let mut input = healthy();
    let first = "nightly".parse().unwrap();
    input.schedules_ahead = Some(SchedulesAhead { first, count: 3, until_ms: 1_797_829_200_000 });
    row("a clock was an hour ahead", &input);

    let mut input = healthy();
    let cause =
        |problem: &str| proto::finding::finding(problem.to_owned(), Some("undrain n3".to_owned()), None);
    let work = input.stalled_work.insert(Default::default());
    (work.tasks, work.first_task) = (1, Some(cause("task 7: n3 is drained")));
    row("no node can run a task", &input);
    let work = input.stalled_work.insert(Default::default());
    (work.schedules, work.first_schedules) =
        (3, [("backup".parse().unwrap(), cause("n3 is drained"))].into());
    row("the runs of schedules do not start", &input);

    let mut input = healthy();
    input.exposed = Some(
        "every client of ZooKeeper can use the cluster's data, because n3 has no credentials for it: set \
         coordination.auth_file on n3 as on n1, and restart taskd there"
            .to_owned(),
    );
    row("a node was forgotten when the others got credentials", &input);

    let mut input = healthy();
    input.level = 1;
    (input.members[2].version, input.members[2].level) = ("0.1.0".to_owned(), None);
    row("an upgrade, node by node", &input);
    (input.members[2].version, input.members[2].level) = ("0.2.0".to_owned(), Some(2));
    row("every node is upgraded", &input);

    row("a node whose runner boots", &fresh(Work::BootRunner, 4.1));
    row("a node whose former life left addresses", &fresh(Work::CleanVips, 0.2));
    row("a node that joins, unasked servers", &fresh(Work::Join, 0.3));
    let mut input = fresh(Work::Join, 95.0);
    input.own.joins_failed = 3;
    input.own.trouble = Some("no session with ZooKeeper".to_owned());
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
    input.own.barrier = barrier(quorum::JoinError::Refused { path: "/taskd/cluster".to_owned() });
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
    input.own.trouble = Some("there are 7 candidates already, so this node does not stand".to_owned());
    row("nobody stands yet", &input);
    input.own.trouble = Some(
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
    (input.serving, input.asked) = (None, false);
    if let Some(leader) = &mut input.leader {
        (leader.serving, leader.known_for) = (false, s(2.2));
    }
    row("elected and not serving, as a write hears it", &input);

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
    refused.refusals = [(refused.leader.as_ref().unwrap().address.clone(), reason)].into();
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
    input.refusals.insert("10.0.0.1:10601".to_owned(), why);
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
    input.own.trouble = Some(said.to_owned());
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
    input.own.trouble =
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
    input.obstacle = Some(
        "/taskd/epoch does not exist any more: the ensemble was wiped; restore its newest data".to_owned(),
    );
    row("a wiped ensemble", &input);
    input.obstacle = Some(
        "this node belongs to cluster 1, but /taskd/cluster is cluster 2: check the coordination hosts and root".to_owned(),
    );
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

    let mut input = healthy();
    silent(&mut input.members[2]);
    input.members[2].heard_ms = Some(12_300);
    row("a member is unreachable", &input);
    input.vips.holders = [("n1", "nfs"), ("n3", "iscsi"), ("n3", "management")]
        .map(|(holder, service)| (node(holder), service.to_owned()))
        .into();
    row("a member that holds services is unreachable", &input);
    input.members.remove(2);
    input.fences = vec![FenceStatus { node: node("n3"), attempts: 3, run_again: 2, over_in_ms: 21_400 }];
    row("attempts wait for their fence", &input);
    input.fences[0] = FenceStatus { node: node("n3"), attempts: 1, run_again: 0, over_in_ms: 500 };
    row("an attempt waits for its fence, to be given up", &input);
    let mut input = healthy();
    input.members[2].fault = Some(NodeFault {
        words: "cannot write below /var/lib/taskd/runner: No space left on device (os error 28)".to_owned(),
        remedy: "free space there: df -h /var/lib/taskd/runner".to_owned(),
        since_ms: input.wall_ms - 125_000,
    });
    row("a member has a full disk", &input);
    silent(&mut input.members[2]);
    row("a member had a full disk and is unreachable", &input);
    let mut input = healthy();
    input.members[2].audit_trouble = Some(
        "failed to write to /var/lib/taskd/audit/orders-00000001.jsonl: No space left on device (os error 28); \
         3 entries were lost since 2027-01-15T08:00:00Z"
            .to_owned(),
    );
    row("a member does not write its audit log", &input);
    let mut input = healthy();
    input.members[0].access = Some("0011aabbccdd".to_owned());
    input.members[1].access = Some("0011aabbccdd".to_owned());
    row("a member lets everybody in, the others do not", &input);
    input.members[2].level = Some(1);
    row("a member of the first release lets everybody in", &input);
    input.members[2].access = Some("private".to_owned());
    row("the access rules differ", &input);
    let mut input = healthy();
    let step = |input: &mut StatusInput, steps: [Option<&str>; 3]| {
        for (member, step) in input.members.iter_mut().zip(steps) {
            let step = step.map(str::to_owned);
            member.encryption = Some(EncryptionStatus { step, ..EncryptionStatus::default() });
        }
    };
    step(&mut input, [Some("accept"), Some("accept"), None]);
    row("a member has no certificate", &input);
    step(&mut input, [Some("accept"); 3]);
    row("every member accepts encrypted connections", &input);
    step(&mut input, [Some("dial"), Some("accept"), Some("dial")]);
    row("a member does not open encrypted connections yet", &input);
    step(&mut input, [Some("dial"); 3]);
    let reason = "its certificate is not accepted here: it is of another CA".to_owned();
    input.members[0].encryption.as_mut().unwrap().unencrypted =
        [("former.example.org:10601".to_owned(), reason.clone())].into();
    row("every member opens encrypted connections", &input);
    input.members[0].encryption.as_mut().unwrap().unencrypted =
        [(input.members[2].address.clone(), reason.clone())].into();
    row("a member has the certificate of another CA", &input);
    step(&mut input, [Some("require"); 3]);
    row("everything is encrypted", &input);
    let mut expired = input.clone();
    for (member, at) in expired.members.iter_mut().zip([-1, 3 * 24 * 3_600_000, 15 * 24 * 3_600_000]) {
        member.encryption.as_mut().unwrap().expires_ms = Some(expired.wall_ms.saturating_add_signed(at));
    }
    row("certificates expire", &expired);
    silent(&mut input.members[2]);
    input.refusals = [(input.members[2].address.clone(), reason)].into();
    row("a member that requires encryption has the certificate of another CA", &input);
    let denied = |input: &StatusInput, index: usize| Excluded {
        node: input.members[index].node.clone(),
        address: input.members[index].address.clone(),
        is_own: input.members[index].node == input.node,
        problem: "is excluded from leadership and tasks because the others deny its certificate".to_owned(),
        remedy: "block its access to ZooKeeper".to_owned(),
    };
    input.excluded = vec![denied(&input, 2)];
    row("a member is denied", &input);
    let mut input = healthy();
    input.excluded = vec![denied(&input, 1)];
    row("this node is denied, and reaches the leader", &input);
    input.serving = None;
    silent(&mut input.members[0]);
    row("this node is denied, and the leader rejects it", &input);
    let mut input = healthy();
    let mut twin = member("n3", 4);
    twin.note = Some(TWINS.to_owned());
    input.members[2].note = Some(TWINS.to_owned());
    input.members.push(twin);
    row("two members share an id", &input);
    let failure = |error: &str| {
        let mut failure = proto::status::ProbeFailure::default();
        (failure.for_ms, failure.error) = (7_000, error.to_owned());
        failure
    };
    let mut input = healthy();
    input.stalls.commit_ms = Some(6_000);
    row("commits are stalled", &input);
    input.stalls.coordination = Some(failure("no answer within 2s"));
    row("large packets to ZooKeeper are dropped", &input);
    let mut input = healthy();
    input.stalls.members = [(node("n3"), failure("10.0.0.3:10601 did not answer within 4s"))].into();
    row("only the leader cannot reach a member", &input);
    silent(&mut input.members[2]);
    row("nobody reaches a member", &input);
    input.members[2].heard_ms = Some(700);
    row("a member that sends heartbeats does not respond", &input);
    let mut input = healthy();
    input.fences = vec![FenceStatus { node: node("n3"), attempts: 1, run_again: 1, over_in_ms: 9_000 }];
    row("a member that responds sends no heartbeats", &input);
    let mut input = healthy();
    input.serving = None;
    silent(&mut input.members[0]);
    input.leader.as_mut().unwrap().misses_members = true;
    row("the leader reaches ZooKeeper and not this node", &input);
    let mut input = healthy();
    input.log = Some(LogStatus {
        bytes: 99 << 20,
        live_bytes: 87 << 20,
        budget_bytes: 100 << 20,
        segments: 9,
        limit: None,
        key_bytes: Some(1 << 20),
    });
    row("the log is nearly full", &input);
    let mut keys = healthy();
    keys.log = input.log.map(|log| LogStatus { key_bytes: Some(80 << 20), ..log });
    row("idempotency keys fill the log", &keys);
    for (limit, what) in [
        (LogLimit::Quota, "the log has nearly filled a quota"),
        (LogLimit::QuotaNodes, "a quota leaves the log no more nodes"),
        (LogLimit::QuotaExceeded, "a quota refuses every write"),
        (LogLimit::RequestBytes, "a segment is above jute.maxbuffer"),
    ] {
        input.log = input.log.map(|log| LogStatus { limit: Some(limit), ..log });
        row(what, &input);
    }
    let mut input = healthy();
    (input.timing.session, input.timing.session_asked) = (s(10.0), s(4.0));
    input.flapping = vec![Flapping { node: node("n3"), again: 4, span: s(290.0) }];
    input.line[2].held_down = Some(s(12.3));
    input.line[2].failed = Some((1, "it did not come to serve by its deadline".to_owned()));
    row("worth knowing: another timeout, a node that comes and goes, a failed term", &input);

    insta::assert_snapshot!(table);
}

/// What each row of the members says once everybody was asked.
#[test]
fn rows() {
    let mut input = healthy();
    input.serving = None;
    says(&mut input.members[0], ConditionKind::Suspended, "it has suspended its work", None);
    silent(&mut input.members[1]);
    input.members[2].note = Some(TWINS.to_owned());
    members::finish(&mut input);
    let rows: Vec<_> = input
        .members
        .iter()
        .map(|member| (&*member.role, &*member.phase, member.note.as_deref().unwrap_or("")))
        .collect();
    assert_eq!(
        rows,
        [
            ("was leader", "Running", "lease expired; n1 has suspended its work"),
            ("candidate", "unreachable", "not responding at its address"),
            ("candidate", "Running", "has the same node ID as another member"),
        ]
    );
}
