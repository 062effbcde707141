//! Explains that no node can run a task, however long it waits: none has its kind, labels, user,
//! capabilities and number of slots.

use std::collections::BTreeMap;

use placement::{Fleet, Need, Runner};
use proto::hint::Hint;
use proto::task::secret;
use proto::{NodeId, level};

use crate::describe::Explanation;

/// Explains why none of the members that have sent a heartbeat suits a task with this need. Returns `None` if
/// one does, even if it is drained or busy.
pub fn why_unsuitable(fleet: &Fleet, need: &Need) -> Option<Explanation> {
    let seen: Vec<_> =
        fleet.iter().filter(|(_, runner)| runner.member.is_some() && runner.acknowledged.is_some()).collect();
    if seen.iter().any(|(_, runner)| runner.suits(need)) {
        return None;
    }
    if !seen.iter().any(|(_, runner)| runner.capacity.kinds.contains(&need.kind)) {
        return Some(Explanation::new(
            format!("no node runs tasks of kind {:?}", need.kind),
            Hint::StartNodeForKind(need.kind.clone()),
        ));
    }
    let is_offered = |capability: &String| seen.iter().any(|(_, runner)| runner.lacks(capability).is_none());
    if let Some(capability) = need.capabilities.iter().find(|capability| !is_offered(capability)) {
        return Some(Explanation::new(
            why_unsupported(capability, seen.iter().copied()),
            Hint::StartNodeWithCapability(capability.clone()),
        ));
    }
    Some(why_unsuited(need, &seen))
}

/// Explains that the workers which meet a task's other requirements have too few slots, even when idle.
pub(crate) fn why_workers_too_small(fleet: &Fleet, need: &Need) -> Option<Explanation> {
    let single_slot = Need { slots: 1, ..need.clone() };
    let matching = fleet.workers_for(need).filter(|runner| runner.suits(&single_slot));
    // A worker has no slots while it starts.
    let most = matching.map(Runner::size).max().filter(|most| (1..need.slots).contains(most))?;
    let reason = format!(
        "the task needs {} slots on one worker, but the largest eligible worker for kind {:?} has {most}",
        need.slots, need.kind
    );
    Some(Explanation::new(reason, Hint::StartMatchingWorker))
}

/// Explains that there are nodes for this kind of task, but none with the labels, slots or user that the
/// task requires.
fn why_unsuited(need: &Need, nodes: &[(&NodeId, &Runner)]) -> Explanation {
    let mut terms: Vec<_> = need.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    terms.extend(need.terms.iter().map(ToString::to_string));
    let of_kind: Vec<_> = nodes
        .iter()
        .map(|(_, runner)| runner)
        .filter(|runner| runner.capacity.kinds.contains(&need.kind))
        .collect();
    let user = need.user.as_deref();
    if let Some(user) = user.filter(|user| !of_kind.iter().any(|runner| runner.allows_user(Some(user)))) {
        return Explanation::new(
            format!("no available node can run commands as user {user:?}"),
            Hint::StartNodeForUser(user.to_owned()),
        );
    }
    let most = of_kind.iter().map(|runner| runner.capacity.slots).max().unwrap_or(0);
    if most < need.slots {
        return Explanation::new(
            format!(
                "the task needs {} slots on one node, but no node that runs tasks of kind {:?} has \
                 more than {most}",
                need.slots, need.kind
            ),
            Hint::StartLargerNode,
        );
    }
    if let Some(reason) = why_matching_nodes_decline(need, nodes) {
        return reason;
    }
    let slots = if need.slots > 1 { format!(" and has {} slots", need.slots) } else { String::new() };
    let terms = terms.join(", ");
    let reason = format!("no node that runs tasks of kind {:?} matches {terms}{slots}", need.kind);
    let hint = match need.labels.iter().find(|(key, _)| key.as_str() == proto::placement::NODE_LABEL) {
        Some((_, node)) => Hint::StartNamedNode(node.clone()),
        None => Hint::StartMatchingNode(terms),
    };
    Explanation::new(reason, hint)
}

/// Explains that the nodes with the required labels lack a user or a capability that only other nodes have.
/// Returns `None` if no node has the labels.
fn why_matching_nodes_decline(need: &Need, nodes: &[(&NodeId, &Runner)]) -> Option<Explanation> {
    let labels_only = Need { user: None, capabilities: Vec::new(), ..need.clone() };
    let mut matching = nodes.iter().filter(|(_, runner)| runner.suits(&labels_only));
    let (node, runner) = matching.next()?;
    let (lack, hint) = match need.user.as_deref().filter(|user| !runner.allows_user(Some(user))) {
        Some(user) => {
            (format!("cannot run commands as user {user:?}"), Hint::StartNodeForUser(user.to_owned()))
        }
        None => need.capabilities.iter().find_map(|capability| {
            let why = runner.lacks(capability)?;
            let lack = match secret::file_of(capability) {
                Some(file) => format!("lacks the secret or env_file {file:?} ({why})"),
                None => format!("does not support {capability} ({why})"),
            };
            Some((lack, Hint::StartNodeWithCapability(capability.clone())))
        })?,
    };
    let others = if matching.next().is_some() { ", and no other matching node can run the task" } else { "" };
    Some(Explanation::new(format!("node {node} matches, but {lack}{others}"), hint))
}

/// Lists the reasons why the nodes lack a capability, each with the names of the nodes to which it applies.
pub(crate) fn why_unsupported<'a>(
    capability: &str,
    nodes: impl Iterator<Item = (&'a NodeId, &'a Runner)>,
) -> String {
    let mut reasons: BTreeMap<&str, Vec<&NodeId>> = BTreeMap::new();
    for (node, runner) in nodes {
        reasons.entry(runner.lacks(capability).unwrap_or_default()).or_default().push(node);
    }
    let reasons =
        reasons.iter().map(|(why, nodes)| format!("{}: {why}", level::names(nodes.iter().copied())));
    let reasons = reasons.collect::<Vec<_>>().join("; ");
    match secret::file_of(capability) {
        Some(file) => format!("no node has the secret or env_file {file:?} ({reasons})"),
        None => format!("no node supports {capability} ({reasons})"),
    }
}
