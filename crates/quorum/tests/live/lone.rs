//! Servers that should form an ensemble, but run standalone. The test uses a network namespace, so it requires root.

use std::time::Duration;

use harness::namespace::Space;
use harness::{Keeper, Zoo};
use quorum::{JoinError, JoinFailure, Quorum};
use tokio_util::sync::CancellationToken;

use crate::node::{Node, PATIENCE, options};

/// No server listens on the other address, as with an ensemble member that is not set up yet.
const LINES: &str = "link set lo up\naddress add 10.99.0.1/32 dev lo\naddress add 10.99.0.2/32 dev lo\n";

#[test]
fn no_cluster_is_founded_in_one_of_several_servers() {
    let Some(space) = Space::create(LINES) else { return };
    space.enter(async || {
        let zoo = Zoo { address: "10.99.0.2".parse().unwrap(), ..Zoo::default() };
        let server = Keeper::start_with(zoo).await;
        let alone = server.hosts();
        let both = format!("10.99.0.1:2181,{alone}");

        let dir = tempfile::tempdir().unwrap();
        let cancel = CancellationToken::new();
        let mut options = options(&both, "n1", dir.path());
        // A node that retries until the deadline cannot pass.
        options.join_deadline = Duration::from_secs(3_600);
        let connected = Quorum::new(options).connect(cancel.clone()).await.unwrap();
        let joined = tokio::time::timeout(PATIENCE, Box::pin(connected.join(cancel))).await;
        let failure = joined.expect("the join fails before its deadline").map(|_| ()).unwrap_err();
        assert!(!failure.is_foreign_cluster(), "the node goes on trying");
        let advice = failure.barrier().unwrap();
        assert!(
            advice.contains(&alone) && !advice.contains("--members"),
            "setup rejects two members: {advice}"
        );
        assert!(
            matches!(failure, JoinFailure::Failed { source: JoinError::Alone { .. }, .. }),
            "{failure:?}"
        );

        // An existing cluster is joined even on a standalone server.
        let founder = Node::start(&alone, "n2").await;
        let cluster = founder.see("its cluster", |view| view.cluster.is_some()).await.cluster;
        let joined = Node::start(&both, "n1").await;
        assert_eq!(joined.see("the cluster", |view| view.cluster.is_some()).await.cluster, cluster);
        joined.stop().await;
        founder.stop().await;
    });
}
