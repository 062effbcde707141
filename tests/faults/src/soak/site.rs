//! The soak's settings of the [installed](crate::installed) cluster, and its upgrade.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use harness::Interrupt;
use harness::cluster::NodeConfig;

use crate::installed::journal::Journal;
use crate::installed::{Setup, Site};
use crate::node::{Node, Program};
use crate::vips::DEFAULT;
use crate::vips::cluster::Services;
use crate::vips::ground::Ground;
use crate::vips::observer::Observer;

/// The index of the node that runs without interruption after the upgrade, so that its leaks accumulate.
pub(super) const STEADY: usize = 0;
/// The interval at which the addresses of all nodes are read.
const ADDRESS_INTERVAL: Duration = Duration::from_millis(25);
/// The size limit of the archive for each second of its age limit. Command output exceeds it, and all other data is far below it,
/// so both limits delete files, and neither does so before the suite has read them.
const ARCHIVE_BYTES_PER_S: u64 = 16_000;
/// The kinds that the workers and their clients may run and submit.
const KINDS: &[&str] = &[
    "soak.*",
    "rust.*",
    "maintenance.*",
    "incidents.*",
    "flows.*",
    "conversations.*",
    "canvas.*",
    "ledger*",
    "values.*",
    "output.*",
    "parking.*",
];

/// Starts ZooKeeper and three nodes of the binary `old_release`, and applies the virtual IPs. The archive
/// retains its files for `archive_age`.
pub(super) fn start(
    dir: &Path,
    old_release: &Path,
    program: &Program,
    archive_age: Duration,
    interrupt: &Interrupt,
) -> Result<Site> {
    let ground = Ground::create(1, 3, 3)?;
    // A node that probes for a conflict would otherwise find a second holder, and hide that fencing has failed.
    let ports = ground.nodes.iter().map(|(name, _)| format!("link set {name}s nomaster\n"));
    ground.net.ip("net", &ports.collect::<String>())?;
    fs::create_dir(dir.join("archive"))?;
    let prepare = &|node: &mut Node| {
        node.configure(&|config| {
            // Faults are so frequent that the hold-down would double until a node could not lead for minutes.
            config.set_quoted("election.hold_down_max", "15s");
            limit_retention(config, dir, archive_age);
        })
    };
    let eyes = Observer::addresses(&ground, ADDRESS_INTERVAL)?;
    let setup =
        Setup { ground, eyes, old_release: Some(old_release), kinds: KINDS, timing: DEFAULT, prepare };
    let mut site = Site::start(dir, program, setup, interrupt)?;
    site.lab.spared = Some(STEADY);
    apply(&site, "")?;
    site.eventually(|| site.healthy())?;
    Ok(site)
}

/// Applies the virtual IPs and `more` as the cluster configuration.
pub(super) fn apply(site: &Site, more: &str) -> Result<()> {
    site.apply(&(Services::Both.text() + more))
}

/// Upgrades one node at a time, each after a pause, and finishes the upgrade.
pub(super) fn upgrade(site: &mut Site, pause: Duration, journal: &Journal) -> Result<()> {
    for node in 0..site.lab.nodes.len() {
        site.lab.interrupt.sleep(pause)?;
        site.upgrade(node, journal)?;
        site.wait_healthy(journal)?;
    }
    site.finish_upgrade()
}

/// Enables the archive, and sets limits that the load reaches in the first third of a run.
fn limit_retention(config: &mut NodeConfig, dir: &Path, age: Duration) {
    config.set_quoted("archive.url", dir.join("archive"));
    config.set_quoted("archive.flush_interval", "2s");
    config.set_quoted("archive.retention_age", format!("{}s", age.as_secs()));
    config.set("archive.retention_bytes", &(age.as_secs() * ARCHIVE_BYTES_PER_S).to_string());
    config.set("tasks.retention_count", "500");
    // The count does not apply to worker tasks.
    config.set("tasks.retention_bytes", "1048576");
    config.set("tasks.failed_retention_count", "100");
    config.set("tasks.output_retention_count", "100");
    config.set("tasks.idempotency_count", "100");
    // The outbox requires that IDs are retained for five minutes.
    config.set("tasks.state_retention_count", "15000");
}
