//! Reactions to changes on this machine: interfaces, addresses, check results and the node configuration.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ordered::CollectMap as _;
use proto::vip::{Backend, LocalPhase, ServiceName};
use tokio::time;

use super::addresses::describe_copy;
use super::jobs::Job;
use super::local::Local;
use super::{Driver, RESCAN_DELAY};
use crate::checks::{Links, ServiceHealth};
use crate::config::Service;
use crate::holder::Event;
use crate::net::{Address, BackendKind, Interface, NetEvent};

impl Driver {
    pub(super) fn net(&mut self, event: Option<NetEvent>) {
        match event {
            Some(NetEvent::AddressGone(address)) => self.address_gone(&address),
            Some(NetEvent::AddressSet(address)) => self.address_set(&address),
            Some(NetEvent::LinkSet(link)) => {
                self.link_events += 1;
                let mut links = Links::clone(&self.links.borrow());
                // Drops the old name of a renamed interface.
                links.retain(|_, known| known.link != link.link);
                links.insert(link.name.clone(), link);
                self.take_links(links);
            }
            Some(NetEvent::LinkGone { link, .. }) => {
                self.link_events += 1;
                let mut links = Links::clone(&self.links.borrow());
                links.retain(|_, known| known.link != link);
                self.take_links(links);
            }
            Some(NetEvent::Overrun) => self.look_at = Some(time::Instant::now()),
            None => {
                tracing::warn!("the netlink event stream closed; resubscribing");
                self.watch = None;
                self.look_at = Some(time::Instant::now());
            }
        }
    }

    fn address_gone(&mut self, gone: &Address) {
        self.other_removed(gone.link, gone.address);
        if self.own_removals.remove(&(gone.link, gone.address)) {
            return;
        }
        let has = |put: &[(u32, ipnet::IpNet)]| put.contains(&(gone.link, gone.address));
        let service =
            self.services.iter().find(|(_, local)| has(&local.put)).map(|(service, _)| service.clone());
        let Some(service) = service else { return };
        let what = format!("{} from {}", gone.address.addr(), gone.interface);
        // The kernel reports that a link is down before it removes the link's IPv6 addresses.
        let down = self.links.borrow().values().any(|link| link.link == gone.link && !link.up);
        self.feed(&service, if down { Event::Dropped(what) } else { Event::Vanished(what) });
    }

    /// Writes an address of this node again if another program gave it an unlimited lifetime or another owner's tag. Nothing
    /// would remove such an address after a crash of the daemon.
    fn address_set(&mut self, set: &Address) {
        if self.is_other(set) {
            self.other_added(set.link, set.address);
        } else {
            self.other_removed(set.link, set.address);
        }
        let tagged = set.ours || !self.options.backend.keeps_tags();
        if tagged && set.valid_for.is_some() {
            return;
        }
        let has = |local: &Local| local.put.contains(&(set.link, set.address));
        let service = self.services.iter().find(|(_, local)| has(local)).map(|(service, _)| service.clone());
        if let Some(service) = service {
            self.feed(&service, Event::Overwritten(format!("{} on {}", set.address.addr(), set.interface)));
        }
    }

    /// Adopts a new list of the machine's interfaces. If an interface is usable again, its virtual IPs are announced again.
    fn take_links(&mut self, links: Links) {
        let old = self.links.send_replace(Arc::new(links.clone()));
        let carries = |link: &Interface| link.up && link.carrier;
        let back = |(name, link): &(&String, &Interface)| {
            let before = old.get(*name);
            carries(link)
                && before.is_none_or(|before| {
                    !carries(before) || before.link != link.link || before.mac != link.mac
                })
        };
        // The name now belongs to another interface, but the database and the guard have the old index.
        let is_another = |name: &str| {
            let number = |links: &Links| links.get(name).map(|link| link.link);
            number(&links).is_some_and(|link| number(&old) != Some(link))
        };
        for service in self.services_where(|local| local.places.iter().any(|(name, _)| is_another(name))) {
            self.feed(&service, Event::Redefined);
        }
        for (name, link) in links.iter().filter(back) {
            let anew = old.get(name).is_none_or(|before| before.link != link.link || before.mac != link.mac);
            for service in self.services_where(|local| local.is_on(name)) {
                if anew && self.services.get(&service).is_some_and(|local| !local.put.is_empty()) {
                    self.listen(&service);
                }
                self.feed(&service, Event::LinkUp);
            }
        }
    }

    /// Lists the machine's addresses and interfaces again if changes were missed, and restarts the subscription to changes if it
    /// has closed.
    pub(super) fn look_again(&mut self) {
        if self.looking || self.look_at.is_none_or(|at| at > time::Instant::now()) {
            return;
        }
        (self.looking, self.look_at) = (true, None);
        let backend = self.options.backend.clone();
        if self.watch.is_none() {
            self.spawn("interface watch", Job::Watched(None), async move {
                let watch = backend.watch().await;
                if let Err(error) = &watch {
                    tracing::warn!(%error, "cannot watch the network interfaces");
                }
                Job::Watched(watch.ok())
            });
        } else {
            let events = self.link_events;
            self.spawn("interface scan", Job::Looked(events, None), async move {
                let seen = futures::future::try_join(backend.addresses(), backend.interfaces()).await;
                if let Err(error) = &seen {
                    tracing::warn!(%error, "cannot list the network interfaces");
                }
                Job::Looked(events, seen.ok())
            });
        }
    }

    pub(super) fn looked(&mut self, events: u64, seen: Option<(Vec<Address>, Vec<Interface>)>) {
        self.looking = false;
        let Some((addresses, interfaces)) = seen else {
            self.look_at = Some(time::Instant::now() + RESCAN_DELAY);
            return;
        };
        if events != self.link_events {
            // An event arrived in the meantime, so part of the list may be out of date.
            self.look_at = Some(time::Instant::now());
            return;
        }
        self.take_links(interfaces.into_iter().map(|link| (link.name.clone(), link)).collect_map());
        self.own_removals.clear();
        let others = addresses.iter().filter(|address| self.is_other(address));
        let others: BTreeSet<_> = others.map(|address| (address.link, address.address)).collect();
        let gone: Vec<_> = self.others.iter().filter(|known| !others.contains(known)).collect();
        gone.into_iter().for_each(|(link, address)| self.other_removed(link, address));
        others.into_iter().for_each(|(link, address)| self.other_added(link, address));
        let missing = |(link, address): &&(u32, ipnet::IpNet)| {
            !addresses.iter().any(|there| there.link == *link && there.address == *address)
        };
        let mut vanished = Vec::new();
        for (service, local) in &self.services {
            let gone = local.put.iter().filter(missing).map(|(_, address)| address.addr().to_string());
            vanished.extend(gone.map(|address| (service.clone(), address)));
        }
        for (service, address) in vanished {
            self.feed(&service, Event::Vanished(address));
        }
    }

    pub(super) fn take_facts(&mut self) {
        let facts = self.facts.borrow_and_update().clone();
        self.hooks.configure(facts.hooks.clone());
        self.services.values_mut().for_each(|local| local.failed_hook = None);
        self.options.facts = facts;
        self.services_where(|_| true).iter().for_each(|service| self.update_retried_hooks(service));
        self.note(None, "reloaded the node configuration file".to_owned());
        self.take_config();
    }

    pub(super) fn refresh_health(&mut self) {
        let services: Vec<_> = self.services.keys().cloned().collect();
        for service in services {
            // Read before the health, so that a report never combines final results with an outdated health.
            let is_ranked = self.cluster.config.services.get(&service).is_some_and(Service::is_ranked);
            let failed_checks = self.checks.failed_checks(&service).filter(|_| is_ranked);
            if let Some(local) = self.services.get_mut(&service) {
                local.failed_checks = failed_checks;
            }
            let unhealthy = self.unhealthy(&service);
            self.feed(&service, Event::Health(unhealthy));
        }
    }

    /// Returns why this node cannot hold the service, or `None` if it can.
    fn unhealthy(&self, service: &ServiceName) -> Option<String> {
        let local = self.services.get(service)?;
        if let Some(error) = &local.timing_error {
            return Some(error.clone());
        }
        if self.options.backend.kind() == BackendKind::DryRun
            && let Some(node) = self.real_node()
        {
            return Some(format!("this node is in dry-run mode and {node} is not"));
        }
        if let Some(copy) = self.stale_copy(&local.places, &local.put) {
            return Some(describe_copy(&copy));
        }
        let holds = local.since.0 != LocalPhase::Idle;
        match self.health.borrow().get(service) {
            Some(ServiceHealth::Fit) | None => None,
            Some(ServiceHealth::Unfit(why)) => Some(why.clone()),
            // A check that was just added does not release a held service.
            Some(ServiceHealth::Unknown(_)) if holds => None,
            Some(ServiceHealth::Unknown(why)) => Some(why.clone()),
        }
    }

    /// Returns another node that is neither in dry-run mode nor stopping, if there is one.
    fn real_node(&self) -> Option<&proto::NodeId> {
        let real = |report: &&proto::vip::NodeReport| {
            report.node != self.options.node && report.backend == Backend::Netlink && !report.stopping
        };
        self.cluster.reports.values().find(real).map(|report| &report.node)
    }

    /// Sends each service's state machine the nodes that are present, and those that can take the service.
    pub(super) fn refresh_peers(&mut self) {
        let Some(drained) = self.cluster.drained.clone() else { return };
        if !self.cluster.has_all_reports() {
            return;
        }
        let real = self
            .cluster
            .reports
            .values()
            .any(|report| report.backend == Backend::Netlink && !report.stopping);
        let me_drained = drained.contains_key(&self.options.node);
        let mut able: BTreeMap<ServiceName, _> = BTreeMap::new();
        for service in self.services.keys() {
            let can = |report: &&proto::vip::NodeReport| {
                let fit = report.services.get(service).is_some_and(|local| local.unfit.is_none());
                let dry = real && report.backend == Backend::DryRun;
                fit && !dry && !report.stopping && !drained.contains_key(&report.node)
            };
            let nodes = self.cluster.reports.values().filter(can).map(|report| report.node.clone()).collect();
            able.insert(service.clone(), nodes);
        }
        let present: BTreeSet<_> = self.cluster.reports.keys().cloned().collect();
        for (service, able) in able {
            let reports = self.cluster.reports.values();
            let starting =
                reports.filter(|it| it.services.get(&service).is_some_and(|local| local.is_starting));
            self.feed(&service, Event::Starting(starting.map(|it| it.node.clone()).collect()));
            self.feed(&service, Event::Peers { present: present.clone(), able, drained: me_drained });
        }
        if self.options.backend.kind() == BackendKind::DryRun {
            self.refresh_health();
        }
    }
}
