//! Failsafe mode: whether it is available, its effect during an outage, and nodes that are not admitted to the roster.

use std::time::Duration;

use proto::NodeId;
use proto::failsafe::FailsafeStatus;
use proto::level::names;

use crate::finding::Finding;
use crate::input::{Link, StatusInput};
use crate::members::UNREACHABLE;
use crate::phrases::span;
use crate::suggestion::Suggestion;

/// The time after which a pending node is reported. With the default fence, a sponsor that has just crashed needs half of it.
const PENDING_MAX: Duration = Duration::from_secs(60);

/// The time within which a new leader has read the list of known nodes.
const LIST_READ_WITHIN: Duration = Duration::from_secs(3);

/// Adds the nodes on the roster that are not `present` to the problem of `status`. An empty list means that the members are unknown.
pub fn failsafe_status(mut status: FailsafeStatus, present: &[&NodeId], has_leader: bool) -> FailsafeStatus {
    // During an outage, promises prove that all nodes respond, including those that have started since and are not members.
    let is_proven = !has_leader && status.active && status.problem.is_none();
    if !status.enabled || is_proven || present.is_empty() {
        return status;
    }
    let absent: Vec<_> = status.roster.iter().filter(|node| !present.contains(node)).collect();
    if !absent.is_empty() {
        let verb = if absent.len() == 1 { "is" } else { "are" };
        status.problem = Some(format!("{} {verb} absent", names(absent)));
    }
    status
}

/// Returns the state of failsafe mode, taking the members' responses into account.
pub(crate) fn status(input: &StatusInput) -> Option<FailsafeStatus> {
    // Unless the members were queried, only the leader has a current list of them.
    let is_current =
        input.members_queried || input.serving_leader().is_some_and(|(leader, _)| *leader == input.node);
    let present = input.members.iter().filter(|member| is_current && member.phase != UNREACHABLE);
    let present: Vec<_> = present.map(|member| &member.node).collect();
    Some(failsafe_status(input.failsafe.clone()?, &present, input.serving_leader().is_some()))
}

/// Returns true if promises currently protect virtual IPs or attempts.
fn is_working(input: &StatusInput) -> bool {
    input.failsafe.as_ref().is_some_and(|status| status.active && status.problem.is_none())
}

/// Adds the consequences for virtual IPs and running tasks to the explanation of why there is no leader.
pub(crate) fn during_outage(input: &StatusInput, mut finding: Finding) -> Finding {
    let is_outage = matches!(input.link, Link::Lost(_) | Link::Over { .. }) || is_working(input);
    let is_relevant = is_outage && input.rollback.is_none() && input.own.ending.is_none();
    let Some(status) = status(input).filter(|_| is_relevant) else { return finding };
    if status.enabled && status.roster.is_empty() {
        // A node that has not joined the roster has no information about the other nodes' promises.
        return finding;
    }
    let lost = "so virtual IPs are removed, and running tasks continue only until their fence expires";
    let effect = match &status.problem {
        _ if !status.enabled => format!("failsafe mode is off, {lost}"),
        Some(problem) => {
            let silent = input.members.iter().filter(|member| member.phase == UNREACHABLE);
            let silent = names(silent.map(|member| &member.node));
            if let Some(hint) = finding.hint.as_mut().filter(|_| !silent.is_empty()) {
                hint.message += &format!(
                    "; if taskd has stopped on {silent}, start it, which resumes failsafe mode unless the machine has rebooted"
                );
            }
            format!("failsafe mode is unavailable because {problem}, {lost}")
        }
        None => {
            // A node that cannot join may have to be stopped.
            let needs_all = status.roster.len() > 1 && input.own.barrier.is_none();
            if let Some(hint) = finding.hint.as_mut().filter(|_| needs_all) {
                hint.message.push_str(
                    "; do not stop any node in the meantime, because failsafe mode needs all of them",
                );
            }
            if status.active {
                "failsafe mode is keeping virtual IPs and running tasks only where a node still holds them, and \
                 nothing fails over"
                    .to_owned()
            } else {
                // Only the holder can report why its requests fail, for example because it cannot reach a third node.
                "failsafe mode is not active, so check the status on the nodes that had virtual IPs or running tasks"
                    .to_owned()
            }
        }
    };
    finding.message = format!("{}; {effect}", finding.message);
    finding
}

/// Returns the leader if it cannot reschedule the tasks of failed nodes because it is not admitted to the roster.
pub(crate) fn pending_leader(input: &StatusInput) -> Option<&NodeId> {
    let (leader, _) = input.serving_leader()?;
    input.failsafe.as_ref()?.pending.contains(leader).then_some(leader)
}

/// Reports absent nodes that are on the roster, but not among the known nodes, as after `taskd node forget`. No other finding or note
/// names them.
pub(crate) fn forgotten(input: &StatusInput) -> Option<Finding> {
    let FailsafeStatus { roster, awaited, .. } = input.failsafe.as_ref().filter(|it| it.enabled)?;
    let is_unknown = |node: &&NodeId| {
        input.member(node).is_none()
            && !input.absent.iter().any(|it| it.node == **node)
            && !awaited.contains(node)
    };
    let has_list =
        input.serving.is_some() && input.leader.as_ref().is_some_and(|it| it.known_for >= LIST_READ_WITHIN);
    let unknown: Vec<_> = roster.iter().filter(|node| has_list && is_unknown(node)).collect();
    let line = unknown.iter().fold("taskd node release".to_owned(), |line, node| format!("{line} {node}"));
    let (names, verb) = (names(unknown.iter().copied()), if unknown.len() == 1 { "is" } else { "are" });
    (!unknown.is_empty()).then(|| {
        Finding::new(
            format!("virtual IPs and running tasks would not survive an outage of ZooKeeper, because {names} {verb} absent but on the failsafe roster"),
            Suggestion::typed(line, |release| format!("make sure that {names} {verb} powered off, and then run {release}")),
        )
    })
}

/// Reports members that cannot take over because they are not admitted to the roster.
pub(crate) fn finding(input: &StatusInput) -> Option<Finding> {
    let FailsafeStatus { pending, awaited, .. } = input.failsafe.as_ref()?;
    let is_member = |node: &&NodeId| input.member(node).is_some();
    let waiting = pending.iter().filter(is_member);
    let effect = "cannot take over virtual IPs or the tasks of failed nodes";
    if !awaited.is_empty() {
        let waiting = names(waiting.chain((!pending.contains(&input.node)).then_some(&input.node)));
        let describe =
            |node| if is_member(&node) { format!("the previous {node}") } else { NodeId::to_string(node) };
        let absent = text::and(&awaited.iter().map(describe).collect::<Vec<_>>());
        let line =
            awaited.iter().fold("taskd node release".to_owned(), |line, node| format!("{line} {node}"));
        let is_replaced = awaited.iter().all(|node| is_member(&node));
        let hint = Suggestion::typed(line, |release| match (is_replaced, awaited.len()) {
            (true, 1) => format!("make sure that {absent} is powered off, and then run {release}"),
            (true, _) => format!("make sure that {absent} are powered off, and then run {release}"),
            (false, 1) => format!("start taskd on {absent} or, if it is powered off, run {release}"),
            (false, _) => format!("start taskd on one of {absent} or, if all are powered off, run {release}"),
        });
        let message = format!(
            "{waiting} {effect}: only {absent} can admit new nodes to the failsafe roster, and {} absent",
            if awaited.len() == 1 { "it is" } else { "they are" }
        );
        return Some(Finding::new(message, hint));
    }
    let waited = |node| input.pending_for.get(node).copied().filter(|waited| *waited > PENDING_MAX);
    let overdue: Vec<_> = waiting.filter_map(|node| Some((node, waited(node)?))).collect();
    let longest = overdue.iter().map(|(_, waited)| *waited).max()?;
    Some(Finding::new(
        format!(
            "{} {effect}: admission to the failsafe roster has been pending for {}",
            names(overdue.iter().map(|(node, _)| *node)),
            span(longest)
        ),
        "a node admits others no sooner than tasks.fence_after after a crash, a restore or an outage; if that time has passed, \
         check the logs of the nodes for errors about roster.json",
    ))
}
