//! The traversal: depth first, with one open directory for each level.
//!
//! A directory below [`DEPTH_MAX`] is renamed into the root of the tree, and removed from there. The traversal therefore never
//! ascends through `..`, which a concurrent rename could redirect, and its state does not grow with the tree.

use std::ffi::{OsStr, OsString};
use std::io;
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, Dir, renameat, unlinkat};
use rustix::io::Errno;

use crate::directory::{enter, is_entry};
use crate::report::Report;

/// Upper bound on the open directories. Ordinary trees are shallower, and a process has descriptors for many removals.
pub(crate) const DEPTH_MAX: usize = 32;
/// Upper bound on the repeated listings of a directory. Some file systems skip entries if a directory changes while it is listed,
/// but a process that keeps creating files must not prolong the removal forever.
const RELISTS_MAX: u8 = 2;
/// Prefix of the name of a directory that was moved into the root. A serial number follows.
const MOVED_PREFIX: &str = ".deep-";

/// A directory that is being emptied.
struct Level {
    entries: Dir,
    name: OsString,
    /// Number of remaining entries in the report when the directory was opened.
    remaining_before: u64,
    relists: u8,
}

struct Walk<'a> {
    /// The directory that contains the root of the tree.
    base: BorrowedFd<'a>,
    base_path: &'a Path,
    levels: Vec<Level>,
    /// Serial numbers of the moved directories that have not been visited.
    moved: Range<u64>,
    removed: u64,
    report: Report,
}

/// Removes the entry `name` of the directory `base`.
pub(crate) fn remove(
    base: BorrowedFd<'_>,
    base_path: &Path,
    name: &OsStr,
    mut interrupt: impl FnMut(u64) -> bool,
) -> Report {
    let mut walk =
        Walk { base, base_path, levels: Vec::new(), moved: 0..0, removed: 0, report: Report::default() };
    walk.visit(name);
    while !walk.levels.is_empty() {
        if interrupt(walk.removed) {
            walk.report.interrupt();
            break;
        }
        walk.step();
    }
    walk.report
}

impl Walk<'_> {
    /// Handles the next entry of the current directory, or the directory itself after its last entry.
    fn step(&mut self) {
        let at_root = self.levels.len() == 1;
        match self.levels.last_mut().and_then(|level| level.entries.read()) {
            Some(Ok(entry)) => {
                let name = OsStr::from_bytes(entry.file_name().to_bytes());
                if is_entry(name) && !(at_root && self.was_moved(name)) {
                    self.visit(name);
                }
            }
            Some(Err(errno)) => {
                if let Some(level) = self.levels.pop() {
                    self.leave(&level.name, errno.into());
                }
            }
            None => match at_root.then(|| self.moved.next()).flatten() {
                Some(serial) => self.visit(&moved_name(serial)),
                None => self.ascend(),
            },
        }
    }

    fn current(&self) -> Result<BorrowedFd<'_>, Errno> {
        self.levels.last().map_or(Ok(self.base), |level| level.entries.fd())
    }

    fn visit(&mut self, name: &OsStr) {
        match self.unlink_or_descend(name) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => self.leave(name, error),
            _ => {}
        }
    }

    /// Removes an entry of the current directory, or descends into it. Never calls `stat` on the entry: unlike `unlink` and
    /// `rmdir`, that would query a file system that is mounted there.
    fn unlink_or_descend(&mut self, name: &OsStr) -> io::Result<()> {
        let parent = self.current()?;
        let unlinked = match unlinkat(parent, name, AtFlags::empty()) {
            Err(Errno::ISDIR) => unlinkat(parent, name, AtFlags::REMOVEDIR),
            unlinked => unlinked,
        };
        let errno = match unlinked {
            Ok(()) => {
                self.removed += 1;
                return Ok(());
            }
            Err(errno @ (Errno::NOENT | Errno::BUSY)) => return Err(errno.into()),
            Err(errno) => errno,
        };
        // A directory that cannot be removed itself may still have contents that can.
        let opened = match enter(parent, name) {
            Err(error) if error.kind() == io::ErrorKind::NotADirectory => return Err(errno.into()),
            opened => opened?,
        };
        if self.levels.len() >= DEPTH_MAX {
            return self.move_to_root(name);
        }
        let (entries, remaining_before) = (Dir::new(opened)?, self.report.remaining());
        self.levels.push(Level { entries, name: name.to_owned(), remaining_before, relists: 0 });
        Ok(())
    }

    fn move_to_root(&mut self, name: &OsStr) -> io::Result<()> {
        let root = self.levels.first().map_or(Ok(self.base), |root| root.entries.fd())?;
        loop {
            let target = moved_name(self.moved.end);
            self.moved.end += 1;
            match renameat(self.current()?, name, root, &target) {
                // The name is taken, for example after an interrupted removal.
                Err(Errno::NOTEMPTY | Errno::EXIST | Errno::NOTDIR | Errno::ISDIR) => {}
                renamed => return Ok(renamed?),
            }
        }
    }

    /// Returns true if this entry of the root is visited by its serial number, and must be skipped in the listing.
    fn was_moved(&self, name: &OsStr) -> bool {
        let serial = name.to_str().and_then(|name| name.strip_prefix(MOVED_PREFIX)?.parse().ok());
        serial.is_some_and(|serial| serial < self.moved.end && moved_name(serial) == name)
    }

    /// Closes and removes the current directory.
    fn ascend(&mut self) {
        let Some(mut level) = self.levels.pop() else { return };
        // The report names the cause, not each directory above it.
        if self.report.remaining() > level.remaining_before {
            return;
        }
        match self.current().and_then(|parent| unlinkat(parent, &level.name, AtFlags::REMOVEDIR)) {
            Ok(()) => self.removed += 1,
            Err(Errno::NOENT) => {}
            Err(Errno::NOTEMPTY | Errno::EXIST) if level.relists < RELISTS_MAX => {
                level.relists += 1;
                level.entries.rewind();
                self.levels.push(level);
            }
            Err(errno) => self.leave(&level.name, errno.into()),
        }
    }

    /// Reports that an entry of the current directory remains.
    fn leave(&mut self, name: &OsStr, error: io::Error) {
        let names = self.levels.iter().map(|level| level.name.as_os_str()).chain([name]);
        self.report.add(|| self.base_path.join(names.collect::<PathBuf>()), error);
    }
}

fn moved_name(serial: u64) -> OsString {
    format!("{MOVED_PREFIX}{serial}").into()
}
