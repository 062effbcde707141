//! Backend that changes nothing: logs each step, and records the addresses that it would have added, with their events and
//! lifetimes.

use std::collections::BTreeMap;
use std::sync::Arc;

use clock::SharedClock;
use futures::FutureExt;
use futures::future::BoxFuture;
use ipnet::IpNet;
use lifecycle::Mutex;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tracing::{debug, info};

use super::table::{EVENTS_MAX, WatchedTable};
use super::{Address, Backend, BackendKind, Interface, NetError, NetEvent, Watch};

/// Backend for dry runs, which changes nothing: it shows the real machine's addresses, and those that would have been added.
#[derive(Debug)]
pub struct DryRun {
    real: Arc<dyn Backend>,
    table: Arc<WatchedTable>,
    names: Arc<Mutex<BTreeMap<u32, String>>>,
}

impl DryRun {
    /// Creates a backend for dry runs, which only reads from `real`. `clock` measures the lifetimes of addresses that would have
    /// been added.
    pub fn new(real: Arc<dyn Backend>, clock: SharedClock) -> Self {
        Self { real, table: Arc::new(WatchedTable::new(clock)), names: Arc::default() }
    }

    fn name(&self, link: u32) -> String {
        let names = self.names.lock();
        names.get(&link).cloned().unwrap_or_else(|| format!("index {link}"))
    }
}

fn learn(names: &Mutex<BTreeMap<u32, String>>, interface: &Interface) {
    let mut names = names.lock();
    names.insert(interface.link, interface.name.clone());
}

impl Backend for DryRun {
    fn kind(&self) -> BackendKind {
        BackendKind::DryRun
    }

    fn keeps_tags(&self) -> bool {
        self.real.keeps_tags()
    }

    fn addresses(&self) -> BoxFuture<'_, Result<Vec<Address>, NetError>> {
        async {
            let mut all = self.real.addresses().await?;
            let held = self.table.list();
            // An existing address would have been renewed; it is listed once.
            all.retain(|real| !held.iter().any(|one| (one.link, one.address) == (real.link, real.address)));
            all.extend(held);
            Ok(all)
        }
        .boxed()
    }

    fn interfaces(&self) -> BoxFuture<'_, Result<Vec<Interface>, NetError>> {
        async {
            let all = self.real.interfaces().await?;
            all.iter().for_each(|interface| learn(&self.names, interface));
            Ok(all)
        }
        .boxed()
    }

    fn put(&self, link: u32, address: IpNet, valid_s: u32) -> Result<(), NetError> {
        let valid_s = valid_s.max(1);
        let interface = self.name(link);
        if self.table.find(link, address).is_some() {
            debug!("dry run: would keep {address} on {interface} for {valid_s} s");
        } else {
            info!("dry run: would add {address} to {interface} for {valid_s} s");
        }
        self.table.put(link, &interface, address, true, Some(valid_s));
        Ok(())
    }

    fn remove(&self, link: u32, address: IpNet) -> Result<bool, NetError> {
        let was = self.table.remove(link, address);
        let interface = self.name(link);
        if was {
            info!("dry run: would remove {address} from {interface}");
        } else {
            info!("dry run: would remove {address} from {interface} (not added by this process)");
        }
        Ok(was)
    }

    fn watch(&self) -> BoxFuture<'_, Result<Watch, NetError>> {
        async {
            let mut real = self.real.watch().await?;
            let changes = self.table.subscribe();
            let (table, names) = (Arc::clone(&self.table), Arc::clone(&self.names));
            let (to, events) = mpsc::channel(EVENTS_MAX);
            let mut tasks = JoinSet::new();
            tasks.spawn(lifecycle::boxed(async move {
                let forward = async {
                    while let Some(event) = real.next().await {
                        if let NetEvent::LinkSet(interface) = &event {
                            learn(&names, interface);
                        }
                        if to.send(event).await.is_err() {
                            break;
                        }
                    }
                };
                // The subscription closes when either source does.
                tokio::select! {
                    () = forward => {}
                    () = table.feed(changes, to.clone()) => {}
                }
            }));
            Ok(Watch { events, tasks })
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use clock::TokioClock;

    use super::super::memory::Memory;
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn nothing_is_changed_and_what_would_be_is_seen() {
        let clock: SharedClock = Arc::new(TokioClock::start());
        let real = Memory::new(Arc::clone(&clock));
        let link = real.add_interface("eth1");
        let main: IpNet = "192.0.2.1/24".parse().unwrap();
        let vip: IpNet = "192.0.2.9/24".parse().unwrap();
        real.stranger_adds(link, main);
        let dry = DryRun::new(Arc::new(real.clone()), clock);
        assert_eq!(dry.interfaces().await.unwrap()[0].name, "eth1");
        let mut watch = dry.watch().await.unwrap();

        dry.put(link, vip, 2).unwrap();
        let addresses = dry.addresses().await.unwrap();
        let seen: Vec<_> =
            addresses.iter().map(|one| (one.address, one.ours, one.interface.as_str())).collect();
        assert_eq!(seen, [(main, false, "eth1"), (vip, true, "eth1")]);
        assert!(matches!(watch.events.recv().await, Some(NetEvent::AddressSet(one)) if one.address == vip));
        assert!(matches!(watch.events.recv().await, Some(NetEvent::AddressGone(one)) if one.address == vip));

        dry.put(link, vip, 2).unwrap();
        assert!(dry.remove(link, vip).unwrap());
        assert!(!dry.remove(link, vip).unwrap());
        real.set_carrier(link, false);
        // Real and simulated events are not ordered relative to each other.
        let (mut set, mut gone, mut unplugged) = (0, 0, 0);
        for _ in 0..3 {
            match watch.events.recv().await.unwrap() {
                NetEvent::AddressSet(_) => set += 1,
                NetEvent::AddressGone(_) => gone += 1,
                NetEvent::LinkSet(one) if !one.carrier => unplugged += 1,
                other => panic!("{other:?}"),
            }
        }
        assert_eq!((set, gone, unplugged), (1, 1, 1));
        assert_eq!((real.list().len(), real.take_calls()), (1, vec![]), "the machine was left alone");
    }
}
