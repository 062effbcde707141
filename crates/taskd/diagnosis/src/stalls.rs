//! Failures that keep the leader from making progress although it holds its lease, and stalled components.

use std::time::Duration;

use proto::NodeId;
use proto::level::names;

use crate::exclusion;
use crate::finding::Finding;
use crate::input::StatusInput;
use crate::members::UNREACHABLE;
use crate::phrases::span;

/// The automatic response to each of these failures.
const HANDOVER: &str = "the leader will transfer leadership if another node is healthier";

/// The name under which a node that is starved of CPU time lists itself among its stalled components.
pub const STARVED_COMPONENT: &str = "process";

/// Returns a note if any node is starved of CPU time. That alone does not degrade the cluster, but it explains lost leases.
pub(crate) fn starvation(input: &StatusInput) -> Option<Finding> {
    let starved = || {
        let nodes = input.stalls.components.iter();
        nodes.filter_map(|(node, components)| Some((node, *components.get(STARVED_COMPONENT)?)))
    };
    let since = span(Duration::from_millis(starved().map(|(_, ms)| ms).max()?));
    let nodes = names(starved().map(|(node, _)| node));
    let verb = if starved().count() == 1 { "has" } else { "have" };
    Some(Finding::new(
        format!("{nodes} {verb} been starved of CPU time for {since}"),
        format!("check the load, the CPU limit and the swap use of {nodes}; no restart is needed"),
    ))
}

/// Returns a finding for each kind of failure that the leader reports, and for each stalled component.
pub(crate) fn findings(input: &StatusInput) -> Vec<Finding> {
    let Some((leader, _)) = input.serving_leader() else { return Vec::new() };
    let stalls = &input.stalls;
    let lasting = |ms| span(Duration::from_millis(ms));
    let path = format!("the network between {leader} and ZooKeeper (MTU, packet loss, bandwidth)");
    let mut found = Vec::new();
    found.extend(stalls.commit_ms.map(|ms| {
        Finding::new(
            format!(
                "the task log has not committed for {}, so no tasks are being accepted or started",
                lasting(ms)
            ),
            format!("check {path}, and the disk and load of ZooKeeper; {HANDOVER}"),
        )
    }));
    found.extend(stalls.coordination.as_ref().map(|failure| {
        let (since, error) = (lasting(failure.for_ms), &failure.error);
        Finding::new(
            format!("large requests from {leader} to ZooKeeper have been failing for {since} ({error})"),
            format!("check {path}; {HANDOVER}"),
        )
    }));
    let restart = format!("check the load and the log of {leader}, and restart taskd there if this persists");
    if let Some(ms) = stalls.requests_ms {
        let problem = format!("the dispatcher has not responded to requests for {}", lasting(ms));
        found.push(Finding::new(problem, restart));
    } else if input.log.is_none() && stalls.commit_ms.is_none() {
        // The leader is new, or runs a release before 0.4.0, which does not measure requests.
        found.push(Finding::new("the dispatcher has not reported its state", restart));
    }
    // A member that is excluded, or that does not respond to this node either, has a separate finding.
    let responds = |node: &NodeId| {
        input
            .member(node)
            .is_some_and(|member| member.phase != UNREACHABLE && !exclusion::covers(input, member))
    };
    let missed = || stalls.members.iter().filter(|(node, _)| responds(node));
    if let Some((first, failure)) = missed().max_by_key(|(_, failure)| failure.for_ms) {
        let nodes = names(missed().map(|(node, _)| node));
        let (since, error) = (lasting(failure.for_ms), &failure.error);
        found.push(Finding::new(
            format!("{leader} has been unable to communicate with {nodes} for {since} ({first}: {error})"),
            format!(
                "check firewalls, routes and MTU between {leader} and {nodes}, in both directions; {HANDOVER}"
            ),
        ));
    }
    for (node, components) in &stalls.components {
        let components = components.iter().filter(|(component, _)| *component != STARVED_COMPONENT);
        found.extend(components.map(|(component, ms)| {
            Finding::new(
                format!("the {component} component on {node} has made no progress for {}", lasting(*ms)),
                format!("on {node}: check the log, and restart taskd"),
            )
        }));
    }
    found
}
