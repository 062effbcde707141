//! The options at startup and reload determine who may use a node.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::Stdio;

use serde_json::Value;

use super::super::support::Cluster;
use super::*;
use crate::http::ask_with;

#[tokio::test]
async fn rules_are_read_again_and_nodes_that_differ_are_named() {
    if !crate::support::root_or_skip() {
        return;
    }
    let mut cluster = Cluster::prepare(2, |_| ()).await;
    for node in &mut cluster.nodes {
        node.spawn();
    }
    let open = cluster.healthy(2).await;
    assert!(open["access"]["words"].as_str().unwrap().starts_with("OPEN: all local users"), "{open:#}");
    let taskd = Program::copied_to(cluster.dir.path());
    let rules = cluster.dir.path().join("access.toml");
    std::fs::write(&rules, RULES).unwrap();
    let close = |node: &Node| {
        let mut config = std::fs::read_to_string(node.config_path()).unwrap();
        config = config.replace("[exec]\n", "[exec]\nuser = \"games\"\n");
        config.push_str(&format!("[access]\nfile = {:?}\n", rules.display().to_string()));
        std::fs::write(node.config_path(), config).unwrap();
        node.signal(nix::sys::signal::Signal::SIGHUP);
    };
    let address = cluster.nodes[0].address.clone();
    assert_eq!(taskd.run(NOBODY, &address, &["task", "submit", "--", "true"]).code, 0);
    close(&cluster.nodes[0]);
    until("n1 is closed", SOON, async || {
        (taskd.run(NOBODY, &address, &["task", "submit", "--", "true"]).code == 77).then_some(())
    })
    .await;
    let status = |value: Value| value["summary"].as_str().unwrap_or_default().to_owned();
    for node in &cluster.nodes {
        let said = status(node.status().await.unwrap());
        assert!(
            said.contains("n2 allows unrestricted access, which bypasses the access rules of n1"),
            "{said}"
        );
    }
    close(&cluster.nodes[1]);
    cluster.healthy(2).await;

    // An invalid file changes nothing.
    std::fs::write(&rules, "operators = [\"user:root\"]").unwrap();
    cluster.nodes[0].signal(nix::sys::signal::Signal::SIGHUP);
    cluster.nodes[0].logged("unknown key \"operators\"; did you mean operator?", 1, SOON).await;
    assert_eq!(taskd.run(NOBODY, &address, &["task", "submit", "--", "true"]).code, 77);
}

#[tokio::test]
async fn a_new_node_for_commands_is_private_and_an_old_one_stays_open() {
    if !crate::support::root_or_skip() {
        return;
    }
    let addresses = free_addresses(2);
    let dir = tempfile::tempdir().unwrap();
    let taskd = Program::copied_to(dir.path());
    let started = async |name: &str, address: &str, more: &[&str]| {
        let data_dir = dir.path().join(name);
        let mut node = Node::new(NodeConfig::embedded(name, address, &data_dir), dir.path());
        let data_dir = data_dir.display().to_string();
        let mut args =
            vec!["serve", "--embedded", "--allow-exec", "--node-id", name, "--listen", address, "--data-dir"];
        args.push(&data_dir);
        args.extend(more);
        node.typed(&args);
        node.environment = BTreeMap::from([
            ("TASKD_COORDINATION__EMBEDDED_LISTEN".to_owned(), "127.0.0.1:0".to_owned()),
            ("TASKD_VIP__BACKEND".to_owned(), "dry-run".to_owned()),
        ]);
        node.spawn();
        healthy(&node).await;
        node
    };
    let submit =
        |user, address: &str| taskd.run(user, address, &["task", "submit", "--wait", "--", "true"]).code;

    // This imitates a restored snapshot.
    std::fs::create_dir_all(dir.path().join("new/keeper")).unwrap();
    let mut new = started("new", &addresses[0], &[]).await;
    assert_eq!((submit(ROOT, &addresses[0]), submit(NOBODY, &addresses[0])), (0, 125));
    assert_eq!(taskd.run(NOBODY, &addresses[0], &["task", "list"]).code, 0);
    new.stop().await;
    // The mode persists in the data directory.
    let mut new = started("new", &addresses[0], &[]).await;
    assert_eq!(submit(NOBODY, &addresses[0]), 125);
    new.stop().await;
    let mut new = started("new", &addresses[0], &["--open"]).await;
    assert_eq!(submit(NOBODY, &addresses[0]), 0);
    new.stop().await;

    // The data of an earlier installation.
    std::fs::create_dir_all(dir.path().join("old/runner")).unwrap();
    let mut old = started("old", &addresses[1], &[]).await;
    assert_eq!(submit(NOBODY, &addresses[1]), 0);
    let status = taskd.run(NOBODY, &addresses[1], &["cluster", "status"]).stdout;
    assert!(
        status.contains("OPEN: all local users have full access; commands run as root by default"),
        "{status}"
    );
    old.stop().await;
}

#[tokio::test]
async fn a_request_through_a_proxy_needs_a_token() {
    let http = free_addresses(1).remove(0);
    let dir = tempfile::tempdir().unwrap();
    let mut node =
        guarded(dir.path(), &free_addresses(1)[0], |config| config.set_quoted("http.listen", &http));
    node.spawn();
    healthy(&node).await;
    for (header, status) in [
        ("Accept: */*", 200),
        ("Taskd-Require-Token: 1", 401),
        ("X-Forwarded-For: 192.0.2.7", 401),
        ("X-Forwarded-Port: 443", 401),
        ("Connection: close", 401),
    ] {
        for (request, status) in [("GET /v1/tasks", status), ("GET /metrics", status), ("GET /livez", 200)] {
            assert_eq!(ask_with(&http, request, &[header], "").await.status, status, "{request} {header}");
        }
    }
}

/// The relay is a copy of `cat` under a proxy's name, and the requests come from threads of its user.
#[tokio::test]
async fn a_proxy_without_headers_is_rejected_or_reported() {
    if !crate::support::root_or_skip() {
        return;
    }
    const MAN: u32 = 6;
    let http = free_addresses(1).remove(0);
    let (dir, _, taskd, node) = started(|config| config.set_quoted("http.listen", &http)).await;
    let status = |user, header: &str| {
        let request = || {
            become_user(user);
            let mut stream = std::net::TcpStream::connect(&http).unwrap();
            stream.set_read_timeout(Some(SOON)).unwrap();
            write!(stream, "GET /v1/tasks HTTP/1.1\r\nHost: localhost\r\n{header}\r\n").unwrap();
            let mut line = [0; 12];
            stream.read_exact(&mut line).unwrap();
            String::from_utf8_lossy(&line[9..]).into_owned()
        };
        thread::scope(|scope| scope.spawn(request).join().unwrap())
    };
    assert_eq!(
        [status(MAN, ""), status(DAEMON, ""), status(DAEMON, "Via: 1.1 a\r\n")],
        ["200", "200", "401"]
    );

    let (program, file) = (dir.path().join("nginx"), dir.path().join("relay.conf"));
    std::os::unix::fs::symlink("/bin/cat", &program).unwrap();
    std::fs::write(&file, format!("proxy_pass http://{http}; # Taskd-Require-Token")).unwrap();
    let relays = [MAN, DAEMON].map(|user| {
        let mut command = Command::new(&program);
        command.arg0("cat").arg("-").arg(&file).uid(user).stdin(Stdio::piped()).stdout(Stdio::null());
        command.spawn().unwrap()
    });
    assert_eq!([status(MAN, ""), status(DAEMON, "")], ["401", "200"]);
    let config = node.config_path().display().to_string();
    let report = until("doctor completes its checks", SOON, async || {
        let report = taskd.run(ROOT, &node.address, &["doctor", "--config", &config, "-o", "json"]).stdout;
        (!report.contains("timed out")).then_some(report)
    })
    .await;
    assert_eq!(report.matches("proxy-lends-access").count(), 1, "{report}");
    assert!(report.contains("runs as user:daemon"), "{report}");
    for mut relay in relays {
        relay.wait().unwrap();
    }
}

#[tokio::test]
async fn an_open_node_does_not_attribute_a_forwarded_request_to_the_proxy() {
    if !crate::support::root_or_skip() {
        return;
    }
    let http = free_addresses(1).remove(0);
    let _cluster = Cluster::start_with(1, |config| config.set_quoted("http.listen", &http)).await;
    for (header, who) in [("Accept: */*", "user:root"), ("Via: 1.1 a", "unknown")] {
        let me = ask_with(&http, "GET /v1/me", &[header], "").await.json();
        assert_eq!((&me["who"], &me["role"]), (&who.into(), &"operator".into()));
    }
}
