//! Simulated machine in memory, for tests: interfaces, addresses that expire as in the kernel (see `table`), changes by other
//! programs, and failures. Not used in production.
//!
//! The caller provides the clock. With `clock::TokioClock`, addresses expire and cause events automatically while there is a
//! watcher. With a manual clock, call [`Memory::tick`] after advancing it.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use clock::SharedClock;
use futures::FutureExt;
use futures::future::BoxFuture;
use ipnet::IpNet;
use lifecycle::Mutex;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::table::{EVENTS_MAX, WatchedTable};
use super::{Address, Backend, BackendKind, Interface, NetError, NetEvent, Watch};

/// Upper bound on recorded calls; the oldest are dropped first.
const CALLS_MAX: usize = 10_000;

/// Simulated machine in memory, for tests. Clones share it.
#[derive(Clone, Debug)]
pub struct Memory(Arc<Shared>);

/// Operation of a simulated machine that [`Memory::refuse`] can make fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    /// Adding an address, or renewing its lifetime: [`Backend::put`].
    Put,
    /// Removing an address: [`Backend::remove`].
    Remove,
    /// Listing addresses or interfaces: [`Backend::addresses`] and [`Backend::interfaces`].
    List,
    /// Subscribing to changes: [`Backend::watch`].
    Watch,
}

/// Recorded call of [`Backend::put`] or [`Backend::remove`], successful or not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Call {
    /// An address should be added or renewed, by [`Backend::put`].
    Put {
        /// Index of the interface to which the address should be added.
        link: u32,
        /// The address that should be added or renewed.
        address: IpNet,
        /// Requested lifetime of the address, in seconds.
        valid_s: u32,
    },
    /// An address should be removed, by [`Backend::remove`].
    Remove {
        /// Index of the interface from which the address should be removed.
        link: u32,
        /// The address that should be removed.
        address: IpNet,
    },
}

/// Function that runs before an address is added to the simulated machine.
type Hook = Arc<dyn Fn() + Send + Sync>;

#[derive(Debug)]
struct Shared {
    table: WatchedTable,
    machine: Mutex<Machine>,
}

#[derive(Default)]
struct Machine {
    links: BTreeMap<u32, Interface>,
    last_link: u32,
    failures: BTreeMap<Operation, NetError>,
    calls: VecDeque<Call>,
    before_put: Option<Hook>,
}

impl fmt::Debug for Machine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Machine")
            .field("links", &self.links)
            .field("refusals", &self.failures)
            .finish_non_exhaustive()
    }
}

impl Memory {
    /// Creates a simulated machine without interfaces.
    pub fn new(clock: SharedClock) -> Self {
        Self(Arc::new(Shared { table: WatchedTable::new(clock), machine: Mutex::default() }))
    }

    /// Adds an interface, which is up and has a carrier and a hardware address of its own; returns the interface's index.
    pub fn add_interface(&self, name: &str) -> u32 {
        let mut machine = self.0.machine.lock();
        machine.last_link += 1;
        let link = machine.last_link;
        let [_, _, a, b] = link.to_be_bytes();
        let mac = Some([2, 0, 0, 0, a, b]);
        let name = name.to_owned();
        let interface = Interface { link, name, mac, up: true, carrier: true, port_of: None };
        machine.links.insert(link, interface.clone());
        self.0.table.publish([NetEvent::LinkSet(interface)]);
        link
    }

    /// Removes an interface of the simulated machine, with all its addresses.
    pub fn remove_interface(&self, link: u32) {
        let gone = self.0.machine.lock().links.remove(&link);
        self.0.table.remove_where(|address| address.link == link);
        self.0.table.publish(gone.map(|gone| NetEvent::LinkGone { link, name: gone.name }));
    }

    /// Connects or disconnects the cable of a simulated interface.
    pub fn set_carrier(&self, link: u32, carrier: bool) {
        self.change(link, |interface| interface.carrier = carrier);
    }

    /// Sets a simulated interface up or down. When it goes down, it also loses its carrier and, as on Linux, its IPv6 addresses.
    pub fn set_up(&self, link: u32, up: bool) {
        self.change(link, |interface| (interface.up, interface.carrier) = (up, up));
        if !up {
            self.0.table.remove_where(|address| address.link == link && address.address.addr().is_ipv6());
        }
    }

    fn change(&self, link: u32, change: impl FnOnce(&mut Interface)) {
        let mut machine = self.0.machine.lock();
        if let Some(interface) = machine.links.get_mut(&link) {
            change(interface);
            self.0.table.publish([NetEvent::LinkSet(interface.clone())]);
        }
    }

    /// Simulates another program that adds an address with an unlimited lifetime. Returns false if there is no such interface.
    pub fn stranger_adds(&self, link: u32, address: IpNet) -> bool {
        self.leave(link, address, false, None)
    }

    /// Simulates another program, such as `systemd-networkd`, that removes an address. Returns false if it did not exist.
    pub fn stranger_removes(&self, link: u32, address: IpNet) -> bool {
        self.0.table.remove(link, address)
    }

    /// Simulates an address that an earlier run of the daemon left, with the daemon's tag if `ours`. Returns false if there is no
    /// such interface.
    pub fn leave(&self, link: u32, address: IpNet, ours: bool, valid_s: Option<u32>) -> bool {
        let Some(name) = self.name(link) else { return false };
        self.0.table.put(link, &name, address, ours, valid_s);
        true
    }

    /// Makes all later calls of this operation fail with this error. `None` makes them succeed again.
    pub fn refuse(&self, operation: Operation, with: Option<NetError>) {
        let mut machine = self.0.machine.lock();
        match with {
            Some(error) => machine.failures.insert(operation, error),
            None => machine.failures.remove(&operation),
        };
    }

    /// Sets a function that runs in each later `put`, before the address is added. It can advance the clock, for example, to
    /// simulate a slow kernel.
    pub fn before_put(&self, hook: impl Fn() + Send + Sync + 'static) {
        self.0.machine.lock().before_put = Some(Arc::new(hook));
    }

    /// Simulates lost events, so that all watchers have to list everything again.
    pub fn overrun(&self) {
        self.0.table.publish([NetEvent::Overrun]);
    }

    /// Removes expired addresses. Needed after the clock was advanced manually.
    pub fn tick(&self) {
        self.0.table.tick();
    }

    /// Returns all addresses of the simulated machine.
    pub fn list(&self) -> Vec<Address> {
        self.0.table.list()
    }

    /// Returns whether any interface of the simulated machine has the address.
    pub fn has(&self, address: IpAddr) -> bool {
        self.list().iter().any(|one| one.address.addr() == address)
    }

    /// Returns the recorded calls, at most 10,000, and clears the record.
    pub fn take_calls(&self) -> Vec<Call> {
        std::mem::take(&mut self.0.machine.lock().calls).into()
    }

    fn name(&self, link: u32) -> Option<String> {
        Some(self.0.machine.lock().links.get(&link)?.name.clone())
    }

    fn check_failure(&self, operation: Operation) -> Result<(), NetError> {
        match self.0.machine.lock().failures.get(&operation) {
            Some(error) => Err(error.clone()),
            None => Ok(()),
        }
    }
}

impl Machine {
    fn record(&mut self, call: Call) {
        if self.calls.len() == CALLS_MAX {
            self.calls.pop_front();
        }
        self.calls.push_back(call);
    }
}

impl Backend for Memory {
    /// Returns the kind of the real backend, so that callers behave as in production.
    fn kind(&self) -> BackendKind {
        BackendKind::Netlink
    }

    fn addresses(&self) -> BoxFuture<'_, Result<Vec<Address>, NetError>> {
        async { self.check_failure(Operation::List).map(|()| self.list()) }.boxed()
    }

    fn interfaces(&self) -> BoxFuture<'_, Result<Vec<Interface>, NetError>> {
        async {
            self.check_failure(Operation::List)?;
            Ok(self.0.machine.lock().links.values().cloned().collect())
        }
        .boxed()
    }

    fn put(&self, link: u32, address: IpNet, valid_s: u32) -> Result<(), NetError> {
        let valid_s = valid_s.max(1);
        let hook = {
            let mut machine = self.0.machine.lock();
            machine.record(Call::Put { link, address, valid_s });
            machine.before_put.clone()
        };
        if let Some(hook) = hook {
            hook();
        }
        self.check_failure(Operation::Put)?;
        let interface = self.name(link).ok_or_else(|| NetError::NoInterface(format!("index {link}")))?;
        if self.0.table.find(link, address).is_some_and(|there| !there.ours) {
            return Err(NetError::Foreign { address, interface });
        }
        self.0.table.put(link, &interface, address, true, Some(valid_s));
        Ok(())
    }

    fn remove(&self, link: u32, address: IpNet) -> Result<bool, NetError> {
        self.0.machine.lock().record(Call::Remove { link, address });
        self.check_failure(Operation::Remove)?;
        Ok(self.0.table.remove(link, address))
    }

    fn watch(&self) -> BoxFuture<'_, Result<Watch, NetError>> {
        async {
            self.check_failure(Operation::Watch)?;
            let changes = self.0.table.subscribe();
            let (to, events) = mpsc::channel(EVENTS_MAX);
            let machine = Arc::clone(&self.0);
            let mut tasks = JoinSet::new();
            tasks.spawn(lifecycle::boxed(async move { machine.table.feed(changes, to).await }));
            Ok(Watch { events, tasks })
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use clock::{Clock, ManualClock, TokioClock};

    use super::*;

    fn net(text: &str) -> IpNet {
        text.parse().unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn a_watcher_sees_puts_expiry_strangers_and_cables() {
        let clock = Arc::new(TokioClock::start());
        let memory = Memory::new(clock.clone());
        let link = memory.add_interface("eth1");
        let mut watch = memory.watch().await.unwrap();
        let (a, b) = (net("192.0.2.9/24"), net("2001:db8::9/64"));

        memory.put(link, a, 2).unwrap();
        memory.put(link, b, 60).unwrap();
        memory.stranger_removes(link, b);
        memory.set_carrier(link, false);
        memory.remove_interface(link);
        memory.add_interface("eth2");
        let mut seen = Vec::new();
        for _ in 0..7 {
            seen.push(match watch.events.recv().await.unwrap() {
                NetEvent::AddressSet(one) => format!("set {}", one.address),
                NetEvent::AddressGone(one) => format!("gone {}", one.address),
                NetEvent::LinkSet(one) => format!("{} carrier {}", one.name, one.carrier),
                NetEvent::LinkGone { name, .. } => format!("{name} gone"),
                NetEvent::Overrun => "overrun".to_owned(),
            });
        }
        assert_eq!(
            seen,
            [
                "set 192.0.2.9/24",
                "set 2001:db8::9/64",
                "gone 2001:db8::9/64",
                "eth1 carrier false",
                "gone 192.0.2.9/24",
                "eth1 gone",
                "eth2 carrier true"
            ]
        );
        assert!(matches!(memory.put(link, a, 2), Err(NetError::NoInterface(_))));

        memory.put(2, a, 3).unwrap();
        let put = clock.now();
        assert!(matches!(watch.events.recv().await, Some(NetEvent::AddressSet(_))));
        assert!(matches!(watch.events.recv().await, Some(NetEvent::AddressGone(_))));
        let lived = clock.now().since(put);
        assert!(lived >= Duration::from_secs(3) && lived < Duration::from_millis(3_100), "{lived:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn what_is_not_read_is_one_overrun_and_what_comes_later_is_seen() {
        let memory = Memory::new(Arc::new(TokioClock::start()));
        let link = memory.add_interface("eth1");
        let mut watch = memory.watch().await.unwrap();
        for up in 0..EVENTS_MAX * 3 {
            memory.set_carrier(link, up % 2 == 0);
        }
        let mut overruns = 0;
        while overruns == 0 {
            overruns += usize::from(watch.events.recv().await.unwrap() == NetEvent::Overrun);
        }
        memory.stranger_adds(link, net("192.0.2.1/24"));
        assert!(matches!(watch.events.recv().await, Some(NetEvent::AddressSet(_))), "only one overrun");
    }

    #[test]
    fn failures_can_be_had() {
        let clock = Arc::new(ManualClock::default());
        let memory = Memory::new(clock.clone());
        let (link, a) = (memory.add_interface("eth1"), net("192.0.2.9/24"));
        memory.refuse(Operation::Put, Some(NetError::NotPermitted));
        assert!(matches!(memory.put(link, a, 2), Err(NetError::NotPermitted)));
        memory.refuse(Operation::Put, None);
        memory.stranger_adds(link, a);
        assert!(matches!(memory.put(link, a, 2), Err(NetError::Foreign { .. })));
        assert!(memory.remove(link, a).unwrap());

        let late = clock.clone();
        memory.before_put(move || late.advance(Duration::from_millis(700)));
        memory.put(link, a, 1).unwrap();
        clock.advance(Duration::from_millis(999));
        assert!(memory.has(a.addr()), "the lifetime counts from when the kernel did it");
        clock.advance(Duration::from_millis(1));
        assert!(!memory.has(a.addr()));
        assert_eq!(memory.take_calls().len(), 4);
    }
}
