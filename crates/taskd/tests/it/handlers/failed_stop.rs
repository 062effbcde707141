//! Stops that cannot release the leadership, because the dispatcher hangs.

use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};

use failpoints::Failpoints;
use taskd::service::{Context, Service, TaskError};
use taskd::{Builder, HangPolicy, StopCause, StopReport, Wedge};

use super::{SOON, double, embed, soon, start};
use crate::support::Cluster;

const HANG: &str = "hold:dispatcher.stop";

#[derive(Debug)]
struct Report(Sender<Wedge>);

impl HangPolicy for Report {
    fn abandon(&self, wedge: &Wedge) {
        self.0.send(wedge.clone()).unwrap();
    }
}

struct Idle;

impl Service for Idle {
    type Payload = ();
    type Output = ();

    async fn run(&self, _: Context, (): ()) -> Result<(), TaskError> {
        Ok(())
    }
}

fn hanging(node: Builder, wedges: Sender<Wedge>) -> Builder {
    node.failpoints(Failpoints::parse(HANG).unwrap()).on_hang(Arc::new(Report(wedges)))
}

fn assert_policy_called(report: &StopReport, wedges: &Receiver<Wedge>) {
    assert!(report.abandoned.contains(&"dispatcher"), "{report:?}");
    let wedges = Vec::from_iter(wedges.try_iter());
    assert!(matches!(wedges[..], [Wedge::Stop { .. }]), "{wedges:?}");
}

async fn two_nodes() -> Cluster {
    Cluster::prepare(2, |config| {
        config.set("stop.deadline", "\"8s\"");
    })
    .await
}

/// Makes the leader `n1` fail, by ending a term whose dispatcher does not stop.
async fn fail_leader(cluster: &mut Cluster) {
    cluster.node_mut("n2").spawn();
    cluster.healthy(2).await;
    let admin = taskd::client::Client::new(cluster.node("n1").address.parse().unwrap());
    // The handover cannot complete while the node runs.
    drop(admin.handover(None).await);
}

#[tokio::test]
async fn a_stop_that_cannot_release_the_leadership_calls_the_policy() {
    let check = async |register: fn(Builder) -> Builder| {
        let dir = tempfile::tempdir().unwrap();
        let (sender, wedges) = mpsc::channel();
        let (node, _) = start(dir.path(), |node| hanging(register(node), sender)).await;
        assert_policy_called(&node.stop().await, &wedges);
    };
    tokio::join!(check(|node| node.handler(double)), check(|node| node.service("idle", Idle)));
}

#[tokio::test]
async fn a_failure_that_cannot_release_the_leadership_calls_the_policy() {
    let mut cluster = two_nodes().await;
    let (sender, wedges) = mpsc::channel();
    let mut node = hanging(embed(&cluster, "n1").handler(double), sender).start().await.unwrap();
    soon(node.ready()).await;
    fail_leader(&mut cluster).await;
    let report = soon(node.join()).await;
    assert!(matches!(report.cause, StopCause::Failed(_)), "{report:?}");
    assert_policy_called(&report, &wedges);
}

#[tokio::test]
async fn the_binary_exits_with_the_code_of_the_failure() {
    let mut cluster = two_nodes().await;
    cluster.node_mut("n1").spawn_with_failpoints(HANG);
    cluster.healthy(1).await;
    fail_leader(&mut cluster).await;
    let (status, _) = cluster.node_mut("n1").ended(SOON).await;
    assert_eq!(status.code(), Some(69));
    assert!(cluster.node("n1").log().contains("the node failed: the dispatcher did not stop"));
}
