//! A node's data directory, locked by one daemon at a time.
//!
//! ```text
//! <data_dir>/lock           held (flock) while the daemon runs; the kernel releases it when the process exits
//!            machine-id     the machine that the directory belongs to; deleted to adopt a moved disk
//!            owner.json     the last node that used the directory, for detecting a copy of a running node's directory
//!            identity.json  the znodes that the node's ZooKeeper session owned, fsynced before their creation
//!            mark           the newest epoch and log position that the node has seen, by which it detects a rollback
//!            roster.json    the nodes whose promises are required in failsafe mode, and this node's identity among them
//!            *.spare        space for replacing the file of the same name on a full disk
//!            access         exists if the node has ever run as private, see `config::Access::open`
//!            applied-config the settings that `taskd serve` has applied from its file, for `taskd doctor`
//!            audit/         the audit log of changes and denied requests
//!            archive/       the default archive of a node with an embedded coordination service
//!            archive-index/ the index of the archive, which is rebuilt if it is deleted
//!            archive-cursor the position up to which the audit log is archived
//!            archive-seen   the archive directory that the node has used, by which it detects a missing mount
//!            runner/        attempts, output, spooled outcomes
//!            keeper/        the embedded coordination service's log and snapshots, if this node has one
//! ```

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use atomic_file::{AtomicFile, if_exists};
use nix::fcntl::{Flock, FlockArg};
use nix::unistd::geteuid;

/// The top-level files, including their temporary names, that other users must not be able to read.
const FILES: [&str; 17] = [
    "lock",
    "machine-id",
    "machine-id.new",
    "owner.json",
    "owner.json.new",
    "identity.json",
    "identity.new",
    "identity.spare",
    "mark",
    "roster.json",
    "roster.tmp",
    "roster.spare",
    "archive-cursor",
    "archive-seen",
    "vips.json",
    "vips.tmp",
    "vips.spare",
];

use crate::config::Access;

/// The marker file of a node that has run as private.
const ACCESS: &str = "access";

/// An error opening the data directory.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// Another daemon has locked the directory.
    #[error(
        "{path} is locked by another taskd process (the file contains its PID); stop that process, or \
         use a different --data-dir"
    )]
    InUse {
        /// The lock file.
        path: PathBuf,
    },
    /// The directory was moved or copied from another machine.
    #[error(
        "{} belongs to another machine, so the disk was moved or cloned; {}",
        path.parent().unwrap_or(path).display(), node_config::adoption_hint(path)
    )]
    OtherMachine {
        /// The file that contains the other machine's ID.
        path: PathBuf,
    },
    /// The file system returned an error.
    #[error("failed to {action} {path}: check that it exists and is writable by taskd")]
    Io {
        /// The action that failed.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The underlying I/O error.
        #[source]
        source: io::Error,
    },
}

/// A locked data directory. The lock is released when the value is dropped or the process exits.
#[derive(Debug)]
pub(crate) struct DataDir {
    path: PathBuf,
    machine_id: String,
    lock: Flock<File>,
}

impl DataDir {
    /// Creates the directory if it is missing, and locks it.
    pub(crate) fn open(path: &Path) -> Result<Self, DataDirError> {
        let failed = |action, path: &Path| {
            let path = path.to_owned();
            move |source| DataDirError::Io { action, path, source }
        };
        create(path).map_err(failed("create", path))?;
        let path = fs::canonicalize(path).map_err(failed("resolve", path))?;
        let lock_path = path.join("lock");
        let file = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .mode(0o600)
            .open(&lock_path)
            .map_err(failed("open", &lock_path))?;
        let mut lock = Flock::lock(file, FlockArg::LockExclusiveNonblock)
            .map_err(|_| DataDirError::InUse { path: lock_path.clone() })?;
        let note = format!("{}\n", std::process::id());
        // Overwriting in place needs no free space on most file systems. The lock works without the PID.
        if let Err(error) = lock.write_all(note.as_bytes()).and_then(|()| lock.set_len(note.len() as u64)) {
            tracing::warn!(%error, path = %lock_path.display(), "cannot write the PID to the lock file");
        }
        if let Err(error) = restrict(&path) {
            // Some file systems do not support permissions. Tasks can still use relative paths there.
            tracing::debug!(%error, "cannot change the permissions of the data directory");
        }
        let machine_id = claim_machine(&path)?;
        Ok(Self { path, machine_id, lock })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns an ID of the lock that is unique across machines and boots. A daemon that recorded the same ID has stopped.
    pub(crate) fn lock_id(&self) -> Option<String> {
        let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
        let file = self.lock.metadata().ok()?;
        Some(format!("{}/{}/{}", boot.trim(), file.dev(), file.ino()))
    }

    /// Decides whether a node without access rules is open. The configuration takes precedence. If it does not specify this, a
    /// directory that has been private stays private.
    pub(crate) fn settle_access(&self, access: &mut Access) -> Result<(), DataDirError> {
        let memory = self.path.join(ACCESS);
        let failed = |action| {
            let path = memory.clone();
            move |source| DataDirError::Io { action, path, source }
        };
        match access.open {
            _ if access.file.is_some() => {}
            Some(true) => {}
            Some(false) => fs::write(&memory, "private\n").map_err(failed("write"))?,
            None if was_private(&self.path) => access.open = Some(false),
            None => {}
        }
        Ok(())
    }

    /// Returns this machine's ID, which is empty if the machine has none.
    pub(crate) fn machine_id(&self) -> &str {
        &self.machine_id
    }
}

/// Creates the directory and any missing parents. Other users cannot list it.
fn create(path: &Path) -> io::Result<()> {
    if let Some(above) = path.parent() {
        fs::create_dir_all(above)?;
    }
    match DirBuilder::new().mode(0o711).create(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => Ok(()),
        created => created,
    }
}

/// Revokes other users' read access to the node's files, which earlier releases granted. If running as root, then lets other
/// users traverse the directory, because their tasks have working directories below it.
///
/// Files that an inaccessible directory has hidden so far stay unreadable. An accessible directory may belong to an operator, and
/// retains its permissions.
fn restrict(path: &Path) -> io::Result<()> {
    let change = |path: &Path, mode| fs::set_permissions(path, Permissions::from_mode(mode));
    for name in FILES {
        let file = path.join(name);
        // Even a change to the same mode updates the ctime, by which failsafe mode recognizes a restored roster.
        if if_exists(fs::metadata(&file))?.is_some_and(|it| it.permissions().mode() & 0o7777 != 0o600) {
            change(&file, 0o600)?;
        }
    }
    let mode = fs::metadata(path)?.permissions().mode();
    // The search permissions that the group and others lack.
    let missing = 0o011 & !mode;
    if missing == 0 || !geteuid().is_root() {
        return Ok(());
    }
    let hidden = missing * 0o7;
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        let found = entry.metadata()?;
        // Skip symbolic links, because changing their mode would affect a target elsewhere.
        if !found.is_symlink() && found.permissions().mode() & hidden != 0 {
            change(&entry.path(), found.permissions().mode() & !hidden)?;
        }
    }
    change(path, mode | missing)
}

/// Returns true if the data directory records that its node has run as private.
pub(crate) fn was_private(data_dir: &Path) -> bool {
    // If the check fails, assume private, which is the safe choice.
    data_dir.join(ACCESS).try_exists().unwrap_or(true)
}

/// Records this machine's id in the data directory. If an id is recorded already, checks that it is this machine's.
fn claim_machine(path: &Path) -> Result<String, DataDirError> {
    let here = fs::read_to_string("/etc/machine-id").unwrap_or_default();
    claim_for(path, here.trim())
}

fn claim_for(path: &Path, here: &str) -> Result<String, DataDirError> {
    let file = path.join("machine-id");
    let recorded = match fs::read_to_string(&file) {
        Ok(recorded) => recorded.trim().to_owned(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        Err(source) => return Err(DataDirError::Io { action: "read", path: file, source }),
    };
    // Without an ID, as in bare containers, machines cannot be distinguished.
    if !here.is_empty() && !recorded.is_empty() && recorded != here {
        return Err(DataDirError::OtherMachine { path: file });
    }
    if !recorded.is_empty() || here.is_empty() {
        return Ok(recorded);
    }
    // Written atomically: after a crash, a truncated id would never match this machine again.
    AtomicFile::new(&file, &path.join("machine-id.new"))
        .replace(here.as_bytes())
        .map_err(|source| DataDirError::Io { action: "write", path: file.clone(), source })?;
    Ok(here.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_daemon_at_a_time() {
        let dir = tempfile::tempdir().unwrap();
        let first = DataDir::open(&dir.path().join("n1")).unwrap();
        let second = DataDir::open(&dir.path().join("n1")).unwrap_err();
        assert!(second.to_string().contains("another taskd"), "{second}");
        drop(first);
        DataDir::open(&dir.path().join("n1")).expect("the lock ends with its holder");
    }

    #[test]
    fn only_the_same_directory_has_the_same_lock_id() {
        let dir = tempfile::tempdir().unwrap();
        let id = |name| DataDir::open(&dir.path().join(name)).unwrap().lock_id().unwrap();
        let first = id("n1");
        fs::rename(dir.path().join("n1"), dir.path().join("moved")).unwrap();
        assert_eq!(id("moved"), first);
        assert_ne!(id("n1"), first);
    }

    #[test]
    fn a_directory_that_was_private_stays_so() {
        let dir = tempfile::tempdir().unwrap();
        let dir = DataDir::open(dir.path()).unwrap();
        let settled = |open, file: Option<&str>| {
            let mut access = Access { open, file: file.map(Into::into) };
            dir.settle_access(&mut access).unwrap();
            access.open
        };
        assert_eq!(settled(None, None), None, "one of an earlier release");
        assert_eq!(settled(Some(true), None), Some(true));
        assert_eq!(settled(None, None), None);
        assert_eq!(settled(Some(false), None), Some(false));
        assert_eq!(settled(None, None), Some(false));
        assert_eq!(settled(Some(true), None), Some(true), "what is said counts");
        assert_eq!(settled(None, Some("access.toml")), None, "a file needs no memory");
    }

    #[test]
    fn what_earlier_releases_left_readable_is_closed_before_others_may_pass() {
        let dir = tempfile::tempdir().unwrap();
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o7777;
        let (new, old) = (dir.path().join("a/new"), dir.path().join("old"));
        drop(DataDir::open(&new).unwrap());
        assert_eq!((mode(&new), mode(&new.join("lock"))), (0o711, 0o600));
        fs::create_dir(&old).unwrap();
        let names = ["identity.json", "vips.json", "other"];
        // The columns are the directory's mode before and after, and the final mode of an unrelated file in it.
        for (before, after, other) in [(0o1777, 0o1777, 0o644), (0o750, 0o751, 0o640), (0o700, 0o711, 0o600)]
        {
            for name in names {
                fs::write(old.join(name), "").unwrap();
                fs::set_permissions(old.join(name), Permissions::from_mode(0o644)).unwrap();
            }
            fs::set_permissions(&old, Permissions::from_mode(before)).unwrap();
            drop(DataDir::open(&old).unwrap());
            let (after, other) = if geteuid().is_root() { (after, other) } else { (before, 0o644) };
            assert_eq!(mode(&old), after);
            assert_eq!(names.map(|name| mode(&old.join(name))), [0o600, 0o600, other], "{before:o}");
        }
    }

    #[test]
    fn a_copied_disk_is_refused_and_an_unfinished_claim_is_none() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("machine-id");
        // The file is empty after a crash, or if the machine had no ID yet.
        fs::write(&file, "").unwrap();
        assert_eq!(claim_for(dir.path(), "").unwrap(), "");
        assert_eq!(claim_for(dir.path(), "f00d").unwrap(), "f00d");
        assert_eq!(fs::read_to_string(&file).unwrap(), "f00d", "from now on it belongs to that machine");
        assert_eq!(claim_for(dir.path(), "").unwrap(), "f00d");
        let error = claim_for(dir.path(), "beef").unwrap_err();
        assert!(error.to_string().contains("another machine"), "{error}");
    }
}
