//! The taskd nodes of a contender. The first node is the leader.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use harness::Interrupt;
use harness::cluster::{Choice, Cluster, Kind, Node, NodeConfig, STOP_WITHIN};
use tooling::local::Plan;
use tooling::workspace::Workspace;

use super::contender::{Language, Layout};
use super::zookeeper::Ensemble;
use crate::cluster::requests::{has_archived, status};
use crate::cpu;
use crate::owned::Owned;

const WITHIN: Duration = Duration::from_secs(120);
/// The archive's flush interval in a cluster while throughput is measured. With the default of 30 s, the followers would
/// index taskd's tasks during the turns of the other contenders.
const FLUSH_INTERVAL: &str = "500ms";
/// The number of waiting tasks from which a leader archives them without waiting for the flush interval.
const BATCH_TASKS: u64 = 10_000;

#[derive(Debug)]
pub(super) struct Nodes {
    cluster: Cluster,
    // After the cluster, so that the nodes are dropped first.
    ensemble: Option<Ensemble>,
    layout: Layout,
    /// The number of tasks that have finished.
    finished: u64,
}

impl Nodes {
    /// Starts the nodes for measurements of throughput.
    pub(super) fn start(
        workspace: &Workspace,
        plan: &Plan,
        dir: &Path,
        layout: Layout,
        interrupt: &Interrupt,
    ) -> Result<Self> {
        let ensemble =
            (layout == Layout::Ensemble).then(|| Ensemble::start(workspace, dir, interrupt)).transpose()?;
        let coordination = match layout {
            Layout::Keeper => Choice::Own(Kind::Keeper),
            Layout::ZooKeeper => Choice::Own(Kind::ZooKeeper),
            // A single node embeds its service.
            Layout::Embedded | Layout::Ensemble => {
                Choice::Hosts(ensemble.as_ref().map(|it| it.hosts.clone()).unwrap_or_default())
            }
        };
        let nodes = if layout.is_single() { 1 } else { plan.nodes };
        let mut cluster = Plan { nodes, coordination, ..plan.clone() }.prepare(workspace, interrupt)?;
        if layout.is_single() {
            use_defaults(&mut cluster.nodes[0]);
        }
        let (hosts, archive) = (cluster.service.hosts().to_owned(), cluster.dir().join("archive"));
        std::fs::create_dir(&archive).with_context(|| format!("failed to create {}", archive.display()))?;
        let mut nodes = Self { cluster, ensemble, layout, finished: 0 };
        nodes.start_with(|config| {
            if !layout.is_single() {
                config.set_quoted("coordination.hosts", &hosts);
                config.set_quoted("archive.url", &archive);
                config.set_quoted("archive.flush_interval", FLUSH_INTERVAL);
            }
        })?;
        Ok(nodes)
    }

    /// Restarts a cluster with the default flush interval. The last node, the probe, also logs each attempt that finishes on it.
    pub(super) fn restart_for_latency(&mut self) -> Result<()> {
        if self.layout.is_single() {
            return Ok(());
        }
        self.cluster.stop_nodes(STOP_WITHIN)?;
        self.cluster.nodes.last_mut().context("the cluster has no nodes")?.configure(|config| {
            config.set("node.labels", r#"{ probe = "yes" }"#);
            config.set_quoted("log.level", "info,runner=debug");
        })?;
        self.start_with(|config| config.unset("archive.flush_interval"))
    }

    fn start_with(&mut self, change: impl Fn(&mut NodeConfig)) -> Result<()> {
        let Cluster { nodes, interrupt, .. } = &mut self.cluster;
        nodes.iter_mut().try_for_each(|node| node.configure(&change))?;
        nodes[0].start()?;
        nodes[0].wait_leader(WITHIN, interrupt)?;
        self.cluster.start(WITHIN)
    }

    /// Returns the leader's address in the form that the language's SDK accepts.
    pub(super) fn address(&self, language: Language) -> String {
        let leader = &self.cluster.nodes[0];
        match language {
            Language::Javascript => format!("http://{}", leader.http()),
            Language::Rust => leader.address.clone(),
        }
    }

    pub(super) fn probe_log(&self) -> Option<&Path> {
        self.cluster.nodes.last().map(|node| node.process.log())
    }

    pub(super) fn pids(&self) -> Result<Vec<i32>> {
        let mut pids = cpu::servers(&self.cluster)?;
        pids.extend(self.ensemble.iter().flat_map(|it| &it.servers).map(Owned::pid));
        Ok(pids)
    }

    /// Returns whether retention has purged at least as many tasks as it retains. Each further task then also
    /// costs a purge, and its share of the log's compaction.
    pub(super) fn is_steady(&self) -> Result<bool> {
        let status = status(&self.cluster.nodes[0])?;
        let retained = status["tasks"]["succeeded"].as_u64().context("the status counts no tasks")?;
        Ok(self.finished >= 2 * retained)
    }

    /// Waits until `tasks` more tasks are archived, and indexed on every node of a cluster. A single node has to be
    /// within one batch, which it archives at the start of its next turn.
    pub(super) fn wait_archived(&mut self, tasks: u32) -> Result<()> {
        self.finished += u64::from(tasks);
        let interrupt = &self.cluster.interrupt;
        for node in &self.cluster.nodes {
            interrupt.poll("the archiving of all tasks", WITHIN, || {
                // Status requests count as CPU time of the nodes, so they are kept rare.
                let status = status(node)?;
                let is_archived = has_archived(&status, self.finished)?
                    || self.layout.is_single()
                        && status["archive"]["records"].as_u64() > self.finished.checked_sub(BATCH_TASKS);
                if !is_archived {
                    interrupt.sleep(Duration::from_millis(200))?;
                }
                Ok(is_archived.then_some(()))
            })?;
        }
        Ok(())
    }

    pub(super) fn stop(mut self) -> Result<()> {
        self.cluster.stop().map(drop)
    }
}

/// Replaces the node's configuration file with `taskd serve --embedded`, on the node's own ports and directory. Like the
/// peers' servers, the node does not authenticate its clients.
fn use_defaults(node: &mut Node) {
    let [listen, http, dir] =
        [node.address.clone(), node.http().to_owned(), node.data_dir.display().to_string()];
    node.typed(&["serve", "--embedded", "--open", "--listen", &listen, "--http", &http, "--data-dir", &dir]);
    node.environment.insert("TASKD_COORDINATION__EMBEDDED_LISTEN".to_owned(), "127.0.0.1:0".to_owned());
    node.environment.insert("TASKD_VIP__BACKEND".to_owned(), "dry-run".to_owned());
}
