//! Retention changes no outcome that is visible on the command line.

use std::process::Stdio;

use harness::until;
use taskd::client::Client;
use taskd::proto::TaskId;
use taskd::proto::api::{Submission, Submitted};
use taskd::proto::task::TaskSpec;
use tokio::io::AsyncReadExt;

use crate::support::node::taskd;
use crate::support::{Cluster, SOON};

/// Starts one node that retains no finished task.
async fn without_retention(more: &[(&str, &str)]) -> Cluster {
    let mut cluster = Cluster::embedded(|config| {
        config.set("tasks.retention_count", "0");
        config.set_quoted("archive.url", "");
        config.set("tasks.heartbeat", "\"200ms\"");
        more.iter().for_each(|(key, value)| config.set(key, value));
    });
    cluster.nodes[0].spawn();
    cluster.healthy(1).await;
    cluster
}

async fn purged(cluster: &Cluster, id: &str) {
    until("the task is purged", SOON, async || {
        (cluster.cli(&["task", "show", id]).await.code == 4).then_some(())
    })
    .await;
}

#[tokio::test]
async fn waiters_and_dependents_get_their_result_after_a_purge() {
    let cluster = without_retention(&[("tasks.output_retention_count", "1")]).await;
    let address = cluster.addresses();
    let mut slow = taskd(&["task", "--addr", &address, "submit", "--wait", "--", "seq", "300000"]);
    slow.stdout(Stdio::piped());
    let mut slow = tokio::process::Command::from(slow).kill_on_drop(true).spawn().unwrap();
    let mut stdout = slow.stdout.take().unwrap();
    assert_eq!(tokio::time::timeout(SOON, stdout.read_u8()).await.unwrap().unwrap(), b'1');
    until("the command has finished", SOON, async || {
        let done = cluster.cli(&["task", "list", "--state", "succeeded", "-o", "json"]).await;
        (done.json()["total"] == 1).then_some(())
    })
    .await;

    let keyed = ["--idempotency-key", "once", "--", "echo", "later"];
    let later = cluster.submit(&keyed).await;
    let cancelled = cluster.submit(&["--delay", "1h", "--", "true"]).await;
    assert_eq!(cluster.cli(&["task", "cancel", &cancelled]).await.code, 0);
    purged(&cluster, &later).await;
    purged(&cluster, &cancelled).await;
    cluster.cli(&["task", "show", &later]).await.refused(4, &["its final state was succeeded"]);
    assert_eq!(cluster.cli(&["task", "wait", &later]).await.code, 0);
    assert_eq!(cluster.cli(&["task", "wait", &later, &cancelled]).await.code, 1);
    let again = cluster.cli(&[&["task", "submit", "--wait"], &keyed[..]].concat()).await;
    assert!(again.code == 0 && again.stderr.contains("no longer stored"), "{again:?}");
    let next = cluster.cli(&["task", "submit", "--wait", "--after", &later, "--kind", "noop"]).await;
    assert_eq!(next.code, 0, "{next:?}");

    let mut rest = String::new();
    tokio::time::timeout(SOON, stdout.read_to_string(&mut rest)).await.unwrap().unwrap();
    assert_eq!(rest.lines().count(), 300_000);
    assert_eq!(tokio::time::timeout(SOON, slow.wait()).await.unwrap().unwrap().code(), Some(0));
}

#[tokio::test]
async fn an_id_that_is_free_again_runs_the_new_command() {
    let cluster = without_retention(&[("tasks.state_retention_count", "0")]).await;
    let client = Client::new(cluster.addresses().parse().unwrap());
    let id = TaskId::from_u128(7);
    let submit = async |word: &str| {
        let payload = serde_json::json!({ "argv": ["echo", word] }).to_string().into_bytes();
        let answers =
            client.submit_all(vec![Submission { id, spec: TaskSpec::new("exec", payload) }], SOON).await;
        assert_eq!(answers.unwrap(), [Submitted::Accepted { id }]);
    };
    submit("first").await;
    purged(&cluster, &id.to_string()).await;
    submit("second").await;
    let logs = cluster.cli(&["task", "logs", "-f", &id.to_string()]).await;
    assert_eq!((logs.code, logs.stdout.as_str()), (0, "second\n"), "{logs:?}");
    client.close().await;
}
