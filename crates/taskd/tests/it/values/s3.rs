//! Values in a bucket, which stops responding for a while.

use harness::cluster::Host;
use harness::{Flow, Interrupt, Proxy, s3, until};
use tokio::io::AsyncWriteExt as _;

use super::http_node::{BINARY, HttpNode, document};
use crate::archive::s3::python_packages;
use crate::support::SOON;

async fn has_metric(node: &HttpNode, line: &str) {
    let is_exported = async || node.get("/metrics").await.body.lines().any(|it| it == line).then_some(());
    until(&format!("the node exports {line}"), SOON, is_exported).await;
}

// The proxy needs its own thread, because the harness's S3 client blocks.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_bucket_stores_lists_and_deletes_values_and_its_silence_delays_no_task() {
    let Some(packages) = python_packages() else { return };
    let Some(_) = harness::program_or_skip("curl") else { return };
    let dir = tempfile::tempdir().unwrap();
    let mut store = s3::Server::moto(&packages, dir.path(), &Host::Child).unwrap();
    store.start(&Interrupt::default()).unwrap();
    let proxy = Proxy::start(store.address()).await;
    let node = HttpNode::start(|config| store.configure(config, &proxy.hosts())).await;
    let payload = document(2_200_000);
    let (_, reference) = node.submit_large(&payload).await;

    let mut abandoned = node.open("POST /v1/values", BINARY, 3 << 20).await;
    abandoned.write_all(&vec![b'x'; 2 << 20]).await.unwrap();
    has_metric(&node, &format!("taskd_values_written_bytes_total {}", payload.len() + (2 << 20))).await;
    drop(abandoned);
    has_metric(&node, "taskd_values_deleted_total 1").await;
    let check = node.cluster.cli(&["archive", "check"]).await;
    assert!(check.code == 0 && check.stdout.contains("checked 1 large value"), "{check:?}");
    has_metric(&node, "taskd_values_stored 1.0").await;

    proxy.set(|faults| faults.to_server = Flow::Stall);
    let meanwhile = async {
        let small = node.cluster.submit(&["--", "true"]).await;
        node.cluster.reaches(&small, &["succeeded"]).await;
        until("reads are rejected without waiting", SOON, async || {
            let response = tokio::time::timeout(SOON / 30, node.read(&reference)).await.ok()?;
            assert!(response.status >= 500, "{:.500}", response.body);
            response.body.contains("has not responded").then_some(())
        })
        .await;
    };
    let (first, ()) = tokio::join!(node.read(&reference), meanwhile);
    assert_eq!(first.status, 504, "{:.500}", first.body);
    proxy.replace(|_| ());
    until("the value is readable", SOON, async || {
        (node.read(&reference).await.body == payload).then_some(())
    })
    .await;
}
