//! A cluster that is starved of CPU time loses its leases, reports why, and recovers without a restart.

mod cpu_limit;

use std::fs;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use harness::cluster::{Cluster, Host, RunDir, Service};
use harness::{Interrupt, Network, process};

use self::cpu_limit::CpuLimit;

const NODES: [&str; 5] = ["n1", "n2", "n3", "n4", "n5"];
const KEEPER: Ipv4Addr = Ipv4Addr::new(10, 97, 0, 100);
const VIP: &str = "10.97.0.200";

/// The CPU time per 200 ms that all nodes share while they are starved.
const QUOTA: Duration = Duration::from_millis(1);
/// The guaranteed time from the end of the starvation to a healthy and quiet cluster.
const RECOVERY_MAX: Duration = Duration::from_secs(15);
/// The period over which new connections are counted.
const WINDOW: Duration = Duration::from_secs(3);
/// The timeout of the waits that are not under test.
const SETUP_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval between two checks of the virtual IP's holders.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);

const STARVED: &str = "starved of CPU time";

#[test]
fn a_starved_cluster_recovers_without_a_restart() {
    starve(0, Duration::from_secs(12));
}

#[test]
#[ignore = "long: starves five nodes for 30 s"]
fn a_cluster_that_is_starved_for_30_s_recovers_without_a_restart() {
    starve(1, Duration::from_secs(30));
}

/// `number` distinguishes the network from those of other tests in this process.
fn starve(number: usize, duration: Duration) {
    let limit = match CpuLimit::create() {
        Ok(limit) => limit,
        Err(error) => {
            return harness::skip(&format!("a CPU limit needs root and the cgroup controller: {error}"));
        }
    };
    let Some(_) = harness::program_or_skip("ip").and(harness::program_or_skip("nft")) else { return };
    let mut cluster = start(number);
    let tables = Tables::of(&cluster);
    let interrupt = cluster.interrupt.clone();
    interrupt.poll("the assignment of the address", SETUP_TIMEOUT, || Ok(tables.holders().pop())).unwrap();
    let epoch = cluster.wait_leader(SETUP_TIMEOUT).unwrap().epoch;
    // The first window can include connections of the start.
    let idle = tables.new_connections().min(tables.new_connections());

    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let _done = SetOnDrop(&is_done);
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                let holders = tables.holders();
                assert!(holders.len() <= 1, "{holders:?} have {VIP} at the same time");
                thread::sleep(CHECK_INTERVAL);
            }
        });
        // This includes the address guards.
        cluster.nodes.iter().flat_map(|node| node.host.pids()).for_each(|pid| limit.add(pid).unwrap());
        limit.set(Some(QUOTA)).unwrap();
        thread::sleep(duration);
        // Even without a quota, the nodes in one group would compete with other processes as if they were one.
        drop(limit);
        let released = Instant::now();

        let report = cli(&cluster, &["cluster", "status"]).stdout;
        let healthy = cluster.client().wait("a healthy cluster", RECOVERY_MAX, &interrupt, |status| {
            cluster.nodes.iter_mut().try_for_each(|node| node.check_alive())?;
            Ok(status.is_some_and(|status| status.health == "healthy" && status.members.len() == NODES.len())
                && tables.holders().len() == 1)
        });
        let leader = healthy.unwrap().leader.unwrap();
        eprintln!("healthy {:?} after the release", released.elapsed());
        assert!(leader.epoch > epoch, "the leader kept its lease, so the starvation was too mild");
        assert!(released.elapsed() <= RECOVERY_MAX, "the cluster recovered too late");
        assert!(report.contains(STARVED), "{report}");
        loop {
            let (since, opened) = (released.elapsed(), tables.new_connections());
            eprintln!(
                "{opened} new connections in {WINDOW:?} from {since:?} after the release; {idle} when idle"
            );
            assert!(since <= RECOVERY_MAX, "the nodes are still reconnecting");
            // The periodic probes are not aligned with the windows.
            if opened <= idle + NODES.len() as u64 {
                break;
            }
        }
    });

    assert_eq!(cluster.ended().unwrap(), []);
    for node in &cluster.nodes {
        let log = fs::read_to_string(node.process.log()).unwrap();
        assert!(log.contains(&format!("this node is {STARVED}")), "{}:\n{log}", node.id);
        assert!(!log.contains("is hung"), "{}:\n{log}", node.id);
    }
    run(&cluster, &["task", "submit", "--all-nodes", "--wait", "--", "true"]);
    cluster.stop().unwrap();
}

/// Starts five nodes with TLS, the default timeouts and a virtual IP.
fn start(number: usize) -> Cluster {
    let nodes = NODES.into_iter().zip(1..).map(|(id, last)| (id.to_owned(), Ipv4Addr::new(10, 97, 0, last)));
    let hosts: Vec<_> = nodes.clone().chain([("keeper".to_owned(), KEEPER)]).collect();
    let net = Arc::new(Network::create(number, &hosts).unwrap());
    let taskd = Path::new(env!("CARGO_BIN_EXE_taskd"));
    let dir = RunDir::create(&std::env::temp_dir().join("taskd-starvation")).unwrap();
    let keeper = Host::on(&net, "keeper");
    let service =
        Service::keeper(taskd, dir.path(), &(keeper.clone(), SocketAddrV4::new(KEEPER, 2181)), keeper);
    let mut cluster = Cluster::new(taskd.to_owned(), service, dir, &Interrupt::default()).unwrap();
    for (id, address) in nodes {
        let mut config = cluster.config(&id, &format!("{address}:10601"));
        config.set_quoted("node.socket", cluster.dir().join(format!("{id}.sock")));
        config.set_quoted("tls.cert", cluster.certificate(&id).unwrap());
        config.set_quoted("vip.backend", "netlink");
        config.set("exec.allow", "true");
        let node = cluster.add(config, Host::on(&net, &id)).unwrap();
        // Clients use the socket, so that they need no certificate and open no TCP connection.
        node.address = format!("unix:{}", node.data_dir.with_extension("sock").display());
    }
    cluster.start(SETUP_TIMEOUT).unwrap();
    let file = cluster.dir().join("vips.toml");
    fs::write(&file, format!("[service.web]\nvips = [{{ address = \"{VIP}/24\", interface = \"eth0\" }}]\n"))
        .unwrap();
    run(&cluster, &["config", "apply", file.to_str().unwrap()]);
    cluster
}

fn cli(cluster: &Cluster, args: &[&str]) -> process::Output {
    let mut command = Host::Child.command(&cluster.program);
    command.env("TASKD_ADDR", &cluster.nodes[0].address).args(args);
    process::output(&mut command, SETUP_TIMEOUT).unwrap()
}

fn run(cluster: &Cluster, args: &[&str]) {
    let output = cli(cluster, args);
    assert!(output.status.success(), "{args:?}: {}", output.stderr);
}

/// The kernel's network tables of each node, which can be read while the node is starved.
struct Tables(Vec<(String, PathBuf)>);

impl Tables {
    fn of(cluster: &Cluster) -> Self {
        let dir = |pid| PathBuf::from(format!("/proc/{pid}/net"));
        Self(cluster.nodes.iter().map(|node| (node.id.clone(), dir(node.process.pid().unwrap()))).collect())
    }

    /// Returns the nodes that have the virtual IP. Reads their tables twice, so that a move between two reads is not an overlap.
    fn holders(&self) -> Vec<&str> {
        let leaf = format!("|-- {VIP}\n");
        let holds = |(_, dir): &&(String, PathBuf)| {
            fs::read_to_string(dir.join("fib_trie")).is_ok_and(|routes| routes.contains(&leaf))
        };
        let first: Vec<_> = self.0.iter().filter(holds).collect();
        first.into_iter().filter(holds).map(|(id, _)| id.as_str()).collect()
    }

    /// Counts the TCP connections that the nodes open in the next [`WINDOW`]. Each one to a node needs a TLS handshake.
    fn new_connections(&self) -> u64 {
        let opened = |(id, dir): &(String, PathBuf)| {
            let table = fs::read_to_string(dir.join("snmp")).unwrap_or_else(|_| panic!("{id} has exited"));
            let mut rows = table.lines().filter(|line| line.starts_with("Tcp:")).map(str::split_whitespace);
            let mut columns = rows.next().unwrap().zip(rows.next().unwrap());
            columns.find(|(name, _)| *name == "ActiveOpens").unwrap().1.parse::<u64>().unwrap()
        };
        let before: u64 = self.0.iter().map(opened).sum();
        thread::sleep(WINDOW);
        self.0.iter().map(opened).sum::<u64>() - before
    }
}

/// Stops the observer even if the test panics.
struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
