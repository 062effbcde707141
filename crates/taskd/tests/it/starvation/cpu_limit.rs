//! A CPU limit for running processes, with cgroup v1 or v2.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The prefix of each group's name. The ID of the test process follows.
const PREFIX: &str = "taskdtest-cpu-";

/// The period to which a quota applies. The kernel's smallest quota is 1 ms, with which a fast machine can
/// still renew a lease in the default period of 100 ms.
const PERIOD_US: u32 = 200_000;

/// A cgroup with the CPU controller. Dropping it releases its processes and removes it.
#[derive(Debug)]
pub(super) struct CpuLimit {
    dir: PathBuf,
    is_v2: bool,
}

impl CpuLimit {
    /// Creates an empty group without a limit. Fails without root, or if no hierarchy has the CPU controller.
    pub(super) fn create() -> io::Result<Self> {
        let mounts = fs::read_to_string("/proc/self/mounts")?;
        let (root, is_v2) = mounts.lines().find_map(hierarchy).ok_or(io::ErrorKind::Unsupported)?;
        if is_v2 {
            fs::write(root.join("cgroup.subtree_control"), "+cpu")?;
        }
        remove_stale_groups(root)?;
        let dir = root.join(format!("{PREFIX}{}-{}", std::process::id(), rand::random::<u32>()));
        fs::create_dir(&dir)?;
        Ok(Self { dir, is_v2 })
    }

    /// Moves a process with all its threads into the group.
    pub(super) fn add(&self, pid: i32) -> io::Result<()> {
        fs::write(self.dir.join("cgroup.procs"), pid.to_string())
    }

    /// Limits the processes to a total of `quota` of CPU time per 200 ms. `None` lifts the limit.
    pub(super) fn set(&self, quota: Option<Duration>) -> io::Result<()> {
        let quota_us = quota.map(|quota| quota.as_micros().to_string());
        if self.is_v2 {
            fs::write(
                self.dir.join("cpu.max"),
                format!("{} {PERIOD_US}", quota_us.as_deref().unwrap_or("max")),
            )
        } else {
            fs::write(self.dir.join("cpu.cfs_period_us"), PERIOD_US.to_string())?;
            fs::write(self.dir.join("cpu.cfs_quota_us"), quota_us.as_deref().unwrap_or("-1"))
        }
    }
}

impl Drop for CpuLimit {
    fn drop(&mut self) {
        // A group that remains after an error is removed by the next test.
        let _ = self.set(None);
        for pid in fs::read_to_string(self.dir.join("cgroup.procs")).unwrap_or_default().lines() {
            let _ = fs::write(self.dir.with_file_name("cgroup.procs"), pid);
        }
        let _ = fs::remove_dir(&self.dir);
    }
}

/// Returns the mount point and whether it is cgroup v2, if a line of `/proc/self/mounts` is the hierarchy of the CPU controller.
fn hierarchy(line: &str) -> Option<(&Path, bool)> {
    let [_, root, kind, options, ..] = line.split(' ').collect::<Vec<_>>()[..] else { return None };
    let root = Path::new(root);
    let controllers = match kind {
        "cgroup" => options.to_owned(),
        "cgroup2" => fs::read_to_string(root.join("cgroup.controllers")).ok()?,
        _ => return None,
    };
    controllers.split([',', ' ', '\n']).any(|name| name == "cpu").then_some((root, kind == "cgroup2"))
}

/// Removes the groups of test processes that were killed.
fn remove_stale_groups(root: &Path) -> io::Result<()> {
    for entry in fs::read_dir(root)?.flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let pid = name.strip_prefix(PREFIX).and_then(|rest| rest.split('-').next());
        if pid.is_some_and(|pid| !Path::new("/proc").join(pid).exists()) {
            let _ = fs::remove_dir(entry.path());
        }
    }
    Ok(())
}
