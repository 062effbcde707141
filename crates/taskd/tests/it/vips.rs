//! Virtual IPs from an operator's perspective: three real daemons in dry-run mode on this machine's loopback interface.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use harness::until;
use nix::sys::signal::Signal;
use serde_json::Value;

use crate::support::{Cluster, Node, NodeConfig, SESSION_TIMEOUT, SOON, free_addresses, run_at};

/// The tick of the harness's coordination service.
const TICK: Duration = Duration::from_millis(500);
/// The default of `takeover_grace`.
const GRACE: Duration = Duration::from_secs(2);
/// The delay that a busy machine may add.
const NOISE: Duration = Duration::from_secs(10);

/// Nodes whose role `storage` is the loopback interface.
async fn cluster(count: usize) -> Cluster {
    Cluster::start_with(count, |config| {
        config.set("vip.interfaces", "{ storage = \"lo\" }");
        config.set("vip.on_take", "\"/bin/false\"");
    })
    .await
}

fn iscsi(more: &str) -> String {
    format!("[service.iscsi]\nvips = [{{ address = \"192.0.2.241/24\", interface = \"storage\" }}]\n{more}\n")
}

trait Operator {
    fn file(&self, name: &str, text: &str) -> PathBuf;
    async fn apply(&self, text: &str) -> Value;
    async fn service(&self, name: &str) -> Option<Value>;
    async fn held_by(&self, nodes: &[&str]) -> String;
    async fn orders(&self, args: &[&str]) -> String;
}

impl Operator for Cluster {
    fn file(&self, name: &str, text: &str) -> PathBuf {
        let path = self.dir.path().join(name);
        std::fs::write(&path, text).unwrap();
        path
    }

    /// Applies a configuration, which must be accepted.
    async fn apply(&self, text: &str) -> Value {
        let file = self.file("vips.toml", text);
        let ran = self.cli(&["config", "apply", file.to_str().unwrap(), "-o", "json"]).await;
        assert_eq!(ran.code, 0, "{ran:?}");
        ran.json()
    }

    /// Returns one service of `vip list`, from any node that responds.
    async fn service(&self, name: &str) -> Option<Value> {
        let ran = self.cli(&["vip", "list", "-o", "json"]).await;
        let page = (ran.code == 0).then(|| ran.json())?;
        page["services"].as_array()?.iter().find(|service| service["service"] == name).cloned()
    }

    /// Waits until one of `nodes` is the only reported holder of `iscsi`, and returns that node.
    async fn held_by(&self, nodes: &[&str]) -> String {
        let mut last = Value::Null;
        let held = tokio::time::timeout(SOON, async {
            loop {
                last = self.service("iscsi").await.unwrap_or_default();
                let holder = last["holder"].as_str().unwrap_or_default().to_owned();
                if last["state"] == "dry_run" && nodes.contains(&&*holder) {
                    return holder;
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        });
        held.await.unwrap_or_else(|_| panic!("iscsi never was held by one of {nodes:?}: {last:#}"))
    }

    /// Runs a command that must succeed, and returns its output.
    async fn orders(&self, args: &[&str]) -> String {
        let ran = self.cli(args).await;
        assert_eq!(ran.code, 0, "{ran:?}");
        ran.stdout.trim().to_owned()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_is_applied_moved_drained_and_stopped() {
    let mut cluster = cluster(3).await;
    // The node reports this only after it has read the configuration.
    until("it is known that none is configured", SOON, async || {
        let ran = cluster.cli(&["vip", "list"]).await;
        (ran.code == 0).then(|| assert!(ran.stdout.contains("no virtual IPs are configured"), "{ran:?}"))
    })
    .await;

    let applied = cluster.apply(&iscsi("preferred = [\"n1\", \"n2\"]")).await;
    assert_eq!(applied["revision"], 1);
    assert!(applied["changes"][0].as_str().unwrap().starts_with("service iscsi"), "{applied:#}");
    // n1 has a head start of half a second over the next candidate, which may legitimately win on a busy machine.
    if cluster.held_by(&["n1", "n2", "n3"]).await != "n1" {
        cluster.orders(&["vip", "move", "iscsi", "--to", "n1"]).await;
        cluster.held_by(&["n1"]).await;
    }

    // Each node reports the same holder, and that this is a dry run.
    for node in &cluster.nodes {
        let what = format!("{} knows who holds it", node.id);
        until(&what, SOON, async || {
            let list = run_at(&node.address, &["vip", "list"]).await;
            let told = list.stdout.contains("note: DRY RUN on n1, n2 and n3");
            (told && list.stdout.contains("iscsi    DRY RUN  n1")).then_some(())
        })
        .await;
    }
    // A dry run executes no hooks, because the addresses do not really exist.
    cluster.nodes[0].logged("dry run: would run hook `/bin/false take iscsi 192.0.2.241`", 1, SOON).await;
    cluster.nodes[0].logged("dry run: would add the addresses", 1, SOON).await;
    assert!(!cluster.nodes[0].log().contains("exited with"), "no hook was run");
    let status = cluster.cli(&["cluster", "status", "-o", "json"]).await;
    assert_eq!(status.code, 0, "a dry run that was asked for is no fault: {status:?}");
    assert!(status.json()["notes"].to_string().contains("DRY RUN on n1, n2 and n3"), "{status:?}");
    let why = cluster.orders(&["vip", "why", "iscsi"]).await;
    assert!(
        why.contains("held by n1 in dry-run mode") && why.contains("placement order is n1, then n2"),
        "{why}"
    );

    // The leader executes a move, whichever node receives it, and the service stays on its new node.
    for node in ["n3", "n1", "n2"] {
        cluster.orders(&["vip", "move", "iscsi", "--to", node]).await;
        cluster.held_by(&[node]).await;
    }
    cluster.cli(&["vip", "move", "ftp"]).await.refused(4, &["ftp"]);

    // A drained node holds nothing, and the reason is shown.
    cluster.orders(&["vip", "drain", "n2", "--why", "kernel update"]).await;
    let holder = cluster.held_by(&["n1", "n3"]).await;
    let list = cluster.orders(&["vip", "list"]).await;
    assert!(list.contains("kernel update"), "{list}");
    let why = cluster.orders(&["vip", "why", "iscsi"]).await;
    assert!(why.contains("n2 is drained (kernel update)"), "{why}");
    cluster.orders(&["vip", "undrain", "n2"]).await;

    // A stopping node releases the service before it leaves, so its successor waits neither for the session nor for a grace
    // period. This grace period exceeds the timeout of `held_by`.
    let long_grace = "preferred = [\"n1\", \"n2\"]\ntakeover_grace = \"60s\"";
    cluster.apply(&iscsi(long_grace)).await;
    let (status, _) = cluster.node_mut(&holder).stop().await;
    assert_eq!(status.code(), Some(0));
    let others: Vec<_> = ["n1", "n2", "n3"].into_iter().filter(|node| *node != holder).collect();
    let next = cluster.held_by(&others).await;
    let log = cluster.node(&next).log();
    assert!(!log.contains("panicked"), "{log}");

    // A disabled service has no holder, which is not a fault.
    let applied = cluster.apply(&iscsi(&format!("{long_grace}\nenabled = false"))).await;
    assert_eq!(applied["changes"], serde_json::json!(["service iscsi: enabled true → false"]));
    until("nobody holds it", SOON, async || {
        let service = cluster.service("iscsi").await?;
        (service["state"] == "disabled" && service["holder"].is_null()).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_weighted_check_moves_the_service_and_hooks_run_only_where_scripts_are_allowed() {
    let cluster = Cluster::start_with(2, |config| config.set("vip.interfaces", "{ storage = \"lo\" }")).await;
    let text = |delay: &str| {
        iscsi(&format!(
            "priority = {{ n1 = 150, n2 = 100 }}\nfailback = true\nhold_down = '0s'\n{delay}\n\
             hook = [{{ on = 'take', script = ['/bin/true'] }}]"
        ))
    };
    let check = "check = [{ name = 'app', process = 'no-such-process', weight = -60, nodes = ['n1'] }]";
    cluster.apply(&text("")).await;
    cluster.held_by(&["n1"]).await;
    cluster.apply(&text(check)).await;
    cluster.held_by(&["n2"]).await;
    cluster.node("n2").logged("hook `/bin/true` skipped: scripts are disabled", 1, SOON).await;
    let explained = async |sentence: &str| {
        for args in [&["vip", "list"][..], &["vip", "why", "iscsi"]] {
            until(sentence, SOON, async || cluster.cli(args).await.stdout.contains(sentence).then_some(()))
                .await;
        }
    };
    explained("n1 has priority 90 (configured 150; -60 because check \"app\" fails").await;
    cluster.apply(&text("failback_delay = '1h'")).await;
    explained("failback to n1 is pending").await;
    cluster.held_by(&["n2"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn after_kill_9_a_successor_takes_it() {
    let mut cluster = cluster(3).await;
    cluster.apply(&iscsi("")).await;
    let mut holder = cluster.held_by(&["n1", "n2", "n3"]).await;
    // The second holder that is killed is the leader, whether or not the first was.
    for _ in 0..2 {
        let since = Instant::now();
        cluster.node_mut(&holder).kill();
        let others: Vec<_> = ["n1", "n2", "n3"].into_iter().filter(|node| *node != holder).collect();
        let next = cluster.held_by(&others).await;
        let took = since.elapsed();
        assert!(took >= GRACE, "the grace was not waited: {took:?}");
        assert!(took < SESSION_TIMEOUT + TICK + GRACE + NOISE, "it took {took:?}");
        // A node that returns does not take the service back.
        cluster.node_mut(&holder).spawn();
        cluster.healthy(3).await;
        assert_eq!(cluster.held_by(&["n1", "n2", "n3"]).await, next);
        let asked = cluster.node(&next);
        let (leader, _) = cluster.leader(asked).await;
        if leader != next {
            cluster.orders(&["vip", "move", "iscsi", "--to", &leader]).await;
        }
        holder = cluster.held_by(&[&leader]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_configuration_has_revisions_and_one_writer_at_a_time() {
    let cluster = Cluster::start_with(1, |config| config.set("vip.backend", "\"off\"")).await;
    // A node with virtual IPs disabled still serves the configuration.
    let (first, second) = (iscsi(""), iscsi("failback = true\npreferred = [\"n1\"]"));
    let file = cluster.file("vips.toml", &first);
    let file = file.to_str().unwrap();
    let ran = cluster.cli(&["config", "diff", file]).await;
    assert_eq!(ran.code, 1, "{ran:?}");
    assert_eq!(cluster.apply(&first).await["revision"], 1);
    assert_eq!(
        cluster.apply(&first).await,
        serde_json::json!({ "revision": 1, "changes": [], "warnings": [] })
    );
    let ran = cluster.cli(&["config", "diff", file]).await;
    assert_eq!((ran.code, ran.stdout.as_str()), (0, "no changes from revision 1\n"));
    assert_eq!(cluster.apply(&second).await["revision"], 2);

    let file = cluster.file("third.toml", &iscsi("enabled = false"));
    let file = file.to_str().unwrap();
    let ran = cluster.cli(&["config", "apply", file, "--expect", "1"]).await;
    ran.refused(1, &["expected revision 1, but the current revision is 2"]);
    let history = cluster.cli(&["config", "history", "-o", "json"]).await.json();
    let revisions: Vec<_> =
        history.as_array().unwrap().iter().map(|entry| entry["revision"].as_u64().unwrap()).collect();
    assert_eq!(revisions, [2, 1]);
    assert_eq!(history[0]["by"], "n1");
    let ran = cluster.cli(&["config", "history", "--show", "1"]).await;
    assert_eq!((ran.code, ran.stdout.as_str()), (0, first.as_str()));
    cluster
        .cli(&["config", "history", "--show", "9"])
        .await
        .refused(4, &["revision 9 not found", "taskd config history"]);

    // Fences are per service, so an address cannot move to another service in one step, or soon after its removal.
    let renamed = first.replace("service.iscsi", "service.block");
    let file = cluster.file("renamed.toml", &renamed);
    let rename = ["config", "apply", file.to_str().unwrap(), "--remove"];
    cluster.cli(&rename).await.refused(1, &["cannot move 192.0.2.241 from service iscsi to block", "wait"]);
    let file = cluster.file("empty.toml", "");
    let ran = cluster.cli(&["config", "apply", file.to_str().unwrap(), "--remove"]).await;
    assert_eq!(ran.code, 0, "{ran:?}");
    cluster.cli(&rename).await.refused(1, &["cannot move 192.0.2.241 from service iscsi to block", "wait"]);
    let applied = until("nobody can have the address any more", SOON, async || {
        let ran = cluster.cli(&rename).await;
        (ran.code == 0).then_some(ran)
    });
    applied.await;

    // A service is rejected if its address lifetime in the kernel would be under a second.
    let short = cluster.file("short.toml", &iscsi("takeover_grace = \"100ms\""));
    let ran = cluster.cli(&["config", "apply", short.to_str().unwrap(), "--remove"]).await;
    ran.refused(2, &["service.iscsi.takeover_grace", "set takeover_grace to"]);

    // Listing requires a node with virtual IPs enabled, but draining does not.
    cluster.cli(&["vip", "list"]).await.refused(1, &["virtual IPs are disabled", "--addr"]);
    assert_eq!(cluster.orders(&["vip", "drain", "n7"]).await, "n7 is drained");
    assert_eq!(cluster.orders(&["vip", "undrain", "n7"]).await, "n7 can hold services again");
}

#[tokio::test(flavor = "multi_thread")]
async fn sighup_reads_the_facts_again() {
    let cluster =
        Cluster::start_with(1, |config| config.set("vip.interfaces", "{ storage = \"nosuch0\" }")).await;
    let node = &cluster.nodes[0];
    cluster.apply(&iscsi("labels = { zone = \"a\" }")).await;
    until("nobody can hold it", SOON, async || {
        let service = cluster.service("iscsi").await?;
        (service["state"] == "down").then_some(())
    })
    .await;
    // The cluster status reports the fault.
    let status = cluster.cli(&["cluster", "status"]).await;
    assert_eq!(status.code, 3, "{status:?}");
    assert!(status.stdout.contains("service iscsi: DOWN: no eligible node"), "{status:?}");

    let good = std::fs::read_to_string(node.config_path()).unwrap();
    let rewritten = |from: &str, to: &str| {
        assert!(good.contains(from), "{good}");
        std::fs::write(node.config_path(), good.replace(from, to)).unwrap();
        node.signal(Signal::SIGHUP);
    };
    rewritten("[vip]", "[vip]\nprobe_count = 11");
    node.logged(
        "SIGHUP: reload failed, keeping the current configuration: invalid configuration: vip.probe_count",
        1,
        SOON,
    )
    .await;
    rewritten("[node]", "[node]\nlabels = { zone = \"a\" }");
    node.logged("SIGHUP: node.labels.zone none → \"a\"", 1, SOON).await;
    node.logged(
        "SIGHUP: restart required to apply: node.labels.zone none → \"a\" (for task placement)",
        1,
        SOON,
    )
    .await;
    let why = cluster.orders(&["vip", "why", "iscsi"]).await;
    assert!(why.contains("nosuch0"), "{why}");

    let good = std::fs::read_to_string(node.config_path()).unwrap();
    std::fs::write(node.config_path(), good.replace("nosuch0", "lo").replace("slots = 8", "slots = 9"))
        .unwrap();
    node.signal(Signal::SIGHUP);
    node.logged("SIGHUP: vip.interfaces.storage \"nosuch0\" → \"lo\"", 1, SOON).await;
    node.logged("SIGHUP: restart required to apply: node.slots 8 → 9", 1, SOON).await;
    cluster.held_by(&["n1"]).await;
    let status = cluster.cli(&["cluster", "status"]).await;
    assert_eq!(status.code, 0, "{status:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn one_that_takes_no_part_lets_the_leader_answer() {
    let cluster = Cluster::start_with(2, |config| {
        config.set("vip.interfaces", "{ storage = \"lo\" }");
        if config.id == "n2" {
            config.set("vip.backend", "\"off\"");
            config.set("node.eligible", "false");
        }
    })
    .await;
    cluster.apply(&iscsi("")).await;
    cluster.held_by(&["n1"]).await;
    let address = &cluster.node("n2").address;
    let ran = run_at(address, &["vip", "list", "-o", "json"]).await;
    assert_eq!((ran.code, &ran.json()["answered_by"]), (0, &"n1".into()), "{ran:?}");
    let ran = run_at(address, &["vip", "why", "iscsi"]).await;
    assert!(ran.code == 0 && ran.stdout.contains("held by n1 in dry-run mode"), "{ran:?}");
    run_at(address, &["vip", "why", "ftp"])
        .await
        .refused(4, &["service ftp not found; configured services: iscsi"]);
}

/// A node that has not read the configuration must not report that no virtual IPs are configured.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_has_read_nothing_yet_says_so() {
    let dir = tempfile::tempdir().unwrap();
    let address = free_addresses(1).remove(0);
    // Nothing listens on port 1.
    let mut node =
        Node::new(NodeConfig::new("n1", &address, "127.0.0.1:1", &dir.path().join("n1")), dir.path());
    node.spawn();
    let commands: [&[&str]; 3] = [&["vip", "list"], &["vip", "show", "iscsi"], &["vip", "why", "iscsi"]];
    for command in commands {
        let ran = until("it answers", SOON, async || {
            let ran = run_at(&address, command).await;
            // At first nothing listens, and then the virtual IP component has not started yet.
            ran.stderr.contains("has not loaded the virtual IP configuration").then_some(ran)
        })
        .await;
        ran.refused(5, &["n1 has not loaded the virtual IP configuration", "--addr", "taskd cluster status"]);
    }
    node.stop().await;
}
