//! Measures the resources that a task's processes have used.
//!
//! The kernel adds the usage of a process to its parent's totals when the parent reaps it. Every process of a task is reaped by
//! another one, by the init or by the shim, so the children of the latter two cover the whole tree. The task's first process begins
//! with the memory of its parent, so the peak is never below a few MiB.

use nix::libc;
use nix::sys::time::{TimeVal, TimeValLike as _};
use proto::task::Usage;
use serde::{Deserialize, Serialize};

use crate::cgroup::Group;

/// The resource usage of reaped processes and their descendants.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Totals {
    cpu_us: u64,
    /// The largest resident size of a single process.
    peak_bytes: u64,
}

impl Totals {
    /// Adds the usage of one reaped process.
    pub(super) fn add(&mut self, usage: &libc::rusage) {
        let cpu = TimeVal::from(usage.ru_utime) + TimeVal::from(usage.ru_stime);
        self.cpu_us = self.cpu_us.saturating_add(u64::try_from(cpu.num_microseconds()).unwrap_or(0));
        self.peak_bytes =
            self.peak_bytes.max(u64::try_from(usage.ru_maxrss).unwrap_or(0).saturating_mul(1024));
    }
}

/// Returns the usage of a process tree that has exited, before its `group` is removed. `reaped` is none if the kernel has
/// discarded processes together with their init. Returns `None` if the usage is unknown.
pub(super) fn measure(group: Option<&Group>, reaped: Option<Totals>) -> Option<Usage> {
    // A process can leave its group, and a process whose parent ignores SIGCHLD is counted only there.
    let cpu_us = group.and_then(Group::cpu_us).max(reaped.map(|totals| totals.cpu_us))?;
    let peak_bytes = group.and_then(Group::peak_memory_bytes).or(reaped.map(|totals| totals.peak_bytes))?;
    let mut usage = Usage::default();
    (usage.cpu_ms, usage.peak_memory_bytes) = (cpu_us / 1_000, peak_bytes);
    Some(usage)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn discarded_processes_have_usage_only_if_their_group_has_both_figures() {
        let dir = tempfile::tempdir().unwrap();
        let group: Group = serde_json::from_value(serde_json::json!(dir.path())).unwrap();
        assert_eq!(measure(None, None), None);
        std::fs::write(dir.path().join("cpu.stat"), "usage_usec 1500\n").unwrap();
        assert_eq!(measure(Some(&group), None), None);
        std::fs::write(dir.path().join("memory.peak"), "8192\n").unwrap();
        assert_eq!(measure(Some(&group), None).map(|usage| usage.peak_memory_bytes), Some(8_192));
    }
}
