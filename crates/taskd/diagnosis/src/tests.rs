//! Generates the messages of `taskd cluster status` for each situation. The results in `snapshots/` are meant to be reviewed.

mod archive;
mod degradation;
mod failsafe;
mod leadership;
mod operation;
mod responses;

use std::collections::BTreeMap;
use std::time::Duration;

use proto::operate::{Annotation, Drain};
use proto::runner::NodeFault;
use proto::schedule::SchedulesAhead;
use proto::status::{
    AbsentNode, Condition, ConditionKind, CoordinationKind, EncryptionStatus, FenceStatus, Health, LogLimit,
    LogStatus, MemberStatus, RemedyCommand, ServerState, ServerStatus,
};
use proto::{Epoch, NodeId};

use crate::MemberNote;
use crate::condition;
use crate::input::{
    EndingFor, Excluded, Flapping, Holder, InLine, Link, Own, OwnTerm, Rollback, Service, StatusInput,
    TermState, Timing, VipProblem, Vips, WedgedFor, Work,
};
use crate::members::{self, UNREACHABLE};
use crate::suggestion::Suggestion;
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

/// Returns n2's view of a healthy cluster of n1, n2 and n3, which n1 leads.
fn healthy() -> StatusInput {
    StatusInput {
        node: node("n2"),
        wall_ms: 1_800_000_000_000,
        members_queried: true,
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
        rejections: BTreeMap::new(),
        excluded: Vec::new(),
        members: vec![member("n1", 1), member("n2", 2), member("n3", 3)],
        exposed: None,
        level: 2,
        fences: Vec::new(),
        paused: None,
        paused_kinds: BTreeMap::new(),
        notification_problems: Vec::new(),
        drained: BTreeMap::new(),
        maintenance: [].into(),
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
        timing: Timing { session: s(4.0), session_requested: s(4.0), tick: s(2.0), serve: s(10.0) },
        service: Service {
            tls: false,
            ensemble: None,
            has_clock_majority: false,
            clock_off_ms: None,
            embedded: false,
            kind: Some(CoordinationKind::Ensemble),
            hosts: "10.0.0.1:2181,10.0.0.2:2181,10.0.0.3:2181".to_owned(),
            root: "/taskd".to_owned(),
            servers: Vec::new(),
        },
        unit: Some("taskd".to_owned()),
    }
}

/// Returns the leader's view of the healthy cluster.
fn seen_by_leader() -> StatusInput {
    let own = Own {
        eligible: true,
        term: Some(OwnTerm { epoch: Epoch(5), state: TermState::Serving }),
        ..Own::default()
    };
    StatusInput { node: node("n1"), own, ..healthy() }
}

/// Returns n2's view of a cluster without a recorded leader, in which n2 is the first candidate.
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
    input.service.servers =
        each.map(|(address, state)| ServerStatus { address, state: *state, tls_error: None }).collect();
}

/// Sets the condition that `member` would report if its view were `input`.
fn asked(member: &mut MemberStatus, input: &StatusInput) {
    member.condition = condition::own_condition(&StatusInput { node: member.node.clone(), ..input.clone() });
}

/// Returns the view of n2 before it has joined.
fn fresh(busy: Work, since: f64) -> StatusInput {
    let mut input = vacant(0.0);
    input.leaderless_for = None;
    input.link = Link::Never;
    (input.line, input.members) = (Vec::new(), Vec::new());
    input.own.busy = vec![(busy, s(since))];
    input
}

/// Returns n1's view while its term is in `state`.
fn leading(state: TermState) -> StatusInput {
    let mut input = seen_by_leader();
    input.serving = None;
    input.own.term = Some(OwnTerm { epoch: Epoch(5), state });
    input
}

/// Returns n2's view after n1 has reported that its term is in `state`.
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
            diagnosis.hint.is_some() || diagnosis.health == Health::Healthy,
            "{situation}: it does not say what to do"
        );
        table.push_str(&format!("# {situation}\n{}\n", diagnosis.summary));
        if let Some(Suggestion { message, command }) = diagnosis.hint {
            table.push_str(&format!("hint: {message}\n"));
            if let Some(RemedyCommand { on, line }) = command {
                assert!(message.contains(&line), "{situation}: {message} is not {line}");
                let on = on.map(|node| format!(", on {node}")).unwrap_or_default();
                table.push_str(&format!("command{on}: {line}\n"));
            }
        }
        for note in diagnosis.notes {
            table.push_str(&format!("note: {note}\n"));
        }
        table.push('\n');
    };

    operation::situations(&mut row);
    leadership::situations(&mut row);
    degradation::situations(&mut row);
    insta::assert_snapshot!(table);
}

/// Checks the members' rows after all members were queried.
#[test]
fn rows() {
    let mut input = healthy();
    input.serving = None;
    says(&mut input.members[0], ConditionKind::Suspended, "it has suspended its work", None);
    silent(&mut input.members[1]);
    input.members[2].note = Some(MemberNote::DuplicateId.as_str().to_owned());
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
