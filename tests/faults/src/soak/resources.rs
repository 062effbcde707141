//! Samples the resource usage of the nodes, the Rust workers, ZooKeeper and the archive, and appends it to
//! `samples.csv`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use harness::usage::{self, Stat};

use super::leaders::{exchange, figure};
use super::levels::{Levels, Tolerance};
use super::site::STEADY;
use super::workers::STEADY_WORKER;
use crate::files::{MIB, children, size_mib};
use crate::lab::{PEOPLE, ZOOKEEPER_PORT};
use crate::vips::ground::Ground;

const ZOOKEEPER_WITHIN: Duration = Duration::from_secs(1);

const MEMORY: Tolerance = Tolerance { share: 0.1, amount: 4.0 };
/// A worker is much smaller than a node.
const WORKER_MEMORY: Tolerance = Tolerance { share: 0.1, amount: 1.0 };
const DESCRIPTORS: Tolerance = Tolerance { share: 0.0, amount: 10.0 };
const THREADS: Tolerance = Tolerance { share: 0.0, amount: 5.0 };
/// The helpers include the running commands, whose number varies.
const HELPERS: Tolerance = Tolerance { share: 0.25, amount: 8.0 };
const DISK: Tolerance = Tolerance { share: 0.1, amount: 2.0 };
const ZNODES: Tolerance = Tolerance { share: 0.1, amount: 50.0 };
const STORAGE: Tolerance = Tolerance { share: 0.15, amount: 0.25 };

/// The samples so far.
#[derive(Debug)]
pub(super) struct Resources {
    pub(super) levels: Levels,
    /// The process ID of each Rust worker.
    pub(super) workers: BTreeMap<&'static str, i32>,
    dir: PathBuf,
    ground: Ground,
    file: File,
}

impl Resources {
    pub(super) fn create(dir: &Path, ground: &Ground, length: Duration) -> Result<Self> {
        let mut file = File::create(dir.join("samples.csv"))?;
        file.write_all(b"seconds,resource,value\n")?;
        Ok(Self {
            levels: Levels::new(length),
            workers: BTreeMap::new(),
            dir: dir.to_owned(),
            ground: ground.clone(),
            file,
        })
    }

    /// Takes one sample of each resource that is available. `daemons` has the process ID of each node.
    pub(super) fn sample(
        &mut self,
        at: Duration,
        daemons: &[Option<i32>],
        leader: Option<usize>,
    ) -> Result<()> {
        let mut found = Vec::new();
        let parents: Vec<_> =
            usage::pids().filter_map(|pid| Some((pid, Stat::read(pid).ok()?.parent))).collect();
        for (index, ((name, _), daemon)) in self.ground.nodes.iter().zip(daemons).enumerate() {
            let mut add =
                |what: &str, value, tolerance| found.push((format!("{name} {what}"), value, tolerance));
            // The audit log has a fixed limit of 256 MiB, which a run does not reach.
            let (all, audit) = (size_mib(&self.dir.join(name)), size_mib(&self.dir.join(name).join("audit")));
            add("data directory (MiB)", all - audit, Some(DISK));
            add("audit log (MiB)", audit, None);
            let members = self.ground.net.pids(name);
            let Some(daemon) = daemon.filter(|daemon| members.contains(daemon)) else { continue };
            let Ok(memory) = usage::memory_mib(daemon, "RssAnon") else { continue };
            // Restarts reset the other nodes. A leader needs more than a follower, so only one role is compared.
            if index == STEADY && leader != Some(STEADY) {
                continue;
            }
            let judged = |tolerance| (index == STEADY).then_some(tolerance);
            // A zombie belongs to no namespace.
            let helpers = parents.iter().filter(|(pid, parent)| {
                *pid != daemon && (members.contains(pid) || members.contains(parent))
            });
            let helper_memory =
                helpers.clone().filter_map(|(pid, _)| usage::memory_mib(*pid, "RssAnon").ok());
            add("memory (MiB)", memory, judged(MEMORY));
            add("descriptors", count(daemon, "fd"), judged(DESCRIPTORS));
            add("threads", count(daemon, "task"), judged(THREADS));
            add("child processes", helpers.count() as f64, judged(HELPERS));
            add("memory of children (MiB)", helper_memory.sum(), judged(HELPERS));
        }
        for (&name, &pid) in &self.workers {
            let Ok(memory) = usage::memory_mib(pid, "RssAnon") else { continue };
            for (what, value, tolerance) in [
                ("memory (MiB)", memory, WORKER_MEMORY),
                ("descriptors", count(pid, "fd"), DESCRIPTORS),
                ("threads", count(pid, "task"), THREADS),
            ] {
                found.push((format!("{name} {what}"), value, (name == STEADY_WORKER).then_some(tolerance)));
            }
        }
        if let Some((bytes, znodes)) = self.zookeeper()? {
            found.push(("ZooKeeper data (MiB)".to_owned(), bytes / MIB, Some(STORAGE)));
            found.push(("ZooKeeper znodes".to_owned(), znodes, Some(ZNODES)));
        }
        found.push(("archive (MiB)".to_owned(), size_mib(&self.dir.join("archive")), Some(STORAGE)));
        let mut lines = String::new();
        for (name, value, tolerance) in found {
            lines += &format!("{},{name},{value:.3}\n", at.as_secs());
            self.levels.add(name, tolerance, at, value);
        }
        Ok(self.file.write_all(lines.as_bytes())?)
    }

    /// Returns the size of the data and the number of znodes, if a server responds.
    fn zookeeper(&self) -> Result<Option<(f64, f64)>> {
        self.ground.net.on(PEOPLE, || {
            self.ground.servers.iter().find_map(|(_, ip)| {
                let text = exchange((*ip, ZOOKEEPER_PORT).into(), "mntr", ZOOKEEPER_WITHIN).ok()?;
                figure(&text, "zk_approximate_data_size").zip(figure(&text, "zk_znode_count"))
            })
        })
    }
}

/// Returns the number of entries in `/proc/PID/DIRECTORY`.
fn count(pid: i32, directory: &str) -> f64 {
    children(Path::new(&format!("/proc/{pid}/{directory}"))).len() as f64
}
