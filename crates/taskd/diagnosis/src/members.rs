//! Merges the responses of other nodes into the status, and completes the members' rows.

use proto::status::{ClusterStatus, Condition, ConditionKind, Health, LeaderStatus, MemberStatus};

use crate::input::StatusInput;
use crate::message::{MemberNote, MemberRole, about, reported_by, sessionless_nodes};
use crate::phrases::{apart, reference_clock};

/// The phase shown for a member that does not respond.
pub(crate) const UNREACHABLE: &str = "unreachable";

/// The name of the access rules of a node with unrestricted access.
pub(crate) const OPEN: &str = "open";

/// Records why failsafe mode is unavailable on a member. While this node takes part in promises, only a member that has the mode
/// off counts, because other problems may concern only that member's own services.
fn merge_failsafe(input: &mut StatusInput, theirs: &ClusterStatus) {
    let node = &theirs.answered_by;
    let (Some(ours), Some(theirs)) = (input.failsafe.as_mut().filter(|it| it.enabled), &theirs.failsafe)
    else {
        return;
    };
    let problem = match &theirs.problem {
        _ if !theirs.enabled => ours.roster.contains(node).then(|| format!("it is off on {node}")),
        Some(_) if ours.active => None,
        problem => problem.as_deref().map(|problem| reported_by(node, problem)),
    };
    ours.problem = ours.problem.take().or(problem);
}

/// Returns true if the node that sent this response is the serving leader.
fn leads(theirs: &ClusterStatus) -> bool {
    theirs.health != Health::NoLeader
        && theirs.leader.as_ref().is_some_and(|leader| leader.node == theirs.answered_by)
}

/// Replaces the member list with the leader's, which is more recent. Retains the local fields of this node, which is at
/// `address`.
pub fn adopt_members(input: &mut StatusInput, address: &str, theirs: &ClusterStatus) {
    if !leads(theirs) {
        return;
    }
    let mut members = theirs.members.clone();
    // A leader of release 0.1.0 does not report levels.
    for member in members.iter_mut().filter(|member| member.level.is_none()) {
        let known = input.members.iter().find(|known| known.sequence == member.sequence);
        member.level = known.and_then(|known| known.level);
    }
    let ours = input.members.iter().find(|member| member.address == address);
    if let (Some(ours), Some(me)) = (ours, members.iter_mut().find(|member| member.address == address)) {
        me.phase.clone_from(&ours.phase);
        me.condition.clone_from(&ours.condition);
        me.clock_off_ms = ours.clock_off_ms;
        me.access.clone_from(&ours.access);
        me.encryption.clone_from(&ours.encryption);
        me.audit_trouble.clone_from(&ours.audit_trouble);
        me.machine.clone_from(&ours.machine);
    }
    input.members = members;
}

/// Merges the response of the member at `address` into the status: the member's own state and, if it is the leader, the data that
/// only the leader has. Without a response, marks the member as unreachable, and records the reason if there is one.
pub fn merge_response(
    input: &mut StatusInput,
    status: &mut ClusterStatus,
    address: &str,
    response: Result<ClusterStatus, Option<String>>,
) {
    let theirs = match response {
        Ok(theirs) => theirs,
        Err(why) => {
            input.rejections.extend(why.map(|why| (address.to_owned(), why)));
            for member in input.members.iter_mut().filter(|member| member.address == address) {
                UNREACHABLE.clone_into(&mut member.phase);
                member.condition = None;
            }
            return;
        }
    };
    let there = |member: &&mut MemberStatus| member.address == address && member.node == theirs.answered_by;
    for member in input.members.iter_mut().filter(there) {
        member.condition.clone_from(&theirs.condition);
        let own = theirs.members.iter().find(|own| own.address == address);
        // A restarted node is still listed with its former session, and has no list of its own yet.
        member.phase = own.map_or_else(|| "Initializing".to_owned(), |own| own.phase.clone());
        member.level = own.and_then(|own| own.level).or(member.level);
        member.clock_off_ms = own.and_then(|own| own.clock_off_ms);
        // Releases before 0.2.0 have no access rules, so their access is unrestricted.
        let rules = theirs.access.as_ref().map_or(OPEN, |access| access.rules.as_str());
        member.access = Some(rules.to_owned());
        // Release 0.1.0 has no encryption. The state is unknown for a node that does not list itself yet.
        member.encryption = own.map(|own| own.encryption.clone().unwrap_or_default());
        member.audit_trouble = own.and_then(|own| own.audit_trouble.clone());
        member.machine = own.and_then(|own| own.machine.clone());
    }
    input.archives.entry(theirs.answered_by.clone()).or_insert_with(|| theirs.archive.as_deref().cloned());
    merge_failsafe(input, &theirs);
    let mut stalls = theirs.stalls.clone().unwrap_or_default();
    input.stalls.components.append(&mut stalls.components);
    if !leads(&theirs) {
        return;
    }
    if let Some(leader) = &theirs.leader
        && input.serving.as_ref().is_none_or(|(_, epoch)| *epoch <= leader.epoch)
    {
        input.serving = Some((leader.node.clone(), leader.epoch));
        let known = status.leader.take().filter(|known| known.epoch == leader.epoch);
        let sequence = known.and_then(|known| known.sequence).or(leader.sequence);
        status.leader = Some(LeaderStatus { sequence, ..leader.clone() });
    }
    input.service.ensemble.clone_from(&theirs.coordination.ensemble);
    input.service.has_clock_majority = theirs.coordination.has_clock_majority;
    input.service.clock_off_ms = theirs.coordination.clock_off_ms;
    input.absent.clone_from(&theirs.absent);
    input.notification_problems = crate::notifications::reported_in(&theirs);
    input.sessionless = sessionless_nodes(&theirs);
    stalls.components = std::mem::take(&mut input.stalls.components);
    input.stalls = stalls;
    if theirs.log.is_some() {
        input.log = theirs.log;
        input.fences.clone_from(&theirs.fences);
        input.paused.clone_from(&theirs.paused);
        input.paused_kinds.clone_from(&theirs.paused_kinds);
        input.drained.clone_from(&theirs.drained);
        input.schedules_ahead.clone_from(&theirs.schedules_ahead);
        input.stalled_work.clone_from(&theirs.stalled_work);
        status.tasks = theirs.tasks;
    }
    for theirs in theirs.members {
        if let Some(member) = input.members.iter_mut().find(|member| member.node == theirs.node) {
            member.slots = theirs.slots.or(member.slots);
            member.heard_ms = theirs.heard_ms.or(member.heard_ms);
            member.fault = theirs.fault;
        }
    }
}

/// Completes the members' roles and notes after all responses have arrived.
pub(crate) fn finish(input: &mut StatusInput) {
    let serving = input.serving.clone();
    let reference = reference_clock(&input.service);
    for member in &mut input.members {
        let excluded = input.excluded.iter().find(|excluded| excluded.address == member.address);
        let kind = member.condition.as_ref().map(|condition| condition.kind);
        let serves = serving.as_ref().is_some_and(|(node, _)| *node == member.node);
        // A member that does not respond may still be the leader.
        if member.role.parse() == Ok(MemberRole::Leader)
            && !serves
            && input.members_queried
            && member.phase != UNREACHABLE
        {
            let elected = kind == Some(ConditionKind::Recovering);
            member.role = if elected { MemberRole::Elected } else { MemberRole::FormerLeader }.to_string();
        }
        let was = (member.role.parse() == Ok(MemberRole::FormerLeader)).then(|| "lease expired".to_owned());
        let silent = (member.phase == UNREACHABLE).then(|| "not responding at its address".to_owned());
        let description = member
            .condition
            .as_ref()
            .map(|condition: &Condition| about(member.node.as_str(), &condition.words));
        let description =
            description.or_else(|| excluded.map(|excluded| format!("{} {}", member.node, excluded.problem)));
        let clock = member.clock_off_ms.map(|off_ms| format!("clock is {}", apart(off_ms, &reference)));
        // The leader's row for the member may already have this note.
        let is_noted = MemberNote::Unhealthy.is_on(member);
        let fault_text =
            member.fault.as_ref().filter(|_| !is_noted).map(|_| MemberNote::Unhealthy.as_str().to_owned());
        let parts: Vec<_> =
            [member.note.take(), was, silent, description, clock, fault_text].into_iter().flatten().collect();
        member.note = (!parts.is_empty()).then(|| parts.join("; "));
    }
}
