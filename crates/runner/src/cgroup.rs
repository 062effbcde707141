//! Control groups (version 2): each attempt gets its own group below the daemon's.
//!
//! All descendants of a process stay in its group, even if they start sessions, lose their parent or clear their environment. The
//! kernel can kill a whole group atomically, however fast it forks, and reports when it is empty. Source: the kernel's
//! `Documentation/admin-guide/cgroup-v2.rst`, on `cgroup.procs`, `cgroup.events` and `cgroup.kill` (Linux 5.14).
//!
//! A process can leave its group only if it may move processes between groups: if it is root, or runs as the user to whom the
//! daemon's group is delegated. To cover these cases, a shim also searches for its descendants.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use proto::AttemptId;
use proto::task::TaskLimits;
use serde::{Deserialize, Serialize};

/// Name prefix of the groups that taskd creates. Groups with other names are never killed or removed.
const PREFIX: &str = "taskd-";

/// Period of the CPU time limit, in microseconds: the kernel's default.
const CPU_PERIOD_US: u64 = 100_000;

/// The parent group in which the attempts' groups are created.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(test, derive(Default))]
pub(crate) struct Parent(PathBuf);

impl Parent {
    /// Finds the group of this process, and tests that groups can be created, joined and killed below it. The test group is named
    /// after `dir`, since one process can have several runners. Blocking.
    ///
    /// # Errors
    /// Returns a message if the group cannot be used, usually because it is not delegated to the daemon's user.
    pub(crate) fn find(dir: &Path) -> Result<Self, String> {
        Self::at(own()?, dir)
    }

    /// Uses `parent`, after the same test as [`find`](Self::find). Blocking.
    pub(crate) fn at(parent: PathBuf, dir: &Path) -> Result<Self, String> {
        let parent = Self(parent);
        parent.probe(dir).map_err(|error| format!("{}: {error}", parent.0.display()))?;
        Ok(parent)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    /// Returns true if no attempt has a control group below this group.
    pub(crate) fn is_unused(&self) -> bool {
        let ours = |entry: io::Result<fs::DirEntry>| {
            entry.is_ok_and(|entry| entry.file_name().as_encoded_bytes().starts_with(PREFIX.as_bytes()))
        };
        fs::read_dir(&self.0).is_ok_and(|mut entries| !entries.any(ours))
    }

    fn probe(&self, dir: &Path) -> io::Result<()> {
        let group = self.named("probe", dir)?;
        group.create()?;
        // To move a process, a user must have write access to this file in the common ancestor of both groups.
        let usable = File::options().write(true).open(self.0.join("cgroup.procs")).and_then(|_| {
            fs::metadata(group.0.join("cgroup.kill"))
                .map_err(|_| io::Error::new(io::ErrorKind::Unsupported, "the kernel is older than 5.14"))
        });
        group.remove()?;
        usable.map(drop)
    }

    /// Returns the group for the attempt with the existing directory `dir`. The directory is part of the group's name, because
    /// two daemons on one machine can have a directory for the same attempt.
    pub(crate) fn group(&self, attempt: AttemptId, dir: &Path) -> io::Result<Group> {
        self.named(&attempt.to_string(), dir)
    }

    fn named(&self, name: &str, dir: &Path) -> io::Result<Group> {
        let unique = fs::metadata(dir)?;
        Ok(Group(self.0.join(format!("{PREFIX}{name}.{:x}.{:x}", unique.dev(), unique.ino()))))
    }
}

/// Returns the directory of the group that this process is in.
pub(crate) fn own() -> Result<PathBuf, String> {
    let read = |path: &str| fs::read_to_string(path).map_err(|error| format!("{path}: {error}"));
    directory(&read("/proc/self/cgroup")?, &read("/proc/self/mountinfo")?)
        .ok_or_else(|| "cgroup v2 is not mounted".to_owned())
}

/// Returns the directory of the group that this process is in, from the contents of `/proc/self/cgroup` and
/// `/proc/self/mountinfo`.
fn directory(own: &str, mounts: &str) -> Option<PathBuf> {
    let path = Path::new(own.lines().find_map(|line| line.strip_prefix("0::"))?);
    mounts.lines().find_map(|line| {
        let (mount, rest) = line.split_once(" - ")?;
        let mut fields = mount.split(' ').skip(3);
        // Mount points with an escaped character, such as a space, are skipped: control groups are not mounted at such a path.
        let (root, point) = (fields.next()?, fields.next().filter(|point| !point.contains('\\'))?);
        let below = path.strip_prefix(root).ok()?;
        (rest.split(' ').next() == Some("cgroup2")).then(|| Path::new(point).join(below))
    })
}

/// The control group of an attempt. This is only its path: the group may not exist yet, or no longer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Group(PathBuf);

impl Group {
    /// Creates the group, unless it exists.
    pub(crate) fn create(&self) -> io::Result<()> {
        self.check()?;
        match fs::create_dir(&self.0) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            done => done,
        }
    }

    /// Moves this single-threaded process into the group. Its later children start in the group too.
    pub(crate) fn enter(&self) -> io::Result<()> {
        write(&self.0.join("cgroup.procs"), "0")
    }

    /// Sets limits for all processes of the group together. A limit that is `None` stays as it is.
    pub(crate) fn limit(&self, limits: &TaskLimits) -> io::Result<()> {
        self.check()?;
        let TaskLimits { memory_bytes, cpu_percent, processes } = *limits;
        if let Some(bytes) = memory_bytes {
            // On OOM, kill the whole group: a task rarely continues to work after losing one of its processes.
            write(&self.0.join("memory.oom.group"), "1")?;
            write(&self.0.join("memory.max"), &bytes.to_string())?;
        }
        if let Some(percent) = cpu_percent {
            let quota_us = percent.saturating_mul(CPU_PERIOD_US / 100);
            write(&self.0.join("cpu.max"), &format!("{quota_us} {CPU_PERIOD_US}"))?;
        }
        if let Some(processes) = processes {
            write(&self.0.join("pids.max"), &processes.to_string())?;
        }
        Ok(())
    }

    /// Returns true if the kernel has killed processes because the group exceeded its memory limit.
    pub(crate) fn ran_out_of_memory(&self) -> bool {
        let events = fs::read_to_string(self.0.join("memory.events")).unwrap_or_default();
        let count = |name: &str| {
            let line = events.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
            line.and_then(|count| count.parse().ok()).unwrap_or(0_u64)
        };
        // A machine-wide memory shortage increments only `oom_kill`.
        count("oom") > 0 && count("oom_kill") > 0
    }

    /// Returns the CPU time that the group's processes have used, in microseconds. It is available without any controller.
    pub(crate) fn cpu_us(&self) -> Option<u64> {
        let stat = fs::read_to_string(self.0.join("cpu.stat")).ok()?;
        stat.lines().find_map(|line| line.strip_prefix("usage_usec ")?.parse().ok())
    }

    /// Returns the group's peak memory usage, including its page cache. Requires the memory controller and Linux 5.19.
    pub(crate) fn peak_memory_bytes(&self) -> Option<u64> {
        fs::read_to_string(self.0.join("memory.peak")).ok()?.trim().parse().ok().filter(|bytes| *bytes > 0)
    }

    /// Moves this process back to the parent group.
    pub(crate) fn leave(&self) -> io::Result<()> {
        let parent = self.0.parent().ok_or(io::ErrorKind::InvalidInput)?;
        write(&parent.join("cgroup.procs"), "0")
    }

    /// Kills all processes of the group atomically, including those being forked. Does nothing if the group does not exist.
    pub(crate) fn kill(&self) -> io::Result<()> {
        self.check()?;
        or_if_absent(write(&self.0.join("cgroup.kill"), "1"), ())
    }

    /// Returns true if no process runs in the group or in a group below it. Zombies do not count.
    pub(crate) fn is_empty(&self) -> io::Result<bool> {
        let events =
            or_if_absent(fs::read_to_string(self.0.join("cgroup.events")), "populated 0\n".to_owned())?;
        Ok(events.lines().any(|line| line == "populated 0"))
    }

    /// Returns the ids of all processes in the group and in those below it.
    pub(crate) fn pids(&self) -> io::Result<Vec<i32>> {
        let mut pids = Vec::new();
        for dir in self.all()? {
            let listed = or_if_absent(fs::read_to_string(dir.join("cgroup.procs")), String::new());
            match listed {
                Ok(listed) => pids.extend(listed.lines().filter_map(|pid| pid.parse::<i32>().ok())),
                // In a threaded group this file cannot be read; its processes are listed in the group above.
                Err(error) if error.raw_os_error() == Some(rustix::io::Errno::OPNOTSUPP.raw_os_error()) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(pids)
    }

    /// Removes the group and all groups below it. Does nothing if the group does not exist. Fails while a process is in one of
    /// these groups.
    pub(crate) fn remove(&self) -> io::Result<()> {
        self.check()?;
        // The deepest groups come first.
        self.all()?.into_iter().rev().try_for_each(|dir| or_if_absent(fs::remove_dir(dir), ()))
    }

    /// Returns this group and all groups below it, parents before their children.
    fn all(&self) -> io::Result<Vec<PathBuf>> {
        let (mut all, mut next) = (vec![self.0.clone()], 0);
        while let Some(dir) = all.get(next) {
            next += 1;
            let Some(entries) = or_if_absent(fs::read_dir(dir).map(Some), None)? else { continue };
            for entry in entries {
                let entry = match or_if_absent(entry.map(Some), None)? {
                    Some(entry) if entry.file_type().is_ok_and(|kind| kind.is_dir()) => entry,
                    _ => continue,
                };
                all.push(entry.path());
            }
        }
        Ok(all)
    }

    /// Checks that the path names a taskd group. The path is read from a file, and writing to the group can kill processes.
    fn check(&self) -> io::Result<()> {
        let name = self.0.file_name().and_then(|name| name.to_str());
        if name.is_some_and(|name| name.starts_with(PREFIX)) {
            return Ok(());
        }
        Err(io::Error::new(io::ErrorKind::InvalidData, format!("not a taskd cgroup: {}", self.0.display())))
    }
}

/// Writes to an existing file of the control group file system.
pub(crate) fn write(path: &Path, text: &str) -> io::Result<()> {
    File::options().write(true).open(path)?.write_all(text.as_bytes())
}

/// Replaces the error for a group that does not exist, or was removed meanwhile, by `otherwise`.
fn or_if_absent<T>(result: io::Result<T>, otherwise: T) -> io::Result<T> {
    match result {
        Err(error)
            if error.kind() == io::ErrorKind::NotFound
                || error.raw_os_error() == Some(rustix::io::Errno::NODEV.raw_os_error()) =>
        {
            Ok(otherwise)
        }
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn the_own_group_is_found_wherever_it_is_mounted() {
        let both = "24 1 0:21 / /proc rw - proc proc rw\n\
                    33 30 0:28 / /sys/fs/cgroup/memory rw shared:9 - cgroup cgroup rw,memory\n\
                    42 30 0:27 / /sys/fs/cgroup/unified rw,relatime shared:4 - cgroup2 cgroup2 rw\n";
        let rows = [
            (
                "9:name=systemd:/\n0::/system.slice/taskd.service\n",
                both,
                "/sys/fs/cgroup/unified/system.slice/taskd.service",
            ),
            ("0::/\n", both, "/sys/fs/cgroup/unified"),
            ("0::/a/b\n", "1 1 0:1 /a /mnt rw - cgroup2 none rw\n", "/mnt/b"),
            // Not found: a group outside the mounted subtree, cgroup v1 only, and a mount point with an escaped character.
            ("0::/b\n", "1 1 0:1 /a /mnt rw - cgroup2 none rw\n", ""),
            ("4:memory:/x\n", both, ""),
            ("0::/\n", "33 30 0:28 / /sys/fs/cgroup/memory rw - cgroup cgroup rw\n", ""),
            ("0::/\n", "1 1 0:1 / /a\\040b rw - cgroup2 none rw\n", ""),
        ];
        for (own, mounts, expected) in rows {
            let expected = (!expected.is_empty()).then(|| PathBuf::from(expected));
            assert_eq!(directory(own, mounts), expected, "{own:?}");
        }
    }

    #[test]
    fn limits_are_written_as_the_kernel_reads_them() {
        let dir = tempfile::tempdir().unwrap();
        let group = Group(dir.path().join("taskd-1"));
        group.create().unwrap();
        let files = ["memory.oom.group", "memory.max", "cpu.max", "pids.max"].map(|name| group.0.join(name));
        let limits = TaskLimits { memory_bytes: Some(1 << 20), cpu_percent: Some(150), processes: Some(7) };
        assert!(group.limit(&limits).is_err(), "there is no such controller");
        files.iter().for_each(|file| fs::write(file, "").unwrap());
        group.limit(&limits).unwrap();
        assert_eq!(
            files.map(|file| fs::read_to_string(file).unwrap()),
            ["1", "1048576", "150000 100000", "7"]
        );
        for (events, out) in [
            ("low 0\nmax 9\noom 0\noom_kill 1\n", false),
            ("max 9\noom 2\noom_kill 1\noom_group_kill 1\n", true),
            ("", false),
        ] {
            fs::write(group.0.join("memory.events"), events).unwrap();
            assert_eq!(group.ran_out_of_memory(), out, "{events}");
        }
        assert_eq!((group.cpu_us(), group.peak_memory_bytes()), (None, None));
        fs::write(group.0.join("cpu.stat"), "usage_usec 1500\nuser_usec 1000\n").unwrap();
        fs::write(group.0.join("memory.peak"), "8192\n").unwrap();
        assert_eq!((group.cpu_us(), group.peak_memory_bytes()), (Some(1_500), Some(8_192)));
    }

    #[test]
    fn nothing_but_a_group_of_ours_is_killed_or_removed() {
        for path in ["/sys/fs/cgroup", "/sys/fs/cgroup/system.slice", "/", ""] {
            let group = Group(path.into());
            assert!(group.create().is_err() && group.kill().is_err() && group.remove().is_err(), "{path:?}");
        }
    }

    #[test]
    fn a_group_has_everyone_whom_its_processes_started() {
        let dir = tempfile::tempdir().unwrap();
        let parent = match Parent::find(dir.path()) {
            Ok(parent) => parent,
            Err(why) => {
                harness::skip(&format!("control groups cannot be made here: {why}"));
                return;
            }
        };
        let attempt = AttemptId { task: proto::TaskId::from_u128(1), number: 1 };
        let group = parent.group(attempt, dir.path()).unwrap();
        assert!(group.is_empty().unwrap() && group.pids().unwrap().is_empty(), "it is not there yet");
        group.kill().unwrap();
        group.create().unwrap();
        group.create().unwrap();
        let procs = group.0.join("cgroup.procs");
        // The process starts a detached child in a nested group.
        let script = format!(
            "echo $$ > {procs}; mkdir {below}; (echo 0 > {below}/cgroup.procs; exec setsid env -i sleep 1000) & exec sleep 1000",
            procs = procs.display(),
            below = group.0.join("below").display(),
        );
        let mut child = Command::new("sh").args(["-c", &script]).spawn().unwrap();
        let until = std::time::Instant::now() + std::time::Duration::from_secs(20);
        while group.pids().unwrap().len() < 2 {
            assert!(std::time::Instant::now() < until, "{:?}", group.pids());
            std::thread::sleep(std::time::Duration::from_millis(5));
        }
        assert!(!group.is_empty().unwrap());
        assert!(group.remove().is_err(), "somebody is in it");
        group.kill().unwrap();
        assert!(!child.wait().unwrap().success());
        while !group.is_empty().unwrap() {
            assert!(std::time::Instant::now() < until, "{:?}", group.pids());
            std::thread::sleep(std::time::Duration::from_millis(5));
        }
        group.remove().unwrap();
        group.remove().unwrap();
        assert!(!group.0.exists());
    }
}
