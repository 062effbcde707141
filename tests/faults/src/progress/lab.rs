//! The cluster of one case: three nodes with default timing, and the fault.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use checkers::history::{End, Life};
use harness::cluster::{Choice, Cluster, Host, RunDir, Service};
use harness::{Interrupt, process};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::Options;
use super::case::{Case, Peer};
use super::disk::Stall;
use super::network::{self, Impairment, NODE_PORT};
use super::site::Site;

/// Access rules of the case with a denied certificate.
const ACCESS: &str = "operator = [\"user:root\", \"cert:client\"]\n";

/// The part of a fault that has to be undone.
#[derive(Debug)]
enum Injected {
    Network(Impairment),
    Disk(Stall),
}

/// A cluster and its fault. Dropping it thaws the disk, and then kills the nodes and their tasks.
#[derive(Debug)]
pub(super) struct Lab<'a> {
    case: Case,
    injected: Option<Injected>,
    pub(super) cluster: Cluster,
    site: &'a Site,
    /// The node and the history file of each start.
    histories: Vec<(Peer, PathBuf)>,
}

impl<'a> Lab<'a> {
    /// Configures the nodes of the cluster `name`, which has its own directory in `scratch` and its own root in ZooKeeper.
    pub(super) fn prepare(
        name: &str,
        case: Case,
        options: &Options,
        site: &'a Site,
        scratch: &Path,
        interrupt: &Interrupt,
    ) -> Result<Self> {
        let dir = RunDir::create(&scratch.join(name))?;
        if let (Some(disk), Some(node @ (Peer::Leader | Peer::Follower))) = (&site.disk, case.disk()) {
            disk.link(&dir.path().join(node.name()))?;
        }
        network::reset(&site.net)?;
        let hosts = Choice::Hosts(format!("{}/{name}", site.service.hosts()));
        let service = Service::loopback(&hosts, &options.taskd, dir.path())?;
        let cluster = Cluster::new(options.taskd.clone(), service, dir, interrupt)?;
        let mut lab = Self { case, injected: None, cluster, site, histories: Vec::new() };
        for peer in Peer::NODES {
            lab.add(peer, options)?;
        }
        if lab.certificate().is_some() {
            let mut command = Host::Child.command(&options.taskd);
            command.args(["cert", "client", Peer::Client.name(), "--dir", "ca"]);
            process::run(command.current_dir(lab.cluster.dir()), "")?;
        }
        Ok(lab)
    }

    fn add(&mut self, peer: Peer, options: &Options) -> Result<()> {
        let mut config = self.cluster.config(peer.name(), &format!("{}:{NODE_PORT}", network::address(peer)));
        config.set_quoted("node.socket", self.socket(peer));
        config.set("node.slots", "16");
        config.set("exec.allow", "true");
        config.set_quoted("tasks.fence_after", format!("{}s", options.fence().as_secs()));
        config.set("node.insecure", &(self.case != Case::Denied).to_string());
        if self.certificate().is_some() {
            let certificate = self.cluster.certificate(peer.name())?;
            if self.case == Case::Denied {
                fs::write(self.access(peer), ACCESS)?;
                config.set_quoted("access.file", self.access(peer));
                config.set_quoted("tls.cert", certificate);
            }
        }
        let node = self.cluster.add(config, Host::on(&self.site.net, peer.name()))?;
        node.environment.insert(failpoints::SPEC_VAR.to_owned(), options.failpoints.clone());
        Ok(())
    }

    /// Returns the path of a node's Unix socket.
    pub(super) fn socket(&self, node: Peer) -> PathBuf {
        self.cluster.dir().join(format!("{}.sock", node.name()))
    }

    /// Returns the path of the client's certificate, if the case uses TLS.
    pub(super) fn certificate(&self) -> Option<PathBuf> {
        matches!(self.case, Case::Denied | Case::NoCertificate).then(|| self.cluster.dir().join("client.pem"))
    }

    fn access(&self, node: Peer) -> PathBuf {
        self.cluster.dir().join(format!("{}.access.toml", node.name()))
    }

    /// Starts a node with a new history file.
    pub(super) fn start(&mut self, peer: Peer) -> Result<()> {
        let path = self.cluster.dir().join(format!("{}.{}.history", peer.name(), self.histories.len()));
        let node = &mut self.cluster.nodes[peer as usize];
        node.environment.insert(failpoints::HISTORY_VAR.to_owned(), path.display().to_string());
        self.histories.push((peer, path));
        node.start()
    }

    /// Restarts the nodes that have exited, as their init system would, and describes each exit.
    pub(super) fn restart_exited(&mut self) -> Result<Vec<String>> {
        let mut exits = Vec::new();
        for (id, status) in self.cluster.ended()? {
            self.start(Peer::NODES[self.cluster.index_of(&id)?])?;
            exits.push(format!("{id} exited ({status})"));
        }
        Ok(exits)
    }

    /// Returns the histories of all incarnations.
    pub(super) fn histories(&self) -> Vec<Life> {
        let life = |(node, path): &(Peer, PathBuf)| {
            Life::new(node.name(), fs::read_to_string(path).unwrap_or_default(), End::Killed)
        };
        self.histories.iter().map(life).collect()
    }

    /// Begins the fault.
    pub(super) fn inject(&mut self) -> Result<()> {
        match self.case {
            Case::Network(_, _, mode) => {
                self.injected = Some(Injected::Network(Impairment::inject(&self.site.net, self.case, mode)?));
            }
            Case::SlowDisk(_) | Case::HungDisk(_) => {
                let disk = self.site.disk.as_ref().context("the lab has no disk")?;
                self.injected = Some(Injected::Disk(disk.stall(matches!(self.case, Case::HungDisk(_)))?));
            }
            Case::Denied => {
                self.set_access(&format!("{ACCESS}denied = [\"cert:{}\"]\n", Peer::Leader.name()))?
            }
            Case::NoCertificate => self.require_tls(&[Peer::Follower, Peer::Third])?,
            Case::Dead => {
                let host = Peer::Follower.name();
                self.site.net.filter(host, &[("in", "drop"), ("out", "drop")])?;
                self.cluster.nodes[Peer::Follower as usize].kill()?;
                for pid in self.site.net.pids(host) {
                    // The process may have exited with its parent.
                    let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
                }
            }
        }
        Ok(())
    }

    /// Ends the fault.
    pub(super) fn heal(&mut self) -> Result<()> {
        match (self.injected.take(), self.case) {
            (Some(Injected::Network(impairment)), _) => impairment.heal(&self.site.net),
            (Some(Injected::Disk(mut stall)), _) => stall.heal(),
            (None, Case::Denied) => self.set_access(ACCESS),
            (None, Case::NoCertificate) => self.require_tls(&[Peer::Leader]),
            (None, Case::Dead) => {
                self.site.net.pass(Peer::Follower.name()).and_then(|()| self.start(Peer::Follower))
            }
            (None, _) => Ok(()),
        }
    }

    /// Replaces the followers' access rules.
    fn set_access(&self, rules: &str) -> Result<()> {
        [Peer::Follower, Peer::Third].into_iter().try_for_each(|peer| {
            fs::write(self.access(peer), rules)?;
            self.cluster.nodes[peer as usize].process.signal(Signal::SIGHUP)
        })
    }

    /// Installs the certificates of `nodes`, and makes them require TLS.
    fn require_tls(&mut self, nodes: &[Peer]) -> Result<()> {
        nodes.iter().try_for_each(|&peer| {
            let certificate = self.cluster.dir().join(format!("{}.pem", peer.name()));
            let node = &mut self.cluster.nodes[peer as usize];
            node.configure(|config| {
                config.set_quoted("tls.cert", certificate);
                config.set_quoted("tls.peers", "require");
            })?;
            node.process.signal(Signal::SIGHUP)
        })
    }

    /// Calls `ready` four times a second until it returns `Ok`, or returns its last error after `within`.
    pub(super) fn wait(
        &mut self,
        within: Duration,
        mut ready: impl FnMut(&mut Self) -> Result<Result<(), String>>,
    ) -> Result<Result<(), String>> {
        let begun = std::time::Instant::now();
        loop {
            let result = ready(self)?;
            if result.is_ok() || begun.elapsed() >= within {
                return Ok(result);
            }
            self.cluster.interrupt.sleep(Duration::from_millis(250))?;
        }
    }
}
