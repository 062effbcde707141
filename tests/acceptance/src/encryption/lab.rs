//! Three nodes, a ZooKeeper, and a machine on which the certificates are made. Each has a network of its own.
//!
//! The nodes are configured and started as docs/guides/install.md has it, and every change is what an operator does: edit a file, put a
//! file somewhere, send SIGHUP.

use std::fs;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use harness::cluster::{Cluster, Host, NodeConfig, Service, Settings};
use harness::process::{self, Output};
use harness::{Client, Interrupt, Network};
use nix::sys::signal::Signal;
use tooling::workspace::Workspace;

/// The nodes, whose names are found in no text by chance. The first one starts first, and so leads.
pub(super) const NODES: [&str; 3] = ["oslo", "turin", "varna"];
/// The machine that has the CA, and a person who uses the cluster from there.
pub(super) const DESK: &str = "desk";
/// A machine that is none of the cluster's.
pub(super) const STRANGER: &str = "stranger";
const ZOOKEEPER: &str = "zookeeper";
const HOSTS: [&str; 6] = [NODES[0], NODES[1], NODES[2], ZOOKEEPER, DESK, STRANGER];
/// The nodes' port.
pub(super) const PORT: u16 = 10_601;
const ZOOKEEPER_PORT: u16 = 2_181;
/// A JVM and three nodes on a busy machine.
const READY: Duration = Duration::from_secs(90);
/// Longest that a command may take.
const TYPED: Duration = Duration::from_secs(20);
/// Longest that a node may take to stop, which promises 5 s.
const STOPPED: Duration = Duration::from_secs(10);

/// The running cluster. Dropping it kills everything and removes the network.
pub(super) struct Lab {
    pub(super) cluster: Cluster,
    pub(super) net: Arc<Network>,
}

/// Returns a host's address.
pub(super) fn address(host: &str) -> Result<Ipv4Addr> {
    let position = HOSTS.into_iter().zip(21..).find(|(name, _)| *name == host);
    position
        .map(|(_, last)| Ipv4Addr::new(10, 99, 0, last))
        .with_context(|| format!("there is no host {host}"))
}

impl Lab {
    /// Starts ZooKeeper, then the nodes, which trust the network, and waits until all of them are members.
    pub(super) fn start(workspace: &Workspace, taskd: PathBuf, interrupt: &Interrupt) -> Result<Self> {
        let dir = workspace.run_dir()?;
        let hosts = HOSTS.iter().map(|host| Ok(((*host).to_owned(), address(host)?)));
        let net = Arc::new(Network::create(0, &hosts.collect::<Result<Vec<_>>>()?)?);
        let server = (Host::on(&net, ZOOKEEPER), SocketAddrV4::new(address(ZOOKEEPER)?, ZOOKEEPER_PORT));
        let service = Service::zookeeper(dir.path(), &[server], Host::on(&net, DESK), Settings::DEFAULT)?;
        let mut lab = Self { cluster: Cluster::new(taskd, service, dir, interrupt)?, net };
        for name in NODES {
            let etc = lab.path(name);
            fs::create_dir_all(&etc)?;
            fs::write(etc.join("coordination.auth"), "digest:taskd:a-long-word\n")?;
            fs::write(etc.join("access.toml"), "operator = [\"user:root\"]\nreader = [\"user:*\"]\n")?;
            // As `taskd coordination setup` writes it. This machine's /run is that of all nodes, so they have no socket there. What
            // else this machine does must not cost a node its session, or the network of a virtual IP.
            let (listen, zookeeper) = (format!("{}:{PORT}", address(name)?), address(ZOOKEEPER)?.to_string());
            let mut config = NodeConfig::standard(name, &listen, &zookeeper, &etc.join("data"));
            config.file = format!("{name}/taskd");
            config.set("node.insecure", "true");
            config.set_quoted("node.socket", "");
            config.set("node.slots", "16");
            config.set_quoted("coordination.auth_file", etc.join("coordination.auth"));
            config.set_quoted("coordination.session_timeout", "10s");
            config.set_quoted("access.file", etc.join("access.toml"));
            config.set("exec.allow", "true");
            config.set_quoted("vip.backend", "netlink");
            let node = lab.cluster.add(config, Host::on(&lab.net, name))?;
            node.arguments.extend(["--on-stop", "leave"].map(str::to_owned));
            lab.cluster.start(READY)?;
        }
        Ok(lab)
    }

    /// Returns a path in the run's directory. A node's name is the directory that stands for its `/etc/taskd`.
    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.cluster.dir().join(name)
    }

    /// The command line on a node, which asks that node.
    pub(super) fn client(&self, node: &str) -> Client {
        self.client_on(node, node, None)
    }

    /// The command line on `host`, which asks `node`, with this certificate.
    pub(super) fn client_on(&self, host: &str, node: &str, certificate: Option<&Path>) -> Client {
        let mut command = self.net.command(host, "env");
        if let Some(certificate) = certificate {
            command.arg(format!("TASKD_CERT={}", certificate.display()));
        }
        let node = self.cluster.nodes.iter().filter(|other| other.id == node);
        Client::new(
            command.arg(&self.cluster.program),
            node.map(|node| node.address.clone()).collect(),
            TYPED,
        )
    }

    /// Runs a command of `taskd` that asks no node, such as `taskd cert`, on the desk.
    pub(super) fn desk(&self, args: &[&str]) -> Result<String> {
        let mut command = self.net.command(DESK, &self.cluster.program);
        succeed(command.args(args).current_dir(self.cluster.dir()))
    }

    /// Runs a command on a node, which has to succeed.
    pub(super) fn order(&self, node: &str, args: &[&str]) -> Result<String> {
        let client = self.client(node);
        succeed(&mut client.command(&client.addresses, args))
    }

    /// What `taskd cluster status` says on a node.
    pub(super) fn status(&self, node: &str) -> Result<String> {
        let client = self.client(node);
        Ok(process::output(&mut client.command(&client.addresses, &["cluster", "status"]), TYPED)?.stdout)
    }

    /// Edits a node's file and sends SIGHUP.
    pub(super) fn edit(&self, node: &str, file: &str, edit: impl FnOnce(String) -> String) -> Result<()> {
        let path = self.path(node).join(file);
        fs::write(&path, edit(fs::read_to_string(&path)?))?;
        self.reload(node)
    }

    /// Sends a node SIGHUP, as `systemctl reload` does.
    pub(super) fn reload(&self, node: &str) -> Result<()> {
        self.cluster.nodes[self.cluster.index_of(node)?].process.signal(Signal::SIGHUP)
    }

    /// Waits until something holds. A question that fails is asked again.
    pub(super) fn wait(
        &self,
        what: &str,
        within: Duration,
        holds: impl Fn(&Self) -> Result<bool>,
    ) -> Result<()> {
        let mut last = None;
        let held = self.cluster.interrupt.until(within, || {
            Ok(match holds(self) {
                Ok(holds) => holds.then_some(()),
                Err(error) => {
                    last = Some(error);
                    None
                }
            })
        })?;
        match (held, last) {
            (Some(()), _) => Ok(()),
            (None, Some(error)) => Err(error.context(format!("{what}: not within {within:?}"))),
            (None, None) => {
                let status = self.status(NODES[0]).unwrap_or_default();
                bail!("{what}: not within {within:?}; the cluster says:\n{status}")
            }
        }
    }

    /// Stops every node gracefully.
    pub(super) fn stop(&mut self) -> Result<()> {
        self.cluster.stop_nodes(STOPPED).map(drop)
    }
}

/// Runs a command, which has to succeed, and returns what it prints.
pub(super) fn succeed(command: &mut Command) -> Result<String> {
    let Output { status, stdout, stderr } = process::output(command, TYPED)?;
    ensure!(status.success(), "{command:?} failed ({status}): {stdout}{}", stderr.trim());
    Ok(stdout)
}
