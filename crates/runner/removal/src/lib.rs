//! Removal of directory trees whose contents are not trusted, such as the working directory of a task.
//!
//! # Invariants
//!
//! - No mount is entered, not even a bind mount of the same file system, so an unresponsive file server cannot block a removal.
//!   The root of the tree is no exception. A directory that cannot be shown to be on its parent's mount is left in place.
//! - No symbolic link is followed. Every operation names one entry of an open directory, so a process that swaps entries
//!   concurrently cannot redirect it.
//! - Permissions change only on directories of the tree, and only by adding the owner's. Immutable files stay immutable.
//! - Time is linear in the number of entries. Memory, stack and descriptors are bounded, regardless of depth and width.
//! - An entry that cannot be removed does not stop the removal. The [`Report`] lists it.
//!
//! Modules in reading order: `directory`, `walk`, `boundary` (the detection of mounts), `report`.

mod boundary;
mod directory;
mod report;
#[cfg(test)]
mod tests;
mod walk;

use std::io;
use std::path::Path;

pub use directory::Directory;
pub use report::Report;

/// Removes the tree, file or link at `path`, if it exists. Only the last component of the path is untrusted: links and mounts
/// above it are followed. Blocking.
///
/// # Errors
/// Fails if anything remains. The error names the first entries, and has the kind of the first one's error.
pub fn remove(path: impl AsRef<Path>) -> io::Result<()> {
    let path = path.as_ref();
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
        let message = format!("{} is not a directory entry", path.display());
        return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
    };
    let parent = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
    match Directory::open(parent) {
        Ok(parent) => parent.remove(name, |_| false).into_result(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}
