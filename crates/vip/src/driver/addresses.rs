//! Writes the addresses of services to the kernel, removes them, and reacts to the machine's other addresses.

use std::collections::BTreeSet;
use std::time::Duration;

use ipnet::IpNet;
use proto::vip::{Conflict, ServiceName};

use super::Driver;
use super::local::{Local, places};
use crate::config::Service;
use crate::holder::writer::{AddressWriter, AfterWrite, Step};
use crate::holder::{Event, PutDone, PutEnd};
use crate::net::{Address, Mac, NetError};

/// The time for which a lost address of the machine is expected to return, while the session timeout is unknown. A node that
/// depends on the address has lost its services after that timeout.
const RETURN_WITHIN: Duration = Duration::from_secs(4);

/// Returns the addresses of a service with everything that cannot change while they are in the kernel.
fn identities(places: &[(String, IpNet)], definition: &Service) -> BTreeSet<(String, IpNet, Option<String>)> {
    let labeled = places.iter().zip(&definition.vips);
    labeled.map(|((interface, address), vip)| (interface.clone(), *address, vip.label.clone())).collect()
}

impl Driver {
    /// Adopts a service's new definition. Addresses that it retains stay in the kernel, and the others are removed.
    pub(super) fn define(&mut self, service: &ServiceName, definition: Service) {
        let Some(local) = self.services.get_mut(service) else { return };
        let old = identities(&local.places, &local.definition);
        local.places = places(&definition, &self.options.facts);
        let new = identities(&local.places, &definition);
        local.failed_hook.take_if(|_| definition.hooks != local.definition.hooks);
        local.definition = definition;
        if old == new {
            return self.update_retried_hooks(service);
        }
        let retained = old.intersection(&new).map(|(_, address, _)| address.addr());
        let retained: BTreeSet<_> = retained.filter(|address| !local.is_staged(*address)).collect();
        local.staged = local.definition.addresses().filter(|address| !retained.contains(address)).collect();
        let is_amended = local.core.may_announce()
            && !retained.is_empty()
            && self.remove_where(service, |(_, address)| !retained.contains(&address.addr())).is_ok();
        self.feed(service, if is_amended { Event::Amended } else { Event::Redefined });
    }

    /// Adds the addresses of a service to the kernel, or renews their lifetimes. Reads the clock before and after each write,
    /// because an address that is written too late would stay too long.
    pub(super) fn put(&mut self, service: &ServiceName, grace: Duration) -> PutDone {
        let (clock, backend) = (self.options.clock.clone(), self.options.backend.clone());
        let links = self.links.borrow().clone();
        let nothing = PutDone { written: None, end: PutEnd::OutsideLease };
        // The guard may still have an older deadline.
        self.update_guard(service);
        let Some(local) = self.services.get(service) else { return nothing };
        let places = local.places.iter().zip(&local.definition.vips);
        let places = places.filter(|((_, address), _)| !local.is_staged(address.addr()));
        let writes: Vec<_> = places
            .map(|((interface, address), vip)| {
                let link = links.get(interface).map(|link| link.link);
                let place = link.map(|link| (link, self.others.form(link, *address, clock.now())));
                (place.ok_or_else(|| format!("interface {interface} not found")), vip.label.clone())
            })
            .collect();
        // An address changes its prefix length by being removed and added again.
        let has_other_form = |(link, old): &(u32, IpNet)| {
            let mut places = writes.iter().flat_map(|(place, _)| place);
            places.any(|(on, new)| on == link && new.addr() == old.addr() && new != old)
        };
        if let Err(error) = self.remove_where(service, has_other_form) {
            return PutDone { written: None, end: PutEnd::Rejected(error) };
        }
        let Some(local) = self.services.get_mut(service) else { return nothing };
        let fresh =
            self.connected.as_ref().map(|connected| connected.control.timing.term()).unwrap_or_default();
        let mut writer = AddressWriter::new(writes.len(), grace, fresh, self.options.drill.clone());
        loop {
            let now = clock.now();
            let (index, valid_s) = match writer.next(now, local.remaining(now)) {
                Step::Done(done) => return done,
                Step::Write { index, valid_s } => (index, valid_s),
            };
            let Some((place, label)) = writes.get(index) else { return nothing };
            let (link, address) = match place {
                Ok(place) => *place,
                Err(why) => {
                    writer.after_write(Err(why.clone()), now, local.remaining(now));
                    continue;
                }
            };
            if !local.put.contains(&(link, address)) {
                local.put.push((link, address));
            }
            let result = match label {
                Some(label) => backend.put_labeled(link, address, valid_s, label),
                None => backend.put(link, address, valid_s),
            };
            if matches!(result, Err(NetError::Foreign { .. })) {
                // The address belongs to another program, which has to remove it itself.
                local.put.retain(|put| *put != (link, address));
            }
            let now = clock.now();
            if writer.after_write(result.map_err(|error| error.to_string()), now, local.remaining(now))
                == AfterWrite::Remove
                && let Err(error) = backend.remove(link, address)
            {
                // The core retries the removal.
                tracing::warn!(%error, "cannot immediately remove an address that was added after the lease expired");
            }
        }
    }

    /// Removes the addresses of a service that `filter` selects from the kernel. The error lists those that remain.
    pub(super) fn remove_where(
        &mut self,
        service: &ServiceName,
        filter: impl Fn(&(u32, IpNet)) -> bool,
    ) -> Result<(), String> {
        let Some(local) = self.services.get_mut(service) else { return Ok(()) };
        let mut failures = Vec::new();
        for (link, address) in local.put.clone().into_iter().filter(filter) {
            match self.options.backend.remove(link, address) {
                Ok(was_present) => {
                    local.put.retain(|put| *put != (link, address));
                    self.own_removals.extend(was_present.then_some((link, address)));
                }
                Err(error) => failures.push(format!("{address}: {error}")),
            }
        }
        if failures.is_empty() { Ok(()) } else { Err(failures.join("; ")) }
    }

    /// Returns true if another program has added the address. On a kernel without tags, a virtual IP with a lifetime counts as ours.
    pub(super) fn is_other(&self, address: &Address) -> bool {
        let may_be_ours =
            !self.options.backend.keeps_tags() && address.valid_for.is_some() && self.is_vip(address.address);
        !address.ours && !may_be_ours
    }

    fn is_vip(&self, address: IpNet) -> bool {
        self.services.values().any(|local| local.definition.addresses().any(|vip| vip == address.addr()))
    }

    /// Reacts to an address that another program has added.
    pub(super) fn other_added(&mut self, link: u32, address: IpNet) {
        let is_first = !self.others.shares_network(link, address);
        if !self.others.insert(link, address) {
            return;
        }
        if is_first && address.addr().is_ipv4() && !self.is_vip(address) {
            // A virtual IP is the first address of this network. All of them are added again, behind the machine's own.
            let is_in_network = |(on, vip): &(u32, IpNet)| *on == link && vip.trunc() == address.trunc();
            let services = self.services_where(|local| local.put.iter().any(is_in_network));
            for service in &services {
                if let Err(error) = self.remove_where(service, is_in_network) {
                    tracing::warn!(%service, error, "a virtual IP remains the source of outgoing connections");
                }
            }
            services.iter().for_each(|service| self.feed(service, Event::Rewrite));
        }
        self.others_changed();
    }

    /// Reacts to the removal of an address, if another program had added it.
    pub(super) fn other_removed(&mut self, link: u32, address: IpNet) {
        if !self.others.remove(link, address) {
            return;
        }
        if !self.is_vip(address) {
            let timeout = self.connected.as_ref().map_or(RETURN_WITHIN, |it| it.control.timing.timeout);
            let now = self.options.clock.now();
            self.others.vacate(link, address, now, now + timeout);
        }
        self.others_changed();
    }

    fn others_changed(&mut self) {
        self.link_events += 1;
        let now = self.options.clock.now();
        let has_wrong_form = |local: &Local| {
            local.put.iter().any(|(link, written)| {
                let mut configured = local.places.iter().filter(|(_, vip)| vip.addr() == written.addr());
                configured.any(|(_, vip)| self.others.form(*link, *vip, now) != *written)
            })
        };
        for service in self.services_where(has_wrong_form) {
            self.feed(&service, Event::Rewrite);
        }
        self.refresh_health();
    }

    /// Returns an address among `places` that another program has added to its interface, unless this node has written it too.
    pub(super) fn stale_copy(&self, places: &[(String, IpNet)], put: &[(u32, IpNet)]) -> Option<Conflict> {
        let links = self.links.borrow();
        let is_unwritten =
            |(_, vip): &&(String, IpNet)| put.iter().all(|(_, written)| written.addr() != vip.addr());
        places.iter().filter(is_unwritten).filter(|_| !self.dry()).find_map(|(interface, vip)| {
            let link = links.get(interface)?;
            self.others.copy_of(link.link, vip.addr())?;
            let mac = Mac(link.mac.unwrap_or_default()).to_string();
            Some(Conflict { address: vip.addr(), mac, interface: interface.clone() })
        })
    }
}

/// Explains why a node with a [stale copy](Driver::stale_copy) cannot hold the service.
pub(super) fn describe_copy(copy: &Conflict) -> String {
    format!("{} already exists on {} and was not added by taskd", copy.address, copy.interface)
}
