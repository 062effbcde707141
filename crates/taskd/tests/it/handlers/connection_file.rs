//! Rust programs that have only a connection file.

use std::fs;
use std::sync::Arc;

use certificates::Authority;
use harness::until;
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use taskd::worker::{Client, ErrorKind, Worker};
use tokio::sync::Semaphore;

use super::output::{Chat, chat, rest};
use super::{Double, SOON, soon};
use crate::encryption::{bundle, now_ms};
use crate::support::{Cluster, free_addresses};

const SECRET: &str = "taskd_test";
const OPERATORS: &str = "operator = ['user:*']\n";
const TOKEN: &str = "
[token.shop]
sha256 = '50afeba2982653b43c279dedb772a4fc69ad9199bb6b4646c3b1dcd7bc18f2b7'
work = ['chat']
submit = ['chat']
";

/// A node that serves HTTPS with its own certificate, which names no IP address.
struct Site {
    cluster: Cluster,
    dir: tempfile::TempDir,
    /// The entries of a valid connection file.
    file: Value,
}

impl Site {
    async fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let cert = bundle(dir.path(), &Authority::new(now_ms()).unwrap(), "n1");
        let rules = dir.path().join("access.toml");
        fs::write(&rules, format!("{OPERATORS}{TOKEN}")).unwrap();
        let addresses = free_addresses(2);
        let mut cluster = Cluster::embedded(|config| {
            config.set("http.listen", &format!("{:?}", addresses[1]));
            config.set_quoted("http.cert", &cert);
            config.set_quoted("access.file", &rules);
        });
        cluster.node_mut("n1").spawn();
        cluster.healthy(1).await;
        // No node listens at the first URL.
        let urls: Vec<_> = addresses.iter().map(|address| format!("https://{address}")).collect();
        Self { cluster, dir, file: json!({ "urls": urls, "token": SECRET, "ca": ca_of(&cert) }) }
    }

    /// Returns a client whose file has some other entries.
    fn client(&self, changes: &[(&str, Value)]) -> Client {
        let mut file = self.file.clone();
        changes.iter().for_each(|(key, value)| file[key] = value.clone());
        let path = self.dir.path().join("connection.json");
        fs::write(&path, file.to_string()).unwrap();
        Client::from_connection_file(path).unwrap()
    }
}

/// Returns the last certificate of a bundle.
fn ca_of(bundle: &std::path::Path) -> String {
    let text = fs::read_to_string(bundle).unwrap();
    text[text.rfind("-----BEGIN CERTIFICATE").unwrap()..].to_owned()
}

#[tokio::test]
async fn a_worker_and_a_client_act_as_the_token_until_it_is_revoked() {
    let site = Site::start().await;
    let client = site.client(&[]);
    let worker = Worker::new(client.clone()).handler_with(Arc::new(Semaphore::new(1)), chat);
    let _worker = worker.start().await.unwrap();
    let task = client.enqueue(&Chat).await.unwrap();
    assert_eq!(rest(task.stream(None)).await, "[Attempt 1]first sécond[succeeded]");
    soon(task.result()).await.unwrap();
    assert_eq!(task.status().await.unwrap().spec.owner.as_deref(), Some("token:shop"));
    let workers = site.cluster.cli(&["worker", "list", "-o", "json"]).await.json();
    assert_eq!(workers["workers"][0]["principal"], "token:shop");
    // The process's user is an operator, but only the token counts.
    assert_eq!(client.enqueue(&Double { value: 1 }).await.unwrap_err().kind(), ErrorKind::Forbidden);

    fs::write(site.dir.path().join("access.toml"), OPERATORS).unwrap();
    site.cluster.node("n1").signal(Signal::SIGHUP);
    let error = until("the revocation", SOON, async || task.status().await.err()).await;
    assert_eq!(error.kind(), ErrorKind::Forbidden, "{error}");
    let error = site.client(&[("urls", json!([site.file["urls"][1]]))]).enqueue(&Chat).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Forbidden, "{error}");
    assert!(error.to_string().contains("rejected the token") && !error.to_string().contains(SECRET));
}

#[tokio::test]
async fn the_certificate_needs_the_files_ca_and_a_permitted_name() {
    let site = Site::start().await;
    let id = site.client(&[]).enqueue(&Chat).await.unwrap().id();
    let other = bundle(site.dir.path(), &Authority::new(now_ms()).unwrap(), "n2");
    let rows = [
        (("server_name", json!("n1")), None),
        (("server_name", json!("n2")), Some("not valid for the host name")),
        (("ca", json!(ca_of(&other))), Some("unknown issuer")),
    ];
    let checks = rows.map(|(change, expected)| {
        let task = site.client(std::slice::from_ref(&change)).task::<Chat>(id);
        async move {
            match (task.status().await, expected) {
                (Ok(_), None) => {}
                (Err(error), Some(cause)) if error.to_string().contains(cause) => {}
                (status, _) => panic!("{change:?}: {status:?}"),
            }
        }
    });
    futures::future::join_all(checks).await;
}
