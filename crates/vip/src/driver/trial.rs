//! Evaluates proposed services on this node without applying them.

use std::net::IpAddr;

use futures::future::{join_all, try_join_all};
use ipnet::IpNet;
use proto::leader::ServiceTrial;
use proto::vip::ServiceName;
use tokio::sync::oneshot;

use super::Driver;
use super::addresses::describe_copy;
use super::jobs::Job;
use super::local::{places, ports};
use crate::config::{Config, Service};
use crate::impact::Trial;

/// Upper bound on the trials in progress. Further requests get no response.
const TRIALS_MAX: usize = 4;

impl Driver {
    /// Responds with this node's health for each enabled service that `config` would change.
    pub(super) fn try_services(&mut self, config: &Config, run_scripts: bool, reply: oneshot::Sender<Trial>) {
        if self.trials_running >= TRIALS_MAX {
            return;
        }
        let proposed = config.services.iter().map(|(name, it)| (name, it.on_node(&self.options.node)));
        let changed = proposed.filter(|(name, definition)| {
            definition.enabled && self.services.get(*name).is_none_or(|local| local.definition != *definition)
        });
        let trials: Vec<_> =
            changed.map(|(name, definition)| self.try_service(name, &definition, run_scripts)).collect();
        self.trials_running += 1;
        self.spawn("service trial", Job::Tried, async move {
            // The caller may be gone.
            let _ = reply.send(join_all(trials).await.into_iter().collect());
            Job::Tried
        });
    }

    fn try_service(
        &self,
        name: &ServiceName,
        definition: &Service,
        run_scripts: bool,
    ) -> impl Future<Output = (ServiceName, ServiceTrial)> + use<> {
        let local = self.services.get(name);
        let places = places(definition, &self.options.facts);
        let put = local.map_or(&[][..], |local| &local.put);
        let obstacle = local
            .and_then(|local| local.core.unadmitted().map(str::to_owned))
            .or_else(|| self.stale_copy(&places, put).as_ref().map(describe_copy))
            .or_else(|| places.iter().find_map(|(interface, vip)| self.lacks_ipv6(interface, vip.addr())));
        let checks = self.checks.try_service(name, definition, &self.options.facts, run_scripts);

        // Only the holder probes, because concurrent probes of two nodes count as a conflict.
        let is_new = |(_, vip): &&(String, IpNet)| {
            !self.cluster.config.services.values().any(|it| it.addresses().any(|known| known == vip.addr()))
        };
        let probes = !put.is_empty() && self.detects_conflicts();
        let added: Vec<_> = places.iter().filter(is_new).filter(|_| probes).cloned().collect();
        let ports = ports(&added, &self.links.borrow());
        let (announcer, policy, name) = (self.options.announcer.clone(), self.options.probe, name.clone());
        async move {
            let mut trial = ServiceTrial::default();
            if obstacle.is_some() {
                trial.unhealthy = obstacle;
                return (name, trial);
            }
            let probes =
                try_join_all(ports.iter().map(|(port, addresses)| announcer.probe(port, addresses, policy)));
            let (failure, probed) = tokio::join!(checks, probes);
            let conflict = probed.unwrap_or_default().into_iter().flatten().next();
            trial.unhealthy = failure;
            trial.conflict =
                conflict.map(|foreign| format!("{} is in use by {}", foreign.address, foreign.mac));
            (name, trial)
        }
    }

    /// Returns an explanation if the kernel would reject an IPv6 address on the interface.
    fn lacks_ipv6(&self, interface: &str, address: IpAddr) -> Option<String> {
        let is_relevant = address.is_ipv6() && !self.dry() && self.links.borrow().contains_key(interface);
        let setting =
            is_relevant.then(|| std::fs::read(format!("/proc/sys/net/ipv6/conf/{interface}/disable_ipv6")));
        setting?
            .is_ok_and(|value| value.starts_with(b"1"))
            .then(|| format!("IPv6 is disabled on {interface}"))
    }
}
