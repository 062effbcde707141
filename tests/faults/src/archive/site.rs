//! The cluster, its store, and the operations on them.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use client::Client;
use harness::cluster::{Choice, Cluster, Host, STOP_WITHIN};
use harness::{Interrupt, Proxy, free_ports, process, s3};
use proto::archive::ArchiveStatus;
use tokio::runtime::{Builder, Runtime};
use tooling::install;
use tooling::local::Plan;
use tooling::workspace::{Profile, Workspace};

use super::Options;
use super::objects::Objects;

/// The deadline of every wait. It exceeds the timeouts and the longest backoff of the archive.
pub(super) const WITHIN: Duration = Duration::from_secs(180);

/// Three nodes, each of which reaches the store through its own proxy.
#[derive(Debug)]
pub(super) struct Site {
    pub(super) store: s3::Server,
    pub(super) proxies: Vec<Proxy>,
    pub(super) runtime: Runtime,
    pub(super) leaders_killed: u32,
    // Last, because it removes the directory.
    pub(super) cluster: Cluster,
}

impl Site {
    /// Starts the coordination service and the store, and configures the nodes.
    pub(super) fn prepare(workspace: &Workspace, options: &Options, interrupt: &Interrupt) -> Result<Self> {
        let weed = install::seaweedfs(workspace)?;
        install::programs(&[("curl", "curl")])?;
        let plan = Plan {
            nodes: 3,
            // The HTTP ports follow at a distance of 79.
            base_port: free_ports(Ipv4Addr::LOCALHOST, 82)?,
            coordination: Choice::Own(options.coordination),
            profile: Profile::Dev,
            program: Some(options.taskd.clone()),
            slots: 16,
            log_bytes_budget: None,
            is_encrypted: false,
        };
        let mut cluster = plan.prepare(workspace, interrupt)?;
        let mut store = s3::Server::seaweedfs(&weed, cluster.dir(), &Host::Loopback)?;
        store.start(interrupt)?;
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let mut proxies = Vec::new();
        for node in &mut cluster.nodes {
            let proxy = runtime.block_on(Proxy::start(store.address()));
            node.configure(|config| {
                store.configure(config, &proxy.hosts());
                config.set_quoted("archive.flush_interval", "1s");
                config.set("node.labels", &format!("{{ name = {:?} }}", config.id));
                config.set("tasks.retention_count", "10");
                config.set("tasks.failed_retention_count", "20");
            })?;
            proxies.push(proxy);
        }
        Ok(Self { store, proxies, runtime, leaders_killed: 0, cluster })
    }

    /// Returns the indexes of the running nodes.
    pub(super) fn running(&self) -> Vec<usize> {
        (0..self.cluster.nodes.len()).filter(|node| self.cluster.nodes[*node].runs()).collect()
    }

    /// Returns a client of the given nodes.
    pub(super) fn client(&self, nodes: &[usize]) -> Result<Client> {
        let addresses: Vec<_> = nodes.iter().map(|node| self.cluster.nodes[*node].address.as_str()).collect();
        let _runtime = self.runtime.enter();
        Ok(Client::new(addresses.join(",").parse()?))
    }

    /// Runs the command line against the running nodes, and returns its output.
    pub(super) fn taskd(&self, args: &[&str]) -> Result<String> {
        let client = self.cluster.client_of(|node| node.runs());
        let output = process::output(&mut client.command(&client.addresses, args), WITHIN)?;
        ensure!(output.status.success(), "taskd {} failed: {}", args.join(" "), output.stderr.trim());
        Ok(output.stdout)
    }

    /// Repeats `check` until it succeeds. Returns its last error after the deadline.
    pub(super) fn eventually<T>(&self, mut check: impl FnMut() -> Result<T>) -> Result<T> {
        let (interrupt, mut last) = (&self.cluster.interrupt, anyhow!("not checked"));
        let found = interrupt.until(WITHIN, || match check() {
            Ok(found) => Ok(Some(found)),
            Err(error) => {
                last = error;
                interrupt.sleep(Duration::from_millis(200)).map(|()| None)
            }
        })?;
        found.ok_or_else(|| last.context(format!("timed out after {WITHIN:?}")))
    }

    /// Waits until a running node leads and exactly the running nodes are members. Returns the leader's index.
    pub(super) fn leader(&self) -> Result<usize> {
        self.eventually(|| {
            let status = self.cluster.client_of(|node| node.runs()).status()?;
            let leader = status.leader.filter(|leader| leader.serving).context(status.summary.clone())?;
            let leader = self.cluster.index_of(&leader.node)?;
            let running = self.running();
            ensure!(running.contains(&leader) && status.members.len() == running.len(), status.summary);
            Ok(leader)
        })
    }

    pub(super) fn hand_over(&self, to: usize) -> Result<()> {
        self.eventually(|| {
            if self.leader()? != to {
                let node = self.cluster.nodes[to].id.parse()?;
                self.runtime.block_on(self.client(&self.running())?.handover(Some(node)))?;
            }
            ensure!(self.leader()? == to, "the handover has not taken effect");
            Ok(())
        })
    }

    /// Starts every node that is not running, and waits for a leader.
    pub(super) fn start_nodes(&mut self) -> Result<()> {
        self.cluster.nodes.iter_mut().filter(|node| !node.runs()).try_for_each(|node| node.start())?;
        self.leader().map(drop)
    }

    /// Restarts all nodes with one key set to a TOML value.
    pub(super) fn restart_with(&mut self, key: &str, value: &str) -> Result<()> {
        self.cluster.stop_nodes(STOP_WITHIN)?;
        self.cluster.nodes.iter_mut().try_for_each(|node| node.configure(|config| config.set(key, value)))?;
        self.start_nodes()
    }

    /// Kills the leader, waits for its successor, and restarts it.
    pub(super) fn kill_leader(&mut self, leader: usize) -> Result<()> {
        self.cluster.nodes[leader].kill()?;
        self.leaders_killed += 1;
        self.proxies[leader].replace(|_| ());
        self.leader()?;
        self.start_nodes()
    }

    /// Restarts a node without its index.
    pub(super) fn delete_index(&mut self, node: usize) -> Result<()> {
        let node = &mut self.cluster.nodes[node];
        node.process.stop(STOP_WITHIN)?;
        let index = node.data_dir.join("archive-index");
        ensure!(index.is_dir(), "{} does not exist", index.display());
        removal::remove(index)?;
        node.start()?;
        self.leader().map(drop)
    }

    /// Returns the leader's status of the archive.
    pub(super) fn status(&self) -> Result<ArchiveStatus> {
        Ok(serde_json::from_value(self.cluster_status()?["archive"].take())?)
    }

    /// Returns the output of `cluster status`, whether or not the cluster is healthy.
    pub(super) fn cluster_status(&self) -> Result<serde_json::Value> {
        let status = self.runtime.block_on(self.client(&[self.leader()?])?.status())?;
        Ok(serde_json::to_value(status)?)
    }

    /// Waits until the leader has archived and indexed every finished task.
    pub(super) fn wait_archived(&self) -> Result<()> {
        let mut confirmations = 0;
        self.eventually(|| {
            let status = self.status()?;
            let is_idle = status.backlog_tasks == 0 && status.unindexed_files == 0 && status.error.is_none();
            // The status is sampled, so a single response can predate the last task.
            confirmations = if is_idle && status.backlog_bytes_max > 0 { confirmations + 1 } else { 0 };
            ensure!(confirmations >= 10, "the archive has not caught up: {status:?}");
            Ok(())
        })
    }

    /// Downloads new files until `check` succeeds.
    pub(super) fn wait_for_objects(
        &self,
        objects: &mut Objects,
        check: impl Fn(&Objects) -> Result<()>,
    ) -> Result<()> {
        // A file that cannot be read is not retried.
        self.eventually(|| match objects.download(&self.store) {
            Ok(()) => check(objects).map(Ok),
            Err(error) => Ok(Err(error)),
        })?
    }

    /// Stops everything, and fails if a node does not stop gracefully.
    pub(super) fn stop(&mut self) -> Result<()> {
        self.cluster.stop_nodes(STOP_WITHIN)?;
        self.store.process.kill()?;
        self.cluster.stop().map(drop)
    }
}
