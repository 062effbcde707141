//! Converts the state that this node's supervisor publishes to the input of the diagnosis.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use clock::Instant;
use coord::LinkState;
use diagnosis::input::{
    EndingFor, Excluded, Holder, InLine, Link, Own, OwnTerm, Rollback, Service, StatusInput, TermState,
    Timing, VipProblem, Vips, WedgedFor,
};
use ordered::CollectMap as _;
use proto::failsafe::FailsafeStatus;
use quorum::{Pause, Role, View};

use super::Identity;
use crate::node_state::NodeState;

/// Collects this node's local state, without querying other nodes.
pub(super) fn input(
    identity: &Identity,
    published: &NodeState,
    failsafe: FailsafeStatus,
    now: Instant,
) -> StatusInput {
    let view = published.view.as_deref();
    let leader = view.and_then(|view| {
        let leader = view.leader.as_ref()?;
        Some(Holder {
            node: leader.node.clone(),
            address: leader.address.clone(),
            epoch: leader.epoch,
            serving: leader.serving,
            known_for: view.leader_since.map(|since| now.since(since)).unwrap_or_default(),
            misses_members: view.reports.get(&leader.node).is_some_and(|report| report.unreachable > 0),
            silent_for: published.peer_history.silent_for(&leader.address, now),
        })
    });
    let own = own(identity, published, now);
    let serves = |term: &OwnTerm| matches!(term.state, TermState::Serving).then_some(term.epoch);
    StatusInput {
        node: identity.node.clone(),
        wall_ms: 0,
        members_queried: false,
        serving: own.term.as_ref().and_then(serves).map(|epoch| (identity.node.clone(), epoch)),
        own,
        link: view.map_or(Link::Never, |view| link(view, now)),
        leader,
        leaderless_for: view.and_then(|view| view.leaderless_since).map(|since| now.since(since)),
        line: view.map_or_else(Vec::new, |view| line(view, now)),
        obstacle: view.and_then(|view| view.obstacle.clone()),
        rollback: view.and_then(|view| view.rollback.as_ref()).map(|rollback| Rollback {
            problem: rollback.problem(),
            command: quorum::Rollback::COMMAND,
            resumes_in: rollback.resumes_at.map(|at| at.since(now)),
        }),
        unrecorded: view.and_then(|view| view.unrecorded.clone()),
        rejections: BTreeMap::new(),
        excluded: view.map_or_else(Vec::new, excluded),
        members: view.map_or_else(Vec::new, |view| super::members::list(identity, view)),
        exposed: view.and_then(|view| view.exposed.clone()),
        level: view.map_or(proto::level::FIRST, |view| view.level),
        fences: Vec::new(),
        paused: None,
        paused_kinds: BTreeMap::new(),
        notification_problems: Vec::new(),
        drained: BTreeMap::new(),
        schedules_ahead: None,
        stalled_work: None,
        absent: view.map_or_else(Vec::new, |view| view.absent.clone()),
        maintenance: view.and_then(|view| view.maintenance.clone()).unwrap_or_default(),
        sessionless: Vec::new(),
        log: None,
        stalls: proto::status::Stalls::default(),
        archives: BTreeMap::new(),
        flapping: published.peer_history.flapping(now),
        failsafe: Some(failsafe),
        pending_for: published
            .pending_since
            .iter()
            .map(|(node, since)| (node.clone(), now.since(*since)))
            .collect_map(),
        vips: Vips::default(),
        timing: Timing {
            session: view.map_or(identity.session_timeout, |view| view.session_timeout),
            session_requested: identity.session_timeout,
            tick: identity.tick,
            serve: identity.serve_deadline,
        },
        service: Service {
            embedded: identity.embedded,
            kind: published.service.as_ref().map(|service| service.kind),
            hosts: identity.hosts(published).to_owned(),
            root: identity.root.clone(),
            servers: Vec::new(),
            tls: identity.secure_hosts.is_some(),
            ensemble: None,
            has_clock_majority: view.is_some_and(|view| view.has_clock_majority),
            clock_off_ms: view.and_then(|view| view.service_clock_off_ms),
        },
        unit: identity.unit.clone(),
    }
}

fn excluded(view: &View) -> Vec<Excluded> {
    let own = view.exclusions.own.iter().map(|(own, _)| (own, true));
    let all = own.chain(view.exclusions.others.iter().map(|other| (other, false)));
    let describe = |(exclusion, is_own): (&quorum::Exclusion, bool)| Excluded {
        node: exclusion.node.clone(),
        address: exclusion.address.clone(),
        is_own,
        problem: exclusion.problem(),
        hint: exclusion.hint(),
    };
    all.map(describe).collect()
}

/// Returns the findings about virtual IPs. Their cost grows with the number of nodes.
pub(super) fn vips(published: &NodeState) -> Vips {
    let Some(handle) = &published.vips else { return Vips::default() };
    let view = Arc::clone(&handle.view().borrow());
    if !view.connected {
        // Without a session, the state of the services is outdated. The missing session is reported anyway.
        return Vips::default();
    }
    let leader = published.view.as_ref().and_then(|view| view.leader.as_ref()).map(|leader| &leader.node);
    let (findings, notes) = vip::findings(&view, leader);
    let holder = |documents: &vip::Documents| documents.holder.as_ref().map(|holder| holder.node.clone());
    let holders =
        view.services.iter().filter_map(|(name, service)| Some((holder(service)?, name.to_string())));
    let findings =
        findings.into_iter().map(|vip::ServiceProblem { words: message, remedy: hint, command }| {
            VipProblem { message, hint, command }
        });
    Vips { findings: findings.collect(), notes, holders: holders.collect() }
}

fn own(identity: &Identity, published: &NodeState, now: Instant) -> Own {
    let view = published.view.as_deref();
    let ending = published.ending.as_ref().map(|ending| EndingFor {
        since: now.since(ending.since),
        left: ending.by.since(now),
        failure: ending.failure.clone(),
    });
    let wedged = published.wedged.as_ref().map(|wedged| WedgedFor {
        component: wedged.component.to_string(),
        phase: wedged.phase.to_string(),
        since: now.since(wedged.since),
        left: wedged.ends_at.since(now),
    });
    Own {
        eligible: identity.eligible,
        busy: published.busy.iter().map(|busy| (busy.with, now.since(busy.since))).collect(),
        joins_failed: published.joins_failed,
        last_error: view.and_then(|view| view.last_error.clone()).or_else(|| published.last_error.clone()),
        barrier: view.map_or_else(|| published.barrier.clone(), |view| view.barrier.clone()),
        ending,
        wedged,
        term: view.and_then(|view| term(view, now)),
    }
}

fn term(view: &View, now: Instant) -> Option<OwnTerm> {
    let epoch = view.role.term()?.token.epoch;
    let state = match (&view.pause, &view.role) {
        (Some(Pause::Recovering { by }), _) => TermState::Recovering { left: by.since(now) },
        (Some(Pause::Suspended { since, until }), _) => {
            TermState::Suspended { since: now.since(*since), left: until.since(now) }
        }
        (Some(Pause::Resigning { why, to, until, overdue }), _) => TermState::Resigning {
            why: why.clone(),
            to: to.clone(),
            left: until.since(now),
            overdue: *overdue,
        },
        (None, Role::Elected(term)) if term.lease.holds() => TermState::Serving,
        // The lease has just expired, and the election is about to notice.
        (None, Role::Elected(_) | Role::Suspended(_)) => {
            TermState::Suspended { since: Duration::ZERO, left: view.session_timeout }
        }
        // All work of the term has stopped.
        (None, Role::Resigning(_) | Role::Follower) => return None,
    };
    Some(OwnTerm { epoch, state })
}

fn link(view: &View, now: Instant) -> Link {
    let over = |why: String| {
        let (since, tries) =
            view.sessionless.map_or((Duration::ZERO, 1), |gap| (now.since(gap.since), gap.tries));
        Link::Over { why, since, tries }
    };
    match &view.link {
        LinkState::Ended(why) => over(why.to_string()),
        _ if view.sessionless.is_some() => over("the session was abandoned".to_owned()),
        LinkState::Connected { .. } => Link::Connected,
        LinkState::Disconnected { since } => Link::Lost(now.since(*since)),
    }
}

fn line(view: &View, now: Instant) -> Vec<InLine> {
    let passed = now.since(view.as_of);
    let places = view.line.iter().map(|place| InLine {
        node: place.node.clone(),
        held_down: place.held_down.map(|held| held.saturating_sub(passed)).filter(|held| !held.is_zero()),
        claims_in: place.claims_in.map(|wait| wait.saturating_sub(passed)),
        failed: view.terms.failed.get(&place.node).map(|failed| (failed.count, failed.reason.clone())),
    });
    places.collect()
}
