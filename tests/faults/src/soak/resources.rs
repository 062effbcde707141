//! Samples the resource usage of the nodes, the workers, ZooKeeper and the archive, and appends it to
//! `samples.csv`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use harness::usage::{self, Stat};

use super::applications::{STEADY_WORKERS, steady_pid};
use super::leaders::{exchange, figure, metrics};
use super::levels::{Levels, Tolerance};
use super::site::STEADY;
use super::workers::STEADY_WORKER;
use crate::files::{MIB, children, size_mib};
use crate::lab::{PEOPLE, ZOOKEEPER_PORT};
use crate::vips::ground::Ground;

const QUERY_WITHIN: Duration = Duration::from_secs(1);

const MEMORY: Tolerance = Tolerance { share: 0.1, amount: 4.0 };
/// A worker is much smaller than a node.
const WORKER_MEMORY: Tolerance = Tolerance { share: 0.1, amount: 1.0 };
/// The heap of an interpreter grows in steps, and shrinks only when its garbage is collected.
const INTERPRETER_MEMORY: Tolerance = Tolerance { share: 0.1, amount: 8.0 };
const DESCRIPTORS: Tolerance = Tolerance { share: 0.0, amount: 10.0 };
const THREADS: Tolerance = Tolerance { share: 0.0, amount: 5.0 };
/// A busy runtime retains the threads that its largest recent burst of blocking calls has needed.
const POOL_THREADS: Tolerance = Tolerance { share: 0.5, amount: 10.0 };
/// The names of the threads in a node's runtimes.
const POOLS: [&str; 3] = ["taskd", "archive-io", "values-io"];
/// The helpers include the running commands, whose number varies.
const HELPERS: Tolerance = Tolerance { share: 0.25, amount: 8.0 };
const DISK: Tolerance = Tolerance { share: 0.1, amount: 2.0 };
const ZNODES: Tolerance = Tolerance { share: 0.1, amount: 50.0 };
const STORAGE: Tolerance = Tolerance { share: 0.15, amount: 0.25 };
/// The values accumulate until a leader has led for ten minutes, so their median depends on when its term
/// began. Without deletions, it would grow by two thirds.
const VALUES: Tolerance = Tolerance { share: 0.35, amount: 2.0 };
/// The buffers fill throughout a term.
const LIVE_OUTPUT: Tolerance = Tolerance { share: 0.25, amount: 1.0 };

/// The resources that are sampled only while their source is available.
const REQUIRED: [&str; 4] =
    ["n1 memory (MiB)", "n1 live output (MiB)", "steady-rust memory (MiB)", "ZooKeeper znodes"];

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
            let threads = children(Path::new(&format!("/proc/{daemon}/task")));
            let names = threads.iter().filter_map(|it| std::fs::read_to_string(it.join("comm")).ok());
            let (pooled, dedicated): (Vec<_>, _) = names.partition(|name| POOLS.contains(&name.trim_end()));
            add("threads", dedicated.len() as f64, judged(THREADS));
            add("threads in pools", pooled.len() as f64, judged(POOL_THREADS));
            add("child processes", helpers.count() as f64, judged(HELPERS));
            add("memory of children (MiB)", helper_memory.sum(), judged(HELPERS));
            if index == STEADY {
                let text = self.ground.net.on(name, || metrics(QUERY_WITHIN))?;
                if let Some(bytes) = figure(&text, "taskd_live_output_bytes") {
                    add("live output (MiB)", bytes / MIB, Some(LIVE_OUTPUT));
                }
            }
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
        for name in STEADY_WORKERS {
            let Some(supervisor) = steady_pid(&self.dir, name) else { continue };
            let Ok(own) = usage::memory_mib(supervisor, "RssAnon") else { continue };
            let handlers = parents.iter().filter(|(_, parent)| *parent == supervisor).map(|(pid, _)| *pid);
            let memory: f64 = handlers.clone().filter_map(|pid| usage::memory_mib(pid, "RssAnon").ok()).sum();
            let descriptors = handlers.chain([supervisor]).map(|pid| count(pid, "fd")).sum();
            found.push((format!("{name} memory (MiB)"), own + memory, Some(INTERPRETER_MEMORY)));
            found.push((format!("{name} descriptors"), descriptors, Some(DESCRIPTORS)));
        }
        if let Some((bytes, znodes)) = self.zookeeper()? {
            found.push(("ZooKeeper data (MiB)".to_owned(), bytes / MIB, Some(STORAGE)));
            found.push(("ZooKeeper znodes".to_owned(), znodes, Some(ZNODES)));
        }
        found.extend(archive_sizes(&self.dir.join("archive")));
        let mut lines = String::new();
        for (name, value, tolerance) in found {
            lines += &format!("{},{name},{value:.3}\n", at.as_secs());
            self.levels.add(name, tolerance, at, value);
        }
        Ok(self.file.write_all(lines.as_bytes())?)
    }

    /// Returns the resources that a complete run samples, but this one has not.
    pub(super) fn missing(&self) -> Vec<String> {
        let workers = STEADY_WORKERS.map(|name| format!("{name} memory (MiB)"));
        let required = REQUIRED.map(str::to_owned).into_iter().chain(workers);
        required.filter(|name| self.levels.latest(name).is_nan()).collect()
    }

    /// Returns the size of the data and the number of znodes, if a server responds.
    fn zookeeper(&self) -> Result<Option<(f64, f64)>> {
        self.ground.net.on(PEOPLE, || {
            self.ground.servers.iter().find_map(|(_, ip)| {
                let text = exchange((*ip, ZOOKEEPER_PORT).into(), "mntr", QUERY_WITHIN).ok()?;
                figure(&text, "zk_approximate_data_size").zip(figure(&text, "zk_znode_count"))
            })
        })
    }
}

/// Returns the size of the large values, and that of everything else in the archive, which has another limit.
fn archive_sizes(archive: &Path) -> [(String, f64, Option<Tolerance>); 3] {
    let (mut values, mut output, mut history) = (0.0, 0.0, 0.0);
    for path in children(archive).iter().flat_map(|cluster| children(cluster)) {
        let size = size_mib(&path);
        *if path.ends_with("values") { &mut values } else { &mut history } += size;
        if path.ends_with("output") {
            output += size;
        }
    }
    [
        ("stored values (MiB)".to_owned(), values, Some(VALUES)),
        ("archive (MiB)".to_owned(), history, Some(STORAGE)),
        ("archived output (MiB)".to_owned(), output, Some(STORAGE)),
    ]
}

/// Returns the number of entries in `/proc/PID/DIRECTORY`.
fn count(pid: i32, directory: &str) -> f64 {
    children(Path::new(&format!("/proc/{pid}/{directory}"))).len() as f64
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn values_or_output_that_are_never_deleted_are_detected() {
        for (stream, expected) in [("values", "stored values"), ("output", "archived output")] {
            let archive = tempfile::tempdir().unwrap();
            let dir = archive.path().join("cluster").join(stream);
            fs::create_dir_all(&dir).unwrap();
            let mut levels = Levels::new(Duration::from_secs(45 * 60));
            for minute in 0..45 {
                File::create(dir.join(minute.to_string())).unwrap().set_len(1 << 20).unwrap();
                for (name, size, tolerance) in archive_sizes(archive.path()) {
                    levels.add(name, tolerance, Duration::from_secs(60 * minute), size);
                }
            }
            let violations = levels.violations().join("\n");
            assert!(violations.contains(expected), "{violations}");
            assert_eq!(violations.contains("archive (MiB)"), stream == "output", "{violations}");
        }
    }
}
