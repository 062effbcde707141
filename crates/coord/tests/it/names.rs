//! Resolving ZooKeeper by name, with an unavailable name server, an unresponsive address and a hosts file. Runs in separate
//! network and mount namespaces, so it needs root.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use clock::BootClock;
use coord::{ClientRuntime, ConnectError, Options, Session};
use harness::{Keeper, Stopwatch, Zoo};
use nix::sched::{CloneFlags, unshare};

/// The address of the ZooKeeper server.
const SERVER: Ipv4Addr = Ipv4Addr::new(10, 99, 0, 1);

/// The address of the name server.
const NAMES: &str = "10.99.0.53";

/// Addresses whose packets are dropped by the interface that they are routed to.
const DEAD: [&str; 2] = ["10.99.1.66", "fd99::66"];

/// A dead name server costs the resolver 5 s, and a dead address the client 1.6 s per attempt.
const SOON: Duration = Duration::from_secs(20);

fn run(program: &str, args: &[&str]) {
    let done = Command::new(program).args(args).status().expect("it can be started");
    assert!(done.success(), "{program} {args:?}");
}

/// Moves this thread and its descendants into new network and mount namespaces with the given resolver configuration.
fn own_machine(dir: &Path, name_servers: &[&str], hosts: &str) -> bool {
    let Some(_) = harness::program_or_skip("ip") else { return false };
    let own = CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS;
    if !nix::unistd::Uid::effective().is_root() || unshare(own).is_err() {
        harness::skip("network and mount namespaces need root");
        return false;
    }
    run("mount", &["--make-rprivate", "/"]);
    let servers: String = name_servers.iter().map(|server| format!("nameserver {server}\n")).collect();
    for (name, text) in
        [("resolv.conf", servers.as_str()), ("hosts", hosts), ("nsswitch.conf", "hosts: files dns\n")]
    {
        let (file, target) = (dir.join(name), format!("/etc/{name}"));
        std::fs::write(&file, text).expect("it can be written");
        if Path::new(&target).exists() {
            run("mount", &["--bind", file.to_str().expect("it is text"), &target]);
        }
    }
    run("ip", &["link", "set", "lo", "up"]);
    for address in [&format!("{SERVER}/32"), NAMES] {
        run("ip", &["address", "add", address, "dev", "lo"]);
    }
    run("ip", &["link", "add", "void", "type", "veth", "peer", "name", "hole"]);
    run("ip", &["link", "set", "hole", "up"]);
    run("ip", &["link", "set", "void", "up"]);
    run("ip", &["address", "add", "10.99.1.1/24", "dev", "void"]);
    run("ip", &["address", "add", "fd99::1/64", "dev", "void", "nodad"]);
    for address in DEAD {
        // A static neighbor entry prevents a "host unreachable" error.
        run("ip", &["neighbour", "add", address, "lladdr", "02:00:00:00:00:66", "dev", "void"]);
    }
    true
}

/// A name server that resolves `zk` to the dead addresses, followed by the server's. Stops when dropped.
struct NameServer {
    ends: Arc<AtomicBool>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl NameServer {
    fn start() -> Self {
        let socket = UdpSocket::bind((NAMES, 53)).expect("the port is free in a network of its own");
        socket.set_read_timeout(Some(Duration::from_millis(100))).expect("it can be set");
        let ends = Arc::new(AtomicBool::new(false));
        let ended = Arc::clone(&ends);
        let thread = std::thread::spawn(move || {
            let mut query = [0; 512];
            while !ended.load(Ordering::Relaxed) {
                if let Ok((length, from)) = socket.recv_from(&mut query) {
                    socket.send_to(&answer(&query[..length]), from).expect("it can be answered");
                }
            }
        });
        Self { ends, thread: Some(thread) }
    }
}

impl Drop for NameServer {
    fn drop(&mut self) {
        self.ends.store(true, Ordering::Relaxed);
        self.thread.take().map(std::thread::JoinHandle::join);
    }
}

/// Builds the response to a query with one question, according to RFC 1035.
fn answer(query: &[u8]) -> Vec<u8> {
    let name = query[12..].iter().position(|byte| *byte == 0).expect("the name ends") + 13;
    let (question, kind) = (&query[12..name + 4], query[name + 1]);
    let address = |text: &str| match text.parse().expect("it is an address") {
        std::net::IpAddr::V4(address) => address.octets().to_vec(),
        std::net::IpAddr::V6(address) => address.octets().to_vec(),
    };
    let records = match (question.starts_with(b"\x02zk\0"), kind) {
        (true, 1) => vec![address(DEAD[0]), SERVER.octets().to_vec()],
        (true, 28) => vec![address(DEAD[1])],
        _ => Vec::new(),
    };
    let missing = if question.starts_with(b"\x02zk\0") { 0 } else { 3 };
    let mut reply =
        [&query[..2], &[0x81, 0x80 | missing, 0, 1, 0, records.len() as u8, 0, 0, 0, 0], question].concat();
    for record in records {
        // The question's name, its type, class IN, one minute.
        reply.extend([0xc0, 12, 0, kind, 0, 1, 0, 0, 0, 60, 0, record.len() as u8]);
        reply.extend(record);
    }
    reply
}

/// Retries opening a session, as a node does, and returns the elapsed time without the machine's delays.
async fn joins(runtime: &Arc<ClientRuntime>, hosts: &str) -> Duration {
    let options = Options::new(hosts, "/taskd");
    let began = Stopwatch::start();
    loop {
        match Session::connect(&options, Arc::clone(runtime), BootClock::shared()).await {
            Ok(session) => {
                let took = began.elapsed().saturating_sub(began.lost());
                session.close(SOON).await.expect("it closes");
                return took;
            }
            Err(error) => assert!(error.is_transient() && began.elapsed() < SOON, "{error}"),
        }
    }
}

fn test(name_servers: &[&str], hosts: &str, body: impl AsyncFnOnce(Arc<ClientRuntime>, SocketAddr)) {
    let dir = tempfile::tempdir().expect("a directory");
    if !own_machine(dir.path(), name_servers, hosts) {
        return;
    }
    let _names = NameServer::start();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let keeper = Keeper::start_with(Zoo::at(SERVER)).await;
        let address = keeper.hosts().parse().expect("it is an address");
        body(ClientRuntime::start().expect("threads can be started"), address).await;
    });
}

#[test]
fn the_first_addresses_are_dead() {
    test(&[NAMES], "", async |runtime, server| {
        joins(&runtime, &format!("zk:{}", server.port())).await;
    });
}

#[test]
fn the_first_name_server_is_down_too() {
    test(&[DEAD[0], NAMES], "", async |runtime, server| {
        let hosts = format!("zk:{}", server.port());
        joins(&runtime, &hosts).await;
        // The result is cached, so later sessions wait neither for a name server nor for a dead address.
        for _ in 0..3 {
            let took = joins(&runtime, &hosts).await;
            assert!(took < Duration::from_millis(1_500), "{took:?}");
        }
    });
}

#[test]
fn a_hosts_file_names_the_server_beside_a_dead_address() {
    let hosts = format!("{} zk.example\n{SERVER} zk.example\n", DEAD[0]);
    test(&[DEAD[0]], &hosts, async |runtime, server| {
        joins(&runtime, &format!("zk.example:{}", server.port())).await;
    });
}

#[test]
fn a_name_that_leads_nowhere_is_named() {
    test(&[NAMES], "", async |runtime, _| {
        let refused =
            Session::connect(&Options::new("nowhere", "/taskd"), runtime, BootClock::shared()).await;
        let error = refused.expect_err("there is no such name");
        assert!(matches!(error, ConnectError::Names { .. }) && error.is_transient(), "{error}");
        assert!(error.to_string().contains("getent hosts"), "{error}");
    });
}
