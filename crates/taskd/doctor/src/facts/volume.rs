//! The type and free space of the file system that contains a directory.

use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::statfs;

/// The durability of a file system across reboots and network failures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Keeps {
    /// The files are on a local disk.
    Files,
    /// The files are in memory, and are lost on reboot.
    Nothing,
    /// The files are on another machine.
    Elsewhere,
}

/// A file system.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Volume {
    /// The inspected directory or, if it does not exist, its nearest existing ancestor.
    pub(crate) path: PathBuf,
    pub(crate) keeps: Keeps,
    /// The file system type, unless it is a local disk.
    pub(crate) kind: Option<&'static str>,
    /// The space that is available to unprivileged users.
    pub(crate) free_bytes: u64,
    /// The number of free inodes, or `None` if the file system has no limit.
    pub(crate) free_files: Option<u64>,
}

/// Inspects the file system that contains `directory`, which need not exist yet.
pub(crate) fn read(directory: &Path) -> io::Result<Volume> {
    let path = existing(directory);
    let found = statfs(path)?;
    let (keeps, kind) = kind(found.f_type as u64);
    Ok(Volume {
        path: path.to_owned(),
        keeps,
        kind,
        free_bytes: found.f_bavail.saturating_mul(u64::try_from(found.f_bsize).unwrap_or(0)),
        free_files: (found.f_files > 0).then_some(found.f_ffree),
    })
}

/// Returns the total size of the files of a node's embedded keeper, as far as they are readable.
pub(crate) fn keeper_bytes(data_dir: &Path) -> u64 {
    let files = std::fs::read_dir(data_dir.join("keeper")).into_iter().flatten();
    files.filter_map(|file| file.ok()?.metadata().ok()).map(|file| file.len()).sum()
}

/// Returns `directory`, or its nearest existing ancestor.
pub(crate) fn existing(directory: &Path) -> &Path {
    directory.ancestors().find(|path| path.is_dir()).unwrap_or(Path::new("/"))
}

/// Identifies a file system by its magic number; see `statfs(2)` and the kernel's `magic.h`.
fn kind(number: u64) -> (Keeps, Option<&'static str>) {
    // Numbers with the highest bit set may be sign-extended.
    match number & 0xffff_ffff {
        0x0102_1994 => (Keeps::Nothing, Some("tmpfs")),
        0x8584_58f6 => (Keeps::Nothing, Some("ramfs")),
        0x6969 => (Keeps::Elsewhere, Some("NFS")),
        0x517b | 0xff53_4d42 | 0xfe53_4d42 => (Keeps::Elsewhere, Some("SMB")),
        0x00c3_6400 => (Keeps::Elsewhere, Some("CephFS")),
        0x0bd0_0bd0 => (Keeps::Elsewhere, Some("Lustre")),
        _ => (Keeps::Files, None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_directory_is_judged_by_the_one_above() {
        let dir = tempfile::tempdir().unwrap();
        let found = read(&dir.path().join("a/b")).unwrap();
        assert_eq!(found.path, dir.path());
        assert!(found.free_bytes > 0);
    }

    #[test]
    fn file_systems_by_their_numbers() {
        assert_eq!(kind(0x0102_1994).0, Keeps::Nothing);
        assert_eq!(kind(0xffff_ffff_ff53_4d42), (Keeps::Elsewhere, Some("SMB")));
        assert_eq!(kind(0xef53), (Keeps::Files, None), "ext4");
        assert_eq!(kind(0x794c_7630), (Keeps::Files, None), "overlayfs, as in containers");
    }
}
