//! The probe znodes of former nodes.

use std::time::Duration;

use coord::Op;

use crate::life::{persistent, vandalize};
use crate::node::{Node, leader};

#[tokio::test]
async fn the_leader_deletes_the_probe_znodes_of_unknown_nodes() {
    let server = harness::coordinator().await;
    let hosts = server.hosts();
    let absent = Node::start(&hosts, "absent").await;
    leader(std::slice::from_ref(&absent)).await;
    absent.stop().await;
    let former = "/taskd/probes/replaced";
    let probe = Op::Set { path: former.to_owned(), data: Vec::new(), version: None };
    vandalize(&hosts, vec![persistent("/taskd/probes/joining", b""), persistent(former, b""), probe]).await;

    let node = Node::start(&hosts, "n1").await;
    let link = node.see("a session", |view| view.control.is_some()).await.control.clone().unwrap();
    harness::until("the znode is deleted", Duration::from_secs(30), async || {
        link.exists(former).await.ok()?.is_none().then_some(())
    })
    .await;
    let mut names = link.children("/taskd/probes").await.unwrap();
    names.sort();
    assert_eq!(names, ["absent", "joining", "n1"]);
    node.stop().await;
}
