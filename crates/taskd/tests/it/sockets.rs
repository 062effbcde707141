//! The Unix socket of a node: its ownership, and when clients can use it.

use std::collections::VecDeque;
use std::fs::Permissions;
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use harness::namespace::Space;
use harness::until;
use nix::sched::{CloneFlags, unshare};

use crate::support::node::{TASKD, release};
use crate::support::{Cluster, Node, NodeConfig, SOON, free_addresses, run, run_at};

/// Number of idle connections that a flood holds open. It exceeds the flooded node's limit on open files.
const FLOOD: usize = 600;

/// One node with a socket, and its path.
fn with_socket() -> (Cluster, PathBuf) {
    let cluster = Cluster::embedded(|config| {
        let path = config.data_dir.with_file_name("taskd.sock");
        config.set("node.socket", &format!("{path:?}"));
    });
    let path = cluster.dir.path().join("taskd.sock");
    (cluster, path)
}

#[tokio::test]
async fn a_socket_is_a_way_in_as_long_as_its_node_lives() {
    let (mut cluster, path) = with_socket();
    let address = format!("unix:{}", path.display());
    cluster.nodes[0].spawn();
    cluster.healthy(1).await;
    let ran = run_at(&address, &["task", "submit", "--wait", "--", "true"]).await;
    assert_eq!(ran.code, 0, "{ran:?}");
    let ran = run_at(&format!("127.0.0.1:1,{address}"), &["task", "list"]).await;
    assert_eq!(ran.code, 0, "it may stand beside others: {ran:?}");

    // Another node with the same socket path fails as it would for a port that is in use.
    let mut other = NodeConfig::embedded("n2", &free_addresses(1)[0], &cluster.dir.path().join("n2"));
    other.set("node.socket", &format!("{path:?}"));
    let mut other = Node::new(other, cluster.dir.path());
    other.spawn();
    let (status, _) = other.ended(SOON).await;
    let log = other.log();
    assert_eq!(status.code(), Some(69), "{log}");
    assert!(
        log.contains(&format!("{}: another process is listening on the socket", path.display())),
        "{log}"
    );
    assert!(log.contains("set node.socket to a different path"), "{log}");
    assert_eq!(run_at(&address, &["cluster", "status"]).await.code, 0);

    cluster.nodes[0].kill();
    assert!(path.exists());
    let ran = run_at(&address, &["cluster", "status"]).await;
    ran.refused(5, &[&format!("cannot reach {address}: Connection refused"), "--addr"]);
    cluster.nodes[0].spawn();
    cluster.healthy(1).await;
    assert_eq!(run_at(&address, &["cluster", "status"]).await.code, 0, "the dead one's file is replaced");
    assert_eq!(cluster.nodes[0].stop().await.0.code(), Some(0));
    assert!(!path.exists());
}

/// Idle connections exhaust the node's file descriptors, except those that it reserves for its Unix socket.
#[tokio::test]
async fn a_flood_of_the_port_leaves_the_socket_open() {
    let (mut cluster, path) = with_socket();
    let node = &mut cluster.nodes[0];
    let config = node.config_path().to_str().unwrap().to_owned();
    node.program = "/bin/sh".into();
    node.typed(&["-c", "ulimit -n 256; exec \"$@\"", "sh", TASKD, "serve", "--config", &config]);
    node.spawn();
    cluster.healthy(1).await;
    let (port, enough) = (cluster.nodes[0].address.parse().unwrap(), Arc::new(AtomicBool::new(false)));
    let flood = std::thread::spawn({
        let enough = Arc::clone(&enough);
        move || {
            let mut open = VecDeque::new();
            while !enough.load(Ordering::Relaxed) {
                // Once the node stops accepting, each of these connections times out.
                open.extend(TcpStream::connect_timeout(&port, Duration::from_millis(20)).ok());
                if open.len() > FLOOD {
                    open.pop_front();
                }
            }
        }
    });
    cluster.nodes[0].logged("Too many open files", 1, SOON).await;
    let mut asked = Vec::new();
    for _ in 0..10 {
        asked.push(run_at(&format!("unix:{}", path.display()), &["cluster", "status"]).await);
    }
    enough.store(true, Ordering::Relaxed);
    flood.join().unwrap();
    assert!(asked.iter().all(|ran| ran.code == 0), "{asked:?}");
}

/// Uses the defaults: root's node on port 10601, and commands without an address. The test has its own network namespace and
/// `/run`, because the defaults apply to the whole machine.
#[test]
fn without_an_address_commands_find_the_node_of_their_machine() {
    let Some(machine) = Space::create("link set lo up\n") else { return };
    machine.enter(async || {
        unshare(CloneFlags::CLONE_NEWNS).unwrap();
        for mount in ["--make-rprivate /", "-t tmpfs tmpfs /run"] {
            assert!(Command::new("mount").args(mount.split(' ')).status().unwrap().success());
        }
        let dir = tempfile::tempdir().unwrap();
        std::fs::set_permissions(dir.path(), Permissions::from_mode(0o755)).unwrap();
        let program = dir.path().join("taskd");
        std::fs::copy(TASKD, &program).unwrap();
        let mut config = NodeConfig::embedded("n1", "127.0.0.1:10601", &dir.path().join("n1"));
        config.unset("node.socket");
        let mut node = Node::new(config, dir.path());
        let socket = Path::new("/run/taskd/taskd.sock");
        node.spawn();
        until("the node is healthy", SOON, async || {
            (run(&["cluster", "status"]).await.code == 0).then_some(())
        })
        .await;
        assert!(socket.exists());

        // The port is unreachable, so the responses for every user must come through the socket.
        let lo = |state: &str| machine_ip(&["link", "set", "lo", state]);
        let status = ["cluster", "status", "-o", "json"];
        let nobody = ["setpriv", "--reuid", "65534", "--regid", "65534", "--clear-groups", "--"];
        lo("down");
        for before in [&[][..], &nobody] {
            let (_, stdout, stderr) = as_typed(before, &program, &status);
            assert!(stdout.contains("\"answered_by\": \"n1\""), "{before:?}: {stdout} {stderr}");
        }
        lo("up");

        // A client in another network namespace that shares `/run` must not use the socket.
        for user in [&[][..], &nobody] {
            let before = [&["unshare", "--net"], user].concat();
            let (code, _, stderr) = as_typed(&before, &program, &status);
            assert_eq!(code, 5, "{before:?}: {stderr}");
            assert!(stderr.contains("cannot reach 127.0.0.1:10601"), "{before:?}: {stderr}");
        }

        // The stale socket of a killed daemon does no harm, even if the next daemon has no socket.
        node.kill();
        assert!(socket.exists());
        node.environment.insert("TASKD_NODE__SOCKET".to_owned(), String::new());
        node.spawn();
        until("the port answers", SOON, async || (run(&["cluster", "status"]).await.code == 0).then_some(()))
            .await;
        assert_eq!(node.stop().await.0.code(), Some(0));
        node.environment.clear();
        node.spawn();
        node.logged("listening on Unix socket", 2, SOON).await;
        assert_eq!(node.stop().await.0.code(), Some(0));
        assert!(!socket.exists());
    });
}

fn machine_ip(words: &[&str]) {
    assert!(Command::new("ip").args(words).status().unwrap().success(), "{words:?}");
}

/// Runs `BEFORE… PROGRAM ARGS…`, and returns the exit code, stdout and stderr.
fn as_typed(before: &[&str], program: &Path, args: &[&str]) -> (i32, String, String) {
    let words = [before, &[program.to_str().unwrap()], args].concat();
    let done = release(Path::new(words[0]), &words[1..]).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (done.status.code().unwrap_or(-1), text(done.stdout), text(done.stderr))
}
