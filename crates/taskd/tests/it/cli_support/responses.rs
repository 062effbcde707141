//! The fixed responses of the fake node.

use std::collections::BTreeMap;

use proto::status::{
    ClusterStatus, CoordinationKind, CoordinationService, CoordinationStatus, Health, LeaderStatus,
    LogStatus, MemberStatus, Slots,
};
use proto::task::TaskState;
use proto::vip::{
    Backend, Drained, LocalPhase, LocalService, NodeReport, ServiceState, ServiceView, VipEvent, VipPage,
    VipView,
};
use proto::{ClusterId, Epoch, Incarnation};

use super::node;

/// Returns the status of a degraded cluster that n1 leads.
pub(super) fn status() -> ClusterStatus {
    ClusterStatus {
        health: Health::Degraded,
        summary: "DEGRADED: n1 leads (epoch 3), 1 member; but n2 is unreachable".to_owned(),
        remedy: Some("look at n2".to_owned()),
        command: None,
        notes: vec!["n2 has joined again 3 times".to_owned()],
        condition: None,
        answered_by: node(),
        cluster: Some(ClusterId::from_u128(1)),
        level: Some(2),
        access: None,
        archive: None,
        failsafe: None,
        absent: Vec::new(),
        maintenance: Vec::new(),
        leader: Some(LeaderStatus {
            node: node(),
            address: "127.0.0.1:10601".to_owned(),
            epoch: Epoch(3),
            sequence: Some(7),
            serving: true,
            lease_ms: Some(1_500),
        }),
        members: vec![MemberStatus {
            index: 1,
            sequence: 7,
            node: node(),
            address: "127.0.0.1:10601".to_owned(),
            role: "leader".to_owned(),
            phase: "running".to_owned(),
            priority: -5,
            slots: Some(Slots { total: 4, free: 3 }),
            version: "0.2.0".to_owned(),
            level: Some(2),
            note: None,
            condition: None,
            heard_ms: None,
            clock_off_ms: None,
            fault: None,
            access: None,
            encryption: None,
            audit_trouble: None,
            machine: None,
        }],
        coordination: CoordinationStatus {
            ensemble: None,
            local_servers: None,
            has_clock_majority: false,
            clock_off_ms: None,
            hosts: "zk1:2181/taskd".to_owned(),
            state: "connected".to_owned(),
            for_ms: 61_000,
            session: Some("0x1000".to_owned()),
            session_timeout_ms: 4_000,
            servers: Vec::new(),
            service: Some(CoordinationService::new(CoordinationKind::Ensemble, "3.8.0")),
        },
        log: Some(LogStatus {
            bytes: 4096,
            live_bytes: 2048,
            budget_bytes: 1 << 20,
            segments: 2,
            limit: None,
            key_bytes: None,
        }),
        tasks: [(TaskState::Running, 1), (TaskState::Failed, 0)].into(),
        fences: Vec::new(),
        paused: None,
        paused_kinds: BTreeMap::new(),
        notification_problems: Vec::new(),
        schedules_ahead: None,
        stalls: None,
        stalled_work: None,
        findings: Vec::new(),
        drained: Default::default(),
    }
}

/// `iscsi` is held by n1, a dry run; `nfs` is blocked.
pub(super) fn vip_page() -> VipPage {
    let local = |phase| LocalService {
        unfit: None,
        phase,
        since_ms: 1_000,
        note: None,
        conflict: None,
        failed_checks: None,
        failed_hook: None,
        pending_hook: None,
        runs_hooks: false,
        is_starting: false,
    };
    let view = |name: &str, state, phase: LocalPhase, trouble: Option<&str>| ServiceView {
        service: name.parse().unwrap(),
        state,
        vips: vec![VipView { address: "172.0.20.241/24".to_owned(), interface: "storage".to_owned() }],
        holder: Some(node()),
        since_ms: Some(1_000),
        order: vec![node(), "n2".parse().unwrap()],
        why: "n1 is preferred".to_owned(),
        trouble: trouble.map(str::to_owned),
        remedy: trouble.map(|_| "take it off the other machine".to_owned()),
        nodes: [(node(), local(phase))].into(),
    };
    let services = vec![
        view("iscsi", ServiceState::Held, LocalPhase::Held, None),
        view("nfs", ServiceState::Blocked, LocalPhase::Blocked, Some("52:54:00:12:34:56 answers")),
    ];
    let report = NodeReport {
        node: node(),
        incarnation: Incarnation::from_u128(3),
        backend: Backend::DryRun,
        why_dry: None,
        unreadable: None,
        stopping: false,
        labels: BTreeMap::new(),
        services: services
            .iter()
            .flat_map(|view| view.nodes.values().map(|l| (view.service.clone(), l.clone())))
            .collect(),
    };
    let drained = Drained { since_ms: 1_000, why: "kernel update".to_owned() };
    VipPage {
        revision: 1,
        services,
        nodes: vec![report],
        drained: [("n3".parse().unwrap(), drained)].into(),
        events: vec![VipEvent {
            at_ms: 2_000,
            service: Some("iscsi".parse().unwrap()),
            what: "took it".to_owned(),
        }],
        answered_by: Some(node()),
        notes: vec!["DRY RUN on n1".to_owned()],
    }
}
