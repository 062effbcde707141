//! Atomic and durable file writes. All functions block.
//!
//! ```text
//! create the temporary file ─► set owner and mode ─► write ─► sync ─► rename ─► sync the directory
//! ```
//!
//! # Invariants
//!
//! - A reader sees the previous content or all of the new content, also after a crash.
//! - When a write returns `Ok`, the content and the name are on disk.
//! - The file has its final owner and mode before it has any content.
//! - An [`AtomicFile`] follows no symbolic link at either of its two names, and removes its temporary file if the write fails.
//!
//! The caller names the temporary file, because cleanup code has to recognize what a crash leaves. The next write removes such a
//! file, so writes that use the same temporary name must not run concurrently.

mod spare;
#[cfg(test)]
mod tests;

use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _, fchown};
use std::path::Path;

pub use spare::replace_with_spare;

/// A file to be written atomically. By default, it belongs to the process's user, and no other user can access it.
#[derive(Clone, Copy, Debug)]
#[must_use = "nothing is written before `replace` or `create`"]
pub struct AtomicFile<'a> {
    path: &'a Path,
    temporary: &'a Path,
    owner: Option<(u32, u32)>,
    /// The mode of the new file, which the umask restricts.
    initial_mode: u32,
    mode: Option<u32>,
}

impl<'a> AtomicFile<'a> {
    /// Prepares a write to `path` through the file `temporary`, which must be in the same directory.
    pub fn new(path: &'a Path, temporary: &'a Path) -> Self {
        Self { path, temporary, owner: None, initial_mode: 0o600, mode: None }
    }

    /// Sets the file's user and group.
    pub fn owner(self, uid: u32, gid: u32) -> Self {
        Self { owner: Some((uid, gid)), ..self }
    }

    /// Sets the file's permission bits, regardless of the umask.
    pub fn mode(self, mode: u32) -> Self {
        Self { mode: Some(mode), ..self }
    }

    /// Gives the file the permissions that the umask or the directory's default ACL allows.
    pub fn default_mode(self) -> Self {
        Self { initial_mode: 0o666, ..self }
    }

    /// Writes the file, and replaces an existing one.
    ///
    /// # Errors
    /// Returns the error of the step that failed. If that is the directory sync, the new content is visible but not durable.
    pub fn replace(self, content: &[u8]) -> io::Result<()> {
        let replaced = self.stage(content).and_then(|()| fs::rename(self.temporary, self.path));
        if replaced.is_err() {
            // The first error is the one to report.
            let _ = fs::remove_file(self.temporary);
        }
        replaced.and_then(|()| sync_parent(self.path))
    }

    /// Writes the file, unless its name exists.
    ///
    /// # Errors
    /// As [`replace`](Self::replace), and [`io::ErrorKind::AlreadyExists`] if the name exists.
    pub fn create(self, content: &[u8]) -> io::Result<()> {
        // Unlike a rename, a link never replaces a file.
        let linked = self.stage(content).and_then(|()| fs::hard_link(self.temporary, self.path));
        let removed = fs::remove_file(self.temporary);
        linked.and_then(|()| sync_parent(self.path)).and(removed)
    }

    /// Writes, syncs and closes the temporary file.
    fn stage(self, content: &[u8]) -> io::Result<()> {
        if_exists(fs::remove_file(self.temporary))?;
        // An exclusive creation fails if a symbolic link has appeared in the meantime.
        let mut file =
            File::options().write(true).create_new(true).mode(self.initial_mode).open(self.temporary)?;
        if let Some((uid, gid)) = self.owner {
            fchown(&file, Some(uid), Some(gid))?;
        }
        if let Some(mode) = self.mode {
            file.set_permissions(Permissions::from_mode(mode))?;
        }
        file.write_all(content)?;
        sync(&file)?;
        // Some FUSE file systems store the file, and report an error, only when it is closed.
        Ok(nix::unistd::close(file)?)
    }
}

/// Durably renames `file`, which the caller has written at `temporary`, to `path`. Use this function instead of [`AtomicFile`] if
/// the temporary file has to exist in advance, for example to reserve disk space.
///
/// # Errors
/// Returns the error of the step that failed, and retains the temporary file.
pub fn commit(file: &File, temporary: &Path, path: &Path) -> io::Result<()> {
    sync(file)?;
    fs::rename(temporary, path)?;
    sync_parent(path)
}

/// Syncs the directory that contains `path`, which makes the creation, renaming or removal of `path` durable.
///
/// # Errors
/// Fails if the directory cannot be opened or synced.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    sync(&File::open(parent.unwrap_or(Path::new(".")))?)
}

/// Converts the error for a missing file to `None`.
///
/// # Errors
/// Returns every other error unchanged.
pub fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

#[expect(clippy::disallowed_methods, reason = "the ban directs other crates to this one")]
fn sync(file: &File) -> io::Result<()> {
    file.sync_all()
}
