//! Problems of a cluster that has a leader.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::NodeId;
use proto::finding::Advice;
use proto::level::{FIRST, Feature, names};
use proto::schedule::SchedulesAhead;
use proto::status::{AbsentNode, ConditionKind, FenceStatus, MemberStatus, RemedyCommand};
use text::and;

use crate::condition::own_condition;
use crate::finding::{Finding, of_member};
use crate::input::StatusInput;
use crate::members::{OPEN, UNREACHABLE};
use crate::message::{MemberNote, sessionless};
use crate::phrases::span;
use crate::suggestion::Suggestion;
use crate::{encryption, exclusion, log_space};

/// Age of a member's last heartbeat, in milliseconds, up to which the member counts as running: three default intervals.
const RECENTLY_SEEN_MS: u64 = 3_000;

/// Returns the problems of a cluster that has a leader, the most urgent first.
pub(crate) fn findings(input: &StatusInput) -> Vec<Finding> {
    let mut findings: Vec<_> = exclusion::findings(input).collect();
    findings.extend(crate::stalls::findings(input));
    let is_in_service = |member: &&MemberStatus| !input.maintenance.contains(&member.node);
    let included =
        || input.members.iter().filter(is_in_service).filter(|member| !exclusion::covers(input, member));
    if input.serving.as_ref().is_some_and(|(node, _)| *node != input.node)
        && (exclusion::own(input).is_none() || !input.is_connected())
        && let Some(condition) = own_condition(input)
        && condition.kind < ConditionKind::NotACandidate
    {
        findings.push(of_member(&input.node, &condition));
    }
    for member in included().filter(|member| member.node != input.node) {
        if member.phase == UNREACHABLE {
            let last_seen = member
                .heard_ms
                .map(|ms| format!(" (last heartbeat {} ago)", span(Duration::from_millis(ms))));
            let last_seen = last_seen.unwrap_or_default();
            let why = input.rejections.get(&member.address).map(|why| format!(": {why}")).unwrap_or_default();
            let held = still_named(input, &member.node);
            findings.push(Finding::new(
                format!("{} is not responding at {}{last_seen}{held}{why}", member.node, member.address),
                if why.is_empty() && member.heard_ms.is_some_and(|ms| ms <= RECENTLY_SEEN_MS) {
                    let (here, there) = (&input.node, &member.node);
                    format!(
                        "check firewalls, routes and MTU from {here} to {there}; if {there} has just \
                         stopped, its tasks will be rescheduled automatically"
                    )
                } else if why.is_empty() {
                    format!(
                        "check the log, machine and network of {}; if the node is down, its tasks \
                         will be rescheduled automatically",
                        member.node
                    )
                } else {
                    format!(
                        "run `taskd doctor` on {} to check its certificate and tls.peers; until this \
                         is fixed, its tasks are moved to other nodes",
                        member.node
                    )
                },
            ));
        } else if let Some(condition) =
            member.condition.as_ref().filter(|condition| condition.kind < ConditionKind::NotACandidate)
        {
            findings.push(of_member(&member.node, condition));
        }
    }
    findings.extend(crate::failsafe::finding(input));
    findings.extend(missing(input));
    findings.extend(crate::failsafe::forgotten(input));
    findings.extend(input.sessionless.iter().filter(|node| **node != input.node).map(|node| {
        let hint = format!("on {node}: check the connection to ZooKeeper, and run taskd doctor");
        Finding::new(sessionless(node), hint)
    }));
    findings.extend(included().filter_map(|member| fault_finding(input, member)));
    findings.extend(input.members.iter().filter_map(unrecorded));
    findings.extend(twins(&input.members));
    findings.extend(access_differs(&input.members));
    findings.extend(encryption::findings(input));
    findings.extend(crate::expiry::findings(input));
    findings.extend(
        input.exposed.as_ref().map(Advice::parts).map(|(message, advice)| Finding::new(message, advice)),
    );
    findings.extend(crate::clocks::findings(input));
    let mut fences: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for fence in &input.fences {
        fences.entry(&fence.node).or_default().push(fence);
    }
    findings.extend(fences.iter().map(|(node, fences)| waiting_tasks(input, node, fences)));
    findings.extend(input.vips.findings.iter().map(|problem| {
        let command = problem.command.clone().map(|line| RemedyCommand { on: None, line });
        let advice = problem.hint.clone().map(|message| Suggestion { message, command });
        Finding { message: problem.message.clone(), hint: advice }
    }));
    findings.extend(input.service.ensemble.as_deref().into_iter().flat_map(crate::ensemble::findings));
    findings.extend(input.schedules_ahead.as_ref().map(schedules));
    findings.extend(log_space::finding(input));
    findings.extend(input.stalled_work.iter().flat_map(crate::stalled_work::findings));
    findings.extend(crate::archive::findings(input));
    findings.extend(crate::notifications::select(input, true));
    findings
}

/// Reports the tasks that wait for the `fences` of one node.
fn waiting_tasks(input: &StatusInput, node: &NodeId, fences: &[&FenceStatus]) -> Finding {
    let count: u64 = fences.iter().map(|fence| fence.attempts).sum();
    let one = count == 1;
    let they = if one { "the task" } else { "the tasks" };
    let (tasks, wait) = if one { ("task", "is") } else { ("tasks", "are") };
    let ends = || fences.iter().map(|fence| fence.over_in_ms);
    let rescheduled = fences.iter().filter(|fence| fence.run_again > 0).map(|fence| fence.over_in_ms).min();
    let left = |ms: Option<u64>| span(Duration::from_millis(ms.unwrap_or(0)));
    let (first, last) = (left(rescheduled.or(ends().min())), left(ends().max()));
    let then = match rescheduled {
        None if one => "it will be abandoned",
        None if first == last => "they will be abandoned",
        None => "the first will be abandoned",
        Some(_) if one => "it will be rescheduled",
        Some(_) => "the first will be rescheduled",
    };
    let rest = if first == last { String::new() } else { format!(", and the last fence expires in {last}") };
    let message = match crate::failsafe::pending_leader(input) {
        Some(leader) => format!(
            "{count} {tasks} on {node} {wait} waiting until {leader} is admitted to the failsafe roster"
        ),
        None => format!(
            "{count} {tasks} on {node} {wait} waiting for the node's fence to expire; {then} in {first}{rest}"
        ),
    };
    // A node that is running cannot be released, and need not be started.
    let responds = |member: &&MemberStatus| {
        exclusion::covers(input, member) || input.members_queried && member.phase != UNREACHABLE
    };
    let member = input.member(node).filter(responds);
    let is_recently_seen =
        member.is_some_and(|member| member.heard_ms.is_some_and(|ms| ms < RECENTLY_SEEN_MS));
    if is_recently_seen || input.sessionless.contains(node) {
        let hint = format!("wait; {node} is running, but an earlier daemon on that node started {they}");
        return Finding::new(message, hint);
    }
    if member.is_some() {
        let hint = format!("wait; {node} is running, but its heartbeats are not reaching the leader");
        return Finding::new(message, hint);
    }
    Finding::new(
        message,
        Suggestion::start(node, input.unit.as_deref(), |start| {
            let release = format!("if {node} is powered off, run taskd node release {node}");
            format!("wait, or {start} to release {they} sooner; {release}")
        }),
    )
}

/// Reports nodes that have disappeared without a graceful shutdown.
fn missing(input: &StatusInput) -> Option<Finding> {
    // A disconnected node reports its own condition instead.
    let is_running = |absent: &AbsentNode| {
        if absent.node == input.node {
            !input.is_connected()
        } else {
            input.sessionless.contains(&absent.node)
        }
    };
    let missing: Vec<_> =
        input.absent.iter().filter(|absent| !absent.stopped && !is_running(absent)).collect();
    let first = missing.iter().map(|absent| absent.since_ms).min()?;
    let since = span(Duration::from_millis(input.wall_ms.saturating_sub(first)));
    let names = names(missing.iter().map(|absent| &absent.node));
    // Status shows only the first hint, and this finding precedes that of the waiting tasks.
    let has_fence = |node: &NodeId| input.fences.iter().any(|fence| fence.node == *node);
    let is_listed =
        |node: &NodeId| input.failsafe.as_ref().is_some_and(|it| it.enabled && it.roster.contains(node));
    let nodes = || missing.iter().map(|absent| &absent.node);
    let release = match (nodes().find(|node| has_fence(node)), nodes().find(|node| is_listed(node))) {
        (Some(node), _) => format!("; if {node} is powered off, run taskd node release {node}"),
        (None, Some(node)) => format!(
            "; if {node} stays down, power it off and run taskd node release {node} to restore failsafe mode"
        ),
        (None, None) => String::new(),
    };
    if let [absent] = missing.as_slice()
        && let Some(successor) =
            input.members.iter().find(|it| it.address == absent.address && it.node != absent.node)
    {
        let message =
            format!("{names} has been missing for {since}, and {} now has its address", successor.node);
        let roster = format!(
            "; failsafe mode also needs taskd node release {names}, once the old machine is powered off"
        );
        let roster = if is_listed(&absent.node) { roster.as_str() } else { "" };
        let removal_hint =
            |removal_hint: &str| format!("if {names} was renamed or replaced, run {removal_hint}{roster}");
        return Some(Finding::new(
            message,
            Suggestion::typed(format!("taskd node forget {names}"), removal_hint),
        ));
    }
    Some(match missing.as_slice() {
        [absent] => Finding::new(
            format!("{names} has been missing for {since}"),
            Suggestion::start(&absent.node, input.unit.as_deref(), |start| {
                format!(
                    "{start}; if it is already running, check its log, its CPU limit and its network{release}; to \
                     remove the node permanently, run taskd node forget {names}"
                )
            }),
        ),
        _ => Finding::new(
            format!("{names} have been missing for up to {since}"),
            format!(
                "start taskd on these nodes; where it is already running, check its log, its CPU limit and its \
                 network{release}; to remove a node permanently, run taskd node forget NODE"
            ),
        ),
    })
}

/// Returns a clause about the virtual IPs of `node`, which is unresponsive but still recorded as their holder.
fn still_named(input: &StatusInput, node: &NodeId) -> String {
    let mine = input.vips.holders.iter().filter(|(holder, _)| holder == node);
    let services: Vec<_> = mine.map(|(_, service)| service.clone()).collect();
    if services.is_empty() {
        return String::new();
    }
    format!(" and remains the holder of {} until its session expires", and(&services))
}

/// Reports schedules that are suspended because a former leader's clock was ahead.
pub(crate) fn schedules(ahead: &SchedulesAhead) -> Finding {
    let SchedulesAhead { first, count, until_ms } = ahead;
    let (who, others) = match count {
        0 | 1 => (format!("schedule {first} is suspended"), ""),
        2 => (
            format!("schedule {first} and 1 other are suspended"),
            "; repeat for the other schedule (see taskd schedule list)",
        ),
        _ => (
            format!("schedule {first} and {} others are suspended", count - 1),
            "; repeat for the other schedules (see taskd schedule list)",
        ),
    };
    let until = text::date_in_seconds(*until_ms);
    Finding::new(
        format!("{who} until {until} because a former leader's clock was ahead"),
        Suggestion::typed(format!("taskd schedule resume {first}"), |resume| format!("{resume}{others}")),
    )
}

/// Reports a member that runs no tasks because of a problem on its machine, or because it is quarantined. Returns `None` for a
/// member that neither responds nor sends heartbeats.
fn fault_finding(input: &StatusInput, member: &MemberStatus) -> Option<Finding> {
    let alive = member.phase != UNREACHABLE || member.heard_ms.is_some_and(|ms| ms <= RECENTLY_SEEN_MS);
    let fault = member.fault.as_ref().filter(|_| alive)?;
    let since = span(Duration::from_millis(input.wall_ms.saturating_sub(fault.since_ms)));
    let node = &member.node;
    Some(Finding::new(
        format!("{node} is {} (for {since}): it {}", MemberNote::Unhealthy.as_str(), fault.words),
        format!("on {node}: {}; the node will then accept tasks again automatically", fault.remedy),
    ))
}

/// Reports a member that cannot write its audit log. Returns `None` for an unresponsive member.
fn unrecorded(member: &MemberStatus) -> Option<Finding> {
    let problem = member.audit_trouble.as_ref().filter(|_| member.phase != UNREACHABLE)?;
    let node = &member.node;
    Some(Finding::new(
        format!("{node} cannot write its audit log: {problem}"),
        format!(
            "on {node}: free up space in the data directory and check that taskd can write to it; \
             logging resumes automatically"
        ),
    ))
}

/// Reports nodes with different access rules. The most permissive node prevails, because the others trust the requests that it
/// forwards.
fn access_differs(members: &[MemberStatus]) -> Option<Finding> {
    let mut rules: BTreeMap<&str, Vec<&NodeId>> = BTreeMap::new();
    for member in members.iter().filter(|member| member.phase != UNREACHABLE) {
        if let Some(theirs) = member.access.as_deref() {
            rules.entry(theirs).or_default().push(&member.node);
        }
    }
    if rules.len() < 2 {
        return None;
    }
    let old: Vec<_> = members
        .iter()
        .filter(|member| member.access.as_deref() == Some(OPEN))
        .filter(|member| !Feature::AccessRules.is_available_at(member.level.unwrap_or(FIRST)))
        .map(|member| &member.node)
        .collect();
    let message = match rules.remove(OPEN) {
        Some(open) => {
            let closed = names(rules.into_values().flatten());
            let let_in = if open.len() == 1 { "allows" } else { "allow" };
            format!(
                "{} {let_in} unrestricted access, which bypasses the access rules of {closed}",
                names(open)
            )
        }
        None => {
            let groups: Vec<_> = rules.into_values().map(names).collect();
            format!("access rules differ between nodes: {}", groups.join(" versus "))
        }
    };
    Some(Finding::new(
        message,
        if old.is_empty() {
            "copy the same access file to every node, set access.file, and restart or reload taskd".to_owned()
        } else {
            format!("upgrade {}: the first release does not support access rules", names(old))
        },
    ))
}

fn twins(members: &[MemberStatus]) -> Option<Finding> {
    let mut ids: Vec<_> = members
        .iter()
        .filter(|member| MemberNote::DuplicateId.is_on(member))
        .map(|member| &member.node)
        .collect();
    ids.dedup();
    ids.sort_unstable();
    ids.dedup();
    if ids.is_empty() {
        return None;
    }
    let of = |id: &NodeId| {
        let where_: Vec<_> =
            members.iter().filter(|member| member.node == *id).map(|m| m.address.clone()).collect();
        format!("duplicate node ID {id} at {}", and(&where_))
    };
    let message: Vec<_> = ids.iter().map(|id| of(id)).collect();
    Some(Finding::new(
        message.join("; "),
        "restart one of them with a unique --node-id and its own data directory; until then, one of \
         them receives no tasks",
    ))
}
