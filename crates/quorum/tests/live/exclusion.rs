//! Members that are denied, or lack required TLS, against a live coordination service.

use std::sync::Arc;

use failpoints::{Bug, Failpoints};
use quorum::{Options, Readiness, TlsState, TlsStep};
use tokio::sync::watch;

use crate::node::{Node, PATIENCE, leader, options};

/// Returns the state of the node `name` if it requires TLS and denies `denied`.
fn requiring(name: &str, denied: &[&str]) -> Arc<TlsState> {
    let denied = denied.iter().map(|name| (*name).to_owned()).collect();
    Arc::new(TlsState::new(TlsStep::Require, Some(name.to_owned()), [name.to_owned()].into(), denied))
}

/// Joins with `state`. The node is not ready yet. Sending another state corresponds to a reload.
async fn join(
    hosts: &str,
    name: &str,
    state: Arc<TlsState>,
    failpoints: Failpoints,
) -> (Node, watch::Sender<Arc<TlsState>>) {
    let (dir, (reload, tls)) = (tempfile::tempdir().unwrap(), watch::channel(state));
    let mut options = Options { tls, ..options(hosts, name, dir.path()) };
    options.coord.failpoints = failpoints;
    (Node::start_in(options, dir).await, reload)
}

/// Waits until `node` reports `count` exclusions. Requests no refresh, so that only a watch can deliver them in time.
async fn sees_excluded(node: &Node, count: usize) {
    harness::until(&format!("{} sees {count} excluded", node.id), PATIENCE, async || {
        let known = node.view().exclusions.clone();
        (known.is_known && known.own.iter().len() + known.others.len() == count).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_denied_leader_resigns_and_stays_excluded_when_alone() {
    let coordinator = harness::coordinator().await;
    let (mut nodes, mut reloads) = (Vec::new(), Vec::new());
    for name in ["n1", "n2", "n3"] {
        let (node, reload) =
            join(&coordinator.hosts(), name, requiring(name, &[]), Failpoints::default()).await;
        node.handle.set_ready(Readiness::Ready);
        nodes.push(node);
        reloads.push(reload);
        assert_eq!(leader(&nodes).await.0, 0);
    }
    let link = nodes[0].view().control.clone().unwrap();
    assert_eq!(link.exists("/taskd/tls").await.unwrap(), None, "members without a conflict write nothing");

    for (denied, count) in [(&["n1"][..], 1), (&[], 0), (&["n1", "laptop"], 1)] {
        reloads[1].send_replace(requiring("n2", denied));
        reloads[2].send_replace(requiring("n3", denied));
        for node in &nodes {
            sees_excluded(node, count).await;
        }
        harness::until("n2 leads", PATIENCE, async || nodes[1].leads()).await;
    }
    assert_eq!(link.children("/taskd/tls").await.unwrap().len(), 2, "updates replace each other");

    for node in nodes.split_off(1) {
        node.stop().await;
    }
    let view = nodes[0].see("it is alone", |view| view.members.len() == 1).await;
    assert!(view.exclusions.own.is_some() && view.readiness != Readiness::Ready, "{view:?}");
    reloads[0].send_modify(|_| {});
    leader(&nodes).await;
}

/// Starts a node without a certificate as the only ready member of a cluster that requires TLS. Returns whether it was elected.
async fn is_elected_without_certificate(failpoints: Failpoints) -> bool {
    let coordinator = harness::coordinator().await;
    let (n1, _reload) = join(&coordinator.hosts(), "n1", requiring("n1", &[]), Failpoints::default()).await;
    let (n2, _reload) = join(&coordinator.hosts(), "n2", Arc::default(), failpoints).await;
    n2.handle.set_ready(Readiness::Ready);
    n2.see("it leads or is excluded", |view| view.term_recorded || view.exclusions.own.is_some()).await;
    let is_elected = n2.view().role.term().is_some();
    n1.handle.set_ready(Readiness::Ready);
    let nodes = [n1, n2];
    let (index, epoch) = leader(&nodes).await;
    is_elected || index == 1 || epoch.0 > 1
}

#[tokio::test]
async fn finds_planted_ignore_tls_state() {
    assert!(!is_elected_without_certificate(Failpoints::default()).await);
    assert!(is_elected_without_certificate(Bug::IgnoreTlsState.planted()).await);
}
