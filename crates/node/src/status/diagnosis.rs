//! Diagnosis of the cluster: one sentence with the problem, its duration, and the next automatic step; and one line with the
//! remedy. Pure: a [`StatusInput`] in, a [`Diagnosis`] out.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use proto::NodeId;
use proto::level::{FIRST, Levels, MemberLevel, names};
use proto::operate::Said;
use proto::schedule::SchedulesAhead;
use proto::status::{Condition, ConditionKind, Health, MemberStatus, RemedyCommand};
use text::and;

use super::condition::own_condition;
use super::encryption;
use super::input::StatusInput;
use super::leaderless::{EXPIRY_SLACK, leaderless};
use super::log_space;
use super::members::{OPEN, TWINS, UNFIT, UNREACHABLE};
use super::phrases::{about, apart, clock_of, failed_terms, name, plural, problem_and_remedy, span};
use super::remedy::Remedy;

/// Largest difference between the errors of all nodes' clocks, in milliseconds, at which the coordination service's own clock is
/// reported as wrong.
const CLOCKS_ALIKE_MS: u64 = 5_000;

/// Largest difference between the requested and the granted session timeout that is not reported, because servers round to
/// milliseconds.
const TIMEOUT_SLACK: Duration = Duration::from_millis(1);

/// The cluster's health in words, as `taskd cluster status` shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Diagnosis {
    pub(super) health: Health,
    pub(super) summary: String,
    pub(super) remedy: Option<Remedy>,
    pub(super) notes: Vec<String>,
}

/// A problem of the cluster, and the way to solve it.
pub(super) struct Finding {
    pub(super) words: String,
    pub(super) remedy: Option<Remedy>,
}

impl Finding {
    pub(super) fn new(words: impl Into<String>, remedy: impl Into<Remedy>) -> Self {
        Self { words: words.into(), remedy: Some(remedy.into()) }
    }
}

/// Describes the cluster's health, its most urgent problems, and how to solve them.
pub(super) fn diagnose(input: &StatusInput) -> Diagnosis {
    let mut settings = operator_settings(input);
    let Some((leader, epoch)) = leads(input) else {
        let Finding { words, remedy } = leaderless(input);
        let known_here = if input.is_connected() || is_own(input) { "" } else { " known here" };
        let span = match input.leaderless_for {
            Some(since) if input.leader.is_none() => format!(" for {}", span(since)),
            _ => String::new(),
        };
        let summary = format!("NO LEADER{known_here}{span}: {words}");
        return Diagnosis { health: Health::NoLeader, summary, remedy, notes: notes(input, settings) };
    };
    let count = input.members.len();
    let base = format!("{leader} leads (epoch {epoch}), {count} member{}", plural(count));
    let mut findings = findings(input).into_iter();
    let Some(first) = findings.next() else {
        // Otherwise whoever wonders why nothing starts reads only that all is well.
        let setting = (!settings.is_empty()).then(|| settings.remove(0));
        let (but, remedy) =
            setting.map_or_else(Default::default, |Finding { words, remedy }| (format!("; {words}"), remedy));
        let summary = format!("HEALTHY: {base}{but}");
        return Diagnosis { health: Health::Healthy, summary, remedy, notes: notes(input, settings) };
    };
    let mut words = first.words;
    let mut remedy = first.remedy;
    for trouble in findings {
        words = format!("{words}; {}", trouble.words);
        remedy = remedy.or(trouble.remedy);
    }
    let summary = format!("DEGRADED: {base}; but {words}");
    Diagnosis { health: Health::Degraded, summary, remedy, notes: notes(input, settings) }
}

/// True if this node itself was elected and its term has not ended. It knows that even without a connection.
fn is_own(input: &StatusInput) -> bool {
    input.own.term.is_some()
}

/// Returns the leader and its epoch if a leader serves, as far as this node knows.
fn leads(input: &StatusInput) -> Option<(&NodeId, proto::Epoch)> {
    // A leader may not have noticed yet that a rollback has deposed it.
    if input.rollback.is_some() && input.is_connected() {
        return None;
    }
    if let Some((node, epoch)) = &input.serving {
        return Some((node, *epoch));
    }
    // If the members were not asked, the recorded leader has to do.
    let leader = input.leader.as_ref()?;
    let told = !input.asked && input.is_connected() && leader.serving && leader.node != input.node;
    told.then_some((&leader.node, leader.epoch))
}

/// Returns the problems of a cluster that has a leader, the most urgent first.
fn findings(input: &StatusInput) -> Vec<Finding> {
    let mut findings = Vec::new();
    if input.serving.as_ref().is_some_and(|(node, _)| *node != input.node)
        && let Some(condition) = own_condition(input)
        && condition.kind < ConditionKind::NotACandidate
    {
        let words = format!("here, {}", about(input.node.as_str(), &condition.words));
        findings.push(Finding { words, remedy: condition.remedy.map(Remedy::from) });
    }
    for member in input.members.iter().filter(|member| member.node != input.node) {
        if member.phase == UNREACHABLE {
            let heard = member
                .heard_ms
                .map(|ms| format!(" (the leader heard of it {} ago)", span(Duration::from_millis(ms))));
            let heard = heard.unwrap_or_default();
            let why = input.refusals.get(&member.address).map(|why| format!(": {why}")).unwrap_or_default();
            let held = still_named(input, &member.node);
            findings.push(Finding::new(
                format!("{} does not answer at {}{heard}{held}{why}", member.node, member.address),
                if why.is_empty() {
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
    findings.extend(input.members.iter().filter_map(|member| unfit(input, member)));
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
        findings.push(Finding::new(
            format!("{count} {tasks} of {node} {wait} surely ended there; {then} in {left}"),
            Remedy::start(node, input.unit.as_deref(), |start| {
                format!("wait, or {start}: once it is back, {they} not wait")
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
    findings
}

/// Reports nodes that have disappeared without having been stopped properly.
fn missing(input: &StatusInput) -> Option<Finding> {
    let missing: Vec<_> = input.absent.iter().filter(|absent| !absent.stopped).collect();
    let first = missing.iter().map(|absent| absent.since_ms).min()?;
    let since = span(Duration::from_millis(input.wall_ms.saturating_sub(first)));
    let names = names(missing.iter().map(|absent| &absent.node));
    Some(match missing.as_slice() {
        [absent] => Finding::new(
            format!("{names} has been missing for {since}"),
            Remedy::start(&absent.node, input.unit.as_deref(), |start| {
                format!("{start}; if it does not come back: taskd node forget {names}")
            }),
        ),
        _ => Finding::new(
            format!("{names} are missing, the first of them for {since}"),
            "start taskd there again; for each that does not come back: taskd node forget NODE",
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

/// Converts the description that a member has given of itself into a problem with its remedy.
pub(super) fn of_member(node: &NodeId, condition: &Condition) -> Finding {
    Finding {
        words: about(node.as_str(), &condition.words),
        remedy: condition.remedy.as_ref().map(|remedy| on(node, remedy).into()),
    }
}

/// Reports a member that runs no tasks because of a problem on its machine. `None` for a member that does not answer.
fn unfit(input: &StatusInput, member: &MemberStatus) -> Option<Finding> {
    let fault = member.fault.as_ref().filter(|_| member.phase != UNREACHABLE)?;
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

/// Adds "on NODE:" to advice that has to be followed on that machine. Advice to wait stays as it is.
pub(super) fn on(node: &NodeId, remedy: &str) -> String {
    if remedy.starts_with("wait") { remedy.to_owned() } else { format!("on {node}: {remedy}") }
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

/// Returns facts that are worth knowing but no problems, such as an operator's `settings`.
fn notes(input: &StatusInput, settings: Vec<Finding>) -> Vec<String> {
    let note = |Finding { words, remedy }| match remedy {
        Some(Remedy { words: remedy, .. }) => format!("{words}; {remedy}"),
        None => words,
    };
    let mut notes: Vec<_> = settings.into_iter().map(note).collect();
    notes.extend(upgrade(input));
    notes.extend(encryption::next_step(input));
    notes.extend(input.vips.notes.iter().cloned());
    let (granted, asked) = (input.timing.session, input.timing.session_asked);
    let apart = granted.abs_diff(asked);
    if apart > TIMEOUT_SLACK {
        // By default an ensemble grants at least two of its ticks.
        let least = if granted > asked { granted / 2 } else { Duration::ZERO };
        let tick = input.timing.tick.max(least);
        notes.push(format!(
            "{} grants a session timeout of {} instead of {}, so a lost leader is replaced within {}; change its \
             minSessionTimeout or maxSessionTimeout, or set coordination.session_timeout to the granted value",
            name(&input.service),
            span(granted),
            span(asked),
            span(granted + tick + EXPIRY_SLACK)
        ));
    }
    let stopped: Vec<_> = input.absent.iter().filter(|absent| absent.stopped).collect();
    if !stopped.is_empty() {
        let was = if stopped.len() == 1 { "was" } else { "were" };
        notes.push(format!("{} {was} stopped in order", names(stopped.iter().map(|absent| &absent.node))));
    }
    for flaps in &input.flapping {
        notes.push(format!(
            "{} has joined again {} times within {}: it loses its session or restarts; look at its log",
            flaps.node,
            flaps.again,
            span(flaps.span)
        ));
    }
    for place in &input.line {
        if let (Some(held), Some((count, reason))) = (place.held_down, &place.failed)
            && leads(input).is_some()
        {
            notes.push(format!(
                "{} may not lead for {}: {}",
                place.node,
                span(held),
                failed_terms(*count, reason)
            ));
        }
    }
    notes
}

/// Describes the progress of an upgrade and the next step. `None` without an upgrade.
fn upgrade(input: &StatusInput) -> Option<String> {
    let members = input.members.iter().map(|member| MemberLevel {
        node: member.node.clone(),
        release: member.version.clone(),
        level: member.level.unwrap_or(FIRST),
    });
    Levels { cluster: input.level, members: members.collect() }.upgrade()
}

/// Describes settings that an operator has made, such as a pause, and how to undo them.
fn operator_settings(input: &StatusInput) -> Vec<Finding> {
    let said = |said: &Said| {
        let by = said.by.as_deref().map(|by| format!(" by {by}")).unwrap_or_default();
        let reason = said.reason.as_deref().map(|reason| format!(" ({reason})")).unwrap_or_default();
        by + &reason
    };
    let paused = input.paused.iter().map(|pause| {
        Finding::new(
            format!("tasks are paused{}: no new task starts, running ones go on", said(pause)),
            Remedy::typed("taskd cluster resume", |resume| format!("{resume} ends the pause")),
        )
    });
    let drained = input.drained.iter().map(|(node, drain)| {
        Finding::new(
            format!("{node} is drained{} and gets no new tasks", said(&drain.said)),
            Remedy::typed(format!("taskd node undrain {node}"), |undrain| {
                format!("{undrain} ends the drain; taskd node list shows the tasks that still run there")
            }),
        )
    });
    paused.chain(drained).collect()
}
