//! The cluster fixture: real taskd processes and their coordination service, on loopback or in network namespaces.
//!
//! | type | purpose |
//! |---|---|
//! | [`Host`] | where a process runs |
//! | [`NodeConfig`], [`Node`] | a node's configuration file, and its daemon |
//! | [`Service`] | a keeper, or Debian's ZooKeeper with any number of servers |
//! | [`RunDir`] | a directory that is removed unless the run failed |
//! | [`Cluster`] | all of these together: start, wait, stop, check for leftover processes |
//!
//! Dropping a value kills its processes. Suites that record more about a node than [`Node`] does wrap it.

mod config;
mod dir;
mod host;
mod node;
mod service;

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::Signal;

pub use self::config::NodeConfig;
pub use self::dir::RunDir;
pub use self::host::Host;
pub use self::node::Node;
pub use self::service::{Choice, Kind, Probe, Server, Service, Settings};
use crate::client::Leader;
use crate::{Client, Interrupt, process};

/// Time after which a stopping node is killed. A node guarantees to stop within 5 s.
pub const STOP_WITHIN: Duration = Duration::from_secs(6);

/// Timeout of a status request.
const STATUS_WITHIN: Duration = Duration::from_secs(10);

/// Nodes and their coordination service.
#[derive(Debug)]
pub struct Cluster {
    /// The nodes, in the order in which they were added.
    pub nodes: Vec<Node>,
    /// The coordination service.
    pub service: Service,
    /// The taskd binary of clients and of new nodes.
    pub program: PathBuf,
    /// Aborts every wait.
    pub interrupt: Interrupt,
    // Last, so that it is removed after all processes have exited.
    dir: RunDir,
}

impl Cluster {
    /// Starts the service and returns a cluster without nodes.
    pub fn new(program: PathBuf, mut service: Service, dir: RunDir, interrupt: &Interrupt) -> Result<Self> {
        service.start(interrupt)?;
        Ok(Self { nodes: Vec::new(), service, program, interrupt: interrupt.clone(), dir })
    }

    /// Returns the default configuration of a node that uses this cluster's service and directory.
    pub fn config(&self, id: &str, listen: &str) -> NodeConfig {
        NodeConfig::standard(id, listen, self.service.hosts(), &self.data_dir(id))
    }

    /// Adds a node without starting it.
    pub fn add(&mut self, config: NodeConfig, host: Host) -> Result<&mut Node> {
        Ok(self.nodes.push_mut(Node::new(config, self.dir.path(), &self.program, host)?))
    }

    /// Starts every node that is not running, and waits until the cluster is healthy. Retains the files after a failure.
    pub fn start(&mut self, within: Duration) -> Result<()> {
        let started = self.nodes.iter_mut().filter(|node| !node.runs()).try_for_each(Node::start);
        let ready = started.and_then(|()| self.wait_ready(within));
        if ready.is_err() && !self.interrupt.is_set() {
            self.keep_files();
        }
        ready
    }

    /// Returns the run's directory.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the default data directory of a node.
    pub fn data_dir(&self, id: &str) -> PathBuf {
        self.dir().join(id)
    }

    /// Retains the run's directory when the cluster is dropped.
    pub fn keep_files(&mut self) {
        self.dir.keep();
    }

    /// Returns a node's index in [`nodes`](Self::nodes).
    pub fn index_of(&self, id: &str) -> Result<usize> {
        let found = self.nodes.iter().position(|node| node.id == id);
        found.with_context(|| format!("{id} is not one of this cluster's nodes"))
    }

    /// Returns a client of all nodes.
    pub fn client(&self) -> Client {
        self.client_of(|_| true)
    }

    /// Returns a client of the nodes that `wanted` selects. It runs on the first node's host.
    pub fn client_of(&self, wanted: impl Fn(&Node) -> bool) -> Client {
        let addresses = self.nodes.iter().filter(|node| wanted(node)).map(|node| node.address.clone());
        let host = self.nodes.first().map_or(&Host::Loopback, |node| &node.host);
        host.client(&self.program, addresses.collect(), STATUS_WITHIN)
    }

    /// Creates a node's certificate, and the CA if there is none yet. Returns the certificate's path.
    pub fn certificate(&self, id: &str) -> Result<PathBuf> {
        for args in [["cert", "ca"].as_slice(), &["cert", "node", id]] {
            let mut command = Host::Child.command(&self.program);
            process::run(command.args(args).args(["--dir", "ca"]).current_dir(self.dir()), "")?;
        }
        Ok(self.dir().join(format!("{id}.pem")))
    }

    /// Waits until the cluster is healthy and every running node is a member. Fails immediately if a node exits.
    pub fn wait_ready(&mut self, within: Duration) -> Result<()> {
        let running = self.nodes.iter().filter(|node| node.runs()).count();
        let client = self.client();
        let ready = client.wait("a healthy cluster", within, &self.interrupt, |status| {
            self.nodes.iter_mut().try_for_each(Node::check_alive)?;
            Ok(status.is_some_and(|status| status.health == "healthy" && status.members.len() >= running))
        });
        ready.map(drop)
    }

    /// Waits until a leader serves.
    pub fn wait_leader(&self, within: Duration) -> Result<Leader> {
        let client = self.client();
        self.interrupt.poll("the election of a leader", within, || Ok(client.leader().ok().flatten()))
    }

    /// Returns the nodes that have exited on their own since the last call.
    pub fn ended(&mut self) -> Result<Vec<(String, ExitStatus)>> {
        let mut ended = Vec::new();
        for node in &mut self.nodes {
            ended.extend(node.process.ended()?.map(|status| (node.id.clone(), status)));
        }
        Ok(ended)
    }

    /// Stops all running nodes concurrently and returns a report. Fails unless each exits successfully `within` that time.
    pub fn stop_nodes(&mut self, within: Duration) -> Result<String> {
        let (mut report, mut failures, start) = (String::new(), Vec::new(), Instant::now());
        for node in self.nodes.iter().filter(|node| node.runs()) {
            // A node that has just exited is reported below.
            let _ = node.process.signal(Signal::SIGTERM);
        }
        for Node { id, process, .. } in self.nodes.iter_mut().filter(|node| node.runs()) {
            let Some(status) = process.wait(within.saturating_sub(start.elapsed()))? else {
                process.kill()?;
                failures.push(format!("{id} did not stop within {within:?} and was killed"));
                continue;
            };
            let _ = writeln!(report, "{id} stopped after {:.2} s ({status})", start.elapsed().as_secs_f64());
            if !status.success() {
                failures.push(format!("{id} ended with {status}"));
            }
        }
        if !failures.is_empty() {
            self.keep_files();
            bail!("{report}the cluster did not stop cleanly:\n  {}", failures.join("\n  "));
        }
        Ok(report)
    }

    /// Stops the nodes, then the service, and returns a report. Fails if a node had to be killed or left a process behind.
    pub fn stop(&mut self) -> Result<String> {
        let dead: Vec<_> = self
            .nodes
            .iter()
            .filter(|node| !node.runs())
            .map(|node| (node.id.clone(), node.data_dir.clone()))
            .collect();
        let stopped = self.stop_nodes(STOP_WITHIN);
        self.service.stop()?;
        let mut report = stopped?;
        if !self.service.is_empty() {
            let _ = writeln!(report, "{} stopped", self.service.kind().name());
        }
        // Shims outlive a killed daemon by design, until their own deadline.
        for (id, data_dir) in dead {
            for process::Process { pid, command } in process::kill_below(&data_dir) {
                let _ = writeln!(report, "killed: process {pid} ({command}) of {id}, whose daemon had ended");
            }
        }
        let left = process::kill_below(self.dir());
        if !left.is_empty() {
            self.keep_files();
        }
        ensure!(left.is_empty(), "{report}the cluster left processes behind, which were killed: {left:?}");
        Ok(report)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.nodes.clear();
        process::kill_below(self.dir.path());
    }
}
