//! The size and the durability of the files in a workspace. Like a removal, neither follows a link or enters a mount.

use std::collections::HashSet;
use std::ffi::OsStr;
use std::io;
use std::path::{Path, PathBuf};

use proto::AttemptId;
use proto::message::ResumeAdvice;
use removal::Directory;
use rustix::fs::{AtFlags, FileType, Mode, OFlags, Stat, fstat, fsync, openat, statat, syncfs};
use serde::{Deserialize, Serialize};

/// Size that every entry counts at least, in bytes. The limit of a workspace thereby also bounds its inodes and the time to visit them.
const ENTRY_BYTES_MIN: u64 = 512;
/// Maximum nesting of directories. Each level occupies two descriptors during a measurement.
const DEPTH_MAX: usize = 128;
/// The size of a workspace that is nested too deeply.
const TOO_DEEP: u64 = u64::MAX;
/// Number of changed entries above which one sync of the file system is faster than a sync of each.
const SYNCS_MAX: usize = 256;
/// Number of entries that an item of a fan-out visits, so that all items together take linear time. The daemon measures the rest.
const ITEM_VISITS_MAX: usize = 1_000;
/// Time by which a file's timestamp can precede the change, in seconds.
const TIMESTAMP_SLACK_S: i64 = 2;

/// A workspace as one attempt uses it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WorkspaceDir {
    pub(crate) path: PathBuf,
    /// The size above which the attempt fails, in bytes. Not set for a cleanup.
    pub(crate) bytes_max: Option<u64>,
}

impl WorkspaceDir {
    /// Returns the reason why the attempt fails if the workspace has this size.
    pub(crate) fn excess(&self, bytes: u64) -> Option<String> {
        let bytes_max = self.bytes_max.filter(|max| bytes > *max)?;
        Some(if bytes == TOO_DEEP {
            format!("the workspace has more than {DEPTH_MAX} levels of directories")
        } else {
            format!(
                "the workspace exceeds its limit of {} MiB{} after raising the job's workspace size",
                bytes_max >> 20,
                ResumeAdvice::CurrentDefinition
            )
        })
    }

    /// Returns a path that does not exist, for a cleanup that must not use the workspace. If the cleanup creates it, it is removed
    /// with `context_dir`.
    pub(crate) fn lost(self, context_dir: &Path) -> Self {
        Self { path: context_dir.join("workspace"), ..self }
    }

    /// Records that an attempt has exited, unless it is a cleanup. Must follow [`sync`](Self::sync). Blocking.
    pub(crate) fn record_exit(&self, attempt: AttemptId) -> io::Result<()> {
        if self.bytes_max.is_some() { super::exits::append(&self.path, attempt) } else { Ok(()) }
    }

    /// Syncs the changes since `started_ms` to disk, so that the files of a finished step survive a power failure. Returns the
    /// size of the workspace, or a lower bound if that exceeds the limit or the attempt `is_item` of a fan-out. Blocking.
    pub(crate) fn sync(&self, started_ms: u64, is_item: bool) -> io::Result<u64> {
        let since_s = (started_ms / 1_000).cast_signed() - TIMESTAMP_SLACK_S;
        let (mut syncs, mut visits, mut needs_all) = (0, 0, false);
        let bytes = measure(&self.path, |dir, name, stat, bytes| {
            if !needs_all && stat.st_ctime >= since_s {
                syncs += 1;
                needs_all = syncs > SYNCS_MAX || sync_entry(dir, name, stat).is_err();
            }
            visits += 1;
            if is_item && visits > ITEM_VISITS_MAX {
                needs_all = true;
                return false;
            }
            self.bytes_max.is_none_or(|max| bytes <= max)
        });
        if needs_all {
            syncfs(std::fs::File::open(self.path.parent().unwrap_or(&self.path))?)?;
        }
        Ok(bytes)
    }
}

fn sync_entry(dir: &Directory, name: &OsStr, stat: &Stat) -> io::Result<()> {
    if matches!(FileType::from_raw_mode(stat.st_mode), FileType::RegularFile | FileType::Directory) {
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
        fsync(openat(dir, name, flags, Mode::empty())?)?;
    }
    Ok(())
}

/// Returns the disk space that the tree at `path` occupies, in bytes. `visit` receives each entry and the size so far, and stops
/// the measurement by returning false. Entries that vanish or cannot be read do not count. Blocking.
pub(super) fn measure(path: &Path, mut visit: impl FnMut(&Directory, &OsStr, &Stat, u64) -> bool) -> u64 {
    let Some((Ok(parent), name)) = path.parent().map(Directory::open).zip(path.file_name()) else { return 0 };
    let first: Box<dyn Iterator<Item = _>> = Box::new(std::iter::once(name.to_owned()));
    let (mut stack, mut linked, mut bytes) = (vec![(parent, first)], HashSet::new(), 0_u64);
    while let Some((dir, names)) = stack.last_mut() {
        let Some(name) = names.next() else {
            stack.pop();
            continue;
        };
        let (stat, below) = match dir.inspect(&name) {
            Ok(below) => (fstat(&below), Some(below)),
            Err(error) if error.kind() == io::ErrorKind::NotADirectory => {
                (statat(&*dir, &name, AtFlags::SYMLINK_NOFOLLOW), None)
            }
            Err(_) => continue,
        };
        let Ok(stat) = stat else { continue };
        let is_repeated = below.is_none() && stat.st_nlink > 1 && !linked.insert(stat.st_ino);
        let blocks = if is_repeated { 0 } else { u64::try_from(stat.st_blocks).unwrap_or(0) };
        bytes = bytes.saturating_add(blocks.saturating_mul(512).max(ENTRY_BYTES_MIN));
        if !visit(dir, &name, &stat, bytes) {
            break;
        }
        if let Some((Ok(names), below)) = below.map(|below| (below.names(), below)) {
            if stack.len() > DEPTH_MAX {
                return TOO_DEEP;
            }
            stack.push((below, Box::new(names)));
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn links_add_no_size_and_deep_trees_are_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let (path, outside) = (dir.path().join("workspace"), dir.path().join("outside"));
        for dir in [&path.join("below"), &outside] {
            fs::create_dir_all(dir).unwrap();
            fs::write(dir.join("data"), (0..1 << 20).map(|_| rand::random()).collect::<Vec<u8>>()).unwrap();
        }
        fs::hard_link(path.join("below/data"), path.join("copy")).unwrap();
        std::os::unix::fs::symlink(&outside, path.join("link")).unwrap();
        nix::unistd::mkfifo(&path.join("fifo"), nix::sys::stat::Mode::S_IRWXU).unwrap();
        let workspace = WorkspaceDir { path: path.clone(), bytes_max: Some(3 << 19) };
        let bytes = workspace.sync(0, false).unwrap();
        assert!(bytes > 1 << 20 && workspace.excess(bytes).is_none(), "{bytes}");
        fs::create_dir_all(path.join("d/".repeat(DEPTH_MAX))).unwrap();
        assert!(workspace.excess(measure(&path, |_, _, _, _| true)).unwrap().contains("levels"));
    }
}
