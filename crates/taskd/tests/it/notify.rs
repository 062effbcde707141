//! A node's notifications to the service manager that started it.

use std::net::{TcpListener, TcpStream};
use std::os::unix::net::UnixDatagram;
use std::time::{Duration, Instant};

use harness::Daemon;
use nix::sys::signal::Signal;

use crate::support::node::taskd;
use crate::support::{Cluster, SOON};

/// The manager's socket.
struct Manager(UnixDatagram);

impl Manager {
    /// Reads messages until one of them contains `part`.
    fn hears(&self, part: &str) -> String {
        let (until, mut heard) = (Instant::now() + SOON, Vec::new());
        let mut bytes = [0; 8_192];
        loop {
            let left = until.saturating_duration_since(Instant::now()).max(Duration::from_millis(1));
            self.0.set_read_timeout(Some(left)).unwrap();
            let Ok(length) = self.0.recv(&mut bytes) else { panic!("no {part}: {heard:#?}") };
            let message = String::from_utf8(bytes[..length].to_vec()).unwrap();
            if message.contains(part) {
                return message;
            }
            heard.push(message);
        }
    }
}

#[test]
fn a_node_is_ready_when_it_listens_and_says_how_the_cluster_is() {
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("notify");
    let manager = Manager(UnixDatagram::bind(&socket).unwrap());
    let address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
    // This ZooKeeper is not running. If readiness depended on it, the service manager would kill the node.
    let mut command = taskd(&["serve", "--node-id", "n1", "--coordination", "127.0.0.1:1"]);
    command.args(["--listen", &address, "--data-dir"]).arg(dir.path().join("data"));
    command
        .env("NOTIFY_SOCKET", &socket)
        .env("WATCHDOG_USEC", "4000000")
        .env("TASKD_VIP__BACKEND", "dry-run");
    let mut node = Daemon::new("the node", dir.path().join("log"));
    node.start(&mut command).unwrap();

    manager.hears("READY=1");
    TcpStream::connect(&address).expect("a node that is ready listens");
    let status = manager.hears("STATUS=");
    assert!(status.starts_with("STATUS=NO LEADER") && status.lines().count() == 1, "{status}");
    for _ in 0..3 {
        manager.hears("WATCHDOG=1");
    }

    node.signal(Signal::SIGTERM).unwrap();
    let stopping = manager.hears("STOPPING=1");
    assert!(stopping.contains("EXTEND_TIMEOUT_USEC=10000000"), "{stopping}");
    manager.hears("STATUS=stopped");
    assert!(node.wait(SOON).unwrap().unwrap().success(), "{}", node.last_words());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_of_a_large_cluster_gets_its_status_line_from_the_leader() {
    let mut cluster = Cluster::prepare(8, |_| ()).await;
    let mut follower = cluster.nodes.pop().unwrap();
    let cluster = cluster.started().await;
    assert_eq!(cluster.cli(&["cluster", "pause"]).await.code, 0);
    let socket = cluster.dir.path().join("notify");
    let manager = Manager(UnixDatagram::bind(&socket).unwrap());
    let with_manager = |mut command: std::process::Command| {
        command.env("NOTIFY_SOCKET", &socket);
        command
    };
    follower.start_with(with_manager).unwrap();

    // Only the leader has the setting.
    let status = tokio::task::block_in_place(|| manager.hears(", 8 members; the cluster is paused"));
    assert!(status.starts_with("STATUS=HEALTHY"), "{status}");
}
