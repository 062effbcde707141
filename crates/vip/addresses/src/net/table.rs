//! Table of addresses that expire as on Linux: never early, and up to a second late.

use std::collections::BTreeMap;
use std::sync::MutexGuard;
use std::time::Duration;

use clock::{Instant, SharedClock};
use ipnet::IpNet;
use lifecycle::Mutex;
use tokio::sync::{broadcast, mpsc};

use super::{Address, NetEvent};

/// Minimum time between two checks for expired addresses, as in the kernel (`ADDRCONF_TIMER_FUZZ_MAX`). An address that expires
/// right after a check stays until the next check.
const BETWEEN_CHECKS: Duration = Duration::from_secs(1);

/// Upper bound on the events that a watcher has not received yet. Beyond it, the watcher has to list everything again.
pub(super) const EVENTS_MAX: usize = 1024;

/// Simulated addresses that expire like those in the kernel.
#[derive(Debug, Default)]
pub(super) struct Table {
    entries: BTreeMap<(u32, IpNet), Entry>,
    next_check: Option<Instant>,
}

#[derive(Debug)]
struct Entry {
    interface: String,
    ours: bool,
    set: Instant,
    /// Lifetime of the address in seconds, or `None` if it is unlimited.
    valid_s: Option<u32>,
}

impl Entry {
    fn until(&self) -> Option<Instant> {
        Some(self.set + Duration::from_secs(u64::from(self.valid_s?)))
    }

    fn address(&self, (link, address): (u32, IpNet), now: Instant) -> Address {
        Address {
            link,
            interface: self.interface.clone(),
            address,
            ours: self.ours,
            valid_for: self.until().map(|until| {
                u32::try_from(until.since(now).as_nanos().div_ceil(1_000_000_000)).unwrap_or(u32::MAX)
            }),
        }
    }
}

impl Table {
    /// Adds an address or renews its lifetime. Like the kernel, checks for expired addresses after that. Returns the events in
    /// order.
    pub(super) fn put(
        &mut self,
        now: Instant,
        link: u32,
        interface: &str,
        address: IpNet,
        ours: bool,
        valid_s: Option<u32>,
    ) -> Vec<NetEvent> {
        let key = (link, address);
        let entry = Entry { interface: interface.to_owned(), ours, set: now, valid_s };
        let mut events = vec![NetEvent::AddressSet(entry.address(key, now))];
        self.entries.insert(key, entry);
        events.extend(self.check(now));
        events
    }

    /// Removes a simulated address and returns it, or `None` if it does not exist.
    pub(super) fn remove(&mut self, now: Instant, link: u32, address: IpNet) -> Option<Address> {
        let entry = self.entries.remove(&(link, address))?;
        Some(entry.address((link, address), now))
    }

    /// Removes and returns the simulated addresses that `which` selects.
    pub(super) fn remove_where(&mut self, now: Instant, which: impl Fn(&Address) -> bool) -> Vec<Address> {
        let all: Vec<_> = self.list(now).into_iter().filter(|address| which(address)).collect();
        for address in &all {
            self.entries.remove(&(address.link, address.address));
        }
        all
    }

    pub(super) fn find(&self, now: Instant, link: u32, address: IpNet) -> Option<Address> {
        let entry = self.entries.get(&(link, address))?;
        Some(entry.address((link, address), now))
    }

    pub(super) fn list(&self, now: Instant) -> Vec<Address> {
        self.entries.iter().map(|(key, entry)| entry.address(*key, now)).collect()
    }

    /// Removes expired addresses if it is time for a check. Returns the events, and the time of the next check.
    pub(super) fn tick(&mut self, now: Instant) -> (Vec<NetEvent>, Option<Instant>) {
        let events = match self.next_check {
            Some(at) if at <= now => self.check(now),
            _ => Vec::new(),
        };
        (events, self.next_check)
    }

    fn check(&mut self, now: Instant) -> Vec<NetEvent> {
        let mut events = Vec::new();
        self.entries.retain(|key, entry| {
            let expired = entry.until().is_some_and(|until| until <= now);
            if expired {
                events.push(NetEvent::AddressGone(entry.address(*key, now)));
            }
            !expired
        });
        let soonest = self.entries.values().filter_map(Entry::until).min();
        self.next_check = soonest.map(|soonest| soonest.max(now + BETWEEN_CHECKS));
        events
    }
}

/// Simulated addresses with a clock, and with watchers that receive the changes.
#[derive(Debug)]
pub(super) struct WatchedTable {
    clock: SharedClock,
    table: Mutex<Table>,
    events: broadcast::Sender<NetEvent>,
}

impl WatchedTable {
    pub(super) fn new(clock: SharedClock) -> Self {
        Self { clock, table: Mutex::default(), events: broadcast::Sender::new(EVENTS_MAX) }
    }

    pub(super) fn put(&self, link: u32, interface: &str, address: IpNet, ours: bool, valid_s: Option<u32>) {
        let mut table = self.now();
        let events = table.put(self.clock.now(), link, interface, address, ours, valid_s);
        self.publish(events);
    }

    /// Removes a simulated address; returns whether it existed.
    pub(super) fn remove(&self, link: u32, address: IpNet) -> bool {
        let gone = self.now().remove(self.clock.now(), link, address);
        let was = gone.is_some();
        self.publish(gone.map(NetEvent::AddressGone));
        was
    }

    pub(super) fn remove_where(&self, which: impl Fn(&Address) -> bool) {
        let gone = self.now().remove_where(self.clock.now(), which);
        self.publish(gone.into_iter().map(NetEvent::AddressGone));
    }

    pub(super) fn find(&self, link: u32, address: IpNet) -> Option<Address> {
        self.now().find(self.clock.now(), link, address)
    }

    pub(super) fn list(&self) -> Vec<Address> {
        self.now().list(self.clock.now())
    }

    /// Removes expired addresses; returns the time of the next check.
    pub(super) fn tick(&self) -> Option<Instant> {
        let (events, next) = self.table.lock().tick(self.clock.now());
        self.publish(events);
        next
    }

    pub(super) fn publish(&self, events: impl IntoIterator<Item = NetEvent>) {
        for event in events {
            // There may be no watcher.
            let _ = self.events.send(event);
        }
    }

    pub(super) fn subscribe(&self) -> broadcast::Receiver<NetEvent> {
        self.events.subscribe()
    }

    /// Forwards events to a watcher until it is dropped, and removes addresses that expire in the meantime.
    pub(super) async fn feed(&self, mut changes: broadcast::Receiver<NetEvent>, to: mpsc::Sender<NetEvent>) {
        loop {
            let next = self.tick();
            // A manual clock does not move tokio's timers, so check at least once a second.
            let wait = next.map_or(Duration::from_secs(1), |next| next.since(self.clock.now()));
            let wait = wait.clamp(Duration::from_millis(1), Duration::from_secs(1));
            let event = tokio::select! {
                event = changes.recv() => event,
                () = tokio::time::sleep(wait) => continue,
                () = to.closed() => return,
            };
            let event = match event {
                Ok(event) => event,
                Err(broadcast::error::RecvError::Lagged(_)) => {
                    changes = changes.resubscribe();
                    NetEvent::Overrun
                }
                Err(broadcast::error::RecvError::Closed) => return,
            };
            if to.send(event).await.is_err() {
                return;
            }
        }
    }

    /// Returns the simulated addresses, after removing those that have expired.
    fn now(&self) -> MutexGuard<'_, Table> {
        let mut table = self.table.lock();
        let (events, _) = table.tick(self.clock.now());
        self.publish(events);
        table
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Instant {
        Instant::from_nanos(ms * 1_000_000)
    }

    fn net(text: &str) -> IpNet {
        text.parse().unwrap()
    }

    type Row<'a> = (&'a [(u64, &'a str, u32)], &'a [(u64, &'a str)]);

    /// Returns the time at which each address expires, in milliseconds. The table is polled every millisecond.
    fn leaves(puts: &[(u64, &str, u32)]) -> Vec<(u64, IpNet)> {
        let mut table = Table::default();
        let mut gone = Vec::new();
        for ms in 0..10_000 {
            let mut events = table.tick(at(ms)).0;
            for (_, address, valid_s) in puts.iter().filter(|put| put.0 == ms) {
                events.extend(table.put(at(ms), 1, "eth1", net(address), true, Some(*valid_s)));
            }
            gone.extend(events.into_iter().filter_map(|event| match event {
                NetEvent::AddressGone(address) => Some((ms, address.address)),
                _ => None,
            }));
        }
        gone
    }

    #[test]
    fn expiry_is_never_early_and_up_to_a_second_late() {
        let (a, b) = ("192.0.2.1/24", "2001:db8::1/64");
        let rows: [Row<'_>; 4] = [
            (&[(0, a, 1)], &[(1_000, a)]),
            // Measured on Linux: of two addresses added 80 ms apart, the second remains for 2.98 s.
            (&[(0, a, 2), (80, b, 2)], &[(2_000, a), (3_000, b)]),
            // A renewal restarts the lifetime, and one after the expiry adds the address again.
            (&[(0, a, 2), (1_500, a, 2)], &[(3_500, a)]),
            (&[(0, a, 1), (2_000, a, 1)], &[(1_000, a), (3_000, a)]),
        ];
        for (puts, expected) in rows {
            let expected: Vec<_> = expected.iter().map(|(ms, address)| (*ms, net(address))).collect();
            assert_eq!(leaves(puts), expected, "{puts:?}");
        }
    }

    #[test]
    fn what_has_no_lifetime_stays() {
        let mut table = Table::default();
        table.put(at(0), 1, "eth1", net("192.0.2.1/24"), false, None);
        assert_eq!(table.tick(at(u64::from(u32::MAX))), (vec![], None));
        assert_eq!(table.list(at(5))[0].valid_for, None);
    }
}
