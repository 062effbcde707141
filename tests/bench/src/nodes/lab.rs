//! A cluster with a network namespace for each node, and the checks that it does no harm.

use std::fs;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::cluster::{Cluster, Host, Node, RunDir, Service, Settings};
use harness::{Daemon, Interrupt, Network, process};
use serde_json::Value;

const ZOOKEEPER: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(10, 96, 0, 250), 2181);
const VIP: &str = "10.96.0.200";
/// The timeout of a join, of a recovery and of a command.
const TIMEOUT: Duration = Duration::from_secs(120);
/// The interval between two requests for the status, each of which queries every node.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);
/// The limit of the kernel's neighbor table, which all namespaces share.
const NEIGHBORS_MAX: &str = "/proc/sys/net/ipv4/neigh/default/gc_thresh3";

#[derive(Debug)]
pub(super) struct Lab {
    pub(super) cluster: Cluster,
    /// Logs the address changes of the first node.
    monitor: Daemon,
}

impl Lab {
    /// Prepares all nodes, and starts the first one, which leads and holds the address. `number` distinguishes the network.
    pub(super) fn start(
        number: usize,
        nodes: u8,
        program: &Path,
        dir: RunDir,
        interrupt: &Interrupt,
    ) -> Result<Self> {
        let needed = (u32::from(nodes) + 1).pow(2);
        let available: u32 = fs::read_to_string(NEIGHBORS_MAX)?.trim().parse()?;
        ensure!(
            needed <= available,
            "{nodes} nodes need {needed} neighbor entries: raise {NEIGHBORS_MAX} and the two lower thresholds"
        );

        let nodes = (1..=nodes).map(|last| (format!("n{last}"), Ipv4Addr::new(10, 96, 0, last)));
        let hosts: Vec<_> = nodes.clone().chain([("zk".to_owned(), *ZOOKEEPER.ip())]).collect();
        let net = Arc::new(Network::create(number, &hosts)?);
        let server = Host::on(&net, "zk");
        let settings = Settings { tick: Duration::from_secs(1), heap_mib: 512, ..Settings::DEFAULT };
        let service = Service::zookeeper(dir.path(), &[(server.clone(), ZOOKEEPER)], server, settings)?;
        let mut cluster = Cluster::new(program.to_owned(), service, dir, interrupt)?;
        for (id, address) in nodes {
            let mut config = cluster.config(&id, &format!("{address}:10601"));
            let socket = cluster.dir().join(format!("{id}.sock"));
            config.set_quoted("node.socket", &socket);
            config.set_quoted("tls.cert", cluster.certificate(&id)?);
            config.set("exec.allow", "true");
            config.unset("vip.backend");
            cluster.add(config, Host::on(&net, &id))?.address = format!("unix:{}", socket.display());
        }
        let first = cluster.nodes.first_mut().context("the cluster has no node")?;
        first.start()?;
        first.wait_leader(TIMEOUT, interrupt)?;
        let mut command = first.host.command("ip");
        let mut monitor = Daemon::new("ip monitor", cluster.dir().join("addresses.log"));
        monitor.start(command.args(["-o", "monitor", "address"]))?;

        let file = cluster.dir().join("vips.toml");
        let vips = format!("vips = [{{ address = \"{VIP}/24\", interface = \"eth0\" }}]");
        fs::write(&file, format!("[service.s]\n{vips}\npriority = {{ n1 = 150, n2 = 100 }}\n"))?;
        let lab = Self { cluster, monitor };
        lab.command(&["config", "apply", &file.to_string_lossy()])?;
        interrupt.poll("the address", TIMEOUT, || Ok(lab.address_events()?.contains(VIP).then_some(())))?;
        Ok(lab)
    }

    /// Starts the other nodes together, and waits until the cluster is ready.
    pub(super) fn join(&mut self) -> Result<()> {
        self.cluster.nodes.iter_mut().skip(1).try_for_each(Node::start)?;
        self.wait_ready()
    }

    /// Waits until the cluster is healthy, has every node, and would survive an outage.
    pub(super) fn wait_ready(&mut self) -> Result<()> {
        self.cluster.interrupt.clone().poll("a ready cluster", TIMEOUT, || {
            self.run_for(STATUS_INTERVAL)?;
            let status = self.output(&["cluster", "status", "-o", "json"])?.stdout;
            let status: Value = serde_json::from_str(&status).unwrap_or_default();
            let has_all =
                |list: &Value| list.as_array().is_some_and(|it| it.len() == self.cluster.nodes.len());
            let failsafe = &status["failsafe"];
            let is_ready = status["health"] == "healthy"
                && has_all(&status["members"])
                && has_all(&failsafe["roster"])
                && failsafe["problem"].is_null();
            Ok(is_ready.then_some(()))
        })
    }

    /// Starts a long command on every node.
    pub(super) fn start_tasks(&mut self) -> Result<()> {
        self.command(&["task", "submit", "--all-nodes", "--retries", "0", "--", "sleep", "3600"])?;
        let has_all = || Ok((self.tasks() == self.cluster.nodes.len()).then_some(()));
        self.cluster.interrupt.poll("a task on every node", TIMEOUT, has_all)
    }

    /// Waits, and fails if a node has exited.
    pub(super) fn run_for(&mut self, duration: Duration) -> Result<()> {
        self.cluster.interrupt.sleep(duration)?;
        self.cluster.nodes.iter_mut().try_for_each(Node::check_alive)
    }

    /// Fails if a task has ended, or if the address has ever left the first node.
    pub(super) fn verify(&self) -> Result<()> {
        let (tasks, nodes) = (self.tasks(), self.cluster.nodes.len());
        ensure!(tasks == nodes, "only {tasks} of {nodes} tasks survived");
        let events = self.address_events()?;
        ensure!(
            !events.lines().any(|line| line.starts_with("Deleted") && line.contains(VIP)),
            "{VIP} was removed"
        );
        Ok(())
    }

    fn tasks(&self) -> usize {
        let is_task =
            |pid: &i32| fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name == "sleep\n");
        self.cluster.nodes.iter().flat_map(|node| node.host.pids()).filter(is_task).count()
    }

    fn address_events(&self) -> Result<String> {
        Ok(fs::read_to_string(self.monitor.log())?)
    }

    fn command(&self, args: &[&str]) -> Result<()> {
        let output = self.output(args)?;
        ensure!(output.status.success(), "taskd {} failed: {}", args.join(" "), output.stderr);
        Ok(())
    }

    fn output(&self, args: &[&str]) -> Result<process::Output> {
        let first = self.cluster.nodes.first().context("the cluster has no node")?;
        let mut command = Host::Child.command(&self.cluster.program);
        process::output(command.env("TASKD_ADDR", &first.address).args(args), TIMEOUT)
    }
}
