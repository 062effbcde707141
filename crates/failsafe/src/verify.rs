//! Sends the [checks](crate::checks) of the other nodes, so that the status reports a problem before an outage.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::OptionFuture;
use futures::stream::FuturesUnordered;
use ordered::CollectMap as _;
use promises::ROSTER_MAX;
use proto::failsafe::{Peer, Peers, PromiseRequest, PromiseResponse};
use proto::{ClusterId, NodeId};
use tokio::time::{sleep, timeout};

use crate::checks::{Check, Outcome};
use crate::handle::Handle;

/// The time for which a check remains pending. A late response fails the check, but proves that the connection works.
const PENDING_MAX: Duration = Duration::from_secs(9);

/// A copy of the roster, divided into this node and the others.
pub(crate) struct Membership {
    cluster: ClusterId,
    own: Option<Peer>,
    pub(crate) others: Peers,
}

impl Membership {
    /// Returns the current copy, unless the node has none or failsafe mode cannot work with it.
    pub(crate) fn of(handle: &Handle) -> Option<Self> {
        let copy = handle.ledger().lock().roster().cloned();
        let (cluster, mut others) = copy.filter(|(_, peers)| peers.len() <= ROSTER_MAX)?;
        let own = others.remove(&handle.options().settings.node);
        Some(Self { cluster, own, others })
    }
}

/// The request that checks a node, and the values that evaluate its response.
struct Probe {
    /// A request without subjects that omits this node. A node that takes part, and has the same roster, names exactly this node
    /// as missing. The request has no effect on the promises of any release.
    request: PromiseRequest,
    /// The digest of the whole roster.
    digest: Option<u128>,
    own: Option<Peer>,
}

impl Probe {
    fn new(copy: Membership, own_name: &NodeId) -> Self {
        let Membership { cluster, own, others: mut peers } = copy;
        let request = PromiseRequest {
            cluster,
            asked: peers.iter().map(|(node, peer)| (node.clone(), peer.identity)).collect_map(),
            digest: None,
            is_binding: false,
            subjects: Vec::new(),
            attempts: None,
        };
        peers.extend(own.clone().map(|own| (own_name.clone(), own)));
        Self { request, digest: promises::digest(&peers), own }
    }
}

/// Sends checks when they are due, and publishes their results. Never returns.
pub(crate) async fn run(handle: &Handle) {
    let clock = &handle.options().clock;
    let mut pending = FuturesUnordered::new();
    loop {
        let copy = Membership::of(handle);
        handle.update_checks(copy.as_ref().map_or(&Peers::new(), |copy| &copy.others));
        let probe = copy.map(|copy| Arc::new(Probe::new(copy, &handle.options().settings.node)));
        loop {
            let due_at = handle.checks().due_at();
            tokio::select! {
                () = handle.changes().notified() => break,
                Some((check, outcome)) = pending.next() => handle.checks().finish(&check, outcome, clock.now()),
                Some(()) = OptionFuture::from(due_at.map(|at| sleep(at.since(clock.now())))) => {
                    let check = handle.checks().start(clock.now());
                    if let (Some(check), Some(probe)) = (check, &probe) {
                        pending.push(send(handle, check, Arc::clone(probe)));
                    }
                }
            }
        }
    }
}

async fn send(handle: &Handle, check: Check, probe: Arc<Probe>) -> (Check, Outcome) {
    let options = handle.options();
    let response = handle.send(&check.node, &check.address, &probe.request, probe.digest);
    let outcome = match timeout(PENDING_MAX, response).await {
        Ok(Ok(response)) => Outcome::Responded {
            is_serving: response.is_serving,
            problem: difference(&check.node, &response, &options.settings.node, probe.own.as_ref()),
        },
        Ok(Err(denial)) => Outcome::Silent(denial.reason),
        Err(_) => {
            options.transport.timed_out(&check.address);
            Outcome::timed_out(&check.node)
        }
    };
    (check, outcome)
}

/// Describes how the copy of `node` differs from that of this node.
fn difference(
    node: &NodeId,
    response: &PromiseResponse,
    own_name: &NodeId,
    own: Option<&Peer>,
) -> Option<String> {
    if response.has_same_roster {
        return None;
    }
    let unasked = &response.unasked;
    if unasked.is_empty() {
        return Some(format!("{node} has no copy of the roster that lists {own_name}"));
    }
    (unasked.len() > 1 || unasked.get(own_name) != own).then(|| format!("{node} has a different roster"))
}
