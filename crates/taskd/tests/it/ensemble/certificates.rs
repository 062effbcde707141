//! Diagnoses with TLS, and the announcement of expiring certificates.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use certificates::{Authority, Participant};
use clock::{BootClock, Clock as _};
use harness::Keeper;
use taskd::client::Client;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

use super::{apply, cli, prints};
use crate::support::{Cluster, SOON, free_addresses};

/// Writes bundles for the node n1 and the client alice that expire in three days, and returns their paths.
fn bundles(dir: &Path) -> [String; 2] {
    let now_ms = BootClock.wall().0;
    let ca = Authority::new(now_ms).unwrap();
    [Participant::Node("n1".parse().unwrap()), Participant::Client("alice".parse().unwrap())].map(|owner| {
        let path = dir.join(owner.name());
        fs::write(&path, ca.issue(&owner, 3, now_ms).unwrap().bundle).unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
        path.to_str().unwrap().to_owned()
    })
}

/// Accepts one HTTP request, and returns its body.
async fn receive(webhook: &TcpListener) -> String {
    let mut stream = BufReader::new(webhook.accept().await.unwrap().0);
    let mut head = String::new();
    while stream.read_line(&mut head).await.unwrap() > 2 {}
    let length = head.lines().find_map(|it| it.to_lowercase().strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap()];
    stream.read_exact(&mut body).await.unwrap();
    stream.write_all(b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n").await.unwrap();
    String::from_utf8(body).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disconnected_node_names_the_real_servers_and_causes() {
    let dir = tempfile::tempdir().unwrap();
    let [node, _] = bundles(dir.path());
    let keeper = Keeper::start().await;
    let plain = keeper.hosts();
    let [stopped] = free_addresses(1).try_into().unwrap();
    let mut cluster = Cluster::on(&format!("{stopped},{plain}"), 1, |config| {
        config.set("coordination.tls", "true");
        config.set_quoted("tls.cert", &node);
    });
    cluster.nodes[0].spawn();
    prints(&cluster, "cluster status", &format!("{stopped} refuses connections, {plain} fails the TLS"))
        .await;
    for line in ["task list", "cluster status -o json"] {
        let ran = cli(&cluster, line).await;
        let text = format!("{}{}", ran.stdout, ran.stderr);
        assert!(!text.replace(&plain, "").contains("127.0.0.1:"), "{text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn expiring_certificates_reach_the_status_doctor_and_default_targets() {
    let dir = tempfile::tempdir().unwrap();
    let [node, client] = bundles(dir.path());
    let mut cluster = Cluster::prepare(1, |config| {
        config.set_quoted("tls.cert", &node);
        config.set_quoted("http.cert", &node);
        config.set_quoted("http.listen", &free_addresses(1)[0]);
    })
    .await;
    cluster.nodes[0].spawn();
    prints(&cluster, "cluster status", "DEGRADED").await;
    let client = Client::with_certificate(cluster.addresses().parse().unwrap(), client).unwrap();
    client.status().await.unwrap();
    let subjects = ["certificate of n1", "HTTPS certificate of n1", "certificate of client alice"];
    let doctor = format!("doctor -o json --config {}", cluster.nodes[0].config_path().display());
    for subject in subjects {
        for line in ["cluster status", &doctor] {
            prints(&cluster, line, &format!("the {subject} expires in")).await;
        }
    }
    let webhook = TcpListener::bind("127.0.0.1:0").await.unwrap();
    apply(&cluster, &format!("notify.ops.webhook = 'http://{}/'", webhook.local_addr().unwrap())).await;
    let mut received = String::new();
    while !subjects.iter().all(|subject| received.contains(&format!("{subject:?}"))) {
        let body = tokio::time::timeout(2 * SOON, receive(&webhook)).await.expect(&received);
        received.push_str(&body);
    }
}
