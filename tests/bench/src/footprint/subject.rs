//! Starts the nodes of a measured binary, and reads their memory.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use harness::cluster::{Choice, Cluster, Host, Kind, Node, Service};
use harness::{Interrupt, free_ports, usage};
use tooling::workspace::Workspace;

use crate::cluster::requests::status;

pub(super) const READY_WITHIN: Duration = Duration::from_secs(60);
/// The time between a load and its measurement. It exceeds the default `archive.flush_interval`.
const SETTLE: Duration = Duration::from_secs(35);

/// A binary to measure.
#[derive(Debug)]
pub(super) struct Subject<'a> {
    pub(super) name: &'static str,
    pub(super) binary: PathBuf,
    pub(super) is_embedded: bool,
    pub(super) workspace: &'a Workspace,
    pub(super) interrupt: &'a Interrupt,
}

impl Subject<'_> {
    /// Configures one node with default settings, without starting it.
    pub(super) fn prepare(&self) -> Result<Cluster> {
        let binary = self.binary.canonicalize();
        let binary = binary.with_context(|| format!("failed to find {}", self.binary.display()))?;
        let dir = self.workspace.run_dir()?;
        let choice = if self.is_embedded { Choice::Hosts(String::new()) } else { Choice::Own(Kind::Keeper) };
        let service = Service::loopback(&choice, &binary, dir.path())?;
        let mut cluster = Cluster::new(binary, service, dir, self.interrupt)?;
        let port = free_ports(Ipv4Addr::LOCALHOST, 2)?;
        let mut config = cluster.config("n1", &format!("127.0.0.1:{port}"));
        config.set_quoted("http.listen", format!("127.0.0.1:{}", port + 1));
        if self.is_embedded {
            config.embed();
        }
        cluster.add(config, Host::Loopback)?;
        Ok(cluster)
    }

    /// Applies a load to a new node, and returns its resident memory in MiB.
    pub(super) fn memory_after(&self, load: impl FnOnce(&Node) -> Result<()>) -> Result<f64> {
        let mut cluster = self.prepare()?;
        cluster.start(READY_WITHIN)?;
        let node = &cluster.nodes[0];
        load(node)
            .with_context(|| format!("{} failed; its log ends:\n{}", self.name, node.process.last_words()))?;
        self.interrupt.sleep(SETTLE)?;
        let pid = node.process.pid()?;
        let resident = usage::memory_mib(pid, "VmRSS")?;
        let status = status(node)?;
        println!(
            "  {}: {resident:.0} MiB resident, {:.0} MiB anonymous, {:.0} MiB at the peak; {} s of CPU time; \
             epoch {}; the log has {} MiB, with {} successful tasks",
            self.name,
            usage::memory_mib(pid, "RssAnon")?,
            usage::memory_mib(pid, "VmHWM")?,
            usage::cpu_time(pid)?.as_secs(),
            status["leader"]["epoch"],
            status["log"]["live_bytes"].as_u64().context("the status has no log")? >> 20,
            status["tasks"]["succeeded"],
        );
        Ok(resident)
    }
}
