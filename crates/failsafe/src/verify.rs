//! Verifies at intervals that every node on the roster could promise, so that the status reports a problem before an outage.

use std::time::Duration;

use futures::future::join_all;
use promises::ROSTER_MAX;
use proto::ClusterId;
use proto::failsafe::{Peers, PromiseRequest};
use tokio::time::{sleep, timeout};

use crate::asking::TIMEOUT;
use crate::handle::Handle;

/// The interval between two verifications, for each started group of [`GROUP`] nodes. It bounds the age of the result.
const INTERVAL: Duration = Duration::from_secs(5);

/// The shortest such interval, which applies after a failure or a change of the roster.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The number of nodes that may be queried in one [`INTERVAL`].
const GROUP: usize = 20;

/// The result of a verification.
#[derive(Debug)]
pub(crate) struct Verified {
    /// The copy of the roster to which the result applies.
    pub(crate) peers: Peers,
    pub(crate) problem: Option<String>,
}

/// Publishes the results of verifications. Never returns.
pub(crate) async fn run(handle: &Handle) {
    let mut pause = INTERVAL_MIN;
    loop {
        let copy = handle.ledger().lock().roster().cloned();
        let Some((cluster, peers)) = copy.filter(|(_, peers)| (2..=ROSTER_MAX).contains(&peers.len())) else {
            handle.changes().notified().await;
            continue;
        };
        let groups = u32::try_from(peers.len().div_ceil(GROUP)).unwrap_or(u32::MAX);
        let problem = find_problem(handle, cluster, &peers).await;
        pause = if problem.is_some() { (pause * 2).min(INTERVAL) } else { INTERVAL_MIN };
        let interval = if problem.is_some() { pause } else { INTERVAL };
        handle.published().verified = Some(Verified { peers, problem });
        sleep(INTERVAL_MIN * groups).await;
        if timeout(interval * groups, handle.changes().notified()).await.is_ok() {
            pause = INTERVAL_MIN;
        }
    }
}

/// Sends a request without subjects that omits this node. A node that takes part, and has the same roster, names exactly this node
/// as missing. The request has no effect on the promises of any release.
async fn find_problem(handle: &Handle, cluster: ClusterId, peers: &Peers) -> Option<String> {
    let own = &handle.options().settings.node;
    let others = || peers.iter().filter(|(node, _)| *node != own);
    let asked = others().map(|(node, peer)| (node.clone(), peer.identity)).collect();
    let request = &PromiseRequest { cluster, asked, is_binding: false, subjects: Vec::new(), attempts: None };
    let problems = others().map(|(node, peer)| async move {
        let unasked = match handle.send(node, &peer.address, request, TIMEOUT).await {
            Ok(response) => response.unasked,
            Err(denial) => return Some(denial.reason),
        };
        if unasked.is_empty() {
            return Some(format!("{node} has no copy of the roster that lists {own}"));
        }
        (unasked.len() > 1 || unasked.get(own) != peers.get(own))
            .then(|| format!("{node} has a different roster"))
    });
    join_all(problems).await.into_iter().flatten().next()
}
