//! The runner's directory and its files:
//!
//! ```text
//! <data_dir>/runner/
//!     lock                          held by the daemon that owns the rest
//!     incarnations.json             the machine's ID, the daemon's incarnations, and those whose attempts have all finished
//!     attempts/<task>.<n>/          start.json shim.json ctl out.* work/ context/, and exit.json: the unacknowledged
//!                                   outcome, which becomes done.json when a leader has acknowledged it;
//!                                   archived.json bulk purged: the state of the output's upload to the archive
//!     workspaces/<run>.<key>/       the files that the commands of a run share
//!     workspaces/<run>.<key>.exits  the attempts that have exited in that workspace
//!     removed/                      temporary directories of the daemon, discarded at each boot
//!     trash/                        trees that are being removed, or could not be removed
//!     reserve/                      space that is released for a start on a full disk
//!     refused/{current,previous}    attempts that this node must never run
//! ```
//!
//! **Invariant** only the daemon's user can read any of these files. A task that runs as another user has its working directory,
//! its input and its context in `work/`, under a random name. That user can traverse the parent directories, since a command
//! accesses its files by absolute path, but cannot list them: other tasks of the same user cannot discover the name.
//!
//! **Invariant** a task that runs as the daemon's user can put anything in place of its attempt's files. Opening such a file
//! never blocks and never follows a link, and anything but a regular file counts as corrupt.

use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use atomic_file::if_exists;
use proto::AttemptId;
use proto::runner::Outcome;
use rustix::fs::{AtFlags, OFlags, renameat, unlinkat};
use rustix::io::Errno;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::shim::capture::{self, Capture};
use crate::trash::{self, Trash};
use crate::users;

/// The runner's directory within the data directory.
pub(crate) const RUNNER: &str = "runner";
/// Directory with a directory for each attempt.
pub(crate) const ATTEMPTS: &str = "attempts";
/// Directory with a directory for each workspace.
pub(crate) const WORKSPACES: &str = "workspaces";
/// Directory with the daemon's temporary directories. Earlier releases also renamed attempts into it.
pub(crate) const REMOVED: &str = "removed";
/// Directory with the trees that await removal.
pub(crate) const TRASH: &str = "trash";
/// Directory with the files that reserve space for a start.
pub(crate) const RESERVE: &str = "reserve";

/// File with the daemon's instructions to the shim.
pub(crate) const START: &str = "start.json";
/// Name that the file [`START`] gets when the start is canceled.
pub(crate) const START_CANCELLED: &str = "start.called-off";
/// File with the identities of the attempt's processes.
pub(crate) const SHIM_STATE: &str = "shim.json";
/// Socket on which the shim receives the daemon's commands.
pub(crate) const SOCKET: &str = "ctl";
/// File with the outcome, until a leader acknowledges it.
pub(crate) const EXIT: &str = "exit.json";
/// File with the outcome after a leader has acknowledged it.
pub(crate) const DONE: &str = "done.json";
/// File with the task's standard input.
pub(crate) const STDIN: &str = "stdin";
/// File with the reason why the task's program could not be executed.
pub(crate) const FAULT_FILE: &str = "unfit";
/// Working directory of a task that specifies none. If the task runs as another user, it contains that directory and the file
/// with the task's standard input.
pub(crate) const WORK: &str = "work";
/// Directory with the [files](crate::context::ContextFiles) for a task's inputs and result.
pub(crate) const CONTEXT: &str = "context";

/// File with the offset up to which the output is archived.
pub(crate) const ARCHIVED: &str = "archived.json";
/// Empty file that marks the output as the kind that the archive's size limit deletes first.
pub(crate) const BULK: &str = "bulk";
/// Empty file that marks an attempt whose task was purged, and whose output is kept only for the archive.
pub(crate) const PURGED: &str = "purged";

/// Files that taskd keeps in the directory of a finished attempt, besides its output. All other entries are
/// [scratch](is_scratch).
const RECORDS: [&str; 12] = [
    START,
    START_CANCELLED,
    SHIM_STATE,
    SOCKET,
    EXIT,
    "exit.tmp",
    DONE,
    "done.tmp",
    FAULT_FILE,
    ARCHIVED,
    BULK,
    PURGED,
];

/// Upper bound on the size of a record that is read, in bytes. The largest, the start file, is far smaller.
const READ_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// Space reserved for a record, in bytes: enough for an outcome without a checkpoint, a result or a tail.
const RECORD_BYTES: usize = 4096;

/// Size above which an acknowledged outcome is rewritten without its result and tail, in bytes. A smaller record is not worth
/// another disk sync.
const DONE_BYTES_MAX: u64 = 16 * 1024;

/// Writes a new file non-atomically. It must have no concurrent readers.
pub(crate) fn write_new(path: &Path, value: &impl Serialize) -> io::Result<()> {
    create(path)?.write_all(&serde_json::to_vec(value)?)
}

fn aside(path: &Path) -> PathBuf {
    path.with_extension("tmp")
}

fn write_temporary(path: &Path, value: &impl Serialize) -> io::Result<File> {
    let bytes = serde_json::to_vec(value)?;
    // Not truncated before the write, which would release the reserved space.
    let open = || open_regular(&aside(path), File::options().write(true).create(true).truncate(false));
    let mut file = match open() {
        Err(error) if is_tampering(&error) => removal::remove(aside(path)).and_then(|()| open()),
        opened => opened,
    }?;
    file.write_all(&bytes)?;
    file.set_len(bytes.len() as u64)?;
    Ok(file)
}

/// Writes a file atomically, and returns when it is on disk.
pub(crate) fn write_durably(path: &Path, value: &impl Serialize) -> io::Result<()> {
    atomic_file::commit(&write_temporary(path, value)?, &aside(path), path)
}

/// Writes a file atomically. Until it is synced, a power failure can leave it missing or empty.
pub(crate) fn write_atomically(path: &Path, value: &impl Serialize) -> io::Result<()> {
    write_temporary(path, value)?;
    fs::rename(aside(path), path)
}

/// Reserves disk space for the next write to `path`, so that the record can still be written if the disk fills up.
pub(crate) fn reserve(path: &Path) -> io::Result<()> {
    create(&aside(path))?.write_all(&[b' '; RECORD_BYTES])
}

/// Creates or empties a file that only this process's user can read.
pub(crate) fn create(path: &Path) -> io::Result<File> {
    open_regular(path, File::options().write(true).create(true).truncate(true))
}

/// Opens a file for reading. Fails if it is not a regular file.
pub(crate) fn open(path: &Path) -> io::Result<File> {
    open_regular(path, File::options().read(true))
}

/// Opens a file with these options. Fails if it is not a regular file.
pub(crate) fn open_regular(path: &Path, options: &mut fs::OpenOptions) -> io::Result<File> {
    // Opening a FIFO would block otherwise. The flag has no effect on a regular file.
    let flags = OFlags::NONBLOCK | OFlags::NOFOLLOW | OFlags::NOCTTY;
    let file = options.mode(0o600).custom_flags(flags.bits().cast_signed()).open(path)?;
    if file.metadata()?.is_file() {
        Ok(file)
    } else {
        Err(io::Error::new(io::ErrorKind::InvalidData, "not a regular file"))
    }
}

/// Returns true if the error means that one of taskd's files was replaced, locked or covered by a mount. Unlike a lack of
/// resources, such an error is not transient.
pub(crate) fn is_tampering(error: &io::Error) -> bool {
    let replaced = [Errno::LOOP, Errno::NXIO, Errno::ISDIR, Errno::NOTDIR, Errno::NOTEMPTY, Errno::EXIST];
    let locked = [Errno::ACCESS, Errno::PERM, Errno::BUSY, Errno::XDEV];
    error.kind() == io::ErrorKind::InvalidData
        || Errno::from_io_error(error)
            .is_some_and(|errno| replaced.contains(&errno) || locked.contains(&errno))
}

/// Returns true if an entry of an attempt's directory is not needed after the attempt has finished: the working directory, the
/// input, and anything else that the task has created there.
pub(crate) fn is_scratch(name: &OsStr) -> bool {
    !name.to_str().is_some_and(|name| RECORDS.contains(&name) || capture::start_of(name).is_some())
}

/// Returns false if an attempt's records must not be accessed, because a link, a file or a mount has taken the place of its
/// directory, or a mount covers a record. `root` is the runner's directory. Restores the owner's permissions on the attempt's.
pub(crate) fn is_intact(root: &Path, attempt: AttemptId) -> bool {
    match trash::enter(root, &relative(attempt)) {
        Ok(dir) => !RECORDS.iter().any(|name| dir.is_mount_point(name)),
        Err(error) => !is_tampering(&error),
    }
}

/// Returns the path of an attempt's directory, relative to the runner's.
pub(crate) fn relative(attempt: AttemptId) -> PathBuf {
    Path::new(ATTEMPTS).join(attempt.to_string())
}

/// Returns all attempts that have an entry in the directory `attempts`.
pub(crate) fn list(attempts: &Path) -> io::Result<Vec<AttemptId>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(attempts)? {
        found.extend(entry?.file_name().to_str().and_then(parse));
    }
    Ok(found)
}

/// Lets every user traverse a directory, but not list it.
pub(crate) fn allow_traversal(dir: &Path) {
    // Not every file system supports permissions. Tasks can then use only relative paths.
    if let Err(error) = fs::set_permissions(dir, Permissions::from_mode(0o711)) {
        tracing::debug!(dir = %dir.display(), %error, "cannot make the directory accessible to tasks that run as other users");
    }
}

pub(crate) fn read<T: DeserializeOwned>(path: &Path) -> io::Result<T> {
    let parsed = open(path).and_then(|file| {
        let mut bytes = Vec::new();
        file.take(READ_BYTES_MAX).read_to_end(&mut bytes)?;
        Ok(serde_json::from_slice(&bytes)?)
    });
    parsed.map_err(|error| {
        let kind = if is_tampering(&error) { io::ErrorKind::InvalidData } else { error.kind() };
        // Add the path, so that the user knows which file is damaged.
        io::Error::new(kind, format!("{}: {error}", path.display()))
    })
}

/// Reads a file. Returns none if it is missing or incomplete: after a power failure, a file that was not synced can be empty.
pub(crate) fn read_whole<T: DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    match read(path) {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) if matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof) => {
            tracing::warn!(%error, "ignoring a corrupt file");
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// Paths below the runner's directory, and the lock on it. The lock is released with the last clone, so work on a blocking thread
/// must hold a clone until it is done, even if its caller was dropped.
#[derive(Clone, Debug)]
pub(crate) struct Store {
    root: PathBuf,
    trash: Arc<Trash>,
    _lock: Arc<File>,
}

impl Store {
    /// Creates missing directories, readable by the owner only, and takes the lock.
    pub(crate) fn open(data_dir: &Path) -> Result<Self, OpenError> {
        let root = data_dir.join(RUNNER);
        DirBuilder::new().recursive(true).mode(0o700).create(&root)?;
        // A canonical path is the same for every incarnation. Processes carry it in their environment, and shims have another
        // working directory.
        let root = root.canonicalize()?;
        let lock = create(&root.join("lock"))?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(fs::TryLockError::WouldBlock) => return Err(OpenError::InUse),
            Err(fs::TryLockError::Error(error)) => return Err(error.into()),
        }
        let store = Self { trash: Arc::new(Trash::new(root.clone())), root, _lock: Arc::new(lock) };
        store.restore()?;
        store.trash.resume()?;
        // Earlier releases relied on the directory above, and left these readable.
        let close = |file| ignore_absent(fs::set_permissions(file, Permissions::from_mode(0o600))).is_ok();
        let closed = [store.root.join("lock"), store.incarnations()].into_iter().all(close);
        if closed && users::can_change() {
            allow_traversal(&store.root);
        }
        Ok(store)
    }

    /// Returns the runner's directory.
    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// Returns the queue of removals.
    pub(crate) fn trash(&self) -> &Arc<Trash> {
        &self.trash
    }

    /// Creates missing directories again below the root. Does not create the root itself: if it is missing, its disk may not be
    /// mounted.
    pub(crate) fn restore(&self) -> io::Result<()> {
        for dir in [
            self.attempts(),
            self.rejections_dir(),
            self.removed(),
            self.root.join(TRASH),
            self.root.join(WORKSPACES),
        ] {
            match DirBuilder::new().mode(0o700).create(dir) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                made => made?,
            }
        }
        // Traversal is needed only if tasks can run as other users.
        if users::can_change() {
            allow_traversal(&self.attempts());
            allow_traversal(&self.root.join(WORKSPACES));
        }
        Ok(())
    }

    /// Returns the directory in which a node check performs the steps of a start.
    pub(crate) fn checked(&self) -> PathBuf {
        self.removed().join("check")
    }

    pub(crate) fn incarnations(&self) -> PathBuf {
        self.root.join("incarnations.json")
    }

    pub(crate) fn attempts(&self) -> PathBuf {
        self.root.join(ATTEMPTS)
    }

    pub(crate) fn rejections_dir(&self) -> PathBuf {
        self.root.join("refused")
    }

    fn removed(&self) -> PathBuf {
        self.root.join(REMOVED)
    }

    pub(crate) fn attempt(&self, attempt: AttemptId) -> PathBuf {
        self.attempts().join(attempt.to_string())
    }

    /// Returns all attempts that have a directory.
    pub(crate) fn list(&self) -> io::Result<Vec<AttemptId>> {
        list(&self.attempts())
    }

    /// Returns the outcome of an attempt, and whether a leader has acknowledged it.
    pub(crate) fn outcome(&self, attempt: AttemptId) -> io::Result<Option<(Outcome, bool)>> {
        for (name, acknowledged) in [(EXIT, false), (DONE, true)] {
            if let Some(outcome) = read_whole(&self.attempt(attempt).join(name))? {
                return Ok(Some((outcome, acknowledged)));
            }
        }
        Ok(None)
    }

    /// Forces the unacknowledged outcome of an attempt to disk, if there is one.
    pub(crate) fn sync_outcome(&self, attempt: AttemptId) -> io::Result<()> {
        let path = self.attempt(attempt).join(EXIT);
        ignore_absent(
            open(&path).and_then(|file| file.sync_data()).and_then(|()| atomic_file::sync_parent(&path)),
        )
    }

    /// Marks the outcome as acknowledged, and removes the other records. After a crash the mark can be missing; the outcome is then
    /// reported and acknowledged once more.
    pub(crate) fn acknowledge(&self, attempt: AttemptId) -> io::Result<()> {
        let marked = trash::enter(&self.root, &relative(attempt)).and_then(|dir| {
            renameat(&dir, EXIT, &dir, DONE)?;
            Ok(dir)
        });
        let dir = match marked {
            // The outcome is not on disk. Without it, the next incarnation would report the attempt as lost.
            Err(error) if error.kind() == io::ErrorKind::NotFound || is_tampering(&error) => {
                return self.purge(attempt);
            }
            marked => marked?,
        };
        for name in [SOCKET, START, START_CANCELLED, SHIM_STATE, FAULT_FILE] {
            let _ = unlinkat(&dir, name, AtFlags::empty());
        }
        let done = self.attempt(attempt).join(DONE);
        if done.symlink_metadata()?.len() > DONE_BYTES_MAX {
            // The retention limits do not count the result, and every boot reads this file.
            let outcome = Outcome { result: None, tail: None, ..read(&done)? };
            write_durably(&done, &outcome)?;
        }
        Ok(())
    }

    /// Stores the output of work inside the daemon, with its outcome. Returns the stored size in bytes. The directory appears
    /// atomically, because an attempt without an outcome would be reported as lost after a crash.
    pub(crate) fn keep(&self, outcome: &Outcome, output: &[u8], bytes_max: u64) -> io::Result<u64> {
        let staging = self.stage(outcome.attempt)?;
        let mut capture = Capture::new(&staging, bytes_max);
        capture.write(output);
        write_durably(&staging.join(EXIT), outcome)?;
        let dir = self.attempt(outcome.attempt);
        fs::rename(staging, &dir)?;
        atomic_file::sync_parent(&dir)?;
        Ok((output.len() as u64).min(bytes_max))
    }

    /// Stores the outcome of an attempt that has no directory. It is not [synced](Self::sync_outcome) yet.
    pub(crate) fn keep_outcome(&self, outcome: &Outcome) -> io::Result<()> {
        let staging = self.stage(outcome.attempt)?;
        write_new(&staging.join(EXIT), outcome)?;
        fs::rename(staging, self.attempt(outcome.attempt))
    }

    /// Creates an empty directory that can be renamed to that of the attempt.
    fn stage(&self, attempt: AttemptId) -> io::Result<PathBuf> {
        let staging = self.removed().join(format!("{attempt}.kept"));
        removal::remove(&staging)?;
        DirBuilder::new().mode(0o700).create(&staging)?;
        Ok(staging)
    }

    /// Schedules the removal of an attempt's directory. Renames it first: a crash could otherwise leave a partial directory without
    /// an outcome, which would be reported as lost. If the rename fails, returns its error and removes the directory in place.
    pub(crate) fn purge(&self, attempt: AttemptId) -> io::Result<()> {
        ignore_absent(self.trash.discard_attempt(attempt))
    }
}

pub(crate) fn ignore_absent(result: io::Result<()>) -> io::Result<()> {
    if_exists(result).map(drop)
}

/// Reason why the directory cannot be opened.
#[derive(Debug)]
pub(crate) enum OpenError {
    InUse,
    Io(io::Error),
}

impl From<io::Error> for OpenError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

/// Parses an attempt's ID from its `Display` form.
pub(crate) fn parse(name: &str) -> Option<AttemptId> {
    let (task, number) = name.split_once('.')?;
    Some(AttemptId { task: task.parse().ok()?, number: number.parse().ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_reserved_is_what_is_written() {
        use std::os::unix::fs::MetadataExt;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(EXIT);
        reserve(&path).unwrap();
        let reserved = fs::metadata(path.with_extension("tmp")).unwrap();
        assert_eq!(reserved.len(), RECORD_BYTES as u64);
        write_durably(&path, &"short").unwrap();
        assert_eq!(read::<String>(&path).unwrap(), "short");
        let written = fs::metadata(&path).unwrap();
        assert_eq!((written.ino(), written.len()), (reserved.ino(), 7));
    }

    #[test]
    fn a_record_that_is_no_regular_file_is_garbled_and_can_be_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let (path, precious) = (dir.path().join(EXIT), dir.path().join("precious"));
        fs::write(&precious, "7").unwrap();
        let plants: [&dyn Fn(&Path); 3] = [
            &|path| nix::unistd::mkfifo(path, nix::sys::stat::Mode::S_IRWXU).unwrap(),
            &|path| std::os::unix::fs::symlink(&precious, path).unwrap(),
            &|path| fs::create_dir_all(path.join("below")).unwrap(),
        ];
        for plant in plants {
            plant(&path);
            assert_eq!(read_whole::<u8>(&path).unwrap(), None);
            assert!(is_tampering(&create(&path).unwrap_err()));
            fs::rename(&path, aside(&path)).unwrap();
            write_durably(&path, &8).unwrap();
            assert_eq!((read::<u8>(&path).unwrap(), read::<u8>(&precious).unwrap()), (8, 7));
            fs::remove_file(&path).unwrap();
        }
    }

    #[test]
    fn the_directory_is_free_when_nobody_works_on_it_any_more() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        let worker = store.clone();
        drop(store);
        assert!(matches!(Store::open(dir.path()), Err(OpenError::InUse)));
        drop(worker);
        assert!(Store::open(dir.path()).is_ok());
    }

    #[test]
    fn an_attempt_is_removed_whole_or_not_at_all() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        let attempt = AttemptId { task: proto::TaskId::from_u128(1), number: 1 };
        // Simulate a crash in the middle of an earlier removal.
        fs::create_dir_all(store.removed().join(attempt.to_string()).join(WORK)).unwrap();
        fs::create_dir(store.attempt(attempt)).unwrap();
        assert_eq!(store.list().unwrap(), [attempt]);
        store.acknowledge(attempt).unwrap();
        assert_eq!(store.list().unwrap(), [], "one without a record is removed");
        let _kept = File::create(store.removed().join("file")).unwrap();
        let removed = store.removed();
        drop(store);
        let _store = Store::open(dir.path()).unwrap();
        assert_eq!(fs::read_dir(removed).unwrap().count(), 0);
    }
}
