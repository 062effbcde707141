//! Effective priorities: a node's configured priority plus the weights of its checks, computed as in keepalived.

use std::collections::BTreeMap;

use proto::NodeId;
use proto::vip::{NodeReport, ServiceName};

use crate::config::{Check, Service, applies};

/// The priority of every node in a service without `priority`.
const DEFAULT: u8 = 100;

/// The ranking of the nodes for one service.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ranking<'a> {
    pub(crate) name: &'a ServiceName,
    pub(crate) service: &'a Service,
    pub(crate) nodes: &'a BTreeMap<NodeId, NodeReport>,
}

impl<'a> Ranking<'a> {
    fn failed_checks(&self, node: &NodeId) -> Option<&'a BTreeMap<String, String>> {
        self.nodes.get(node)?.services.get(self.name)?.failed_checks.as_ref()
    }

    /// Returns whether the node has reported all check results that determine its priority. A report that names a check
    /// that is not configured predates the configuration.
    pub(crate) fn is_known(&self, node: &NodeId) -> bool {
        let is_configured = |key: &String| self.service.checks.iter().any(|check| check.key() == *key);
        !self.service.is_ranked()
            || self.failed_checks(node).is_some_and(|failed| failed.keys().all(is_configured))
    }

    /// Returns whether a weighted check fails on the node.
    pub(crate) fn is_degraded(&self, node: &NodeId) -> bool {
        self.weighted(node).iter().any(|(_, failure)| failure.is_some())
    }

    /// Returns the node's weighted checks, each with the reason for its failure. A check without a result counts as passing.
    fn weighted(&self, node: &NodeId) -> Vec<(&'a Check, Option<&'a String>)> {
        let failed = self.failed_checks(node).filter(|failed| !failed.is_empty());
        let checks =
            self.service.checks.iter().filter(|check| check.weight != 0 && applies(&check.nodes, node));
        checks.map(|check| (check, failed.and_then(|failed| failed.get(&check.key())))).collect()
    }

    fn configured(&self, node: &NodeId) -> u8 {
        self.service.priority.get(node).copied().unwrap_or(DEFAULT)
    }

    /// Returns the node's effective priority. Weights keep it within 1 to 254, and do not change a priority of 255.
    pub(crate) fn effective(&self, node: &NodeId) -> u8 {
        let configured = self.configured(node);
        if configured == u8::MAX {
            return configured;
        }
        let weighted = self.weighted(node).into_iter();
        let applied = weighted.filter(|(check, failure)| (check.weight < 0) == failure.is_some());
        let sum: i32 = applied.map(|(check, _)| i32::from(check.weight)).sum();
        u8::try_from((i32::from(configured) + sum).clamp(1, 254)).unwrap_or(configured)
    }

    /// Returns the node's position in `preferred`. Unlisted nodes share the position after the end.
    pub(crate) fn position(&self, node: &NodeId) -> usize {
        let preferred = &self.service.preferred;
        preferred.iter().position(|other| other == node).unwrap_or(preferred.len())
    }

    /// Returns the node's rank by effective priority and then by position. A smaller rank is better.
    pub(crate) fn rank(&self, node: &NodeId) -> usize {
        if !self.service.is_ranked() {
            return self.position(node);
        }
        usize::from(u8::MAX - self.effective(node)) * (self.service.preferred.len() + 1) + self.position(node)
    }

    /// Explains the node's effective priority in a sentence.
    pub(crate) fn explain(&self, node: &NodeId) -> String {
        let (configured, effective) = (self.configured(node), self.effective(node));
        if !self.is_known(node) {
            return format!("{node} has configured priority {configured}; its checks have no results yet");
        }
        let mut parts = vec![format!("configured {configured}")];
        for (check, failure) in self.weighted(node) {
            let (title, weight) = (check.key(), check.weight);
            parts.extend(match failure {
                Some(why) if weight < 0 => Some(format!("{weight} because check {title:?} fails: {why}")),
                Some(why) => Some(format!("no +{weight} because check {title:?} fails: {why}")),
                None => (weight > 0).then(|| format!("+{weight} because check {title:?} passes")),
            });
        }
        if parts.len() == 1 {
            return format!("{node} has priority {effective}");
        }
        format!("{node} has priority {effective} ({})", parts.join("; "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::placement::cases::{TestCluster, node, service};

    #[test]
    fn weights_select_the_holder_as_in_keepalived() {
        // The priorities of n1 and n2, the weights of the checks x and y, the failures, the holder, and the next holder.
        let rows = [
            ([150, 100], [-60, -1], "", "n2", "n1"),
            ([150, 100], [-60, -1], "n1:x", "n1", "n2"),
            ([150, 100], [-60, -1], "n1:x n2:x", "n2", "n1"),
            ([150, 100], [-30, -30], "n1:x", "n1", "n1"),
            ([150, 100], [-30, -30], "n1:x n1:y", "n1", "n2"),
            ([101, 100], [2, 4], "n1:x", "n1", "n2"),
            ([101, 100], [2, 4], "n1:x n2:y", "n2", "n1"),
            // The holder wins a tie, including one that results from the limits.
            ([150, 100], [-50, -1], "n1:x", "n1", "n1"),
            ([150, 100], [-50, -1], "n1:x", "n2", "n2"),
            ([250, 240], [20, 1], "", "n2", "n2"),
            ([20, 10], [-50, -1], "n1:x n2:x", "n2", "n2"),
            ([255, 100], [-200, -1], "n1:x", "n2", "n1"),
        ];
        for (priorities, weights, failures, holder, expected) in rows {
            let mut cluster = TestCluster::parse("n1 n2 n3", "a+", &format!("a@{holder}"));
            cluster.weigh(priorities, weights, failures);
            let order = &cluster.place()[&service("a")].order;
            assert_eq!(order[0], node(expected), "{priorities:?} {weights:?} {failures}");
            assert!(!order.contains(&node("n3")), "n3 has no priority");
        }
    }

    #[test]
    fn the_explanation_names_each_weight() {
        let mut cluster = TestCluster::parse("n1 n2", "a+", "a@n1");
        cluster.weigh([150, 100], [-60, 5], "n1:x n1:y");
        let name = service("a");
        let ranking =
            Ranking { name: &name, service: &cluster.config.services[&name], nodes: &cluster.nodes };
        assert_eq!(
            ["n1", "n2"].map(|name| ranking.explain(&node(name))),
            [
                r#"n1 has priority 90 (configured 150; -60 because check "x" fails: down; no +5 because check "y" fails: down)"#,
                r#"n2 has priority 105 (configured 100; +5 because check "y" passes)"#,
            ]
        );
        assert_eq!(cluster.place()[&name].why, "failing back to n2");
    }
}
