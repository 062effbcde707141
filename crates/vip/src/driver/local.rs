//! A service on this machine: runs its core and executes the core's effects.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;

use clock::Instant;
use ipnet::IpNet;
use proto::vip::{LocalPhase, ServiceName};
use rand::Rng;
use tokio::task::AbortHandle;
use uuid::Uuid;

use super::jobs::Job;
use super::lease::Holding;
use super::{Driver, Notice};
use crate::announce::{Announcements, Port};
use crate::checks::{Links, master, master_name};
use crate::config::{HookEvent, Service};
use crate::holder::timing::Remaining;
use crate::holder::{Core, Effect, Event, PutEnd};
use crate::hooks::{Moment, RetriedHooks};
use crate::local_db::Entry;
use crate::net::{BackendKind, Mac};
use crate::options::Facts;
use crate::store;

/// Everything that this node keeps about one service, such as its state machine and the addresses that it has added.
#[derive(Debug)]
pub(super) struct Local {
    pub(super) core: Core,
    pub(super) definition: Service,
    /// The revision of the cluster configuration from which `definition` was last taken.
    pub(super) revision: u64,
    /// Interface and address of each virtual IP of the service. Roles are already replaced by this machine's interfaces.
    pub(super) places: Vec<(String, IpNet)>,
    /// The addresses that the latest change of the definition has added; see [`is_staged`](Self::is_staged).
    pub(super) staged: BTreeSet<IpAddr>,
    pub(super) hold: Option<Holding>,
    /// IDs and versions from when this node took the service; needed to release it.
    pub(super) taken: Option<store::Taken>,
    pub(super) announcements: Announcements,
    listeners: Vec<AbortHandle>,
    /// Addresses that this node has added to the kernel and not removed yet, each with the index of its interface.
    pub(super) put: Vec<(u32, IpNet)>,
    /// The service's entries that are, or may be, in the database on disk.
    pub(super) recorded: BTreeSet<Entry>,
    pub(super) since: (LocalPhase, u64),
    pub(super) timing_error: Option<String>,
    /// The failing weighted checks, as they appear in the node's report.
    pub(super) failed_checks: Option<BTreeMap<String, String>>,
    /// The last event for the service's hooks.
    pub(super) state: HookEvent,
    /// The reason that a route could not be written.
    pub(super) route_error: Option<String>,
    /// The latest failure of a hook since the addresses were added or removed, and its time.
    pub(super) failed_hook: Option<(String, Instant)>,
    /// The take hooks with `retry`, while the addresses are held. Dropping them stops them.
    pub(super) retried_hooks: Option<RetriedHooks>,
}

impl Local {
    pub(super) fn new(
        core: Core,
        definition: Service,
        facts: &Facts,
        announcements: Announcements,
        wall: u64,
    ) -> Self {
        let places = places(&definition, facts);
        Self {
            core,
            definition,
            revision: 0,
            places,
            staged: BTreeSet::new(),
            hold: None,
            taken: None,
            announcements,
            listeners: Vec::new(),
            put: Vec::new(),
            recorded: BTreeSet::new(),
            since: (LocalPhase::Idle, wall),
            timing_error: None,
            failed_checks: None,
            state: HookEvent::Stop,
            route_error: None,
            failed_hook: None,
            retried_hooks: None,
        }
    }

    /// Returns true if the address was added to the held service, and may not be written to the kernel yet.
    pub(super) fn is_staged(&self, address: IpAddr) -> bool {
        self.core.is_amending() && self.staged.contains(&address)
    }

    /// Returns the remaining authority over the addresses. `now` has to be read just before the call.
    pub(super) fn remaining(&self, now: Instant) -> Remaining {
        Remaining {
            lease: self.hold.as_ref().map(|hold| hold.hold.flag.proved_remaining()).unwrap_or_default(),
            promise: self.core.promised_until().since(now),
        }
    }

    pub(super) fn is_on(&self, interface: &str) -> bool {
        self.places.iter().any(|(on, _)| on == interface)
    }

    /// Returns the interfaces on which the service's addresses are announced, each with its addresses. With `staged`, returns the
    /// [staged](Self::is_staged) addresses instead of the others.
    fn ports(&self, links: &Links, staged: bool) -> Vec<(Port, Vec<IpAddr>)> {
        let places = self.places.iter().filter(|(_, address)| self.is_staged(address.addr()) == staged);
        ports(&places.cloned().collect::<Vec<_>>(), links)
    }

    /// Returns a warning if one of the service's interfaces is a port of a bridge or bond, because the bridge or bond should be
    /// configured instead.
    fn on_ports(&self, links: &Links) -> Option<String> {
        self.places.iter().find_map(|(interface, _)| {
            let master = master_name(links, links.get(interface)?)?;
            Some(format!(
                "{interface} is a port of {master}: use {master} as the interface, because other machines \
                 connect through it"
            ))
        })
    }

    fn stop_listening(&mut self) {
        self.listeners.drain(..).for_each(|listener| listener.abort());
    }
}

/// Returns the interfaces on which these addresses are announced, each with its addresses. Skips interfaces that are missing or
/// have no hardware address.
pub(super) fn ports(places: &[(String, IpNet)], links: &Links) -> Vec<(Port, Vec<IpAddr>)> {
    let mut ports: BTreeMap<&str, Vec<IpAddr>> = BTreeMap::new();
    for (interface, address) in places {
        ports.entry(interface).or_default().push(address.addr());
    }
    let port = |(interface, addresses): (&str, Vec<IpAddr>)| {
        let link = links.get(interface)?;
        // Packets that arrive at a port of a bridge or bond belong to its master, so the master sends and listens.
        let link = master(links, link).unwrap_or(link);
        let port = Port { link: link.link, interface: link.name.clone(), mac: Mac(link.mac?) };
        Some((port, addresses))
    };
    ports.into_iter().filter_map(port).collect()
}

pub(super) fn places(definition: &Service, facts: &Facts) -> Vec<(String, IpNet)> {
    let place = |vip: &crate::config::Vip| (facts.interface(&vip.interface).to_owned(), vip.address);
    definition.vips.iter().map(place).collect()
}

impl Driver {
    pub(super) fn feed_all(&mut self, event: &Event) {
        let services: Vec<_> = self.services.keys().cloned().collect();
        for service in services {
            self.feed(&service, event.clone());
        }
    }

    /// Passes an event to the service's state machine and executes the resulting effects. Results that are available immediately
    /// are passed back as further events.
    pub(super) fn feed(&mut self, service: &ServiceName, event: Event) {
        let mut events = VecDeque::from([event]);
        let Some(local) = self.services.get(service) else { return };
        let (before, was_unhealthy) = (local.core.conflict(), local.core.unhealthy().is_some());
        let note = local.core.note().map(str::to_owned);
        while let Some(event) = events.pop_front() {
            let now = self.options.clock.now();
            let Some(local) = self.services.get_mut(service) else { return };
            for effect in local.core.step(event, now) {
                events.extend(self.perform(service, effect));
            }
        }
        self.update_idle_state(service);
        self.update_retried_hooks(service);
        let (now, wall) = (self.options.clock.now(), self.options.clock.wall().0);
        let Some(local) = self.services.get_mut(service) else { return };
        if local.core.conflict().is_some_and(|foreign| before != Some(foreign)) {
            self.options.metrics.conflict(service);
        }
        // Timers and lease renewals can change these too.
        self.dirty |=
            local.core.unhealthy().is_some() != was_unhealthy || local.core.note() != note.as_deref();
        let phase = local.core.phase(now);
        if local.since.0 != phase {
            local.since = (phase, wall);
            self.dirty = true;
        }
    }

    fn perform(&mut self, service: &ServiceName, effect: Effect) -> Option<Event> {
        match effect {
            Effect::Take { ticket, version, grace } => {
                let take = self.uuid();
                self.take(service, ticket, version, grace, take);
            }
            Effect::Retake { ticket, term_version, grace } => {
                self.retake(service, ticket, term_version, grace)
            }
            Effect::Resume(ticket) => self.resume(service, ticket),
            Effect::KeepLease(taken) => self.prove(service, &taken),
            Effect::DropLease => {
                if let Some(local) = self.services.get_mut(service) {
                    local.hold = None;
                }
            }
            Effect::Record(ticket) => self.record(service, ticket),
            Effect::Unrecord(ticket) => {
                let local = self.services.get_mut(service)?;
                // The addresses are gone from the kernel by now.
                self.guard.handle().forget(service);
                let entries: Vec<_> = std::mem::take(&mut local.recorded).into_iter().collect();
                let name = service.clone();
                // Called outside of the job, because the database applies changes in call order and a `Record` may follow.
                let removed = self.db.remove(entries);
                let on_crash = Job::Core(name.clone(), Event::Unrecorded(ticket));
                self.spawn("address record removal", on_crash, async move {
                    if let Err(error) = removed.await {
                        // A stale entry costs only a check at the next start.
                        tracing::warn!(%error, "cannot update the address database");
                    }
                    Job::Core(name, Event::Unrecorded(ticket))
                });
            }
            Effect::Probe(ticket) if !self.detects_conflicts() => {
                return Some(Event::Probed(ticket, Ok(None)));
            }
            Effect::Probe(ticket) => self.probe(service, ticket),
            Effect::Put { grace } => {
                let done = self.put(service, grace);
                if let (PutEnd::Done, Some((_, valid_s))) = (&done.end, done.written) {
                    self.write_routes(service, valid_s);
                }
                return Some(Event::Put(done));
            }
            Effect::Remove => return Some(Event::Removed(self.remove_where(service, |_| true))),
            Effect::Announce => {
                let now = self.options.clock.now();
                if let Some(local) = self.services.get_mut(service) {
                    local.announcements.start(now);
                }
                self.announce_due();
            }
            Effect::StopAnnouncing => {
                if let Some(local) = self.services.get_mut(service) {
                    local.announcements.stop();
                    local.stop_listening();
                }
            }
            Effect::Added => {
                self.listen(service);
                self.hook(service, Moment::Take);
                self.enter_state(service, HookEvent::Take);
                let what = if self.dry() { "dry run: would add the addresses" } else { "addresses added" };
                self.note(Some(service), what.to_owned());
                let links = self.links.borrow().clone();
                if let Some(port) = self.services.get(service).and_then(|local| local.on_ports(&links)) {
                    self.note(Some(service), port);
                }
            }
            Effect::Amended => {
                self.listen(service);
                self.hook(service, Moment::Take);
                self.run_hooks(service, HookEvent::Take);
                self.note(Some(service), "addresses changed".to_owned());
            }
            Effect::Removed => {
                self.hook(service, Moment::Release);
                self.leave_holder_state(service);
                let what =
                    if self.dry() { "dry run: would remove the addresses" } else { "addresses removed" };
                self.note(Some(service), what.to_owned());
            }
            Effect::Release { ticket, term_version, free } => {
                self.release(service, ticket, term_version, free)
            }
            Effect::Note(what) => self.note(Some(service), what),
        }
        None
    }

    pub(super) fn uuid(&mut self) -> Uuid {
        uuid::Builder::from_random_bytes(
            self.rng.next_u64().to_be_bytes().repeat(2).try_into().unwrap_or_default(),
        )
        .into_uuid()
    }

    pub(super) fn dry(&self) -> bool {
        self.options.backend.kind() == BackendKind::DryRun
    }

    /// Returns false if `vip.probe_count` is 0, because the network responds for addresses that no machine
    /// has.
    pub(super) const fn detects_conflicts(&self) -> bool {
        self.options.probe.count > 0
    }

    /// Runs the operator's hook program for `moment`. A dry run only logs it, because the program would rely on addresses that do
    /// not exist.
    fn hook(&mut self, service: &ServiceName, moment: Moment) {
        let Some(local) = self.services.get_mut(service) else { return };
        local.failed_hook = None;
        local.retried_hooks = None;
        let addresses: Vec<_> = local.places.iter().map(|(_, address)| *address).collect();
        if !self.dry() {
            self.hooks.run(service, moment, &addresses);
        } else if let Some(hook) = self.hooks.would_run(service, moment, &addresses) {
            self.note(Some(service), format!("dry run: would run {hook}"));
        }
    }

    /// Writes the service's addresses to the database on disk, and makes the guard process watch them. A failure of the guard is
    /// only logged, because the kernel removes the addresses too.
    fn record(&mut self, service: &ServiceName, ticket: u64) {
        let links = self.links.borrow().clone();
        let Some(local) = self.services.get_mut(service) else { return };
        let link = |interface: &String| links.get(interface).map_or(0, |link| link.link);
        let entry = |(interface, address): &(String, IpNet)| Entry {
            service: service.clone(),
            interface: interface.clone(),
            link: link(interface),
            address: *address,
        };
        let entries: Vec<_> = local.places.iter().map(entry).collect();
        local.recorded.extend(entries.iter().cloned());
        // An address can be in the kernel with the prefix length of a single host.
        let forms = |entry: &Entry| [(entry.link, entry.address), (entry.link, entry.address.addr().into())];
        let mut guarded: Vec<_> = entries.iter().flat_map(forms).collect();
        guarded.dedup();
        let now = self.options.clock.now();
        let until = now + local.remaining(now).longest();
        let name = service.clone();
        // Called outside of the job, because the database and the guard apply changes in call order.
        let (added, guard_ack) = (self.db.add(entries), self.guard.handle().hold(&name, guarded, until));
        let on_crash =
            Job::Core(name.clone(), Event::Recorded(ticket, Err("the operation panicked".to_owned())));
        self.spawn("address recording", on_crash, async move {
            let (written, guard_ack) = futures::future::join(added, guard_ack).await;
            if let Err(unguarded) = guard_ack {
                tracing::warn!(service = %name, "{unguarded}");
            }
            let result = written.map_err(|error| {
                let why = std::error::Error::source(&error).map(|source| format!(": {source}"));
                format!("{error}{}", why.unwrap_or_default())
            });
            Job::Core(name, Event::Recorded(ticket, result))
        });
    }

    fn probe(&mut self, service: &ServiceName, ticket: u64) {
        let links = self.links.borrow().clone();
        let Some(local) = self.services.get(service) else { return };
        let ports = local.ports(&links, local.core.is_amending());
        let (announcer, policy, name) = (self.options.announcer.clone(), self.options.probe, service.clone());
        let crashed = Err("the probe panicked".to_owned());
        self.spawn(
            "address conflict probe",
            Job::Core(name.clone(), Event::Probed(ticket, crashed)),
            async move {
                let probes = ports.iter().map(|(port, addresses)| announcer.probe(port, addresses, policy));
                let results = futures::future::try_join_all(probes).await;
                let result = results
                    .map(|results| results.into_iter().flatten().next())
                    .map_err(|error| error.to_string());
                Job::Core(name, Event::Probed(ticket, result))
            },
        );
    }

    /// Sends the announcements of virtual IPs that are due.
    pub(super) fn announce_due(&mut self) {
        let (now, links) = (self.options.clock.now(), self.links.borrow().clone());
        for (service, local) in &mut self.services {
            // Checked at the last moment: this process may have been stopped, and another node may hold the service now.
            let holds = !local.remaining(self.options.clock.now()).longest().is_zero();
            if local.announcements.due(now, &mut self.rng) && holds && local.core.may_announce() {
                for (port, addresses) in local.ports(&links, false) {
                    if let Err(error) = self.options.announcer.announce(&port, &addresses) {
                        tracing::warn!(%service, %error, "cannot announce the addresses");
                    }
                }
            }
        }
    }

    /// Starts to listen for machines that claim the service's addresses.
    pub(super) fn listen(&mut self, service: &ServiceName) {
        if !self.detects_conflicts() {
            return;
        }
        let links = self.links.borrow().clone();
        let Some(local) = self.services.get_mut(service) else { return };
        local.stop_listening();
        for (port, addresses) in local.ports(&links, false) {
            let mut listening = match self.options.announcer.listen(&port, addresses) {
                Ok(listening) => listening,
                Err(error) => {
                    tracing::warn!(%service, %error, "cannot listen for address conflicts");
                    continue;
                }
            };
            let (sender, name) = (self.notices.0.clone(), service.clone());
            let pass_on = async move {
                // Captures the whole value; capturing only `conflicts` would drop the listener's task.
                let listening = &mut listening;
                while let Some(foreign) = listening.conflicts.recv().await {
                    if sender.send(Notice::Conflict(name.clone(), foreign)).await.is_err() {
                        return;
                    }
                }
            };
            let listener = self
                .passing_on
                .spawn(self.options.pulse.watch("address conflict listener", lifecycle::boxed(pass_on)));
            local.listeners.push(listener);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::Interface;

    #[test]
    fn others_are_asked_and_told_through_the_master_of_a_port() {
        let link = |link, name: &str, port_of| {
            let mac = Some([2, 0, 0, 0, 0, u8::try_from(link).unwrap()]);
            (
                name.to_owned(),
                Interface { link, name: name.to_owned(), mac, up: true, carrier: true, port_of },
            )
        };
        let links = Links::from([link(1, "br0", None), link(2, "eth0", Some(1)), link(3, "eth1", None)]);
        let place = |interface: &str, address: &str| (interface.to_owned(), address.parse().unwrap());
        let places = [place("eth0", "10.0.0.1/24"), place("eth1", "10.0.1.1/24")];
        let asked: Vec<_> =
            ports(&places, &links).into_iter().map(|(port, _)| (port.link, port.interface)).collect();
        assert_eq!(asked, [(1, "br0".to_owned()), (3, "eth1".to_owned())]);
    }
}
