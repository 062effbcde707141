use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use clock::ManualClock;
use lifecycle::Mutex;
use promises::{Ledger, Owner, Settings};
use proto::Incarnation;
use proto::failsafe::Peer;

use super::*;
use crate::options::{Options, Transport, TransportError};
use crate::verify::Membership;

const FENCE: Duration = Duration::from_secs(30);

fn node(name: &str) -> NodeId {
    name.parse().unwrap()
}

/// The node n2, which promises everything while it is reachable.
#[derive(Debug, Default)]
struct OtherNode {
    is_unreachable: AtomicBool,
    /// Whether n3 has joined. It is missing from the holder's copy of the roster, and responds at the address "n3".
    has_n3: AtomicBool,
    /// Whether each request was binding.
    requests: Mutex<Vec<bool>>,
}

impl Transport for OtherNode {
    fn promise<'a>(
        &'a self,
        address: &'a str,
        request: PromiseRequest,
    ) -> BoxFuture<'a, Result<PromiseResponse, TransportError>> {
        self.requests.lock().push(request.is_binding);
        let is_missing = self.has_n3.load(Ordering::Relaxed) && !request.asked.contains_key(&node("n3"));
        let missing = is_missing.then(|| (node("n3"), Peer { address: "n3".to_owned(), identity: 1 }));
        let response = PromiseResponse {
            node: node(if address.is_empty() { "n2" } else { address }),
            is_serving: false,
            unasked: Peers::from_iter(missing),
            has_same_roster: false,
            answers: vec![Ok(proto::millis(FENCE)); request.subjects.len()],
        };
        let is_unreachable = self.is_unreachable.load(Ordering::Relaxed);
        async move { if is_unreachable { Err(TransportError::from("no route")) } else { Ok(response) } }
            .boxed()
    }

    fn timed_out(&self, _: &str) {}
}

fn holder(other: Arc<dyn Transport>, clock: &ManualClock) -> Handle {
    let handle = Handle::new(Options {
        settings: Settings {
            node: node("n1"),
            incarnation: Incarnation::from_u128(1),
            fence: FENCE,
            drift: Duration::ZERO,
            leader_promise: FENCE,
        },
        owner: Owner {
            node: node("n1"),
            address: String::new(),
            lock: None,
            machine: BTreeSet::new(),
            has_keeper: false,
        },
        is_enabled: true,
        data_dir: PathBuf::new(),
        identity: 1,
        layout: coord::Layout::new("/taskd"),
        decode_revision: None,
        transport: other,
        clock: Arc::new(clock.clone()),
        stalls: lifecycle::StallDetector::default(),
        heartbeat: lifecycle::Progress::default(),
        failpoints: Default::default(),
    });
    let peers = ["n1", "n2"].map(|name| (node(name), Peer { address: String::new(), identity: 1 }));
    handle.set_copy(Some((ClusterId::from_u128(1), peers.into())));
    handle
}

#[tokio::test]
async fn only_a_request_that_follows_a_granted_one_omits_the_trial() {
    const TRIAL: bool = false;
    const BINDING: bool = true;
    let (other, clock) = (Arc::new(OtherNode::default()), ManualClock::default());
    let handle = holder(other.clone(), &clock);
    let rows: [(&str, u64, bool, &[bool]); 8] = [
        // subject, seconds since the previous request, reachable, requests
        ("n1", 1, true, &[TRIAL, BINDING]),
        ("n1", 1, true, &[BINDING]),
        ("w1", 1, true, &[TRIAL, BINDING]),
        ("n1", 1, false, &[BINDING]),
        ("n1", 1, false, &[TRIAL]),
        ("n1", 1, true, &[TRIAL, BINDING]),
        ("n1", 29, true, &[BINDING]),
        ("n1", 30, true, &[TRIAL, BINDING]),
    ];
    for (row, (subject, seconds, is_reachable, expected)) in rows.into_iter().enumerate() {
        clock.advance(Duration::from_secs(seconds));
        other.is_unreachable.store(!is_reachable, Ordering::Relaxed);
        let request = Request { subjects: vec![Subject::Attempts(node(subject))], attempts: Vec::new() };
        assert_eq!(handle.collect(request).await[0].is_ok(), is_reachable, "row {row}");
        assert_eq!(std::mem::take(&mut *other.requests.lock()), expected, "row {row}");
    }
}

#[tokio::test]
async fn the_trial_after_a_renewal_includes_the_nodes_that_it_has_discovered() {
    let other = Arc::new(OtherNode::default());
    let handle = holder(other.clone(), &ManualClock::default());
    let rounds = async || {
        let request = Request { subjects: vec![Subject::Attempts(node("n1"))], attempts: Vec::new() };
        assert!(handle.collect(request).await[0].is_ok());
        std::mem::take(&mut *other.requests.lock())
    };
    assert_eq!(rounds().await, [false, true]);
    other.has_n3.store(true, Ordering::Relaxed);
    // The renewal reaches only n2. A single trial and the binding round then reach both nodes.
    assert_eq!(rounds().await, [true, false, false, true, true]);
}

/// Other nodes with the rules of a real ledger. The address of each is its name.
#[derive(Debug)]
struct Cluster {
    ledger: Mutex<Ledger>,
    /// The node that ignores digests, as release 0.4 does.
    old: Mutex<&'static str>,
    unreachable: Mutex<&'static str>,
    leader: Mutex<&'static str>,
    /// The recipient of each request, and whether the request listed the roster.
    requests: Mutex<Vec<(String, bool)>>,
}

impl Transport for Cluster {
    fn promise<'a>(
        &'a self,
        address: &'a str,
        mut request: PromiseRequest,
    ) -> BoxFuture<'a, Result<PromiseResponse, TransportError>> {
        request.digest.take_if(|_| address == *self.old.lock());
        self.requests.lock().push((address.to_owned(), !request.asked.is_empty()));
        let response = self.ledger.lock().promise(&request, Instant::default());
        let response =
            PromiseResponse { node: node(address), is_serving: address == *self.leader.lock(), ..response };
        let is_reachable = address != *self.unreachable.lock();
        async move { is_reachable.then_some(response).ok_or_else(|| "no route".into()) }.boxed()
    }

    fn timed_out(&self, _: &str) {}
}

fn roster(size: usize) -> Option<(ClusterId, Peers)> {
    let peer = |name: String| (node(&name), Peer { address: name, identity: 1 });
    Some((ClusterId::from_u128(1), (1..=size).map(|number| peer(format!("n{number}"))).collect()))
}

/// Returns a cluster of 20 nodes, and the handle of n1.
fn large_cluster() -> (Arc<Cluster>, Handle) {
    let clock = ManualClock::default();
    let mut ledger = holder(Arc::new(OtherNode::default()), &clock).ledger().lock().clone();
    ledger.set_roster(roster(20));
    let cluster = Arc::new(Cluster {
        ledger: Mutex::new(ledger),
        old: Mutex::default(),
        unreachable: Mutex::default(),
        leader: Mutex::default(),
        requests: Mutex::default(),
    });
    let handle = holder(cluster.clone(), &clock);
    handle.set_copy(roster(20));
    handle.update_checks(&Membership::of(&handle).unwrap().others);
    (cluster, handle)
}

async fn is_granted(handle: &Handle) -> bool {
    let request = Request { subjects: vec![Subject::Attempts(node("n1"))], attempts: Vec::new() };
    handle.collect(request).await[0].is_ok()
}

#[tokio::test]
async fn a_large_roster_is_listed_only_for_an_old_node_or_after_a_mismatch() {
    let (cluster, handle) = large_cluster();
    *cluster.old.lock() = "n7";
    assert!(is_granted(&handle).await);
    let requests = std::mem::take(&mut *cluster.requests.lock());
    let to = |name| Vec::from_iter(requests.iter().filter(|it| it.0 == name).map(|it| it.1));
    assert_eq!(to("n6"), [false, false]);
    assert_eq!(to("n7"), [false, true, true]);

    // The others know a further node. The rejected renewal names it, and the next two rounds include it.
    cluster.ledger.lock().set_roster(roster(21));
    assert!(is_granted(&handle).await);
    assert_eq!(cluster.requests.lock().iter().filter(|it| it.1).count(), 19 + 2);
}

#[tokio::test]
async fn only_a_round_in_which_every_node_confirms_the_copy_replaces_the_checks() {
    let (cluster, handle) = large_cluster();
    handle.set_disconnected(true);
    let is_confirmed = || {
        let (others, now) = (Membership::of(&handle).unwrap().others, handle.options().clock.now());
        handle.checks().problem(&others, now).is_none()
    };
    *cluster.unreachable.lock() = "n9";
    assert!(!is_granted(&handle).await && !is_confirmed() && !handle.is_outage());

    *cluster.unreachable.lock() = "";
    cluster.ledger.lock().set_roster(roster(21));
    assert!(is_granted(&handle).await && !is_confirmed());

    cluster.ledger.lock().set_roster(roster(20));
    assert!(is_granted(&handle).await && is_confirmed() && handle.is_outage());

    *cluster.leader.lock() = "n5";
    assert!(is_granted(&handle).await && !handle.is_outage());
}
