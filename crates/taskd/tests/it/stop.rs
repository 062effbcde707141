//! SIGTERM at random moments: the process always exits in time, with the right exit code, and leaves nothing behind.

use std::ops::Range;
use std::os::unix::process::ExitStatusExt;
use std::process::Command;
use std::time::Duration;

use crate::support::node::{TASKD, taskd};
use crate::support::{Cluster, Node, NodeConfig, SOON, free_addresses, processes_with};
use harness::{Daemon, until};
use nix::fcntl::OFlag;
use nix::sys::signal::Signal;
use nix::sys::stat::Mode;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// The default of `stop.deadline`, plus a margin for the watchdog and a busy machine.
const DEADLINE: Duration = Duration::from_millis(5000 + 500);

/// The environment variable that sets the seed, to reproduce a failure.
const SEED: &str = "TASKD_TEST_SEED";

/// A source of random delays that prints its seed.
struct Moments(StdRng);

impl Moments {
    fn new() -> Self {
        let seed = std::env::var(SEED).ok().map_or_else(rand::random, |seed| seed.parse().unwrap());
        eprintln!("moments drawn with {SEED}={seed}");
        Self(StdRng::seed_from_u64(seed))
    }

    /// Sleeps for a random time, because the timing of the signal is under test.
    async fn pass(&mut self, milliseconds: Range<u64>) -> Duration {
        let pause = Duration::from_millis(self.0.random_range(milliseconds));
        tokio::time::sleep(pause).await;
        pause
    }
}

/// Sends SIGTERM `times` times and checks how the process exits.
async fn stops(node: &mut Node, times: usize, codes: &[i32], moment: &str) {
    let logged = node.log().len();
    for _ in 0..times {
        node.signal(Signal::SIGTERM);
    }
    let (status, took) = node.ended(Duration::from_secs(30)).await;
    let left = node.shims();
    eprintln!("{moment}: {status} after {took:?}");
    assert!(took < DEADLINE, "{moment}: {status} after {took:?}\n{}", &node.log()[logged..]);
    // Before its first log line, a process has nothing to clean up and does not catch signals yet.
    let unborn = status.signal() == Some(15) && node.log().len() == logged;
    let right = status.code().is_some_and(|code| codes.contains(&code));
    assert!(right || unborn, "{moment}: {status} after {took:?}\n{}", &node.log()[logged..]);
    assert!(left.is_empty(), "{moment}: it left {left:?}");
}

#[tokio::test]
async fn during_boot_with_zookeeper_unreachable() {
    let mut moments = Moments::new();
    let dir = tempfile::tempdir().unwrap();
    let address = free_addresses(1).remove(0);
    // Port 1 refuses connections, and the listener never accepts or responds.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    for hosts in ["127.0.0.1:1".to_owned(), silent.local_addr().unwrap().to_string()] {
        let config = NodeConfig::new("n1", &address, &hosts, &dir.path().join("n1"));
        let mut node = Node::new(config, dir.path());
        for range in [0..1, 0..60, 20..150, 100..1000, 500..3000, 2000..5000] {
            node.spawn();
            let after = moments.pass(range).await;
            stops(&mut node, 1, &[0], &format!("{hosts}, {after:?} after the start")).await;
        }
    }
}

#[tokio::test]
async fn while_the_signal_handlers_are_installed() {
    if !harness::process::succeeds(Command::new("strace").arg("-V")) {
        return harness::skip("injecting a signal needs strace: apt-get install strace");
    }
    let address = free_addresses(1).remove(0);
    for command in [&["serve", "--embedded"][..], &["keeper"]] {
        // The signal follows each call in turn, and terminates the process until a call installs its handler.
        for call in 1.. {
            let dir = tempfile::tempdir().unwrap();
            let mut strace = Command::new("strace");
            strace.args(["-D", "-e", "trace=rt_sigaction", "-e"]);
            strace.arg(format!("inject=rt_sigaction:signal=SIGTERM:when={call}"));
            strace
                .arg(TASKD)
                .args(command)
                .args(["--listen", &address, "--data-dir"])
                .arg(dir.path().join("data"));
            let mut daemon = Daemon::new(command[0], dir.path().join("log"));
            daemon.start(&mut strace).unwrap();
            let what = format!("{} exits after a signal at call {call}", command[0]);
            let status = until(&what, SOON, async || daemon.ended().unwrap()).await;
            if status.signal() != Some(15) {
                assert!(status.success(), "{what}: {status}\n{}", daemon.last_words());
                break;
            }
        }
    }
}

#[tokio::test]
async fn while_the_startup_waits_for_the_configuration_file() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("taskd.toml");
    nix::unistd::mkfifo(&file, Mode::S_IRWXU).unwrap();
    let mut daemon = Daemon::new("the node", dir.path().join("log"));
    daemon.start(taskd(&["serve", "--config"]).arg(&file)).unwrap();
    let open = async || nix::fcntl::open(&file, OFlag::O_WRONLY | OFlag::O_NONBLOCK, Mode::empty()).ok();
    let _writer = until("the node reads its configuration", SOON, open).await;
    daemon.signal(Signal::SIGTERM).unwrap();
    let status = until("the node exits", SOON, async || daemon.ended().unwrap()).await;
    assert_eq!(status.signal(), Some(15), "{}", daemon.last_words());
}

#[tokio::test]
async fn while_a_reload_waits_for_the_disk() {
    let mut cluster = Cluster::embedded(|_| ());
    cluster.nodes[0].spawn();
    cluster.healthy(1).await;
    let node = &mut cluster.nodes[0];
    let file = node.config_path();
    std::fs::remove_file(file).unwrap();
    nix::unistd::mkfifo(file, Mode::S_IRWXU).unwrap();
    node.signal(Signal::SIGHUP);
    // This succeeds once the node has opened the pipe, and keeps its read from returning.
    let open = async || nix::fcntl::open(file, OFlag::O_WRONLY | OFlag::O_NONBLOCK, Mode::empty()).ok();
    let _writer = until("the node reads its configuration", SOON, open).await;
    stops(node, 1, &[0], "during a reload").await;
}

#[tokio::test]
async fn while_joining_leading_and_running_tasks() {
    let mut moments = Moments::new();
    let mut cluster = Cluster::prepare(1, |_| ()).await;
    for range in [0..40, 20..80, 20..80, 40..150, 40..150, 100..300, 100..300, 200..1000] {
        cluster.nodes[0].spawn();
        let after = moments.pass(range).await;
        stops(&mut cluster.nodes[0], 1, &[0], &format!("{after:?} after the start")).await;
    }
    // Tasks that ignore SIGTERM are killed after their grace period; a second SIGTERM changes nothing.
    for (times, range) in [(1, 0..1), (2, 0..300), (1, 200..2500)] {
        cluster.nodes[0].spawn();
        cluster.healthy(1).await;
        let ids = stubborn(&cluster).await;
        let after = moments.pass(range).await;
        let moment = format!("{times} times {after:?} after its tasks");
        stops(&mut cluster.nodes[0], times, &[0], &moment).await;
        nothing_left_of(&ids);
    }
    // The node stopped gracefully, so its tasks are not lost and run again.
    cluster.nodes[0].spawn();
    cluster.healthy(1).await;
    let page = cluster.cli(&["task", "list", "-o", "json"]).await.json();
    assert_eq!(page["total"], 6, "{page:#}");
    for task in page["tasks"].as_array().unwrap() {
        let id = task["id"].as_str().unwrap();
        assert_eq!(cluster.cli(&["task", "cancel", id]).await.code, 0);
        cluster.reaches(id, &["cancelled"]).await;
    }
}

#[tokio::test]
async fn while_zookeeper_is_silent() {
    let mut moments = Moments::new();
    let mut cluster = Cluster::prepare_own(1).await;
    for range in [0..1, 0..1500, 1000..3000, 2500..6000] {
        cluster.nodes[0].spawn();
        cluster.healthy(1).await;
        let ids = stubborn(&cluster).await;
        cluster.coordinator().pause();
        let after = moments.pass(range).await;
        let moment = format!("leading, ZooKeeper silent for {after:?}");
        // A session that cannot be closed is left to expire, and the stop still meets its deadline.
        stops(&mut cluster.nodes[0], 1, &[0], &moment).await;
        nothing_left_of(&ids);
        cluster.coordinator().resume();
    }
    cluster.coordinator().pause();
    for range in [0..300, 1000..4000] {
        cluster.nodes[0].spawn();
        let after = moments.pass(range).await;
        stops(&mut cluster.nodes[0], 1, &[0], &format!("joining a silent ZooKeeper for {after:?}")).await;
    }
    cluster.coordinator().resume();
}

#[tokio::test]
async fn with_its_own_coordination_service() {
    let mut moments = Moments::new();
    let mut cluster = Cluster::embedded(|_| ());
    for range in [0..1, 0..40, 20..80, 20..80, 40..150, 100..300, 200..1000] {
        cluster.nodes[0].spawn();
        let after = moments.pass(range).await;
        stops(&mut cluster.nodes[0], 1, &[0], &format!("{after:?} after the start")).await;
    }
    for (times, range) in [(1, 0..1), (2, 0..300)] {
        cluster.nodes[0].spawn();
        cluster.healthy(1).await;
        let ids = stubborn(&cluster).await;
        let after = moments.pass(range).await;
        let moment = format!("{times} times {after:?} after its tasks");
        stops(&mut cluster.nodes[0], times, &[0], &moment).await;
        nothing_left_of(&ids);
    }
}

/// Starts two tasks that ignore SIGTERM, one of them with a grandchild in its own session.
async fn stubborn(cluster: &Cluster) -> Vec<String> {
    let mut ids = Vec::new();
    for detached in ["", "setsid"] {
        let script = "trap '' TERM; echo up; while :; do sleep 0.1; done # $TASKD_TASK_ID";
        let line = format!("{detached} sh -c \"{script}\" & wait");
        ids.push(cluster.submit(&["--", "sh", "-c", &format!("trap '' TERM; {line}")]).await);
    }
    for id in &ids {
        until("the task runs", SOON, async || {
            let ran = cluster.cli(&["task", "logs", id]).await;
            ran.stdout.contains("up").then_some(())
        })
        .await;
        assert!(!processes_with(id).is_empty(), "the task's processes can be found");
    }
    assert!(!cluster.nodes[0].shims().is_empty(), "its shims can be found");
    ids
}

fn nothing_left_of(ids: &[String]) {
    for id in ids {
        let left = processes_with(id);
        assert!(left.is_empty(), "of task {id} there is {left:?}");
    }
}
