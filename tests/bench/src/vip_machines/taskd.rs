//! A node and a ZooKeeper server on each machine, as in the installation guide.

use std::fs;
use std::net::SocketAddrV4;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::cluster::{Cluster, Host, RunDir, Service, Settings};
use harness::{Daemon, Interrupt, process};

use super::client::Client;
use super::machines::{ADDRESSES, COUNT, Fault, Group, Machines, NAMES, Role, VIP};
use super::{Contender, Disks};

const CLIENT_PORT: u16 = 2181;
/// Timeout for a healthy cluster, and for a command.
const WITHIN: Duration = Duration::from_secs(120);
/// Time by which a fault outlasts the session timeout. It covers a ZooKeeper election and the expiry of sessions.
const BEYOND_SESSION: Duration = Duration::from_secs(4);
/// Time for which a node that has restarted after a crash leaves a service to other nodes.
const AFTER_CRASH: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Taskd {
    cluster: Cluster,
    session_timeout: Duration,
}

impl Taskd {
    pub(super) fn start(
        contender: Contender,
        machines: &Machines,
        program: &Path,
        dir: RunDir,
        interrupt: &Interrupt,
    ) -> Result<Self> {
        let place = |machine| (machines.host(machine), SocketAddrV4::new(ADDRESSES[machine], CLIENT_PORT));
        let places: Vec<_> = (0..COUNT).map(place).collect();
        let service = Service::zookeeper(dir.path(), &places, machines.client(), Settings::DEFAULT)?;
        for (machine, server) in service.iter().enumerate() {
            let mut config = generate(machines, machine, program, dir.path())?;
            if contender == Contender::Untuned {
                config += "tickTime=2000\nsyncLimit=5\n";
            }
            fs::write(dir.path().join(&server.name).join("zoo.cfg"), config)?;
        }
        let mut cluster = Cluster::new(program.to_owned(), service, dir, interrupt)?;
        let session_timeout = Duration::from_secs(if contender == Contender::NoGap { 10 } else { 4 });
        for (machine, (name, address)) in NAMES.into_iter().zip(ADDRESSES).enumerate() {
            let mut config = cluster.config(name, &format!("{address}:10601"));
            config.unset("vip.backend");
            config.set("node.insecure", "true");
            config.set_quoted("node.socket", "");
            config.set_quoted("coordination.session_timeout", format!("{session_timeout:?}"));
            cluster.add(config, machines.host(machine))?;
        }
        cluster.start(WITHIN)?;
        let file = cluster.dir().join("vips.toml");
        fs::write(
            &file,
            format!("[service.s]\nvips = [{{ address = \"{VIP}/24\", interface = \"eth0\" }}]\n"),
        )?;
        let taskd = Self { cluster, session_timeout };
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

    /// Returns the machine that runs ZooKeeper's leader, and its epoch.
    fn zookeeper_leader(&self) -> Result<(usize, u64)> {
        self.cluster.interrupt.poll("the election of a ZooKeeper leader", WITHIN, || {
            let mut responses = self.cluster.service.probe().srvr()?.into_iter().enumerate();
            Ok(responses.find_map(|(machine, srvr)| Some((machine, srvr.filter(|it| it.leads)?.epoch()))))
        })
    }

    /// Returns the epochs of ZooKeeper and of taskd, which count their elections.
    pub(super) fn epochs(&self) -> Result<(u64, u64)> {
        Ok((self.zookeeper_leader()?.1, self.cluster.wait_leader(WITHIN)?.epoch))
    }

    /// Returns the number of connections from a node to a ZooKeeper server.
    fn connections(&self, node: usize, server: usize) -> Result<usize> {
        let mut command = self.cluster.nodes[node].host.command("ss");
        command.args([
            "-Htn",
            "state",
            "established",
            "dst",
            &format!("{}:{CLIENT_PORT}", ADDRESSES[server]),
        ]);
        Ok(process::run(&mut command, "")?.lines().count())
    }

    /// Delays every disk sync of some servers for `duration`, and then waits until the cluster is healthy.
    pub(super) fn slow_disks(&mut self, disks: Disks, delay: Duration, duration: Duration) -> Result<()> {
        let (leader, _) = self.zookeeper_leader()?;
        let servers = match disks {
            Disks::Follower => vec![(leader + 1) % COUNT],
            Disks::Leader => vec![leader],
            Disks::All => (0..COUNT).collect(),
        };
        let mut command = Host::Child.command("strace");
        command.args(["-f", "-qq", "-e", "trace=fsync,fdatasync", "-e"]);
        command.arg(format!("inject=fsync,fdatasync:delay_enter={}", delay.as_micros()));
        for server in servers {
            command.arg("-p").arg(self.cluster.service[server].process.pid()?.to_string());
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
        self.cluster.service.start(&self.cluster.interrupt)?;
        self.cluster.start(WITHIN)
    }
}

/// Returns the `zoo.cfg` that `taskd coordination setup` generates for a machine.
fn generate(machines: &Machines, machine: usize, program: &Path, dir: &Path) -> Result<String> {
    let dir = dir.join(format!("zookeeper-{}", NAMES[machine]));
    let mut setup = machines.host(machine).command(program);
    setup.args(["coordination", "setup", "--members", &ADDRESSES.map(|it| it.to_string()).join(",")]);
    let output = process::output(setup.arg("--dir").arg(&dir), WITHIN)?;
    ensure!(output.status.success(), "taskd coordination setup failed: {}", output.stderr);
    Ok(fs::read_to_string(dir.join("zoo.cfg"))?)
}

impl Group for Taskd {
    fn select(&mut self, role: Role, client: &Client) -> Result<usize> {
        let (leader, _) = self.zookeeper_leader()?;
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

    fn detection_time(&self) -> Duration {
        self.session_timeout + BEYOND_SESSION
    }

    fn recover(&mut self, machine: usize, fault: Fault) -> Result<()> {
        if fault == Fault::PowerLoss {
            self.cluster.service[machine].process.kill()?;
            self.cluster.nodes[machine].process.kill()?;
        }
        self.start_all()
    }
}
