//! Workspaces: directories that the commands of a run share, and that outlive their attempts.
//!
//! Heartbeats list the workspaces, and the leader responds with their states. An obsolete workspace is therefore removed however long
//! the node was absent, and the node stores nothing but the directories and their [records of exits](exits).
//!
//! **Invariant** a command never starts in a directory that has replaced an earlier one, that lacks the changes of an earlier
//! command, or whose removal has begun.

mod access;
mod exits;
mod usage;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder};
use std::io;
use std::ops::Bound::{Excluded, Unbounded};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lifecycle::Mutex;
use ordered::OrderByKey as _;
use proto::job::{Workspace, WorkspaceId, WorkspaceState};
use tokio_util::sync::CancellationToken;

pub(crate) use self::usage::WorkspaceDir;
use crate::space;
use crate::store::{self, Store, WORKSPACES};
use crate::trash::{self, Trash};

/// Number of workspaces that one heartbeat lists.
const LISTED_MAX: usize = 256;
/// Number of workspaces of finished runs that a node retains.
const RETAINED_MAX: usize = 1_000;

/// The workspaces of a node.
#[derive(Debug)]
pub(crate) struct Workspaces {
    /// The runner's directory.
    root: PathBuf,
    trash: Arc<Trash>,
    retained_bytes_max: u64,
    /// Never locked during IO.
    known: Mutex<BTreeMap<WorkspaceId, Known>>,
}

#[derive(Debug)]
struct Known {
    state: WorkspaceState,
    /// The size in bytes, unless an attempt has used the workspace since it was measured.
    bytes: Option<u64>,
    /// The time of the last use, in Unix milliseconds.
    used_ms: u64,
    is_being_removed: bool,
}

impl Known {
    const fn used_at(used_ms: u64) -> Self {
        Self { state: WorkspaceState::Active, bytes: None, used_ms, is_being_removed: false }
    }
}

/// The reason why a command cannot start in its workspace.
#[derive(Debug)]
pub(crate) enum OpenError {
    /// The directory was removed or replaced.
    Gone,
    /// The directory is a copy from before the exit of an earlier command.
    Outdated,
    /// The file system cannot give several users access.
    NoAccessLists,
    Io(io::Error),
}

impl Workspaces {
    /// Finds the workspaces that an earlier daemon has left. Blocking.
    pub(crate) fn load(store: &Store, retained_bytes_max: u64) -> io::Result<Self> {
        let mut known = BTreeMap::new();
        for entry in fs::read_dir(store.root().join(WORKSPACES))? {
            let entry = entry?;
            let name = entry.file_name();
            let name = name.to_string_lossy();
            // A record without its directory remains after a crash during the removal.
            if let Some(dir) = name.strip_suffix(exits::SUFFIX)
                && !entry.path().with_file_name(dir).try_exists().unwrap_or(true)
            {
                let _ = fs::remove_file(entry.path());
            } else if let Some(id) = WorkspaceId::parse(&name) {
                let changed_s = entry.metadata().map_or(0, |it| it.mtime());
                known.insert(id, Known::used_at(u64::try_from(changed_s).unwrap_or(0).saturating_mul(1_000)));
            }
        }
        let (root, trash) = (store.root().to_owned(), Arc::clone(store.trash()));
        Ok(Self { root, trash, retained_bytes_max, known: Mutex::new(known) })
    }

    /// Returns the path and the limit with which an attempt uses a workspace.
    pub(crate) fn dir(&self, workspace: &Workspace) -> WorkspaceDir {
        WorkspaceDir {
            path: self.path(workspace.id),
            bytes_max: Some(workspace.bytes_max).filter(|_| !workspace.is_for_cleanup),
        }
    }

    fn path(&self, id: WorkspaceId) -> PathBuf {
        self.root.join(WORKSPACES).join(id.to_string())
    }

    /// Creates a workspace if it is new, and gives its users access. `default_user` runs the commands that name no user.
    /// Blocking.
    pub(crate) fn open(
        &self,
        workspace: &Workspace,
        default_user: Option<&str>,
        now_ms: u64,
    ) -> Result<(), OpenError> {
        let (id, path) = (workspace.id, self.path(workspace.id));
        let is_being_removed = self.known.lock().get(&id).map(|it| it.is_being_removed);
        match is_being_removed {
            Some(true) => return Err(OpenError::Gone),
            None if !workspace.must_exist => create(&path).map_err(OpenError::Io)?,
            _ => {}
        }
        let dir = trash::enter(&self.root, &Path::new(WORKSPACES).join(id.to_string())).map_err(|error| {
            if error.kind() == io::ErrorKind::NotFound || store::is_tampering(&error) {
                OpenError::Gone
            } else {
                OpenError::Io(error)
            }
        })?;
        self.known.lock().insert(id, Known::used_at(now_ms));
        if !exits::contains_all(&path, &workspace.exited).map_err(OpenError::Io)? {
            return Err(OpenError::Outdated);
        }
        if !workspace.is_for_cleanup {
            exits::prepare(&path).map_err(OpenError::Io)?;
        }
        let users = workspace.users.iter().map(|user| user.as_deref().or(default_user));
        access::admit(&dir, users).map_err(|error| match error.kind() {
            io::ErrorKind::Unsupported => OpenError::NoAccessLists,
            _ => OpenError::Io(error),
        })
    }

    /// Records that an attempt has stopped using a workspace.
    pub(crate) fn release(&self, dir: &WorkspaceDir, now_ms: u64) {
        let mut known = self.known.lock();
        if let Some(known) = id_of(&dir.path).and_then(|id| known.get_mut(&id)) {
            (known.bytes, known.used_ms) = (None, now_ms);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.known.lock().is_empty()
    }

    /// Returns the workspaces for the next heartbeat. `last` is the last one of the previous heartbeat.
    pub(crate) fn list(&self, last: Option<WorkspaceId>) -> Vec<WorkspaceId> {
        let known = self.known.lock();
        let following = known.range((last.map_or(Unbounded, Excluded), Unbounded));
        following.chain(known.iter()).take(known.len().min(LISTED_MAX)).map(|(id, _)| *id).collect()
    }

    pub(crate) fn set_states(&self, states: Vec<(WorkspaceId, WorkspaceState)>) {
        let mut known = self.known.lock();
        for (id, state) in states {
            known.entry(id).and_modify(|it| it.state = state);
        }
    }

    /// Selects the workspaces to remove: the obsolete ones, and the least recently used of finished runs above the limits. Only a
    /// full disk evicts the newest. `in_use` are the paths that attempts use. Must be called by the loop that accepts starts.
    pub(crate) fn condemn(&self, in_use: &BTreeSet<PathBuf>, is_disk_full: bool) -> Vec<WorkspaceId> {
        let in_use: BTreeSet<_> = in_use.iter().filter_map(|path| id_of(path)).collect();
        let mut known = self.known.lock();
        let idle =
            known.iter_mut().filter(|(id, it)| it.state != WorkspaceState::Active && !in_use.contains(id));
        let mut idle: Vec<_> = idle.collect();
        idle.order_by_key(|(_, it)| std::cmp::Reverse(it.used_ms));
        let oldest = idle.iter().rfind(|(_, it)| it.state == WorkspaceState::Resumable).map(|(id, _)| **id);
        let (mut count, mut bytes, mut condemned) = (0, 0_u64, Vec::new());
        for (id, known) in idle {
            if known.state == WorkspaceState::Resumable {
                let size = known.bytes.unwrap_or(0);
                // The newest one does not count if it alone exceeds the limit, so that it evicts no other.
                let is_exempt = count == 0 && size > self.retained_bytes_max;
                let total = if is_exempt { bytes } else { bytes.saturating_add(size) };
                if count < RETAINED_MAX
                    && total <= self.retained_bytes_max
                    && !(is_disk_full && oldest == Some(*id))
                {
                    (count, bytes) = (count + 1, total);
                    continue;
                }
                tracing::warn!(run = %id.run, "removing the workspace of a finished run to free space; the run can only start over");
            }
            known.is_being_removed = true;
            condemned.push(*id);
        }
        condemned
    }

    /// Removes the `condemned` workspaces, and measures those that have changed. Blocking.
    pub(crate) fn sweep(
        &self,
        condemned: &[WorkspaceId],
        in_use: BTreeSet<PathBuf>,
        cancel: &CancellationToken,
    ) -> Swept {
        for id in condemned {
            let name = id.to_string();
            let is_obsolete =
                self.known.lock().get(id).is_some_and(|it| it.state == WorkspaceState::Obsolete);
            // A resumed run must not find a partial directory, so only an obsolete one is removed in place.
            let moved = self.trash.discard_workspace(&name);
            if moved.is_err() && is_obsolete {
                self.trash.schedule(Path::new(WORKSPACES).join(name));
            }
            if moved.is_ok() || is_obsolete {
                let _ = fs::remove_file(exits::path(&self.path(*id)));
                self.known.lock().remove(id);
            } else {
                self.known.lock().entry(*id).and_modify(|it| it.is_being_removed = false);
            }
        }
        let measure = |path: &Path| usage::measure(path, |_, _, _, _| !cancel.is_cancelled());
        let is_due = |it: &Known| it.state == WorkspaceState::Resumable && it.bytes.is_none();
        let due: Vec<_> = self.known.lock().iter().filter(|(_, it)| is_due(it)).map(|(id, _)| *id).collect();
        for id in due {
            // A tree that is too deep counts with the part that was visited.
            let mut bytes = 0;
            usage::measure(&self.path(id), |_, _, _, counted| {
                bytes = counted;
                !cancel.is_cancelled()
            });
            self.known.lock().entry(id).and_modify(|it| it.bytes = Some(bytes));
        }
        let sizes = in_use.into_iter().map(|path| (measure(&path), path)).map(|(bytes, path)| (path, bytes));
        Swept { sizes: sizes.collect(), is_disk_full: space::is_nearly_full(&self.root) }
    }
}

/// The result of a [sweep](Workspaces::sweep).
#[derive(Debug, Default)]
pub(crate) struct Swept {
    /// The sizes of the workspaces that attempts use, in bytes, by path.
    pub(crate) sizes: BTreeMap<PathBuf, u64>,
    pub(crate) is_disk_full: bool,
}

fn create(path: &Path) -> io::Result<()> {
    match DirBuilder::new().mode(0o700).create(path) {
        // The first steps of a run can start concurrently.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        created => created.and_then(|()| atomic_file::sync_parent(path)),
    }
}

fn id_of(path: &Path) -> Option<WorkspaceId> {
    WorkspaceId::parse(path.file_name()?.to_str()?)
}

#[cfg(test)]
mod tests {
    use proto::TaskId;

    use super::*;

    fn workspace(number: u64, must_exist: bool) -> Workspace {
        let id = WorkspaceId { run: TaskId::from_u128(number.into()), key: number };
        Workspace {
            id,
            bytes_max: 1 << 20,
            users: vec![None],
            must_exist,
            exited: Vec::new(),
            is_for_cleanup: false,
        }
    }

    #[test]
    fn a_large_workspace_displaces_no_smaller_ones() {
        let dir = tempfile::tempdir().unwrap();
        let all = Workspaces::load(&Store::open(dir.path()).unwrap(), 10).unwrap();
        let id = |number| workspace(number, false).id;
        for (number, bytes) in (0..).zip([1, 1, 20, 1, 30]) {
            let known =
                Known { state: WorkspaceState::Resumable, bytes: Some(bytes), ..Known::used_at(number) };
            all.known.lock().insert(id(number), known);
        }
        assert_eq!(all.condemn(&BTreeSet::new(), false), [id(2)]);
    }

    #[test]
    fn an_incomplete_line_hides_no_later_exit_and_a_record_is_removed_with_its_workspace() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        let (all, new) = (Workspaces::load(&store, 1).unwrap(), workspace(1, false));
        let attempt = |number| proto::AttemptId { task: TaskId::from_u128(5), number };
        let open_after = |exited| all.open(&Workspace { exited, ..workspace(1, true) }, None, 0);
        let record = exits::path(&all.path(new.id));
        all.open(&new, None, 0).unwrap();
        fs::write(&record, "\n0000\0\0").unwrap();
        all.dir(&new).record_exit(attempt(12)).unwrap();
        open_after(vec![attempt(12)]).unwrap();
        assert!(matches!(open_after(vec![attempt(12), attempt(1)]), Err(OpenError::Outdated)));

        assert_eq!(Workspaces::load(&store, 1).unwrap().list(None), [new.id]);
        assert!(record.exists());
        all.sweep(&[new.id], BTreeSet::new(), &CancellationToken::new());
        assert!(!record.exists());
        fs::write(&record, "\n").unwrap();
        assert!(Workspaces::load(&store, 1).unwrap().is_empty() && !record.exists());
    }

    #[test]
    fn only_idle_workspaces_of_finished_runs_are_displaced_and_never_reopened() {
        use WorkspaceState::{Active, Obsolete, Resumable};
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        let (all, cancel) = (Workspaces::load(&store, 1).unwrap(), CancellationToken::new());
        let states = [Active, Resumable, Resumable, Obsolete, Obsolete];
        let ids: Vec<_> = (0..5).map(|number| workspace(number, false).id).collect();
        (0..5).for_each(|number| all.open(&workspace(number, false), None, number).unwrap());
        all.set_states(ids.iter().copied().zip(states).collect());
        let in_use = BTreeSet::from([all.path(ids[4])]);
        all.sweep(&[], BTreeSet::new(), &cancel);
        let condemned = all.condemn(&in_use, false);
        assert_eq!(condemned, [ids[3], ids[1]]);
        assert!(matches!(all.open(&workspace(1, false), None, 9), Err(OpenError::Gone)));
        all.sweep(&condemned, BTreeSet::new(), &cancel);
        assert!(matches!(all.open(&workspace(1, true), None, 9), Err(OpenError::Gone)));
        assert_eq!(Workspaces::load(&store, 1).unwrap().list(Some(ids[0])), [ids[2], ids[4], ids[0]]);
        assert_eq!(all.condemn(&in_use, true), [ids[2]]);

        fs::remove_dir(all.path(ids[0])).unwrap();
        assert!(matches!(all.open(&workspace(0, false), None, 9), Err(OpenError::Gone)));
        std::os::unix::fs::symlink(dir.path(), all.path(ids[0])).unwrap();
        assert!(matches!(all.open(&workspace(0, true), None, 9), Err(OpenError::Gone)));
    }
}
