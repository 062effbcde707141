//! Certificates in a cluster: gradual rollout while tasks run, denial, and HTTPS certificates.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use certificates::{Authority, Participant};
use harness::{Zoo, ZooKeeper, until};
use nix::sys::signal::Signal;
use serde_json::Value;
use tls::{Files, NODE_NAME, Tls};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::support::{Cluster, Node, SOON, free_addresses, run};

pub(crate) fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis().try_into().unwrap()
}

/// Writes a node's bundle, issued by `ca`.
pub(crate) fn bundle(dir: &Path, ca: &Authority, node: &str) -> PathBuf {
    let issued = ca.issue(&Participant::Node(node.parse().unwrap()), 30, now_ms()).unwrap();
    let path = dir.join(format!("{node}.pem"));
    std::fs::write(&path, issued.bundle).unwrap();
    path
}

/// Replaces a line of the node's configuration, and triggers a reload.
fn reload(node: &Node, before: &str, after: &str) {
    let text = std::fs::read_to_string(node.config_path()).unwrap();
    assert!(text.contains(before), "{text}");
    std::fs::write(node.config_path(), text.replace(before, after)).unwrap();
    node.signal(Signal::SIGHUP);
}

async fn status(node: &Node, what: &str, is_so: impl Fn(&Value) -> bool) -> Value {
    until(what, SOON, async || node.status().await.filter(&is_so)).await
}

fn notes(status: &Value) -> String {
    status["notes"].to_string()
}

#[tokio::test]
#[ignore = "long: slow scenario"]
async fn a_living_cluster_comes_to_encryption_in_steps() {
    let bundles = tempfile::tempdir().unwrap();
    let (ca, other) = (Authority::new(now_ms()).unwrap(), Authority::new(now_ms()).unwrap());
    let mut cluster = Cluster::prepare(3, |config| {
        let id = config.id.clone();
        config.set("node.insecure", "true");
        config.set("tls.cert", &format!("{:?}", bundles.path().join(format!("{id}.pem"))));
    })
    .await;
    for node in ["n1", "n2"] {
        bundle(bundles.path(), &ca, node);
    }
    bundle(bundles.path(), &other, "n3");
    for node in &mut cluster.nodes {
        node.spawn();
    }
    cluster.healthy(3).await;
    let asked = cluster.node("n1");
    let (leader, epoch) = cluster.leader(asked).await;
    let task = cluster.submit(&["--", "sleep", "100"]).await;
    cluster.reaches(&task, &["running"]).await;

    status(asked, "the next step is named", |status| notes(status).contains("tls.peers = \\\"dial\\\""))
        .await;
    for node in &cluster.nodes {
        reload(node, "insecure = true\n", "insecure = true\n[tls.x]\n");
    }
    // An invalid file changes nothing.
    status(asked, "nothing has changed", |status| status["members"][0]["encryption"]["step"] == "accept")
        .await;
    for node in &cluster.nodes {
        reload(node, "[tls.x]\n", "");
        reload(node, "[tls]\n", "[tls]\npeers = \"dial\"\n");
    }
    // n3 has a certificate from another CA, and the cluster keeps running.
    status(asked, "n3 is named", |status| {
        let summary = status["summary"].as_str().unwrap();
        status["health"] == "degraded"
            && summary.contains("n3")
            && summary.contains("not signed by a trusted CA")
    })
    .await;
    bundle(bundles.path(), &ca, "n3");
    cluster.node("n3").signal(Signal::SIGHUP);
    status(asked, "every connection is encrypted", |status| {
        notes(status).contains("tls.peers = \\\"require\\\"")
    })
    .await;
    for node in &cluster.nodes {
        reload(node, "peers = \"dial\"", "peers = \"require\"");
    }
    status(asked, "encryption is required", |status| {
        let members = status["members"].as_array().unwrap();
        status["health"] == "healthy"
            && members.iter().all(|member| member["encryption"]["step"] == "require")
            && members.len() == 3
    })
    .await;
    assert_eq!(cluster.leader(asked).await, (leader, epoch), "nobody has lost the lead");
    assert_eq!(cluster.task(&task).await["attempts"].as_array().unwrap().len(), 1);
    assert_eq!(cluster.cli(&["task", "cancel", &task]).await.code, 0);
}

#[tokio::test]
async fn a_denied_certificate_is_out_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let ca = Authority::new(now_ms()).unwrap();
    let rules = dir.path().join("access.toml");
    std::fs::write(&rules, "operator = [\"user:*\"]\n").unwrap();
    let cluster = Cluster::prepare(2, |config| {
        config.set("tls.cert", &format!("{:?}", bundle(dir.path(), &ca, &config.id)));
        config.set("access.file", &format!("{rules:?}"));
    })
    .await
    .started()
    .await;
    status(cluster.node("n1"), "ZooKeeper is asked without TLS, which it does not speak", |status| {
        !status["coordination"]["service"].is_null()
    })
    .await;
    let address = &cluster.node("n1").address;
    let stolen = Tls::new(Files::bundle(dir.path().join("n2.pem")).load(NODE_NAME).unwrap());
    let connect = async || stolen.connect(TcpStream::connect(address).await.unwrap()).await;
    let mut open = connect().await.unwrap();
    assert_eq!(open.other().names(), ["node.taskd", "n1"]);

    std::fs::write(&rules, "operator = [\"user:*\"]\ndenied = [\"cert:N2\"]\n").unwrap();
    cluster.node("n1").signal(Signal::SIGHUP);
    let mut bytes = Vec::new();
    // The open connection is closed, with or without an error.
    let _ = tokio::time::timeout(SOON, open.read_to_end(&mut bytes)).await.expect("it is closed");
    until("new connections are refused", SOON, async || {
        let (mut refused, mut told) = (connect().await.ok()?, Vec::new());
        let _ = tokio::time::timeout(Duration::from_secs(1), refused.read_to_end(&mut told)).await;
        String::from_utf8_lossy(&told).contains("the certificate of n2 is denied").then_some(())
    })
    .await;
}

#[tokio::test]
#[ignore = "long: slow scenario"]
async fn a_denied_leader_resigns_and_tasks_on_other_nodes_survive() {
    let dir = tempfile::tempdir().unwrap();
    let ca = Authority::new(now_ms()).unwrap();
    let rules = |node: &str| dir.path().join(format!("{node}.toml"));
    let deny = |node: &str, denied: &str| {
        std::fs::write(rules(node), format!("operator = [\"user:*\"]\ndenied = [{denied}]\n")).unwrap();
    };
    let cluster = Cluster::prepare(3, |config| {
        deny(&config.id, "");
        config.set("tls.cert", &format!("{:?}", bundle(dir.path(), &ca, &config.id)));
        config.set("access.file", &format!("{:?}", rules(&config.id)));
    })
    .await
    .started()
    .await;
    let (stolen, epoch) = cluster.leader(cluster.node("n1")).await;
    let others: Vec<_> = cluster.nodes.iter().filter(|node| node.id != stolen).collect();
    let deny_on_others = |denied: &str| {
        for node in &others {
            deny(&node.id, denied);
            node.signal(Signal::SIGHUP);
        }
    };
    let task = cluster.submit(&["--require", &format!("node={}", others[0].id), "--", "sleep", "100"]).await;
    cluster.reaches(&task, &["running"]).await;

    deny_on_others(&format!("\"cert:{stolen}\""));
    let cause = format!(
        "{stolen} is excluded from leadership and tasks because {} and {} deny its certificate",
        others[0].id, others[1].id
    );
    for node in &cluster.nodes {
        let health = if node.id == stolen { "no_leader" } else { "degraded" };
        let seen = status(node, "another node leads, and the cause is reported", |status| {
            status["health"] == health
                && status["leader"]["epoch"] == epoch + 1
                && status["summary"].as_str().unwrap().contains(&cause)
        })
        .await;
        assert!(seen["remedy"].as_str().unwrap().contains("block its access to ZooKeeper"), "{seen}");
    }

    deny_on_others("");
    cluster.healthy(3).await;
    assert_eq!(
        cluster
            .cli(&["task", "submit", "--wait", "--require", &format!("node={stolen}"), "--", "true"])
            .await
            .code,
        0
    );
    let shown = cluster.task(&task).await;
    assert_eq!((&shown["state"], shown["attempts"].as_array().unwrap().len()), (&"running".into(), 1));
    assert_eq!(cluster.cli(&["task", "cancel", &task]).await.code, 0);
}

#[tokio::test]
async fn an_excluded_node_gets_no_task_from_a_leader_that_reaches_it() {
    let dir = tempfile::tempdir().unwrap();
    let ca = Authority::new(now_ms()).unwrap();
    let rules = dir.path().join("access.toml");
    std::fs::write(&rules, "operator = [\"user:*\"]\ndenied = [\"cert:n2\"]\n").unwrap();
    let mut cluster = Cluster::prepare(2, |config| {
        config.set("tls.cert", &format!("{:?}", bundle(dir.path(), &ca, &config.id)));
        config.set("tls.peers", "\"accept\"");
        config.set("access.file", &format!("{rules:?}"));
    })
    .await;
    cluster.node_mut("n1").spawn();
    cluster.healthy(1).await;
    let task = cluster.submit(&["--require", "node=n2", "--", "true"]).await;
    cluster.node_mut("n2").spawn();
    until("the task waits because of the exclusion", SOON, async || {
        let shown = cluster.task(&task).await;
        assert_eq!(shown["attempts"].as_array().map_or(0, Vec::len), 0, "{shown}");
        let why = cluster.cli(&["task", "why", &task]).await;
        why.stdout.contains("n2 is excluded from leadership and tasks").then_some(())
    })
    .await;

    std::fs::write(&rules, "operator = [\"user:*\"]\n").unwrap();
    cluster.node("n1").signal(Signal::SIGHUP);
    cluster.reaches(&task, &["succeeded"]).await;
}

#[tokio::test]
async fn browsers_need_no_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let ca = Authority::new(now_ms()).unwrap();
    let http = free_addresses(1).remove(0);
    let site = bundle(dir.path(), &ca, "n1");
    let mut cluster = Cluster::embedded(|config| {
        config.set("http.listen", &format!("{http:?}"));
        config.set("http.cert", &format!("{site:?}"));
    });
    cluster.node_mut("n1").spawn();
    cluster.healthy(1).await;
    let client = Tls::new(Files::bundle(&site).load(NODE_NAME).unwrap());
    let request = format!("GET /livez HTTP/1.1\r\nHost: {http}\r\nConnection: close\r\n\r\n");
    let mut answer = String::new();
    let mut encrypted = client.connect(TcpStream::connect(&http).await.unwrap()).await.unwrap();
    encrypted.write_all(request.as_bytes()).await.unwrap();
    let _ = tokio::time::timeout(SOON, encrypted.read_to_string(&mut answer)).await.unwrap();
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    // Probes from the same machine may use plain HTTP.
    let (mut plain, mut answer) = (TcpStream::connect(&http).await.unwrap(), String::new());
    plain.write_all(request.as_bytes()).await.unwrap();
    tokio::time::timeout(SOON, plain.read_to_string(&mut answer)).await.unwrap().unwrap();
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");

    // The accepted host names follow the certificate.
    let accepts = async |host: &str| {
        let response = crate::http::ask_with(&http, "GET /v1/me", &[&format!("Host: {host}")], "").await;
        !response.body.contains("misdirected")
    };
    assert!(accepts(NODE_NAME).await && !accepts("renewed").await);
    std::fs::rename(bundle(dir.path(), &ca, "renewed"), &site).unwrap();
    cluster.node("n1").signal(Signal::SIGHUP);
    until("the new certificate is in use", SOON, async || accepts("renewed").await.then_some(())).await;
    assert!(accepts("n1").await, "the node's ID");
}

#[tokio::test]
async fn a_node_does_not_start_with_a_certificate_that_is_not_its_own() {
    let dir = tempfile::tempdir().unwrap();
    let ca = Authority::new(now_ms()).unwrap();
    let path = dir.path().join("taskd.toml");
    let tried = async |id: &str, cert: &Path| {
        let text = format!("[node]\nid = {id:?}\n[coordination]\nembedded = true\n[tls]\ncert = {cert:?}\n");
        std::fs::write(&path, text).unwrap();
        run(&["serve", "--config", path.to_str().unwrap(), "--print-config"]).await
    };
    let n1 = bundle(dir.path(), &ca, "n1");
    assert_eq!(tried("n1", &n1).await.code, 0);
    tried("n2", &n1)
        .await
        .refused(78, &["tls.cert", "was issued for node.taskd and n1", "taskd cert node n2"]);
    let ada = dir.path().join("ada.pem");
    let issued = ca.issue(&Participant::Client("ada".parse().unwrap()), 30, now_ms()).unwrap();
    std::fs::write(&ada, issued.bundle).unwrap();
    tried("n1", &ada).await.refused(78, &["not a node certificate", "taskd cert node"]);
    tried("n1", &dir.path().join("none.pem")).await.refused(78, &["none.pem", "No such file"]);

    // An expired certificate fails the check, but does not prevent a start.
    let expired = ca.issue(&Participant::Node("n1".parse().unwrap()), 1, now_ms() - 2 * 86_400_000).unwrap();
    std::fs::write(&n1, expired.bundle).unwrap();
    assert_eq!(tried("n1", &n1).await.code, 0);
    run(&["config", "check", path.to_str().unwrap()]).await.refused(2, &["tls.cert", "expired at"]);
}

#[tokio::test]
#[ignore = "long: starts ZooKeeper"]
async fn zookeeper_is_reached_by_tls_with_the_same_file() {
    if harness::missing().is_some() && harness::zookeeper_or_skip().await.is_none() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let (ca, other) = (Authority::new(now_ms()).unwrap(), Authority::new(now_ms()).unwrap());
    let [secure] = free_addresses(1).try_into().unwrap();
    let (address, port) = secure.rsplit_once(':').unwrap();
    let own = bundle(dir.path(), &ca, "zk1").display().to_string();
    let settings = format!(
        "secureClientPort={port}\nsecureClientPortAddress={address}\n\
         serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory\n\
         ssl.keyStore.location={own}\nssl.trustStore.location={own}\n"
    );
    let server = ZooKeeper::start_with(Zoo { settings: settings.leak(), ..Zoo::default() }).await;
    let mut cluster = Cluster::on(&secure, 2, |config| {
        let ca = if config.id == "n1" { &ca } else { &other };
        let own = bundle(dir.path(), ca, &config.id);
        config.set("coordination.tls", "true");
        config.set("tls.cert", &format!("{own:?}"));
        config.set("coordination.auth_file", &format!("{own:?}"));
    });
    cluster.node_mut("n1").spawn();
    let status = cluster.healthy(1).await;
    assert_eq!(status["coordination"]["hosts"].as_str(), Some(&*format!("{secure}/taskd")));
    assert_eq!(cluster.cli(&["task", "submit", "--wait", "--", "true"]).await.code, 0);
    let config = cluster.node("n1").config_path().display().to_string();
    assert_eq!(run(&["db", "dump", "--live", "--config", &config]).await.code, 0);

    cluster.node_mut("n2").spawn();
    until("the certificate of another CA is named", SOON, async || {
        cluster.node("n2").log().contains("not signed by a trusted CA").then_some(())
    })
    .await;
    drop(server);
}
