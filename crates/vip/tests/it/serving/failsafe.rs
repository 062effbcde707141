//! Failsafe mode with a real coordination service. The test decides whether the other nodes promise.

use std::pin::Pin;

use promises::{Access, Ledger, Promisers, Promises, SERVICE_PROMISE, Settings, SharedLedger, Standing};
use proto::failsafe::{Denial, Subject};

use super::*;

#[derive(Debug, Default)]
struct Peers {
    is_silent: AtomicBool,
}

impl Promisers for Peers {
    fn request_promises(
        &self,
        subjects: Vec<Subject>,
        _: Vec<proto::AttemptId>,
    ) -> Pin<Box<dyn Future<Output = Promises> + Send + '_>> {
        let answer = |subject: &Subject| match subject {
            Subject::Service { revision: 1, .. } if !self.is_silent.load(Ordering::SeqCst) => {
                Ok(BootClock.now() + SERVICE_PROMISE)
            }
            _ => Err(Denial { reason: "n2 is not responding".to_owned(), is_superseded: false }),
        };
        Box::pin(std::future::ready(subjects.iter().map(answer).collect()))
    }
}

fn explains(node: &Node, words: &str) -> bool {
    let view = node.handle.view().borrow().clone();
    vip::why(&view, None, &iscsi()).is_some_and(|why| why.reasons[0].contains(words))
}

/// Abandons the node's session without closing it, so that the servers keep its `holder` for a session timeout.
fn abandon_session(node: &mut Node) {
    node.handle.control(None);
    node.proxy.blackhole();
    node.session.take().expect("the node has a session").abandon();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenure_outlasts_its_session_and_is_resumed() {
    let coordinator = harness::coordinator().await;
    let (node, incarnation) = ("n1".parse().expect("a valid name"), Incarnation::from_u128(7));
    let mut ledger =
        Ledger::new(Settings { node, incarnation, fence: SOON, drift: TICK, leader_promise: SOON });
    ledger.set_roster(Some((ClusterId::from_u128(1), Default::default())));
    ledger.set_standing(Standing::Admitted);
    let peers = Arc::new(Peers::default());
    let access = Access { ledger: SharedLedger::new(ledger), promisers: peers.clone() };
    let nodes = vec![Node::start_with(coordinator.hosts(), "n1", Some(access)).await];
    let mut cluster = Cluster { observer: Observer::start(&nodes), nodes };
    cluster.lead(0).await;
    cluster.nodes[0]
        .store()
        .apply(CONFIG, None, &cluster.nodes[0].name, 1)
        .await
        .expect("a valid configuration");
    cluster.until("n1 has the address", |nodes| nodes[0].is(LocalPhase::Held)).await;
    let term = cluster.nodes[0].store().term(&iscsi()).await.expect("the term is readable");

    abandon_session(&mut cluster.nodes[0]);
    let node = &cluster.nodes[0];
    for (is_silent, words) in
        [(true, "n2 is not responding"), (false, "is holding the service in failsafe mode")]
    {
        peers.is_silent.store(is_silent, Ordering::SeqCst);
        let is_reached = || explains(node, words) && node.has_it() != is_silent;
        harness::until(words, SOON, async || is_reached().then_some(())).await;
    }

    node.proxy.heal();
    cluster
        .until("n1 has resumed", |nodes| nodes[0].told("resumed") && explains(&nodes[0], "held by n1"))
        .await;
    let store = cluster.nodes[0].store();
    assert_eq!(store.own_holders().await, Ok([iscsi()].into()));
    assert_eq!(store.term(&iscsi()).await, Ok(term), "the service was not taken again");
    cluster.end().await;
}
