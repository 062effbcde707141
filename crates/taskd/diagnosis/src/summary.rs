//! Summarizes the cluster's health: one sentence with the problem, its duration and the next automatic step, and a hint.

use proto::status::{ClusterStatus, Health, Stalls};
use proto::{Epoch, NodeId};

use crate::condition::own_condition;
use crate::finding::Finding;
use crate::input::StatusInput;
use crate::leaderless::leaderless;
use crate::members;
use crate::notes::{notes, operator_settings};
use crate::phrases::span;
use crate::problems::findings;
use crate::suggestion::Suggestion;

/// Diagnoses the cluster and completes the status with the result.
pub fn complete(mut status: ClusterStatus, mut input: StatusInput) -> ClusterStatus {
    status.condition = own_condition(&input);
    if let Some(me) = input.members.iter_mut().find(|member| member.node == input.node) {
        me.condition.clone_from(&status.condition);
    }
    let diagnosis = diagnose(&input);
    if diagnosis.health == Health::Degraded {
        status.findings = findings(&input).into_iter().map(Finding::published).collect();
    }
    status.archive = crate::archive::summary(&input).map(Box::new);
    status.failsafe = crate::failsafe::status(&input).map(Box::new);
    members::finish(&mut input);
    (status.health, status.summary) = (diagnosis.health, diagnosis.summary);
    (status.remedy, status.command) =
        diagnosis.hint.map_or((None, None), |hint| (Some(hint.message), hint.command));
    status.notes = diagnosis.notes;
    if let Some(leader) = &mut status.leader {
        leader.serving = diagnosis.health != Health::NoLeader
            && input.serving.as_ref().is_none_or(|(node, _)| *node == leader.node);
    }
    status.stalls = Some(input.stalls).filter(|stalls| *stalls != Stalls::default());
    status.coordination.servers = input.service.servers;
    status.coordination.ensemble = input.service.ensemble;
    status.coordination.has_clock_majority = input.service.has_clock_majority;
    status.coordination.clock_off_ms = input.service.clock_off_ms;
    (status.members, status.fences, status.log) = (input.members, input.fences, input.log);
    status.schedules_ahead = input.schedules_ahead;
    status.stalled_work = input.stalled_work;
    status.notification_problems = input.notification_problems.into_iter().map(|it| it.finding).collect();
    status.maintenance = input.maintenance.into_iter().collect();
    status.paused_kinds = input.paused_kinds;
    (status.paused, status.drained, status.absent) = (input.paused, input.drained, input.absent);
    status
}

/// Explains why the cluster has no leader, for the response to a request that has waited for one.
pub fn why_no_leader(input: &StatusInput) -> String {
    let diagnosis = diagnose(input);
    match diagnosis.health {
        Health::NoLeader => diagnosis.summary,
        // The leader has just started to serve.
        Health::Healthy | Health::Degraded => "a leader has just been elected".to_owned(),
    }
}

/// The cluster's health and its description, as `taskd cluster status` shows them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Diagnosis {
    pub(crate) health: Health,
    pub(crate) summary: String,
    pub(crate) hint: Option<Suggestion>,
    pub(crate) notes: Vec<String>,
}

/// Describes the cluster's health, its most urgent problems, and how to solve them.
pub(crate) fn diagnose(input: &StatusInput) -> Diagnosis {
    let mut settings = operator_settings(input);
    let Some((leader, epoch)) = input.serving_leader() else {
        let Finding { message, hint } = crate::failsafe::during_outage(input, leaderless(input));
        let is_informed = input.is_connected() && crate::exclusion::cut_off(input).is_none();
        let known_here = if is_informed || is_own(input) { "" } else { " known to this node" };
        let span = match input.leaderless_for {
            Some(since) if input.leader.is_none() => format!(" for {}", span(since)),
            _ => String::new(),
        };
        let summary = format!("NO LEADER{known_here}{span}: {message}");
        return Diagnosis { health: Health::NoLeader, summary, hint, notes: notes(input, settings) };
    };
    let base = leadership(leader, epoch, input.members.len());
    let mut findings = findings(input).into_iter();
    let Some(first) = findings.next() else {
        // Include a pause or drain in the summary, which would otherwise not explain why no tasks start.
        let setting = (!settings.is_empty()).then(|| settings.remove(0));
        let (but, hint) =
            setting.map_or_else(Default::default, |Finding { message, hint }| (format!("; {message}"), hint));
        let summary = format!("HEALTHY: {base}{but}");
        return Diagnosis { health: Health::Healthy, summary, hint, notes: notes(input, settings) };
    };
    let mut message = first.message;
    let mut hint = first.hint;
    for problem in findings {
        message = format!("{message}; {}", problem.message);
        hint = hint.or(problem.hint);
    }
    let summary = format!("DEGRADED: {base}; {message}");
    Diagnosis { health: Health::Degraded, summary, hint, notes: notes(input, settings) }
}

/// Returns the part of a summary that names the leader.
pub(crate) fn leadership(leader: &NodeId, epoch: Epoch, members: usize) -> String {
    format!("{leader} leads (epoch {epoch}), {}", text::plural(members, "member"))
}

/// Returns true if this node is the elected leader and its term is still current, which it can determine without a connection.
fn is_own(input: &StatusInput) -> bool {
    input.own.term.is_some()
}
