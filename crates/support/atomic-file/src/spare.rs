//! Atomic replacement of a small file on a full disk.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;

use rustix::fs::{CWD, OFlags, RenameFlags, renameat_with};

use crate::{AtomicFile, sync, sync_parent};

/// The smallest size of a spare file: one block of common file systems.
const BLOCK_BYTES: usize = 4096;

/// The extension of a spare file.
const SPARE: &str = "spare";

/// Replaces the file at `path` like [`AtomicFile::replace`], and keeps a file with the extension `spare` next to it. If the
/// disk is full, overwrites the spare file and exchanges the two, which needs no free space unless the file system copies on write.
///
/// # Errors
/// As [`AtomicFile::replace`].
pub fn replace_with_spare(path: &Path, temporary: &Path, content: &[u8]) -> io::Result<()> {
    match AtomicFile::new(path, temporary).replace(content) {
        Ok(()) => {
            allocate_spare(path, content.len());
            Ok(())
        }
        Err(error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
            exchange(path, &path.with_extension(SPARE), content).map_err(|_| error)
        }
        Err(error) => Err(error),
    }
}

/// Makes the spare file of `path` large enough for `bytes`, if the disk has space. Without it, only writes to a full disk fail.
fn allocate_spare(path: &Path, bytes: usize) {
    let _ = allocate(&path.with_extension(SPARE), (bytes + 1).next_multiple_of(BLOCK_BYTES));
}

fn open(spare: &Path) -> io::Result<File> {
    let no_follow = OFlags::NOFOLLOW.bits().cast_signed();
    File::options().write(true).create(true).truncate(false).mode(0o600).custom_flags(no_follow).open(spare)
}

fn allocate(spare: &Path, bytes: usize) -> io::Result<()> {
    let file = open(spare)?;
    let allocated = file.metadata()?.len();
    let missing = usize::try_from(allocated).map_or(0, |allocated| bytes.saturating_sub(allocated));
    file.write_all_at(&vec![b' '; missing], allocated)
}

pub(crate) fn exchange(path: &Path, spare: &Path, content: &[u8]) -> io::Result<()> {
    // Until the previous exchange is durable, a crash can give the spare file its former name.
    sync_parent(path)?;
    let file = open(spare)?;
    file.write_all_at(content, 0)?;
    file.set_len(content.len() as u64)?;
    sync(&file)?;
    if fs::exists(path)? {
        renameat_with(CWD, spare, CWD, path, RenameFlags::EXCHANGE)?;
    } else {
        fs::rename(spare, path)?;
    }
    sync_parent(path)
}
