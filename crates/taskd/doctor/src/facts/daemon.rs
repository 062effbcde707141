//! Finds the running node of a data directory, and reads its process's properties from `/proc`.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::process::geteuid;

/// Upper bound on the open files of a process that are searched for its lock, which a node opens early.
const FILES_MAX: usize = 128;

/// The sysctl that limits the number of PID namespaces per user.
const NAMESPACES_MAX: &str = "/proc/sys/user/max_pid_namespaces";

/// A running node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Daemon {
    pub(crate) pid: u32,
    /// The data directory that the node has locked.
    pub(crate) data_dir: PathBuf,
    /// The effective user ID of the process.
    pub(crate) user: u32,
    /// The limit on open files, or `None` if there is no limit.
    pub(crate) open_files: Option<u64>,
    /// The limit on the processes of the node and its tasks: the lower of its user's and its control group's limits, or `None` if
    /// there is neither.
    pub(crate) processes: Option<u64>,
    /// True if the kernel permits no PID namespaces on this machine.
    pub(crate) without_namespaces: bool,
    /// True if the node runs as a systemd service.
    pub(crate) in_service: bool,
}

/// Finds the node that has locked the data directory `dir`. Returns `None` if there is none, or if the kernel does not list
/// locks.
pub(crate) fn read(dir: &Path) -> Option<Daemon> {
    // Other users cannot read the file, but can get its inode number.
    let lock = fs::metadata(dir.join("lock")).ok()?;
    describe(holder(&fs::read_to_string("/proc/locks").ok()?, lock.ino())?, dir)
}

/// Finds a node of root or of this user whose data directory satisfies `is_wanted`.
pub(crate) fn find(is_wanted: impl Fn(&Path) -> bool) -> Option<Daemon> {
    let locks = fs::read_to_string("/proc/locks").ok()?;
    let pids: BTreeSet<_> = holders(&locks).map(|(pid, _)| pid).collect();
    pids.into_iter().find_map(|pid| {
        let files = fs::read_dir(format!("/proc/{pid}/fd")).ok()?.flatten().take(FILES_MAX);
        let locks =
            files.filter_map(|file| fs::read_link(file.path()).ok()).filter(|it| it.ends_with("lock"));
        // Any other user could hold a lock in a directory with forged contents, and would then be trusted as the node's user.
        let mut found = locks.filter_map(|lock| describe(pid, lock.parent()?));
        found.find(|daemon| [0, geteuid().as_raw()].contains(&daemon.user) && is_wanted(&daemon.data_dir))
    })
}

fn describe(pid: u32, dir: &Path) -> Option<Daemon> {
    let about = |name: &str| fs::read_to_string(format!("/proc/{pid}/{name}")).unwrap_or_default();
    let (limits, groups) = (about("limits"), about("cgroup"));
    let below = pids_max(&groups, Path::new("/sys/fs/cgroup"));
    Some(Daemon {
        pid,
        data_dir: dir.to_owned(),
        user: user(&about("status"))?,
        open_files: limit(&limits, "Max open files"),
        processes: [limit(&limits, "Max processes"), below].into_iter().flatten().min(),
        without_namespaces: fs::read_to_string(NAMESPACES_MAX).is_ok_and(|most| most.trim() == "0"),
        in_service: groups.lines().any(|line| line.contains(".service") && !line.contains("/user.slice/")),
    })
}

/// Returns the process that has locked the file with this inode.
fn holder(locks: &str, inode: u64) -> Option<u32> {
    // The device is not compared, because some file systems report a different one through `stat`.
    holders(locks).find_map(|(pid, locked)| (locked == inode).then_some(pid))
}

/// Returns the PID and the inode of each exclusive lock in the contents of `/proc/locks`:
/// `1: FLOCK  ADVISORY  WRITE 4711 fe:00:393292 0 EOF`.
fn holders(locks: &str) -> impl Iterator<Item = (u32, u64)> {
    locks.lines().filter_map(|line| {
        let fields: Vec<_> = line.split_whitespace().collect();
        let [_, "FLOCK", _, "WRITE", pid, file, ..] = fields.as_slice() else { return None };
        Some((pid.parse().ok()?, file.rsplit(':').next()?.parse().ok()?))
    })
}

/// Returns the soft limit in a line of `/proc/PID/limits`, or `None` if it is unlimited.
fn limit(limits: &str, name: &str) -> Option<u64> {
    let line = limits.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse().ok()
}

/// Returns the effective user in `/proc/PID/status`.
fn user(status: &str) -> Option<u32> {
    let line = status.lines().find_map(|line| line.strip_prefix("Uid:"))?;
    line.split_whitespace().nth(1)?.parse().ok()
}

/// Returns the lowest `pids.max` of the control group in `groups` and its ancestors.
fn pids_max(groups: &str, mount: &Path) -> Option<u64> {
    let path = groups.lines().find_map(|line| line.strip_prefix("0::/"))?;
    let read = |group: &Path| fs::read_to_string(group.join("pids.max")).ok()?.trim().parse().ok();
    let own: PathBuf = mount.join(path);
    own.ancestors().take_while(|group| group.starts_with(mount)).filter_map(read).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_found_by_its_lock() {
        let locks = "1: POSIX  ADVISORY  WRITE 7 fe:00:42 0 EOF\n2: FLOCK  ADVISORY  WRITE 812 fe:00:42 0 EOF\n\
                     2: -> FLOCK  ADVISORY  WRITE 813 fe:00:42 0 EOF\n3: FLOCK  ADVISORY  READ 9 fe:00:43 0 EOF\n";
        assert_eq!((holder(locks, 42), holder(locks, 43), holder(locks, 2)), (Some(812), None, None));
    }

    #[test]
    fn limits_as_the_kernel_prints_them() {
        let limits = "Limit                     Soft Limit           Hard Limit           Units     \n\
                      Max processes             unlimited            unlimited            processes \n\
                      Max open files            1024                 524288               files     \n";
        assert_eq!((limit(limits, "Max open files"), limit(limits, "Max processes")), (Some(1_024), None));
        assert_eq!(user("Name:\ttaskd\nUid:\t1000\t998\t1000\t1000\n"), Some(998));
    }

    #[test]
    fn the_strictest_control_group_counts() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("system.slice/taskd.service")).unwrap();
        let groups = "0::/system.slice/taskd.service\n";
        assert_eq!(pids_max(groups, dir.path()), None);
        fs::write(dir.path().join("system.slice/taskd.service/pids.max"), "max\n").unwrap();
        fs::write(dir.path().join("system.slice/pids.max"), "100\n").unwrap();
        assert_eq!(pids_max(groups, dir.path()), Some(100));
    }
}
