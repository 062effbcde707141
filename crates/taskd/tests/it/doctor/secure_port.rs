//! With `coordination.tls`, findings name the configured servers and the real cause of a failure.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use certificates::{Authority, Participant};
use clock::{BootClock, Clock as _};
use harness::{Zoo, ZooKeeper, until};

use super::{Diagnosis, Machine};
use crate::support::{Cluster, SOON, free_addresses};

/// Writes a bundle for `n1` from `ca`, and returns its path.
fn bundle(path: &Path, ca: &Authority) -> String {
    let issued = ca.issue(&Participant::Node("n1".parse().unwrap()), 365, BootClock.wall().0).unwrap();
    fs::write(path, issued.bundle).unwrap();
    fs::set_permissions(path, Permissions::from_mode(0o600)).unwrap();
    path.to_str().unwrap().to_owned()
}

fn node(hosts: &str, bundle: &str) -> Cluster {
    Cluster::on(hosts, 1, |config| {
        config.set("coordination.tls", "true");
        config.set_quoted("tls.cert", bundle);
        config.set_quoted("coordination.auth_file", bundle);
    })
}

fn examine(machine: &Machine, cluster: &Cluster) -> Diagnosis {
    machine.doctor(&["--config", cluster.nodes[0].config_path().to_str().unwrap()])
}

fn problem(found: &Diagnosis, id: &str) -> String {
    let finding = found.report["findings"].as_array().unwrap().iter().find(|finding| finding["id"] == id);
    finding.unwrap_or_else(|| panic!("{id} is not found: {:#}", found.report))["problem"].to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_server_and_a_plain_port_are_told_apart() {
    let Some(machine) = Machine::new() else { return };
    let dir = tempfile::tempdir().unwrap();
    let own = bundle(&dir.path().join("n1.pem"), &Authority::new(BootClock.wall().0).unwrap());
    let [stopped] = free_addresses(1).try_into().unwrap();
    let found = examine(&machine, &node(&stopped, &own));
    assert!(problem(&found, "zookeeper-no-quorum").contains(&format!("{stopped} is not running")));

    let keeper = harness::keeper().await;
    let plain = harness::Coordinator::from(keeper);
    let found = examine(&machine, &node(&plain.hosts(), &own));
    found.has("zookeeper-tls", "secureClientPort");
    assert!(!found.ids().contains(&"zookeeper-no-quorum"), "{found:?}");
}

#[tokio::test]
#[ignore = "long: starts ZooKeeper"]
async fn a_local_zookeeper_is_examined_by_tls() {
    if let Some(reason) = harness::missing() {
        return harness::skip(&reason);
    }
    let Some(machine) = Machine::new() else { return };
    let dir = tempfile::tempdir().unwrap();
    fs::set_permissions(dir.path(), Permissions::from_mode(0o755)).unwrap();
    let [ca, other] = [(); 2].map(|()| Authority::new(BootClock.wall().0).unwrap());
    let store = bundle(&dir.path().join("zk.pem"), &ca);
    fs::set_permissions(&store, Permissions::from_mode(0o644)).unwrap();
    let [secure] = free_addresses(1).try_into().unwrap();
    let (address, port) = secure.rsplit_once(':').unwrap();
    let settings = format!(
        "secureClientPort={port}\nsecureClientPortAddress={address}\n\
         serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory\n\
         ssl.keyStore.location={store}\nssl.trustStore.location={store}\n"
    );
    let _server = ZooKeeper::start_with(Zoo { settings: settings.leak(), ..Zoo::default() }).await;
    let cluster = node(&secure, &bundle(&dir.path().join("n1.pem"), &ca)).started().await;
    let found = until("the ACLs are checked", SOON, async || {
        let found = examine(&machine, &cluster);
        found.report["fine"].to_string().contains("ZooKeeper's ACLs").then_some(found)
    })
    .await;
    assert!(problem(&found, "zookeeper-autopurge").contains(&secure));
    assert!(problem(&found, "key-readable").contains(&store));

    // A user who cannot read the node's key cannot query the servers, which is no outage.
    let nobody = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"];
    let config = cluster.nodes[0].config_path().to_str().unwrap();
    let found = machine.doctor_by(&nobody, &["--config", config, "--addr", &cluster.nodes[0].address]);
    assert!(found.ids().iter().all(|id| !id.starts_with("zookeeper")), "{found:?}");
    assert!(found.report["unchecked"].to_string().contains("TLS"), "{found:?}");

    let found = examine(&machine, &node(&secure, &bundle(&dir.path().join("other.pem"), &other)));
    let problem = problem(&found, "zookeeper-tls");
    assert!(problem.contains(&secure) && problem.contains("CA"), "{problem}");
}
