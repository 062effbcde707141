//! Background removal of the files that attempts leave.
//!
//! The task determines how long a removal takes and whether it can succeed, so no start, stop or attempt waits for it. A tree is
//! renamed into `trash/`, or removed in place if the rename fails, as it can on a full disk. Entries that remain are logged,
//! counted and retried.
//!
//! Earlier releases ignore `trash/`. After a rollback they neither empty a mount in it nor fail to start because of it.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::ffi::OsStr;
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clock::Backoff;
use lifecycle::Mutex;
use proto::AttemptId;
use removal::{Directory, Report};
use rustix::fs::{AtFlags, CWD, renameat, unlinkat};
use rustix::io::Errno;
use tokio::sync::Notify;
use tokio::time;
use tokio_util::sync::CancellationToken;

use crate::blocking::blocking;
use crate::metrics::Metrics;
use crate::space;
use crate::store::{self, ATTEMPTS, REMOVED, TRASH, WORKSPACES};

/// Number of entries removed from one tree before the next tree gets its turn: about a second of work.
const SLICE_ENTRIES: u64 = 50_000;
/// Delays between retries of a removal. Their maximum bounds the time that a directory outlives the obstacle to its removal.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
/// Number of names tried for a tree in `trash/`. The first is taken only if an earlier attempt had the same id.
const NAMES_MAX: u32 = 8;

/// The queue of removals. Not persistent: a boot rebuilds it from the disk.
#[derive(Debug)]
pub(crate) struct Trash {
    /// The runner's directory.
    root: PathBuf,
    /// Never locked during IO.
    queue: Mutex<Queue>,
    wake: Notify,
}

/// The pending removals. Each corresponds to a directory entry, which bounds their number. Paths are relative to `Trash::root`.
#[derive(Debug, Default)]
struct Queue {
    /// Finished attempts that may still have scratch files.
    ended: BTreeSet<AttemptId>,
    due: BTreeSet<PathBuf>,
    /// Trees that await a retry, with the number of entries that could not be removed.
    failed: BTreeMap<PathBuf, u64>,
}

impl Trash {
    pub(crate) fn new(root: PathBuf) -> Self {
        Self { root, queue: Mutex::default(), wake: Notify::new() }
    }

    /// Schedules the removal of a tree in place.
    pub(crate) fn schedule(&self, tree: PathBuf) {
        self.queue.lock().due.insert(tree);
        self.wake.notify_one();
    }

    /// Schedules the removals that an earlier daemon did not finish. Blocking.
    pub(crate) fn resume(&self) -> io::Result<()> {
        for name in Directory::open(&self.root.join(TRASH))?.names()? {
            self.schedule(Path::new(TRASH).join(name));
        }
        let removed = Directory::open(&self.root.join(REMOVED))?;
        for name in removed.names()? {
            let _ = self.discard(&removed, Path::new(REMOVED).join(&name), &name.to_string_lossy());
        }
        Ok(())
    }

    /// Schedules the removal of an attempt's [scratch](store::is_scratch) files. All its processes must have exited. Does no IO.
    pub(crate) fn discard_scratch(&self, attempt: AttemptId) {
        self.queue.lock().ended.insert(attempt);
        self.wake.notify_one();
    }

    /// Schedules the removal of an attempt's directory. Blocking. Fails if the directory cannot be renamed first.
    pub(crate) fn discard_attempt(&self, attempt: AttemptId) -> io::Result<()> {
        let tree = store::relative(attempt);
        {
            // A later attempt can have the same id, and so the same paths.
            let mut queue = self.queue.lock();
            queue.ended.remove(&attempt);
            let below = queue.due.range(tree.clone()..).take_while(|path| path.starts_with(&tree));
            for path in below.cloned().collect::<Vec<_>>() {
                queue.due.remove(&path);
            }
            queue.failed.retain(|path, _| !path.starts_with(&tree));
        }
        self.discard(Directory::open(&self.root.join(ATTEMPTS))?, tree, &attempt.to_string())
    }

    /// Moves a workspace into the trash. Blocking. After a failure, the workspace is intact.
    pub(crate) fn discard_workspace(&self, name: &str) -> io::Result<()> {
        self.rename(Directory::open(&self.root.join(WORKSPACES))?, name.as_ref(), name)
    }

    /// Renames `tree`, an entry of `parent`, to `label` in the trash, and schedules its removal. If the rename fails, schedules the
    /// removal in place and returns the error.
    fn discard(&self, parent: impl AsFd, tree: PathBuf, label: &str) -> io::Result<()> {
        let renamed = self.rename(parent, name_of(&tree), label);
        renamed.inspect_err(|_| self.schedule(tree))
    }

    /// Renames an entry of `parent` to `label` in the trash, and schedules its removal.
    fn rename(&self, parent: impl AsFd, name: &OsStr, label: &str) -> io::Result<()> {
        for number in 0..NAMES_MAX {
            let target = Path::new(TRASH).join(format!("{label}.{number}"));
            match renameat(&parent, name, CWD, self.root.join(&target)) {
                Ok(()) => {
                    self.schedule(target);
                    return Ok(());
                }
                Err(Errno::NOTEMPTY | Errno::EXIST | Errno::NOTDIR | Errno::ISDIR) => {}
                Err(Errno::NOENT) if self.root.join(TRASH).is_dir() => return Ok(()),
                Err(errno) => return Err(errno.into()),
            }
        }
        Err(Errno::EXIST.into())
    }

    /// Performs the scheduled removals on one blocking thread at a time, and keeps the [reserve](space) filled.
    ///
    /// # Cancel safety
    /// Dropping the future stops the removal after the current entry. The thread does not hold the runner's lock.
    pub(crate) async fn run(self: Arc<Self>, metrics: Metrics) -> Infallible {
        let cancel = CancellationToken::new();
        let _cancel_on_drop = cancel.clone().drop_guard();
        let mut backoff = BACKOFF;
        let mut retry_at = time::Instant::now();
        loop {
            let retry = time::Instant::now() >= retry_at;
            let (trash, cancel) = (Arc::clone(&self), cancel.clone());
            let swept = blocking(move || Ok(trash.sweep(retry, &cancel))).await;
            metrics.set_unremovable(self.queue.lock().failed.values().sum());
            if swept.unwrap_or(true) {
                backoff.reset();
                retry_at = retry_at.min(time::Instant::now() + backoff.delay_after(1));
            }
            if retry {
                retry_at = time::Instant::now() + backoff.next_delay();
            }
            let _ = time::timeout_at(retry_at, self.wake.notified()).await;
        }
    }

    /// Works on each due tree for one slice. Returns true if a tree has failed for the first time. Blocking.
    fn sweep(&self, retry: bool, cancel: &CancellationToken) -> bool {
        let ended = self.queue.lock().ended.clone();
        for attempt in ended {
            if !cancel.is_cancelled() && self.queue.lock().ended.remove(&attempt) {
                self.collect_scratch(attempt);
            }
        }
        let due = {
            let Queue { due, failed, .. } = &mut *self.queue.lock();
            due.extend(failed.keys().filter(|_| retry).cloned());
            due.clone()
        };
        let mut new_failure = false;
        for tree in due {
            if !cancel.is_cancelled() && self.queue.lock().due.remove(&tree) {
                let report =
                    remove(&self.root, &tree, |removed| removed >= SLICE_ENTRIES || cancel.is_cancelled());
                new_failure |= self.record(tree, &report);
            }
        }
        if retry && !cancel.is_cancelled() {
            space::fill_reserve(&self.root);
        }
        new_failure
    }

    /// Removes an attempt's plain scratch files and empty directories, and discards the others.
    fn collect_scratch(&self, attempt: AttemptId) {
        let path = store::relative(attempt);
        let (names, dir) = match enter(&self.root, &path).and_then(|dir| Ok((dir.names()?, dir))) {
            Ok(listed) => listed,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return,
            // The removal reports the error, and is retried.
            Err(_) => return self.schedule(path.join(store::WORK)),
        };
        for name in names.filter(|name| store::is_scratch(name)) {
            let unlink = |flags| unlinkat(&dir, &name, flags).is_ok();
            if !unlink(AtFlags::REMOVEDIR) && !unlink(AtFlags::empty()) {
                let _ = self.discard(&dir, path.join(&name), &format!("{attempt}.{}", name.display()));
            }
        }
    }

    /// Records the result of a slice. Returns true if the tree has failed for the first time.
    fn record(&self, tree: PathBuf, report: &Report) -> bool {
        if report.was_interrupted() {
            self.schedule(tree);
            return false;
        }
        let (path, remaining) = (self.root.join(&tree), report.remaining());
        if remaining == 0 {
            if self.queue.lock().failed.remove(&tree).is_some() {
                tracing::info!(?path, "removed the remaining files of a task");
            }
            return false;
        }
        let is_first = self.queue.lock().failed.insert(tree, remaining).is_none();
        if is_first {
            tracing::warn!(
                remaining,
                "cannot remove all files of a task: {report}; unmount or unlock them, and removal \
                 will be retried"
            );
        }
        is_first
    }
}

fn name_of(path: &Path) -> &OsStr {
    path.file_name().unwrap_or_default()
}

/// Opens the directory `path`, relative to the runner's directory `root`. Only the first component is trusted, since a task can
/// replace its attempt's directory or mount something on it.
pub(crate) fn enter(root: &Path, path: &Path) -> io::Result<Directory> {
    let mut names = path.iter();
    let first = Directory::open(&root.join(names.next().unwrap_or_default()))?;
    names.try_fold(first, |dir, name| dir.enter(name))
}

/// Removes `tree`, relative to the runner's directory `root`. Blocking.
fn remove(root: &Path, tree: &Path, interrupt: impl FnMut(u64) -> bool) -> Report {
    let parent = tree.parent().unwrap_or(Path::new(""));
    match enter(root, parent) {
        Ok(parent) => parent.remove(name_of(tree), interrupt),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Report::default(),
        Err(error) => Report::failed(root.join(parent), error),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::store::Store;

    const ATTEMPT: AttemptId = AttemptId { task: proto::TaskId::from_u128(1), number: 1 };

    fn plant(dir: &Path, files: &[&str]) {
        for file in files.iter().map(|file| dir.join(file)) {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, "data").unwrap();
        }
    }

    fn names(dir: &Path) -> BTreeSet<String> {
        Directory::open(dir).unwrap().names().unwrap().map(|name| name.into_string().unwrap()).collect()
    }

    fn sweep(store: &Store) -> bool {
        store.trash().sweep(true, &CancellationToken::new())
    }

    #[test]
    fn scratch_is_removed_with_or_without_a_rename() {
        for renames in [true, false] {
            let dir = tempfile::tempdir().unwrap();
            let store = Store::open(dir.path()).unwrap();
            let kept = [store::EXIT, store::SHIM_STATE, "out.00000000000000000000"];
            plant(&store.attempt(ATTEMPT), &kept);
            plant(&store.attempt(ATTEMPT), &["work/a/b", "stdin", "out.txt", "cache/file"]);
            if !renames {
                fs::remove_dir(store.root().join(TRASH)).unwrap();
            }
            store.trash().discard_scratch(ATTEMPT);
            assert!(!sweep(&store));
            assert_eq!(names(&store.attempt(ATTEMPT)), kept.map(str::to_owned).into());

            store.purge(ATTEMPT).unwrap();
            assert!(!sweep(&store));
            assert_eq!(store.list().unwrap(), []);
            assert!(!renames || names(&store.root().join(TRASH)).is_empty());
        }
    }

    #[test]
    fn a_link_in_place_of_an_attempt_is_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let (store, volume) = (Store::open(dir.path()).unwrap(), dir.path().join("volume"));
        plant(&volume, &["work/file", store::EXIT, store::START]);
        std::os::unix::fs::symlink(&volume, store.attempt(ATTEMPT)).unwrap();
        store.trash().discard_scratch(ATTEMPT);
        assert!(sweep(&store), "the failure is new");
        assert!(!sweep(&store), "and is reported once");
        store.acknowledge(ATTEMPT).unwrap();
        sweep(&store);
        assert!(store.list().unwrap().is_empty() && store.trash().queue.lock().failed.is_empty());
        assert!(volume.join("work/file").exists() && names(&volume).len() == 3);
    }

    #[test]
    fn a_pending_removal_spares_a_later_attempt_with_the_same_id() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        for _ in 0..2 {
            plant(&store.attempt(ATTEMPT), &["work/old"]);
            store.trash().discard_scratch(ATTEMPT);
            store.trash().schedule(store::relative(ATTEMPT).join(store::WORK));
            store.purge(ATTEMPT).unwrap();
        }
        plant(&store.attempt(ATTEMPT), &["work/new"]);
        sweep(&store);
        assert_eq!(names(&store.attempt(ATTEMPT).join(store::WORK)), ["new".to_owned()].into());
        assert!(names(&store.root().join(TRASH)).is_empty());
    }
}
