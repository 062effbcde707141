//! Predicts the effect of a drain or a new configuration on the addresses that are in use.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use proto::NodeId;
use proto::leader::ServiceTrial;
use proto::vip::{Backend, Conflict, Drained, LocalPhase, LocalService, NodeReport, ServiceName};
use text::and;

use crate::config::{Config, Service};
use crate::placement::{Input, Obstacle, Standing, obstacle, place};
use crate::store::{Store, StoreError};

/// A node's evaluation of each service that a configuration would change.
pub type Trial = BTreeMap<ServiceName, ServiceTrial>;

/// The services, and the state of the nodes that can hold them.
#[derive(Clone, Copy, Debug)]
pub struct Fleet<'a> {
    /// The configuration of the services.
    pub config: &'a Config,
    /// The reports of the running nodes.
    pub reports: &'a BTreeMap<NodeId, NodeReport>,
    /// The drained nodes.
    pub drained: &'a BTreeMap<NodeId, Drained>,
}

/// The effect of a new configuration, as sentences.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Impact {
    /// The held services that would remain enabled without an eligible node.
    pub outages: Vec<String>,
    /// Moves, lost standbys, and addresses that the configuration removes deliberately.
    pub warnings: Vec<String>,
}

impl<'a> Fleet<'a> {
    /// Returns the node that has the addresses of a service in its kernel.
    pub fn holder(&self, service: &ServiceName) -> Option<&'a NodeId> {
        self.in_phase(service, &[LocalPhase::Held])
    }

    /// Like [`holder`](Self::holder), but includes a node that is about to add the addresses.
    fn owner(&self, service: &ServiceName) -> Option<&'a NodeId> {
        self.in_phase(service, &[LocalPhase::Held, LocalPhase::Waiting, LocalPhase::Probing])
    }

    fn in_phase(&self, service: &ServiceName, phases: &[LocalPhase]) -> Option<&'a NodeId> {
        let mut real = self.reports.values().filter(|report| report.backend == Backend::Netlink);
        let found =
            real.find(|report| report.services.get(service).is_some_and(|it| phases.contains(&it.phase)));
        found.map(|report| &report.node)
    }

    /// Returns the services that `node` holds or is about to hold.
    pub fn services_of(&self, node: &NodeId) -> Vec<&'a ServiceName> {
        self.config.services.keys().filter(|service| self.owner(service) == Some(node)).collect()
    }

    /// Returns why `node` cannot hold the service. A node in dry-run mode does not replace a real one.
    fn obstacle(&self, service: &ServiceName, node: &NodeId) -> Option<Obstacle> {
        let input = Input {
            config: self.config,
            nodes: self.reports,
            drained: self.drained,
            standings: &BTreeMap::new(),
        };
        let is_real = |report: &NodeReport| report.backend == Backend::Netlink;
        let is_simulated =
            || !self.reports.get(node).is_some_and(is_real) && self.reports.values().any(is_real);
        obstacle(&input, service, node).or_else(|| is_simulated().then_some(Obstacle::DryRun))
    }

    fn eligible(&self, service: &ServiceName) -> Vec<&'a NodeId> {
        self.reports.keys().filter(|node| self.obstacle(service, node).is_none()).collect()
    }

    /// Returns true if any node can hold the service.
    pub fn has_eligible_node(&self, service: &ServiceName) -> bool {
        !self.eligible(service).is_empty()
    }

    /// Returns the number of nodes that could take over a service, or `None` if it has no holder.
    pub fn standbys(&self, service: &ServiceName) -> Option<usize> {
        let holder = self.holder(service)?;
        Some(self.eligible(service).into_iter().filter(|node| *node != holder).count())
    }

    /// Explains that a held service has no standby, if that is the case.
    pub(crate) fn missing_standby(&self, service: &ServiceName) -> Option<String> {
        let holder = self.holder(service).filter(|_| self.standbys(service) == Some(0))?;
        let reasons = self.reasons(service, |node| node != holder);
        Some(format!("no standby can take over from {holder}: {reasons}"))
    }

    /// Explains why the nodes that `filter` selects cannot hold the service. Nodes with the same reason share a clause.
    fn reasons(&self, service: &ServiceName, filter: impl Fn(&NodeId) -> bool) -> String {
        let mut by_reason: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        let mut others = Vec::new();
        for (node, report) in self.reports.iter().filter(|(node, _)| filter(node)) {
            match (
                self.obstacle(service, node),
                report.services.get(service).and_then(|it| it.unfit.as_deref()),
            ) {
                (None, _) => {}
                (Some(Obstacle::Unfit), Some(why)) => {
                    by_reason.entry(why).or_default().push(node.to_string())
                }
                (Some(obstacle), _) => {
                    others.push(format!(
                        "{node} {}",
                        obstacle.clause_for(self.config.services.get(service), node)
                    ));
                }
            }
        }
        let unhealthy = by_reason.iter().map(|(why, nodes)| format!("on {}, {why}", and(nodes)));
        let reasons: Vec<_> = unhealthy.chain(others).collect();
        if reasons.is_empty() { "no other node is running".to_owned() } else { reasons.join("; ") }
    }

    /// Describes the services that no node can hold.
    pub fn stranded(&self) -> Vec<String> {
        self.describe_stranded(|name| !self.has_eligible_node(name))
    }

    /// Describes the services that only `node` can hold, or that no other node could take from it because of a conflict.
    pub fn stranded_without(&self, node: &NodeId) -> Vec<String> {
        let is_real = self.reports.get(node).is_some_and(|report| report.backend == Backend::Netlink);
        let held = self.reports.get(node).into_iter().flat_map(|report| &report.services);
        let conflicts =
            held.filter(|(_, local)| local.phase == LocalPhase::Held).filter_map(|(name, local)| {
                let Conflict { address, mac, .. } = local.conflict.as_ref()?;
                Some(format!("no other node can take service {name} while {mac} is using {address}"))
            });
        let mut stranded = self.describe_stranded(|name| is_real && self.eligible(name) == [node]);
        stranded.extend(conflicts);
        stranded
    }

    fn describe_stranded(&self, filter: impl Fn(&ServiceName) -> bool) -> Vec<String> {
        let describe = |(name, service): (&ServiceName, &Service)| {
            format!(
                "{} of service {name} will be on no node ({})",
                listed(service.addresses()),
                self.reasons(name, |_| true)
            )
        };
        self.config
            .services
            .iter()
            .filter(|(name, service)| service.enabled && filter(name))
            .map(describe)
            .collect()
    }

    /// Drains `node`, unless that [strands](Self::stranded_without) a service. Returns the stranded services. Of two nodes that are
    /// drained concurrently, the later one sees the drain of the earlier one.
    ///
    /// # Errors
    /// See [`StoreError`].
    ///
    /// # Cancel safety
    /// The node is drained or not.
    pub async fn drain_unless_stranded(
        &self,
        store: &Store,
        node: &NodeId,
        drain: Drained,
    ) -> Result<Vec<String>, StoreError> {
        let mut stranded = Vec::new();
        store
            .change_drained(|drained| {
                stranded = Fleet { drained, ..*self }.stranded_without(node);
                stranded.is_empty()
                    && !drained.contains_key(node)
                    && drained.insert(node.clone(), drain.clone()).is_none()
            })
            .await?;
        Ok(stranded)
    }

    /// Returns true if `new` changes a service in a way that only the nodes can evaluate.
    pub fn needs_trials(&self, new: &Config) -> bool {
        new.services
            .iter()
            .any(|(name, service)| service.enabled && self.config.services.get(name) != Some(service))
    }

    /// Predicts the effect of applying `new`.
    pub fn impact(&self, new: &Config, trials: &BTreeMap<NodeId, Trial>) -> Impact {
        let reports = self.projected(new, trials);
        let after = Fleet { config: new, reports: &reports, drained: self.drained };
        let standing = |name: &ServiceName| {
            let holder = self.owner(name).cloned();
            (
                name.clone(),
                Standing { order: holder.iter().cloned().collect(), holder, ..Standing::default() },
            )
        };
        let standings = new.services.keys().map(standing).collect();
        let placements =
            place(&Input { config: new, nodes: &reports, drained: self.drained, standings: &standings });

        let mut impact = Impact { outages: Vec::new(), warnings: self.removed_addresses(new) };
        let changed = new
            .services
            .iter()
            .filter(|(name, it)| it.enabled && self.config.services.get(*name) != Some(*it));
        for (name, service) in changed.filter(|_| !reports.is_empty()) {
            if let Some(conflict) = trials.values().find_map(|trial| trial.get(name)?.conflict.as_ref()) {
                impact.outages.push(format!("no node could take over service {name}, because {conflict}"));
                continue;
            }
            impact.warnings.extend(self.unknown_nodes(name, service));
            let (eligible, owner) = (after.eligible(name), self.owner(name));
            if eligible.is_empty() {
                let addresses = listed(self.config.services.get(name).unwrap_or(service).addresses());
                let message =
                    format!("service {name} will have no eligible node ({})", after.reasons(name, |_| true));
                match owner {
                    Some(owner) => impact.outages.push(format!(
                        "{message}, so {addresses} will be removed from {owner} and be on no node"
                    )),
                    None => impact.warnings.push(message),
                }
                continue;
            }
            let Some(owner) = owner else { continue };
            if let Some(next) =
                placements.get(name).and_then(|it| it.order.first()).filter(|next| *next != owner)
            {
                impact.warnings.push(format!("service {name} will move from {owner} to {next}"));
            }
            let before = self.eligible(name);
            if before.iter().any(|node| !eligible.contains(node)) {
                let effect = if eligible.len() == 1 { "no standby" } else { "fewer eligible nodes" };
                let reasons = after.reasons(name, |node| before.contains(&node));
                impact.warnings.push(format!("service {name} will have {effect}: {reasons}"));
            }
        }
        impact
    }

    /// Describes the nodes that a changed service names for the first time, and that are not running.
    fn unknown_nodes(&self, name: &ServiceName, new: &Service) -> Option<String> {
        let named = |service: &Service| {
            service.preferred.iter().chain(service.priority.keys()).cloned().collect::<BTreeSet<_>>()
        };
        let old = self.config.services.get(name).map(named)?;
        let unknown =
            named(new).into_iter().filter(|node| !old.contains(node) && !self.reports.contains_key(node));
        let unknown: Vec<_> = unknown.map(|node| node.to_string()).collect();
        (!unknown.is_empty())
            .then(|| format!("service {name} names nodes that are not running: {}", and(&unknown)))
    }

    /// Describes the addresses in use that `new` removes or disables.
    fn removed_addresses(&self, new: &Config) -> Vec<String> {
        let held = self.config.services.iter().filter(|(name, _)| self.owner(name).is_some());
        let describe = |(name, old): (&ServiceName, &Service)| {
            let service = new.services.get(name).filter(|service| service.enabled);
            let is_removed =
                |address: &IpAddr| service.is_none_or(|it| it.addresses().all(|it| it != *address));
            let removed = listed(old.addresses().filter(is_removed));
            (!removed.is_empty()).then(|| format!("{removed} of service {name} will be on no node"))
        };
        held.filter_map(describe).collect()
    }

    /// Returns the reports as they will be once the nodes have applied `new`.
    fn projected(&self, new: &Config, trials: &BTreeMap<NodeId, Trial>) -> BTreeMap<NodeId, NodeReport> {
        let mut reports = self.reports.clone();
        for (node, report) in &mut reports {
            for name in new.services.keys() {
                let local = report.services.entry(name.clone()).or_insert_with(|| LocalService {
                    unfit: None,
                    phase: LocalPhase::Idle,
                    since_ms: 0,
                    note: None,
                    conflict: None,
                    failed_checks: None,
                    failed_hook: None,
                    pending_hook: None,
                    runs_hooks: false,
                    is_starting: false,
                });
                match trials.get(node).map(|trial| trial.get(name)) {
                    Some(Some(result)) => local.unfit.clone_from(&result.unhealthy),
                    None if self.fails_wherever_tried(name, trials) => {
                        local.unfit = Some("the service was not checked, and probably fails too".to_owned());
                    }
                    _ => {}
                }
            }
        }
        reports
    }

    /// Returns true if the changed service fails on every healthy node that has responded, which suggests a mistake in the file.
    fn fails_wherever_tried(&self, service: &ServiceName, trials: &BTreeMap<NodeId, Trial>) -> bool {
        let is_healthy = |node: &NodeId| {
            self.reports
                .get(node)
                .and_then(|it| it.services.get(service))
                .is_some_and(|it| it.unfit.is_none())
        };
        let tried = trials.iter().filter(|(node, _)| is_healthy(node));
        let mut failures =
            tried.map(|(_, trial)| trial.get(service).is_some_and(|it| it.unhealthy.is_some())).peekable();
        failures.peek().is_some() && failures.all(|has_failed| has_failed)
    }
}

fn listed(addresses: impl Iterator<Item = IpAddr>) -> String {
    and(&addresses.map(|address| address.to_string()).collect::<Vec<_>>())
}
