//! Three nodes, a ZooKeeper, and a machine on which the certificates are made. Each has a network of its own.
//!
//! The nodes are configured and started as docs/install.md has it, and every change is what an operator does: edit a file, put a
//! file somewhere, send SIGHUP.

use std::fs;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use harness::process::{self, Output};
use harness::zookeeper::{SMALL, Srvr, configure, run_server};
use harness::{Client, Daemon, Interrupt, Network};
use nix::sys::signal::Signal;
use tooling::local::{RunDir, sweep};
use tooling::workspace::Workspace;

/// The nodes, whose names are found in no text by chance. The first one starts first, and so leads.
pub(super) const NODES: [&str; 3] = ["oslo", "turin", "varna"];
/// The machine that has the CA, and a person who uses the cluster from there.
pub(super) const DESK: &str = "desk";
/// A machine that is none of the cluster's.
pub(super) const STRANGER: &str = "stranger";
const ZOOKEEPER: &str = "zookeeper";
/// The nodes' port.
pub(super) const PORT: u16 = 10_601;
const ZOOKEEPER_PORT: u16 = 2_181;
/// ZooKeeper's default.
const TICK: Duration = Duration::from_secs(2);
/// A JVM and three nodes on a busy machine.
const READY: Duration = Duration::from_secs(90);
/// Longest that a command may take.
const TYPED: Duration = Duration::from_secs(20);
/// Longest that a node may take to stop, which promises 5 s.
const STOPPED: Duration = Duration::from_secs(10);

/// A node with its files.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) name: &'static str,
    pub(super) address: Ipv4Addr,
    /// Stands for `/etc/taskd`.
    pub(super) etc: PathBuf,
    process: Daemon,
}

/// The running cluster. Dropping it kills everything and removes the network.
pub(super) struct Lab {
    pub(super) nodes: Vec<Node>,
    zookeeper: Daemon,
    taskd: PathBuf,
    pub(super) interrupt: Interrupt,
    // After the processes.
    pub(super) net: Network,
    dir: RunDir,
}

impl Lab {
    /// Starts ZooKeeper, then the nodes, which trust the network, and waits until all of them are members.
    pub(super) fn start(workspace: &Workspace, taskd: PathBuf, interrupt: Interrupt) -> Result<Self> {
        let runs = workspace.target.join("run");
        sweep(&runs);
        let dir = RunDir::create(&runs)?;
        let address = |last| Ipv4Addr::new(10, 99, 0, last);
        let hosts: Vec<_> = NODES.into_iter().zip(21..).collect();
        let others = [(ZOOKEEPER, 11), (DESK, 31), (STRANGER, 41)];
        let all: Vec<_> =
            hosts.iter().chain(&others).map(|(name, last)| ((*name).to_owned(), address(*last))).collect();
        let net = Network::create(0, &all)?;
        let server = dir.path().join(ZOOKEEPER);
        configure(&server, SocketAddrV4::new(address(11), ZOOKEEPER_PORT), TICK, "")?;
        let zookeeper = Daemon::new(ZOOKEEPER, server.join("log"));
        let nodes = hosts.into_iter().map(|(name, last)| {
            let etc = dir.path().join(name);
            let process = Daemon::new(name, etc.join("log"));
            Node { name, address: address(last), etc, process }
        });
        let mut lab = Self { nodes: nodes.collect(), zookeeper, taskd, interrupt, net, dir };
        let started = lab.start_everything(address(11));
        if started.is_err() && !lab.interrupt.is_set() {
            lab.keep_files();
        }
        started.map(|()| lab)
    }

    fn start_everything(&mut self, zookeeper: Ipv4Addr) -> Result<()> {
        let mut java = self.net.command(ZOOKEEPER, "java");
        self.zookeeper.start(run_server(&mut java, SMALL, &self.dir.path().join(ZOOKEEPER)))?;
        self.interrupt.poll("an answer from ZooKeeper", READY, || {
            let answer = self.net.on(DESK, || Srvr::ask((zookeeper, ZOOKEEPER_PORT), TICK))?;
            Ok(answer.ok())
        })?;
        for index in 0..self.nodes.len() {
            let node = &self.nodes[index];
            fs::create_dir_all(&node.etc)?;
            // As `taskd coordination setup` writes it. This machine's /run is that of all nodes, so they have no socket there. What
            // else this machine does must not cost a node its session, or the network of a virtual IP.
            let path = |name: &str| node.etc.join(name);
            let config = format!(
                "[node]\nid = \"{}\"\nlisten = \"{}:{PORT}\"\ninsecure = true\nsocket = \"\"\ndata_dir = {:?}\nslots = 16\n\n\
                 [coordination]\nhosts = \"{zookeeper}\"\nauth_file = {:?}\nsession_timeout = \"10s\"\n\n\
                 [access]\nfile = {:?}\n\n[exec]\nallow = true\n\n[vip]\nbackend = \"netlink\"\n",
                node.name,
                node.address,
                path("data"),
                path("coordination.auth"),
                path("access.toml"),
            );
            fs::write(path("taskd.toml"), config)?;
            fs::write(path("coordination.auth"), "digest:taskd:a-long-word\n")?;
            fs::write(path("access.toml"), "operator = [\"user:root\"]\nreader = [\"user:*\"]\n")?;
            let mut command = self.net.command(node.name, &self.taskd);
            command.arg("serve").arg("--config").arg(path("taskd.toml")).args(["--on-stop", "leave"]);
            self.nodes[index].process.start(&mut command)?;
            let members = index + 1;
            self.wait(&format!("a cluster of {members}"), READY, |lab| {
                let status = lab.client(NODES[0]).status()?;
                Ok(status.health == "healthy" && status.members.len() == members)
            })?;
        }
        Ok(())
    }

    /// Keeps the files after the run.
    pub(super) fn keep_files(&mut self) {
        self.dir.keep();
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(super) fn node(&self, name: &str) -> Result<&Node> {
        self.nodes.iter().find(|node| node.name == name).with_context(|| format!("{name} is no node"))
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
        let address = self.nodes.iter().find(|other| other.name == node).map(|node| node.address);
        let addresses = address.map(|address| format!("{address}:{PORT}"));
        Client::new(command.arg(&self.taskd), addresses.into_iter().collect(), TYPED)
    }

    /// Runs a command of `taskd` that asks no node, such as `taskd cert`, on the desk.
    pub(super) fn desk(&self, args: &[&str]) -> Result<String> {
        let mut command = self.net.command(DESK, &self.taskd);
        succeed(command.args(args).current_dir(self.dir.path()))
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
        let path = self.node(node)?.etc.join(file);
        fs::write(&path, edit(fs::read_to_string(&path)?))?;
        self.reload(node)
    }

    /// Sends a node SIGHUP, as `systemctl reload` does.
    pub(super) fn reload(&self, node: &str) -> Result<()> {
        self.node(node)?.process.signal(Signal::SIGHUP)
    }

    /// Waits until something holds. A question that fails is asked again.
    pub(super) fn wait(
        &self,
        what: &str,
        within: Duration,
        holds: impl Fn(&Self) -> Result<bool>,
    ) -> Result<()> {
        let mut last = None;
        let held = self.interrupt.until(within, || {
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

    /// Stops every node in order.
    pub(super) fn stop(&mut self) -> Result<()> {
        for node in &mut self.nodes {
            let stopped = node.process.stop(STOPPED)?.with_context(|| format!("{} has ended", node.name))?;
            ensure!(!stopped.killed && stopped.status.success(), "{} did not stop: {stopped:?}", node.name);
        }
        Ok(())
    }
}

/// Runs a command, which has to succeed, and returns what it prints.
pub(super) fn succeed(command: &mut Command) -> Result<String> {
    let Output { status, stdout, stderr } = process::output(command, TYPED)?;
    ensure!(status.success(), "{command:?} failed ({status}): {stdout}{}", stderr.trim());
    Ok(stdout)
}
