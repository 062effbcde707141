//! Reasons for a placement, as sentences for operators.

use std::collections::BTreeSet;

use proto::NodeId;

use super::reason::STORED_NO_ELIGIBLE_NODE;
use super::table::{Origin, PlacementTable, Row};
use super::{Obstacle, obstacle};
use crate::config::Service;

/// Explains why a preferred node was not chosen: an operator released the service from it while another node could take it.
const LAST: &str = "recently released it on request and is ranked last";

impl Obstacle {
    /// Like [`clause`](Self::clause), but distinguishes a node without a priority from one without a label.
    pub(crate) fn clause_for(self, service: Option<&Service>, node: &NodeId) -> &'static str {
        match (self, service) {
            (Self::Unlabelled, Some(service)) if !service.admits(node) => {
                "is not listed in the service's priority"
            }
            _ => self.clause(),
        }
    }

    /// Describes the obstacle, as a clause that follows the node's name.
    pub(crate) fn clause(self) -> &'static str {
        match self {
            Self::Absent => "is unavailable",
            Self::Unreadable => "has an unreadable report",
            Self::Stopping => "is stopping",
            Self::Drained => "is drained",
            Self::Unlabelled => "is missing a required label",
            Self::KeptOff => "recently released it on request",
            Self::Unfit => "is unhealthy",
            Self::DryRun => "is in dry-run mode while other nodes can hold the service",
        }
    }
}

/// Explains to operators, in one sentence, why service `at` got the nodes in `order`.
pub(super) fn sentence(table: &PlacementTable<'_>, at: usize, order: &[NodeId]) -> String {
    let row = &table.rows[at];
    if !row.service.enabled {
        return "the configuration says enabled = false".to_owned();
    }
    let Some(head) = row.head else { return no_eligible_node(table, row, order) };
    let mut clauses = vec![match row.origin {
        Origin::Ordered => format!("moved to {head} by an operator"),
        Origin::Stays => stays(row, head),
        Origin::Chosen if row.fit.len() == 1 => format!("{head} is the only eligible node"),
        Origin::Chosen if has_highest_priority(row, head) => format!("{head} has the highest priority"),
        Origin::Chosen if row.ranking.position(head) < row.service.preferred.len() => {
            format!("{head} is preferred")
        }
        Origin::Chosen => format!("{head} is eligible"),
    }];
    let preferred = row.service.preferred.iter().take(row.ranking.position(head));
    let is_higher = |node: &&NodeId| row.ranking.effective(node) > row.ranking.effective(head);
    let listed = row.service.priority.keys().chain(row.eligible.iter().copied());
    let higher: BTreeSet<_> = listed.filter(is_higher).collect();
    for node in higher.iter().copied().chain(preferred.filter(|node| !higher.contains(node))) {
        let but = match obstacle(table.input, row.name, node) {
            Some(obstacle) => obstacle.clause_for(Some(row.service), node),
            None if row.standing.put_last.contains(node) => LAST,
            None if row.standing.passed_over.contains(node) => "recently lost or released it",
            None if row.origin == Origin::Ordered => "is also eligible",
            None if table.mates(at, node) > table.mates(at, head) => {
                "holds another service in the same spread group"
            }
            None if row.preference(node) > row.preference(head) => "has a lower priority",
            None if !row.service.failback => "requires a manual move because failback is off",
            None if row.standing.delayed.contains(node) => "is waiting for failback",
            None => "is also eligible",
        };
        clauses.push(format!("preferred node {node} {but}"));
    }
    for node in &row.standing.put_last {
        if node == head {
            if row.origin == Origin::Ordered {
                continue;
            }
            clauses.push(format!("{node} recently released it on request, but no other node is eligible"));
        } else if row.eligible.contains(&node) && row.preference(node) >= row.preference(head) {
            clauses.push(format!("{node} {LAST}"));
        }
    }
    if row.head.is_some_and(|head| table.mates(at, head) > 0) {
        clauses.push("shares the node with another service in the same spread group".to_owned());
    }
    clauses.join("; ")
}

fn has_highest_priority(row: &Row<'_>, head: &NodeId) -> bool {
    row.fit.iter().all(|node| *node == head || row.ranking.effective(node) < row.ranking.effective(head))
}

fn stays(row: &Row<'_>, head: &NodeId) -> String {
    let standing = row.standing;
    let incumbent = standing.incumbent();
    if standing.holder.as_ref() == Some(head) {
        format!("{head} is the current holder")
    } else if incumbent != Some(head)
        && incumbent.is_some_and(|node| row.preference(head) < row.preference(node))
    {
        format!("failing back to {head}")
    } else if incumbent != Some(head) {
        format!("moving to {head}, away from the rest of its spread group")
    } else if standing.moving {
        format!("moving to {head}")
    } else {
        format!("assigned to {head}")
    }
}

fn no_eligible_node(table: &PlacementTable<'_>, row: &Row<'_>, order: &[NodeId]) -> String {
    let state = |node: &NodeId| obstacle(table.input, row.name, node);
    let known =
        table.input.nodes.keys().chain(order.iter().filter(|node| !table.input.nodes.contains_key(*node)));
    let clauses: Vec<_> = known
        .filter_map(|node| {
            state(node).map(|obstacle| format!("{node} {}", obstacle.clause_for(Some(row.service), node)))
        })
        .collect();
    if clauses.is_empty() {
        return "no nodes are available".to_owned();
    }
    format!("{STORED_NO_ELIGIBLE_NODE}: {}", clauses.join(", "))
}
