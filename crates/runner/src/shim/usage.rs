//! Measures the resources that a task's processes have used.
//!
//! The kernel adds the usage of a process to its parent's totals when the parent reaps it. Every process of a task is reaped by
//! another one, by the init or by the shim, so the shim's totals cover the whole tree. They exclude the shim itself, and with it
//! the peak that it inherits from the daemon. The peak does include the copies of the shim that become the init and the task's
//! first process, so it is never below a few MiB.

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike as _;
use proto::task::Usage;

use crate::cgroup::Group;

/// Returns the usage of a process tree that is gone, before its `group` is removed. `is_reaped` is false if the kernel has
/// discarded processes without adding them to the shim's totals. Returns `None` if the usage is unknown.
pub(super) fn measure(group: Option<&Group>, is_reaped: bool) -> Option<Usage> {
    let reaped = getrusage(UsageWho::RUSAGE_CHILDREN).ok()?;
    let group_cpu_us = group.and_then(Group::cpu_us);
    let group_peak_bytes = group.and_then(Group::peak_memory_bytes);
    if !is_reaped && (group_cpu_us.is_none() || group_peak_bytes.is_none()) {
        return None;
    }
    let reaped_cpu_us = u64::try_from((reaped.user_time() + reaped.system_time()).num_microseconds()).ok()?;
    let reaped_peak_bytes = u64::try_from(reaped.max_rss()).ok()?.saturating_mul(1024);
    let mut usage = Usage::default();
    // A process can leave its group, and a process whose parent ignores SIGCHLD is counted only there.
    usage.cpu_ms = group_cpu_us.unwrap_or(0).max(reaped_cpu_us) / 1_000;
    usage.peak_memory_bytes = group_peak_bytes.unwrap_or(reaped_peak_bytes);
    Some(usage)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn discarded_processes_have_usage_only_if_their_group_has_both_figures() {
        let dir = tempfile::tempdir().unwrap();
        let group: Group = serde_json::from_value(serde_json::json!(dir.path())).unwrap();
        assert_eq!(measure(None, false), None);
        std::fs::write(dir.path().join("cpu.stat"), "usage_usec 1500\n").unwrap();
        assert_eq!(measure(Some(&group), false), None);
        std::fs::write(dir.path().join("memory.peak"), "8192\n").unwrap();
        assert_eq!(measure(Some(&group), false).map(|usage| usage.peak_memory_bytes), Some(8_192));
    }
}
