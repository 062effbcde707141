//! Problems of a cluster that has a leader.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use proto::NodeId;
use proto::level::{FIRST, names};
use proto::schedule::SchedulesAhead;
use proto::status::{ConditionKind, MemberStatus, RemedyCommand};
use text::and;

use crate::condition::own_condition;
use crate::finding::{Finding, of_member};
use crate::input::StatusInput;
use crate::members::{OPEN, TWINS, UNFIT, UNREACHABLE};
use crate::phrases::{about, apart, clock_of, problem_and_remedy, span};
use crate::remedy::Remedy;
use crate::{encryption, exclusion, log_space};

/// Largest difference between the errors of all nodes' clocks, in milliseconds, at which the coordination service's own clock is
/// reported as wrong.
const CLOCKS_ALIKE_MS: u64 = 5_000;

/// Age of a member's last heartbeat, in milliseconds, up to which the member counts as running: three default intervals.
const HEARD_WITHIN_MS: u64 = 3_000;

/// Returns the problems of a cluster that has a leader, the most urgent first.
pub(crate) fn findings(input: &StatusInput) -> Vec<Finding> {
    let mut findings: Vec<_> = exclusion::findings(input).collect();
    findings.extend(crate::stalls::findings(input));
    let included = || input.members.iter().filter(|member| !exclusion::covers(input, member));
    if input.serving.as_ref().is_some_and(|(node, _)| *node != input.node)
        && (exclusion::own(input).is_none() || !input.is_connected())
        && let Some(condition) = own_condition(input)
        && condition.kind < ConditionKind::NotACandidate
    {
        let words = format!("here, {}", about(input.node.as_str(), &condition.words));
        findings.push(Finding { words, remedy: condition.remedy.map(Remedy::from) });
    }
    for member in included().filter(|member| member.node != input.node) {
        if member.phase == UNREACHABLE {
            let heard = member
                .heard_ms
                .map(|ms| format!(" (the leader heard of it {} ago)", span(Duration::from_millis(ms))));
            let heard = heard.unwrap_or_default();
            let why = input.refusals.get(&member.address).map(|why| format!(": {why}")).unwrap_or_default();
            let held = still_named(input, &member.node);
            findings.push(Finding::new(
                format!("{} does not answer at {}{heard}{held}{why}", member.node, member.address),
                if why.is_empty() && member.heard_ms.is_some_and(|ms| ms <= HEARD_WITHIN_MS) {
                    let (here, there) = (&input.node, &member.node);
                    format!("check firewalls, routes and MTU from {here} to {there}; if {there} has just stopped, its tasks move by themselves")
                } else if why.is_empty() {
                    format!(
                        "look at {}: its log, its machine, its network; if it is gone, its tasks move by themselves",
                        member.node
                    )
                } else {
                    format!(
                        "type taskd doctor on {}: it says what is wrong with its certificate or its tls.peers; until then, its \
                         tasks move to other nodes",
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
    findings.extend(missing(input));
    findings.extend(included().filter_map(|member| unfit(input, member)));
    findings.extend(input.members.iter().filter_map(unrecorded));
    findings.extend(twins(&input.members));
    findings.extend(access_differs(&input.members));
    findings.extend(encryption::findings(input));
    findings.extend(
        input.exposed.as_deref().map(problem_and_remedy).map(|(words, remedy)| Finding::new(words, remedy)),
    );
    findings.extend(clocks(input));
    for fence in &input.fences {
        let (count, node, left) =
            (fence.attempts, &fence.node, span(Duration::from_millis(fence.over_in_ms)));
        let one = count == 1;
        let they = if one { "it need" } else { "they need" };
        let (tasks, wait) =
            if one { ("task", "waits until it has") } else { ("tasks", "wait until they have") };
        let then = match fence.run_again {
            0 if one => "it is given up",
            0 => "they are given up",
            _ if one => "it runs again",
            _ => "the first runs again",
        };
        let words = format!("{count} {tasks} of {node} {wait} surely ended there; {then} in {left}");
        // A node that is running cannot be released, and need not be started.
        let responds = |member: &MemberStatus| {
            exclusion::covers(input, member) || input.asked && member.phase != UNREACHABLE
        };
        if input.member(node).is_some_and(responds) {
            findings.push(Finding::new(
                words,
                format!("wait; {node} is running, but its heartbeats do not reach the leader"),
            ));
            continue;
        }
        findings.push(Finding::new(
            words,
            Remedy::start(node, input.unit.as_deref(), |start| {
                let release = format!("if {node} is powered off: taskd node release {node}");
                format!("wait, or {start}: once it is back, {they} not wait; {release}")
            }),
        ));
    }
    findings.extend(input.vips.findings.iter().map(|trouble| {
        let command = trouble.command.clone().map(|line| RemedyCommand { on: None, line });
        let remedy = trouble.remedy.clone().map(|words| Remedy { words, command });
        Finding { words: trouble.words.clone(), remedy }
    }));
    findings.extend(input.schedules_ahead.as_ref().map(schedules));
    findings.extend(log_space::finding(input));
    findings.extend(crate::stalled_work::findings(input));
    findings
}

/// Reports nodes that have disappeared without having been stopped properly.
fn missing(input: &StatusInput) -> Option<Finding> {
    let missing: Vec<_> = input.absent.iter().filter(|absent| !absent.stopped).collect();
    let first = missing.iter().map(|absent| absent.since_ms).min()?;
    let since = span(Duration::from_millis(input.wall_ms.saturating_sub(first)));
    let names = names(missing.iter().map(|absent| &absent.node));
    // Status shows only the first hint, and this finding precedes that of the waiting tasks.
    let has_fence = |node: &NodeId| input.fences.iter().any(|fence| fence.node == *node);
    let release = missing.iter().map(|absent| &absent.node).find(|node| has_fence(node));
    let release = release
        .map_or_else(String::new, |node| format!("; if {node} is powered off: taskd node release {node}"));
    Some(match missing.as_slice() {
        [absent] => Finding::new(
            format!("{names} has been missing for {since}"),
            Remedy::start(&absent.node, input.unit.as_deref(), |start| {
                format!("{start}{release}; if it does not come back: taskd node forget {names}")
            }),
        ),
        _ => Finding::new(
            format!("{names} are missing, the first of them for {since}"),
            format!(
                "start taskd there again{release}; for each that does not come back: taskd node forget NODE"
            ),
        ),
    })
}

/// Returns a remark about the virtual IPs of `node`, which does not answer but is still recorded as their holder.
fn still_named(input: &StatusInput, node: &NodeId) -> String {
    let mine = input.vips.holders.iter().filter(|(holder, _)| holder == node);
    let services: Vec<_> = mine.map(|(_, service)| service.clone()).collect();
    if services.is_empty() {
        return String::new();
    }
    format!(" and is named as the holder of {}, until its session ends and others take over", and(&services))
}

/// Reports clocks that differ from the coordination service's clock. If all nodes differ by the same time, the service's clock is
/// reported instead.
fn clocks(input: &StatusInput) -> Vec<Finding> {
    let answering = || input.members.iter().filter(|member| member.phase != UNREACHABLE);
    let off: Vec<_> = answering().filter_map(|member| Some((&member.node, member.clock_off_ms?))).collect();
    let service = clock_of(&input.service);
    let offsets = || off.iter().map(|(_, off_ms)| *off_ms);
    if let (Some(least), Some(most)) = (offsets().min(), offsets().max())
        && off.len() > 1
        && off.len() == answering().count()
        && most.abs_diff(least) < CLOCKS_ALIKE_MS
    {
        return vec![Finding::new(
            format!("{service}'s clock is {}", apart(-most, "those of all nodes")),
            format!(
                "on {service}'s machines: timedatectl shows whether the clock is synchronized, chronyc makestep \
                 corrects it"
            ),
        )];
    }
    let trouble = |(node, off_ms): &(&NodeId, i64)| {
        let lead = if answering().count() > 1 { ", so that it leads only if no other node can" } else { "" };
        Finding::new(
            format!("{node}'s clock is {}{lead}", apart(*off_ms, &format!("{service}'s"))),
            Remedy::typed_on(node, "chronyc makestep", |step| {
                format!("on {node}: timedatectl shows whether the clock is synchronized, {step} corrects it")
            }),
        )
    };
    off.iter().map(trouble).collect()
}

/// Reports schedules that create no tasks for now, because a former leader's clock was ahead of the present time.
fn schedules(ahead: &SchedulesAhead) -> Finding {
    let SchedulesAhead { first, count, until_ms } = ahead;
    let (who, others) = match count {
        0 | 1 => (format!("schedule {first} waits"), ""),
        2 => {
            (format!("schedule {first} and another one wait"), ", and the other one: see taskd schedule list")
        }
        _ => (
            format!("schedule {first} and {} others wait", count - 1),
            ", and each of the others: see taskd schedule list",
        ),
    };
    let until = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(*until_ms));
    Finding::new(
        format!("{who} until {until}, because a former leader's clock was ahead"),
        Remedy::typed(format!("taskd schedule resume {first}"), |resume| format!("{resume}{others}")),
    )
}

/// Reports a member that runs no tasks because of a problem on its machine, or because it is quarantined. `None` for a member that
/// neither responds nor sends heartbeats.
fn unfit(input: &StatusInput, member: &MemberStatus) -> Option<Finding> {
    let alive = member.phase != UNREACHABLE || member.heard_ms.is_some_and(|ms| ms <= HEARD_WITHIN_MS);
    let fault = member.fault.as_ref().filter(|_| alive)?;
    let since = span(Duration::from_millis(input.wall_ms.saturating_sub(fault.since_ms)));
    let node = &member.node;
    Some(Finding::new(
        format!("{node} {UNFIT} (for {since}): it {}", fault.words),
        format!("on {node}: {}; it takes tasks again by itself", fault.remedy),
    ))
}

/// Reports a member that does not write its audit log. `None` for a member that does not answer.
fn unrecorded(member: &MemberStatus) -> Option<Finding> {
    let trouble = member.audit_trouble.as_ref().filter(|_| member.phase != UNREACHABLE)?;
    let node = &member.node;
    Some(Finding::new(
        format!("{node} does not write its audit log: {trouble}"),
        format!(
            "on {node}: free space in its data directory, and check that taskd may write there; it goes on by itself"
        ),
    ))
}

/// Reports nodes that let in other callers than the rest. The laxest node decides, because the others trust what it forwards.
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
        .filter(|member| member.access.as_deref() == Some(OPEN) && member.level.unwrap_or(FIRST) == FIRST)
        .map(|member| &member.node)
        .collect();
    let words = match rules.remove(OPEN) {
        Some(open) => {
            let closed = names(rules.into_values().flatten());
            let let_in = if open.len() == 1 { "lets" } else { "let" };
            format!("{} {let_in} everybody in, which undoes the access rules of {closed}", names(open))
        }
        None => {
            let groups: Vec<_> = rules.into_values().map(names).collect();
            format!("the access rules differ: those of {}", groups.join(" are not those of "))
        }
    };
    Some(Finding::new(
        words,
        if old.is_empty() {
            "copy one access file to every node, name it in access.file, and restart or reload taskd there"
                .to_owned()
        } else {
            format!("upgrade {}: the first release knows no access rules", names(old))
        },
    ))
}

fn twins(members: &[MemberStatus]) -> Option<Finding> {
    let mut ids: Vec<_> = members
        .iter()
        .filter(|member| member.note.as_deref().is_some_and(|note| note.starts_with(TWINS)))
        .map(|member| &member.node)
        .collect();
    ids.dedup();
    ids.sort_unstable();
    ids.dedup();
    let first = *ids.first()?;
    let of = |id: &NodeId| {
        let where_: Vec<_> =
            members.iter().filter(|member| member.node == *id).map(|m| m.address.clone()).collect();
        format!("the members at {} all call themselves {id}", and(&where_))
            .replace("all call", if where_.len() == 2 { "both call" } else { "all call" })
    };
    let words: Vec<_> = ids.iter().map(|id| of(id)).collect();
    Some(Finding::new(
        format!("{} ({first} shares its id with another member)", and(&words)),
        "start one of them with its own --node-id and data directory; until then one of them gets no work",
    ))
}
