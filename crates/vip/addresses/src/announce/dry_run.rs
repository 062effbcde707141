//! An announcer that sends nothing, for dry runs and tests. Tests configure the responses to probes.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use lifecycle::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::{Announcer, CONFLICTS_MAX, Listening, Port, ProbePolicy};
use crate::net::{Foreign, Mac, NetError};

/// Upper bound on the recorded probes and announcements; the oldest are dropped first.
const RECORDED_MAX: usize = 1024;

/// Announcer for dry runs and tests, which sends nothing. Other machines can be simulated with [`answers`](Self::answers) and
/// [`hear`](Self::hear). A probe takes as long as a real one. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct DryRun {
    state: Arc<Mutex<State>>,
    /// Simulated machines that respond to probes: the hardware address for each IP address.
    others: Arc<watch::Sender<BTreeMap<IpAddr, Mac>>>,
}

#[derive(Debug, Default)]
struct State {
    messages: VecDeque<RecordedMessage>,
    listeners: Vec<Listener>,
    failure: Option<NetError>,
}

#[derive(Debug)]
struct Listener {
    addresses: Vec<IpAddr>,
    conflicts: mpsc::Sender<Foreign>,
}

/// Probe or announcement that a real announcer would have sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordedMessage {
    /// Time at which the message would have been sent.
    pub at: Instant,
    /// Index of the interface on which the message would have been sent.
    pub link: u32,
    /// Addresses that the message is about.
    pub addresses: Vec<IpAddr>,
    /// Whether the message is a probe or an announcement.
    pub what: Utterance,
}

/// Kind of a message that a real announcer would have sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Utterance {
    /// A check for whether another machine has the addresses. Recorded once for each probe, at its start.
    Probe,
    /// Announcement of the addresses. Recorded each time that the addresses would have been announced.
    Announcement,
}

impl DryRun {
    /// Creates an announcer whose probes get no response.
    pub fn new() -> Self {
        Self::default()
    }

    /// Simulates a machine that has `address` and responds to probes, including those in progress, with the hardware address
    /// `mac`. `None` removes the machine.
    pub fn answers(&self, address: IpAddr, mac: Option<Mac>) {
        self.others.send_modify(|others| {
            match mac {
                Some(mac) => others.insert(address, mac),
                None => others.remove(&address),
            };
        });
    }

    /// Simulates another machine that claims an address. Returns the number of listeners that were notified.
    pub fn hear(&self, foreign: Foreign) -> usize {
        let mut state = self.state.lock();
        state.listeners.retain(|listener| !listener.conflicts.is_closed());
        let concerned =
            state.listeners.iter().filter(|listener| listener.addresses.contains(&foreign.address));
        concerned.filter(|listener| listener.conflicts.try_send(foreign).is_ok()).count()
    }

    /// Makes all later calls fail with `error`, to simulate a broken network. `None` lets them succeed again.
    pub fn refuse(&self, error: Option<NetError>) {
        self.state.lock().failure = error;
    }

    /// Returns the last 1,024 recorded probes and announcements, oldest first.
    pub fn said(&self) -> Vec<RecordedMessage> {
        self.state.lock().messages.iter().cloned().collect()
    }

    /// Returns how many of the recorded messages of this kind concern the address.
    pub fn count(&self, address: IpAddr, what: Utterance) -> usize {
        let state = self.state.lock();
        state
            .messages
            .iter()
            .filter(|recorded| recorded.what == what && recorded.addresses.contains(&address))
            .count()
    }

    fn record(&self, port: &Port, addresses: &[IpAddr], what: Utterance) -> Result<(), NetError> {
        let mut state = self.state.lock();
        if let Some(failure) = &state.failure {
            return Err(failure.clone());
        }
        if state.messages.len() == RECORDED_MAX {
            state.messages.pop_front();
        }
        state.messages.push_back(RecordedMessage {
            at: Instant::now(),
            link: port.link,
            addresses: addresses.to_vec(),
            what,
        });
        tracing::debug!(interface = port.interface, ?addresses, ?what, "dry run: not sent");
        Ok(())
    }
}

impl Announcer for DryRun {
    fn probe<'a>(
        &'a self,
        port: &'a Port,
        addresses: &'a [IpAddr],
        policy: ProbePolicy,
    ) -> BoxFuture<'a, Result<Option<Foreign>, NetError>> {
        async move {
            self.record(port, addresses, Utterance::Probe)?;
            let response = |others: &BTreeMap<IpAddr, Mac>| {
                addresses
                    .iter()
                    .find_map(|address| others.get(address).map(|&mac| Foreign { address: *address, mac }))
            };
            let mut others = self.others.subscribe();
            let responded = others.wait_for(|others| response(others).is_some());
            // `self` owns the sender, so it is not dropped during the wait.
            let responded = tokio::time::timeout(policy.takes(), responded).await;
            Ok(responded.ok().and_then(Result::ok).and_then(|others| response(&others)))
        }
        .boxed()
    }

    fn announce(&self, port: &Port, addresses: &[IpAddr]) -> Result<(), NetError> {
        self.record(port, addresses, Utterance::Announcement)
    }

    fn listen(&self, _: &Port, addresses: Vec<IpAddr>) -> Result<Listening, NetError> {
        let mut state = self.state.lock();
        if let Some(failure) = &state.failure {
            return Err(failure.clone());
        }
        let (sender, conflicts) = mpsc::channel(CONFLICTS_MAX);
        state.listeners.retain(|listener| !listener.conflicts.is_closed());
        state.listeners.push(Listener { addresses, conflicts: sender });
        Ok(Listening { conflicts, tasks: JoinSet::new() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    const MAC: Mac = Mac([2, 0, 0, 0, 0, 9]);

    fn port() -> Port {
        Port { link: 3, interface: "eth1".to_owned(), mac: Mac([2, 0, 0, 0, 0, 1]) }
    }

    fn addresses() -> [IpAddr; 2] {
        ["192.0.2.1", "2001:db8::1"].map(|text| text.parse().unwrap())
    }

    #[tokio::test(start_paused = true)]
    async fn a_probe_takes_its_time_and_an_answer_ends_it() {
        let announcer = DryRun::new();
        let [v4, v6] = addresses();
        let begun = Instant::now();
        let nobody = announcer.probe(&port(), &[v4, v6], ProbePolicy::default()).await;
        assert_eq!(nobody.unwrap(), None);
        assert_eq!(begun.elapsed(), Duration::from_millis(80));

        let begun = Instant::now();
        let later = async {
            tokio::time::sleep(Duration::from_millis(30)).await;
            announcer.answers(v6, Some(MAC));
        };
        let (port, both) = (port(), [v4, v6]);
        let (answer, ()) = tokio::join!(announcer.probe(&port, &both, ProbePolicy::default()), later);
        assert_eq!(answer.unwrap(), Some(Foreign { address: v6, mac: MAC }));
        assert_eq!(begun.elapsed(), Duration::from_millis(30));

        announcer.answers(v6, None);
        assert_eq!(announcer.probe(&port, &both, ProbePolicy::default()).await.unwrap(), None);
        assert_eq!(announcer.count(v4, Utterance::Probe), 3);
        assert_eq!(announcer.count(v4, Utterance::Announcement), 0);
    }

    #[tokio::test]
    async fn a_listener_hears_of_its_own_addresses_until_it_is_dropped() {
        let announcer = DryRun::new();
        let [v4, v6] = addresses();
        let mut listening = announcer.listen(&port(), vec![v4]).unwrap();
        assert_eq!(announcer.hear(Foreign { address: v6, mac: MAC }), 0);
        assert_eq!(announcer.hear(Foreign { address: v4, mac: MAC }), 1);
        assert_eq!(listening.conflicts.recv().await, Some(Foreign { address: v4, mac: MAC }));
        drop(listening);
        assert_eq!(announcer.hear(Foreign { address: v4, mac: MAC }), 0);

        announcer.refuse(Some(NetError::NotPermitted));
        assert!(announcer.announce(&port(), &[v4]).is_err());
        assert!(announcer.listen(&port(), vec![v4]).is_err());
    }
}
