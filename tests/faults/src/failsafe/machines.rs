//! The machines of a site: their power, disks and network, the names of their nodes, and the service manager.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use harness::process;
use nix::sys::signal::Signal;

use super::plan::NEW_NODE;
use super::site::Site;
use crate::node::Node;
use crate::vips::ground::INTERFACE;

/// The time for which a change of a machine waits for its stopping daemon, which has a deadline of 5 s.
const STOP_WITHIN: Duration = Duration::from_secs(30);

/// The state of the machine that runs the node with the same index.
#[derive(Debug)]
pub(super) struct Machine {
    /// The name of its node.
    pub(super) name: String,
    /// The names of its earlier nodes since it was last powered off. Their processes may still be running.
    pub(super) predecessors: Vec<String>,
    /// True if the service manager keeps the daemon running.
    pub(super) is_enabled: bool,
    is_isolated: bool,
    disk: PathBuf,
    boot_id: PathBuf,
}

impl Machine {
    /// Gives a node its own boot ID, and mounts its disk at the path that all machines use. A cloned node thus cannot see the
    /// files of its original.
    pub(super) fn prepare(node: &mut Node, dir: &Path) -> Result<Self> {
        let (disk, mount_point) = (dir.join(&node.name), dir.join("data"));
        let boot_id = disk.with_extension("boot");
        fs::create_dir_all(&mount_point)?;
        node.configure(&|config| config.set_quoted("node.data_dir", &mount_point))?;
        node.bind(&disk, &mount_point);
        node.bind(&boot_id, Path::new("/proc/sys/kernel/random/boot_id"));
        let name = node.name.clone();
        let machine =
            Self { name, predecessors: Vec::new(), is_enabled: false, is_isolated: false, disk, boot_id };
        machine.boot()?;
        Ok(machine)
    }

    fn boot(&self) -> Result<()> {
        Ok(fs::write(&self.boot_id, fs::read("/proc/sys/kernel/random/uuid")?)?)
    }
}

impl Site {
    /// Restarts each enabled daemon that has exited, and points the client at the next reachable machine. Fails if the
    /// coordination service has exited on its own.
    pub(super) fn supervise(&mut self) -> Result<()> {
        for server in self.cluster.servers.iter_mut() {
            if let Some(status) = server.process.ended()? {
                bail!("{} exited ({status})", server.process.name());
            }
        }
        let mut reachable = Vec::new();
        for (node, machine) in self.cluster.nodes.iter_mut().zip(&self.machines) {
            if let Some(status) = node.ended()?.filter(|status| !status.success()) {
                self.exits.insert(format!("{} exited ({status})", node.name));
            }
            if machine.is_enabled && !node.runs() {
                node.start()?;
            }
            reachable.extend((node.runs() && !machine.is_isolated).then(|| node.listen().to_owned()));
        }
        // A node that cannot join the cluster responds too, so no machine may always be first.
        let addresses = &mut self.cluster.client.addresses;
        let next = reachable.iter().position(|address| Some(address) > addresses.first());
        reachable.rotate_left(next.unwrap_or_default());
        if !reachable.is_empty() {
            *addresses = reachable;
        }
        Ok(())
    }

    /// Starts or resumes a daemon.
    pub(super) fn start_daemon(&mut self, node: usize) -> Result<()> {
        self.machines[node].is_enabled = true;
        self.supervise()?;
        self.cluster.nodes[node].signal(Signal::SIGCONT)
    }

    /// Sends a signal that ends or pauses a daemon until it is started again.
    pub(super) fn signal(&mut self, node: usize, signal: Signal) -> Result<()> {
        self.machines[node].is_enabled = false;
        match &mut self.cluster.nodes[node] {
            node if signal == Signal::SIGKILL => node.kill(),
            node => node.signal(signal),
        }
    }

    /// Kills the daemon, the guard, the shims and the tasks.
    pub(super) fn kill_all(&mut self, node: usize) -> Result<()> {
        self.machines[node].is_enabled = false;
        self.cluster.nodes[node].kill_all()
    }

    pub(super) fn power_off(&mut self, node: usize) -> Result<()> {
        self.kill_all(node)?;
        let flush = format!("address flush dev {INTERFACE} dynamic\n");
        self.cluster.net().ip(&self.cluster.nodes[node].name, &flush)?;
        self.machines[node].predecessors.clear();
        self.machines[node].boot()
    }

    /// Moves a machine to the bridge of the isolated machines, or back.
    pub(super) fn isolate(&mut self, node: usize, is_isolated: bool) -> Result<()> {
        if std::mem::replace(&mut self.machines[node].is_isolated, is_isolated) == is_isolated {
            return Ok(());
        }
        let (port, bridge) = (&self.cluster.nodes[node].name, if is_isolated { "br2" } else { "br0" });
        self.cluster.net().ip("net", &format!("link set {port} master {bridge}\n"))
    }

    pub(super) fn rename(&mut self, node: usize) -> Result<()> {
        self.end_node(node)?;
        self.set_name(node, format!("r{}", node + 1))
    }

    pub(super) fn wipe(&mut self, node: usize) -> Result<()> {
        self.end_node(node)?;
        let disk = &self.machines[node].disk;
        let owner = fs::metadata(disk)?;
        // Shims may still be writing to the old directory.
        fs::rename(disk, disk.with_extension("old"))?;
        fs::create_dir(disk)?;
        Ok(std::os::unix::fs::chown(disk, Some(owner.uid()), Some(owner.gid()))?)
    }

    /// Prepares the spare machine, optionally with the disk and the name of the machine `from`.
    pub(super) fn install(&mut self, from: usize, copies_disk: bool, keeps_name: bool) -> Result<()> {
        if copies_disk {
            let mut copy = Command::new("cp");
            copy.arg("-aT").arg(&self.machines[from].disk).arg(&self.machines[NEW_NODE].disk);
            // Files of a running node can disappear during the copy.
            let _ = process::run(&mut copy, "");
            let roster = self.machines[NEW_NODE].disk.join("roster.json");
            fs::metadata(roster).context("failed to copy the data directory")?;
        }
        if keeps_name { self.set_name(NEW_NODE, self.machines[from].name.clone()) } else { Ok(()) }
    }

    /// Waits for the exit of a daemon, which does not return as the same node.
    fn end_node(&mut self, index: usize) -> Result<()> {
        let (node, machine) = (&mut self.cluster.nodes[index], &mut self.machines[index]);
        let what = format!("the exit of {}", machine.name);
        self.cluster
            .interrupt
            .poll(&what, STOP_WITHIN, || Ok((node.ended()?.is_some() || !node.runs()).then_some(())))?;
        if !self.cluster.ground.net.pids(&node.name).is_empty() {
            machine.predecessors.push(machine.name.clone());
        }
        Ok(())
    }

    fn set_name(&mut self, node: usize, name: String) -> Result<()> {
        self.cluster.nodes[node].configure(&|config| config.set_quoted("node.id", &name))?;
        self.machines[node].name = name;
        Ok(())
    }
}
