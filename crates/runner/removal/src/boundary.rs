//! Opens an entry of a directory without following a link or crossing a mount.
//!
//! Device numbers cannot detect a mount, because a bind mount has the number of its source.

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};

use rustix::fs::{Mode, OFlags, ResolveFlags, fstat, openat, openat2, renameat};
use rustix::io::Errno;

/// Returns an `O_PATH` descriptor of the entry `name`. Fails with `EXDEV` if the entry is a mount point.
pub(crate) fn open(parent: BorrowedFd<'_>, name: &OsStr, flags: OFlags) -> io::Result<OwnedFd> {
    let flags = flags | OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    match openat2(parent, name, flags, Mode::empty(), ResolveFlags::NO_XDEV) {
        Ok(entry) => Ok(entry),
        Err(errno @ (Errno::XDEV | Errno::NOENT | Errno::NOTDIR)) => Err(errno.into()),
        // Linux has `openat2` since 5.6, and a seccomp profile can reject it with any error.
        Err(_) => open_and_compare(parent, name, flags, same_mount),
    }
}

/// Opens an entry, and then verifies that it is on the mount of its parent.
pub(crate) fn open_and_compare(
    parent: BorrowedFd<'_>,
    name: &OsStr,
    flags: OFlags,
    same_mount: fn(BorrowedFd<'_>, BorrowedFd<'_>) -> Option<bool>,
) -> io::Result<OwnedFd> {
    let entry = openat(parent, name, flags, Mode::empty())?;
    match same_mount(parent, entry.as_fd()) {
        Some(true) => Ok(entry),
        Some(false) => Err(Errno::XDEV.into()),
        None => Err(io::Error::new(
            io::ErrorKind::Unsupported,
            "cannot determine whether the directory is a mount point",
        )),
    }
}

fn same_mount(a: BorrowedFd<'_>, b: BorrowedFd<'_>) -> Option<bool> {
    same_mount_by_id(a, b).or_else(|| same_mount_by_rename(a, b))
}

/// Compares the mount ids in `/proc`. Older kernels hide them from a binary that has file capabilities.
pub(crate) fn same_mount_by_id(a: BorrowedFd<'_>, b: BorrowedFd<'_>) -> Option<bool> {
    let id = |fd: BorrowedFd<'_>| {
        let info = fs::read_to_string(format!("/proc/self/fdinfo/{}", fd.as_raw_fd())).ok()?;
        info.lines().find_map(|line| line.strip_prefix("mnt_id:")?.trim().parse::<u64>().ok())
    };
    Some(id(a)? == id(b)?)
}

/// Compares the mounts of two searchable directories. Renaming `.` always fails, but Linux first checks that both directories are
/// on one mount.
pub(crate) fn same_mount_by_rename(a: BorrowedFd<'_>, b: BorrowedFd<'_>) -> Option<bool> {
    match renameat(a, ".", b, ".") {
        Err(Errno::XDEV) => Some(false),
        Err(Errno::BUSY) => Some(fstat(a).ok()?.st_dev == fstat(b).ok()?.st_dev),
        _ => None,
    }
}
