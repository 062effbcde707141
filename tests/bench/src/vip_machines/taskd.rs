//! A node and a ZooKeeper server on each machine, as in the installation guide.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::cluster::{Choice, Cluster, Host, RunDir, STOP_WITHIN, Service};
use harness::{Daemon, process};

use super::client::Client;
use super::machines::{ADDRESSES, COUNT, Fault, Group, Machines, NAMES, Role, VIP};
use super::zookeeper::ZooKeeper;
use super::{Contender, Disks, Lab, TICK};

const DEFAULT_SESSION_TIMEOUT: Duration = Duration::from_secs(4);
/// Timeout for a healthy cluster, and for a command.
const WITHIN: Duration = Duration::from_secs(120);
/// Time by which a fault outlasts the session timeout. It covers a ZooKeeper election and the expiry of sessions.
const BEYOND_SESSION: Duration = Duration::from_secs(4);
/// Time for which a node that has restarted after a crash leaves a service to other nodes.
const AFTER_CRASH: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Taskd {
    zookeeper: ZooKeeper,
    cluster: Cluster,
    session_timeout: Duration,
}

impl Taskd {
    pub(super) fn start(lab: &Lab<'_>, contender: Contender, machines: &Machines) -> Result<Self> {
        let dir = RunDir::create(lab.base)?;
        let hosts = ADDRESSES.map(|address| format!("{address}:{}", contender.client_port())).join(",");
        let service = Service::loopback(&Choice::Hosts(hosts), lab.program, dir.path())?;
        let mut cluster = Cluster::new(lab.program.to_owned(), service, dir, lab.interrupt)?;
        // The logs explain a gap.
        cluster.keep_files();
        let session_timeout = match contender {
            Contender::Taskd => Duration::from_millis(lab.options.session_timeout_ms),
            _ => DEFAULT_SESSION_TIMEOUT,
        };
        for (machine, (name, address)) in NAMES.into_iter().zip(ADDRESSES).enumerate() {
            let socket = cluster.dir().join(name).with_extension("sock");
            let mut config = cluster.config(name, &format!("{address}:10601"));
            config.unset("vip.backend");
            config.set_quoted("node.socket", socket.to_string_lossy());
            if contender == Contender::Taskd {
                let bundle = cluster.certificate(name)?;
                config.set_quoted("tls.cert", bundle.to_string_lossy());
                config.set_quoted("coordination.auth_file", bundle.to_string_lossy());
                config.set("coordination.tls", "true");
                config.set_quoted("coordination.tick", format!("{TICK:?}"));
                config
                    .set_quoted("coordination.session_timeout", format!("{}ms", session_timeout.as_millis()));
            } else {
                config.set("node.insecure", "true");
            }
            // Clients need no certificate on the socket.
            cluster.add(config, machines.host(machine))?.address = format!("unix:{}", socket.display());
        }
        let mut zookeeper = ZooKeeper::prepare(lab, contender, machines, cluster.dir())?;
        zookeeper.spawn()?;
        zookeeper.leader()?;
        cluster.start(WITHIN)?;
        let file = cluster.dir().join("vips.toml");
        fs::write(
            &file,
            format!("[service.s]\nvips = [{{ address = \"{VIP}/24\", interface = \"eth0\" }}]\n"),
        )?;
        let taskd = Self { zookeeper, cluster, session_timeout };
        taskd.command(&["config", "apply", &file.to_string_lossy()])?;
        Ok(taskd)
    }

    fn command(&self, args: &[&str]) -> Result<()> {
        let client = self.cluster.client();
        let output = process::output(&mut client.command(&client.addresses, args), WITHIN)?;
        ensure!(
            output.status.success(),
            "taskd {} failed: {}{}",
            args.join(" "),
            output.stdout,
            output.stderr
        );
        Ok(())
    }

    /// Returns the epochs of ZooKeeper and of taskd, which count their elections.
    pub(super) fn epochs(&mut self) -> Result<(u64, u64)> {
        Ok((self.zookeeper.leader()?.epoch, self.cluster.wait_leader(WITHIN)?.epoch))
    }

    /// Returns the number of connections from a node to a ZooKeeper server.
    fn connections(&self, node: usize, server: usize) -> Result<usize> {
        let mut command = self.cluster.nodes[node].host.command("ss");
        command.args([
            "-Htn",
            "state",
            "established",
            "dst",
            &format!("{}:{}", ADDRESSES[server], self.zookeeper.port),
        ]);
        Ok(process::run(&mut command, "")?.lines().count())
    }

    /// Delays every disk sync of some servers for `duration`, and then waits until the cluster is healthy.
    pub(super) fn slow_disks(&mut self, disks: Disks, delay: Duration, duration: Duration) -> Result<()> {
        let leader = self.zookeeper.leader()?.machine;
        let servers = match disks {
            Disks::Follower => vec![(leader + 1) % COUNT],
            Disks::Leader => vec![leader],
            Disks::All => (0..COUNT).collect(),
        };
        let mut command = Host::Child.command("strace");
        command.args(["-f", "-qq", "-e", "trace=fsync,fdatasync", "-e"]);
        command.arg(format!("inject=fsync,fdatasync:delay_enter={}", delay.as_micros()));
        for server in servers {
            command.arg("-p").arg(self.zookeeper.servers[server].process.pid()?.to_string());
        }
        let mut strace = Daemon::new("strace", self.cluster.dir().join("strace.log"));
        strace.start(&mut command)?;
        self.cluster.interrupt.sleep(duration)?;
        ensure!(strace.ended()?.is_none(), "strace exited: {}", strace.last_words());
        strace.stop(WITHIN)?;
        self.start_all()
    }

    /// Starts the processes that are not running, and waits until every server serves and the cluster is healthy.
    fn start_all(&mut self) -> Result<()> {
        // As at a boot, the node does not wait for its local server.
        self.zookeeper.spawn()?;
        self.cluster.start(WITHIN)?;
        self.zookeeper.leader().map(drop)
    }
}

impl Group for Taskd {
    fn select(&mut self, role: Role, client: &Client) -> Result<usize> {
        let leader = self.zookeeper.leader()?.machine;
        let mut pairs = Vec::new();
        for victim in (0..COUNT).filter(|&victim| (victim == leader) == role.leads) {
            for holder in (0..COUNT).filter(|&holder| (holder == victim) == role.holds) {
                pairs.push((self.connections(holder, victim)?, victim, holder));
            }
        }
        // A holder is affected most if it is connected to the server that fails.
        let (_, victim, holder) = pairs.into_iter().max().context("no machine has the role")?;
        if client.holder(|_| true)? != holder {
            self.cluster.interrupt.sleep(AFTER_CRASH)?;
            self.command(&["vip", "move", "s", "--to", NAMES[holder]])?;
            client.holder(|machine| machine == holder)?;
        }
        Ok(victim)
    }

    fn shut_down(&mut self, machine: usize) -> Result<()> {
        self.cluster.nodes[machine].process.stop(STOP_WITHIN)?;
        self.zookeeper.servers[machine].process.stop(STOP_WITHIN).map(drop)
    }

    fn detection_time(&self) -> Duration {
        self.session_timeout + BEYOND_SESSION
    }

    fn recover(&mut self, machine: usize, fault: Fault) -> Result<()> {
        if fault != Fault::CarrierLoss {
            self.zookeeper.servers[machine].process.kill()?;
            self.cluster.nodes[machine].process.kill()?;
        }
        self.start_all()
    }
}
