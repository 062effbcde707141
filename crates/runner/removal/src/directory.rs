//! An open directory, from which untrusted entries are reached.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Dir, Mode, OFlags, chmod, fchmod, fstat, open, openat};
use rustix::io::Errno;

use crate::report::Report;
use crate::{boundary, walk};

/// An open directory. Its methods block, and take the name of one entry, not a path.
#[derive(Debug)]
pub struct Directory {
    fd: OwnedFd,
    /// Path at the time of opening. Used in reports only.
    path: PathBuf,
}

impl Directory {
    /// Opens a trusted directory: links and mounts in `path` are followed.
    ///
    /// # Errors
    /// Fails if `path` does not lead to a directory.
    pub fn open(path: &Path) -> io::Result<Self> {
        let fd = open(path, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
        Ok(Self { fd, path: path.to_owned() })
    }

    /// Opens an untrusted subdirectory, and restores its owner's permissions if they are missing.
    ///
    /// # Errors
    /// Fails with [`CrossesDevices`](io::ErrorKind::CrossesDevices) for a mount point, and with
    /// [`NotADirectory`](io::ErrorKind::NotADirectory) for a link or a file.
    pub fn enter(&self, name: impl AsRef<OsStr>) -> io::Result<Self> {
        let name = checked(name.as_ref())?;
        Ok(Self { fd: enter(self.as_fd(), name)?, path: self.path.join(name) })
    }

    /// Like [`enter`](Self::enter), but changes no permissions. The result serves only to reach and list entries.
    ///
    /// # Errors
    /// As for [`enter`](Self::enter).
    pub fn inspect(&self, name: impl AsRef<OsStr>) -> io::Result<Self> {
        let name = checked(name.as_ref())?;
        Ok(Self { fd: boundary::open(self.as_fd(), name, OFlags::DIRECTORY)?, path: self.path.join(name) })
    }

    /// Returns true if the entry is known to be a mount point.
    pub fn is_mount_point(&self, name: impl AsRef<OsStr>) -> bool {
        let opened =
            checked(name.as_ref()).and_then(|name| boundary::open(self.as_fd(), name, OFlags::empty()));
        opened.is_err_and(|error| error.kind() == io::ErrorKind::CrossesDevices)
    }

    /// Lists the entries. The list ends early if the directory cannot be read to its end.
    ///
    /// # Errors
    /// Fails if the directory cannot be opened for reading.
    pub fn names(&self) -> io::Result<impl Iterator<Item = OsString> + use<>> {
        let entries = Dir::new(open_for_reading(self.as_fd())?)?.map_while(Result::ok);
        let names = entries.map(|entry| OsStr::from_bytes(entry.file_name().to_bytes()).to_owned());
        Ok(names.filter(|name| is_entry(name)))
    }

    /// Removes an entry recursively, as far as possible. Before each step, `interrupt` receives the number of entries removed so
    /// far, and stops the removal by returning true. A later call continues it.
    pub fn remove(&self, name: impl AsRef<OsStr>, interrupt: impl FnMut(u64) -> bool) -> Report {
        let name = name.as_ref();
        match checked(name) {
            Ok(name) => walk::remove(self.as_fd(), &self.path, name, interrupt),
            Err(error) => Report::failed(self.path.join(name), error),
        }
    }
}

impl AsFd for Directory {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

/// Returns true if `name` can only mean an entry of a directory: not the directory itself, its parent or a path.
pub(crate) fn is_entry(name: &OsStr) -> bool {
    !matches!(name.as_bytes(), b"" | b"." | b"..") && !name.as_bytes().contains(&b'/')
}

fn checked(name: &OsStr) -> io::Result<&OsStr> {
    if is_entry(name) { Ok(name) } else { Err(Errno::INVAL.into()) }
}

fn open_for_reading(dir: BorrowedFd<'_>) -> Result<OwnedFd, Errno> {
    openat(dir, ".", OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())
}

/// Opens a subdirectory for reading, and adds its owner's permissions. Both act on the descriptor that was checked, never on the
/// name, which may be a link by now.
pub(crate) fn enter(parent: BorrowedFd<'_>, name: &OsStr) -> io::Result<OwnedFd> {
    let pinned = boundary::open(parent, name, OFlags::DIRECTORY)?;
    let mode = Mode::from_raw_mode(fstat(&pinned)?.st_mode);
    let opened = open_for_reading(pinned.as_fd());
    if mode.contains(Mode::RWXU) {
        return Ok(opened?);
    }
    // A failure to change the mode is reported by the operation that needed the permission.
    match opened {
        Ok(opened) => {
            let _ = fchmod(&opened, mode | Mode::RWXU);
            Ok(opened)
        }
        Err(_) => {
            // `fchmod` rejects an `O_PATH` descriptor.
            let _ = chmod(format!("/proc/self/fd/{}", pinned.as_raw_fd()), mode | Mode::RWXU);
            Ok(open_for_reading(pinned.as_fd())?)
        }
    }
}
