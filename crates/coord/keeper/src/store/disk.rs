//! File operations that the store needs, behind traits: tests replace the disk by one that fails, tears writes and crashes.

use std::fmt::Debug;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{Advice, FallocateFlags, fadvise, fallocate, statvfs};
use rustix::process::{Resource, getrlimit};

use super::space::Volume;

/// Returns true if an operation failed because the volume or the user's quota is full.
pub(super) fn is_out_of_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// A directory of files.
pub(super) trait Disk: Debug + Send + Sync {
    /// Returns the names of all files, sorted.
    fn list(&self) -> io::Result<Vec<String>>;

    /// Creates `name`, or empties it if it exists, and opens it for reading and writing.
    fn create(&self, name: &str) -> io::Result<Box<dyn DiskFile>>;

    /// Opens an existing file for reading and writing.
    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>>;

    /// Returns the length of a file in bytes.
    fn len(&self, name: &str) -> io::Result<u64>;

    /// Returns the size of the file system, or `None` if it reports none.
    fn volume(&self) -> Option<Volume>;

    /// Renames a file; replaces `to` if it exists.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Syncs the directory, so that files created, renamed and removed so far stay so after a power failure.
    fn sync_names(&self) -> io::Result<()>;

    /// Returns the full path of `name`, for messages.
    fn path(&self, name: &str) -> PathBuf;
}

/// An open file.
pub(super) trait DiskFile: Debug + Send {
    /// Returns the length in bytes.
    fn len(&self) -> io::Result<u64>;

    /// Reads up to `buffer.len()` bytes; 0 at the end of the file.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize>;

    /// Writes all of `bytes`. After an error, any part of the bytes may have been written.
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Truncates the file, or extends it with zeros.
    fn set_len(&mut self, len: u64) -> io::Result<()>;

    /// Allocates blocks for `range` and extends the file to its end. After an error, a part of the range may be allocated.
    fn allocate(&mut self, range: Range<u64>) -> io::Result<()>;

    /// Makes all writes durable (fdatasync).
    ///
    /// After an error, nothing written since the last success may be relied on. Do not retry: the kernel reports a failed
    /// write-back only once, so the next call can succeed without having written anything.
    fn sync(&mut self) -> io::Result<()>;

    /// Advises the kernel to drop a synced range from the page cache, because only a recovery will read it.
    fn evict(&self, _range: Range<u64>) {}
}

/// A directory in the file system.
#[derive(Debug)]
pub(super) struct RealDisk {
    dir: PathBuf,
}

impl RealDisk {
    /// Opens the directory, and creates it if it is missing. Only its owner can read it, as it holds hashes of passwords.
    #[expect(
        clippy::disallowed_methods,
        reason = "the store orders its own syncs, so that tests can crash it between them"
    )]
    pub(super) fn new(dir: &Path) -> io::Result<Self> {
        let to_sync = above_missing(dir);
        if !to_sync.is_empty() {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        }
        for above in to_sync {
            File::open(above)?.sync_all()?;
        }
        Ok(Self { dir: dir.to_owned() })
    }
}

/// Returns the directories that must be synced after `dir` and its missing ancestors were created: the parent of each new
/// directory.
fn above_missing(dir: &Path) -> Vec<&Path> {
    let missing = dir.ancestors().take_while(|dir| !dir.as_os_str().is_empty() && !dir.is_dir()).count();
    let above = dir.ancestors().skip(1).take(missing);
    above.map(|above| if above.as_os_str().is_empty() { Path::new(".") } else { above }).collect()
}

impl Disk for RealDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.dir)? {
            // The store's own file names are always UTF-8.
            if let Ok(name) = entry?.file_name().into_string() {
                names.push(name);
            }
        }
        names.sort_unstable();
        Ok(names)
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(true).mode(0o600);
        Ok(Box::new(RealFile(options.open(self.path(name))?)))
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        Ok(Box::new(RealFile(OpenOptions::new().read(true).write(true).open(self.path(name))?)))
    }

    fn len(&self, name: &str) -> io::Result<u64> {
        Ok(fs::metadata(self.path(name))?.len())
    }

    fn volume(&self) -> Option<Volume> {
        let found = statvfs(&self.dir).ok().filter(|found| found.f_blocks > 0)?;
        Some(Volume {
            total_bytes: found.f_blocks.saturating_mul(found.f_frsize),
            free_bytes: found.f_bavail.saturating_mul(found.f_frsize),
        })
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path(from), self.path(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path(name))
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "the store orders its own syncs, so that tests can crash it between them"
    )]
    fn sync_names(&self) -> io::Result<()> {
        File::open(&self.dir)?.sync_all()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }
}

#[derive(Debug)]
struct RealFile(File);

impl DiskFile for RealFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match FileExt::read_at(&self.0, buffer, offset) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                result => return result,
            }
        }
    }

    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }

    fn set_len(&mut self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn allocate(&mut self, range: Range<u64>) -> io::Result<()> {
        // The kernel would terminate the process with SIGXFSZ.
        if getrlimit(Resource::Fsize).current.is_some_and(|bytes_max| range.end > bytes_max) {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        Ok(fallocate(&self.0, FallocateFlags::empty(), range.start, range.end - range.start)?)
    }

    fn sync(&mut self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn evict(&self, range: Range<u64>) {
        if let Some(bytes) = NonZeroU64::new(range.end.saturating_sub(range.start)) {
            // A failure only leaves the pages in the cache.
            let _ = fadvise(&self.0, range.start, Some(bytes), Advice::DontNeed);
        }
    }
}

/// Buffered reader of a file, for records that are read mostly in order. Keeps only a part of the file in memory, because a
/// log segment can be large.
#[derive(Debug)]
pub(super) struct Window<'a> {
    file: &'a dyn DiskFile,
    len: u64,
    start: u64,
    bytes: Vec<u8>,
}

impl<'a> Window<'a> {
    const BYTES: usize = 256 * 1024;

    pub(super) fn new(file: &'a dyn DiskFile) -> io::Result<Self> {
        Ok(Self { file, len: file.len()?, start: 0, bytes: Vec::new() })
    }

    /// Returns the length of the file in bytes.
    pub(super) fn len(&self) -> u64 {
        self.len
    }

    /// Returns the `wanted` bytes at `offset`, or fewer at the end of the file.
    pub(super) fn at(&mut self, offset: u64, wanted: usize) -> io::Result<&[u8]> {
        let available = usize::try_from(self.len.saturating_sub(offset)).unwrap_or(usize::MAX);
        let wanted = wanted.min(available);
        let held = offset.checked_sub(self.start).and_then(|skip| usize::try_from(skip).ok());
        let skip = match held {
            Some(skip) if skip.checked_add(wanted).is_some_and(|end| end <= self.bytes.len()) => skip,
            _ => {
                self.load(offset, wanted.max(Self::BYTES).min(available))?;
                0
            }
        };
        self.bytes.get(skip..skip + wanted).ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }

    fn load(&mut self, offset: u64, wanted: usize) -> io::Result<()> {
        self.bytes.resize(wanted, 0);
        self.start = offset;
        let mut filled = 0;
        while let Some(rest) = self.bytes.get_mut(filled..).filter(|rest| !rest.is_empty()) {
            match self.file.read_at(offset + filled as u64, rest)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                read => filled += read,
            }
        }
        Ok(())
    }

    /// Returns the offset of the last byte in the file that is not zero. Scans only from `offset`, and returns `None` if all
    /// bytes there are zero.
    pub(super) fn last_nonzero(&mut self, offset: u64) -> io::Result<Option<u64>> {
        let (mut at, mut last) = (offset, None);
        while at < self.len {
            let chunk = self.at(at, Self::BYTES)?;
            if let Some(index) = chunk.iter().rposition(|byte| *byte != 0) {
                last = Some(at + index as u64);
            }
            at += chunk.len() as u64;
        }
        Ok(last)
    }

    /// Returns whether all `wanted` bytes at `offset` are zero. Bytes beyond the end of the file count as zero.
    pub(super) fn all_zero(&mut self, offset: u64, wanted: usize) -> io::Result<bool> {
        Ok(self.at(offset, wanted)?.iter().all(|byte| *byte == 0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn created_directories_are_durable() {
        let here = tempfile::tempdir().unwrap();
        let here = here.path();
        let check = |dir: &Path, expected: &[&Path]| assert_eq!(above_missing(dir), expected, "{dir:?}");
        check(here, &[]);
        check(&here.join("a"), &[here]);
        check(&here.join("a/b/c"), &[&here.join("a/b"), &here.join("a"), here]);
        check(Path::new("."), &[]);
        check(Path::new("never-made/a"), &[Path::new("never-made"), Path::new(".")]);

        let dir = here.join("a/b/c");
        RealDisk::new(&dir).unwrap();
        assert!(dir.is_dir());
        check(&dir, &[]);
    }
}
