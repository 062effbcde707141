//! The checks, writes, listings and cleanup that only an archive in a directory needs.

use std::fs::{self, DirBuilder, DirEntry};
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, Read as _};
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, UNIX_EPOCH};

use atomic_file::{AtomicFile, if_exists};
use bytes::Bytes;
use nix::errno::Errno;
use nix::fcntl::AtFlags;
use nix::sys::stat::{Mode, fstatat, mkdirat};
use nix::sys::statvfs::statvfs;
use object_store::local::LocalFileSystem;
use object_store::{ObjectStore, PutMode};
use proto::ClusterId;

use super::error::{Error, Kind};
use super::usage::Meter;
use super::{Access, MANIFEST_BYTES_MAX, Stored, push_bounded};
use crate::blocking::Blocking;
use crate::layout::{self, DAY_MS, FileName, Stream};

/// The free space that the archive leaves to the keeper and to running tasks, in bytes. `taskd doctor` warns at the same level.
const FREE_BYTES_MIN: u64 = 512 << 20;
/// The maximum number of threads that check or list the directory.
const THREADS_MAX: usize = 4;
/// The maximum number of threads that write files.
const WRITERS_MAX: usize = 16;

/// The manifest that shows that the volume is mounted.
#[derive(Clone, Debug)]
struct Required {
    cluster: ClusterId,
    id: String,
}

#[derive(Debug)]
pub(super) struct Directory {
    root: PathBuf,
    required: Mutex<Option<Required>>,
    blocking: Blocking,
    writers: Blocking,
    meter: Arc<tokio::sync::Mutex<Meter>>,
}

impl Directory {
    pub(super) fn new(root: PathBuf) -> Self {
        Self {
            root,
            required: Mutex::default(),
            blocking: Blocking::new(THREADS_MAX),
            writers: Blocking::new(WRITERS_MAX),
            meter: Arc::default(),
        }
    }

    pub(super) fn require(&self, cluster: ClusterId, id: &str) {
        *self.required.lock().unwrap_or_else(PoisonError::into_inner) =
            Some(Required { cluster, id: id.to_owned() });
    }

    fn required(&self) -> Option<Required> {
        self.required.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Creates the directory of `cluster`, which only the daemon's user can access. Without a `sibling`, also
    /// creates its parents.
    pub(super) async fn create(&self, cluster: ClusterId, sibling: Option<ClusterId>) -> Result<(), Error> {
        self.run(Access::Manifest, move |root| {
            if let Some(sibling) = sibling {
                return Ok(create_beside(root, &cluster.to_string(), sibling)?);
            }
            let path = root.join(cluster.to_string());
            let missing: Vec<_> = path.ancestors().take_while(|path| !path.exists()).collect();
            DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
            Ok(missing.into_iter().try_for_each(atomic_file::sync_parent)?)
        })
        .await
    }

    pub(super) async fn open(&self, access: Access) -> Result<Arc<dyn ObjectStore>, Error> {
        self.run(access, move |root| {
            if !root.try_exists()? {
                return Err(Error::new(Kind::NotFound, format!("{} does not exist", root.display())));
            }
            match access {
                Access::Upload(bytes) => check_room(root, bytes)?,
                Access::Value(bytes) if value_room(root)?.is_some_and(|room| room < bytes) => {
                    let message = format!("the file system of {} has too little free space", root.display());
                    return Err(Error::new(Kind::Full, message));
                }
                Access::Value(_) | Access::Data | Access::Manifest => {}
            }
            Ok(Arc::new(LocalFileSystem::new_with_prefix(root)?) as Arc<dyn ObjectStore>)
        })
        .await
    }

    /// Writes a file durably. Unlike `object_store`, this creates a cluster's directory only beside that
    /// of the current cluster. A write thus fails instead of using the mount point of a volume that has just
    /// been unmounted.
    pub(super) async fn write(&self, path: String, bytes: Bytes, mode: PutMode) -> Result<(), Error> {
        let (root, destination) = (self.root.clone(), self.root.join(&path));
        let current = self.required().map(|required| required.cluster);
        let write = move || {
            // Other nodes may be writing the same file.
            let temporary = root.join(format!("{path}#{}", RandomState::new().hash_one(()) >> 32));
            let file = AtomicFile::new(&destination, &temporary).default_mode();
            let publish = || if mode == PutMode::Create { file.create(&bytes) } else { file.replace(&bytes) };
            if if_exists(publish())?.is_some() {
                return Ok(());
            }
            let mut parents = path.match_indices('/').map(|(end, _)| &path[..end]);
            // The release marker of a predecessor's lost value may have no directory.
            if let (Some(cluster), Some(current)) = (parents.next(), current)
                && cluster != current.to_string()
            {
                create_beside(&root, cluster, current)?;
            }
            for parent in parents {
                create_missing(&root.join(parent))?;
            }
            publish()
        };
        self.writers.run(write).await.map_err(Error::from_write)
    }

    // The listings of `object_store` are not used, because one foreign file with an unusual name makes them fail.

    pub(super) async fn directories(&self, parent: String) -> Result<Vec<String>, Error> {
        self.run(Access::Data, move |root| {
            let mut names = Vec::new();
            visit(&root.join(parent), |name, entry| {
                if entry.path().is_dir() {
                    names.push(name.to_owned());
                }
                Ok(())
            })?;
            Ok(names)
        })
        .await
    }

    pub(super) async fn files(&self, day: String, period: Range<u64>) -> Result<Vec<Stored>, Error> {
        self.run(Access::Data, move |root| {
            let mut files = Vec::new();
            visit(&root.join(&day), |file, entry| {
                // Most files are outside the period, and comparing the time is much faster than parsing the name.
                let at_ms = file.split('-').next().and_then(|digits| digits.parse().ok());
                if at_ms.is_some_and(|at_ms| period.contains(&at_ms))
                    && let Some(name) = FileName::parse(&format!("{day}/{file}"))
                    && let Some(metadata) = if_exists(entry.metadata())?.filter(fs::Metadata::is_file)
                {
                    push_bounded(&mut files, Stored { name, bytes: metadata.len() })?;
                }
                Ok(())
            })?;
            Ok(files)
        })
        .await
    }

    pub(super) async fn sweep(&self, cluster: ClusterId, before_ms: u64) -> Result<(), Error> {
        self.run(Access::Data, move |root| {
            remove_staged(root, &cluster.to_string(), before_ms, &|path| path == layout::manifest(cluster))?;
            for stream in Stream::ALL {
                let parent = layout::directory(cluster, stream);
                visit(&root.join(&parent), |day, entry| {
                    let Some(day_ms) = layout::parse_day(day) else { return Ok(()) };
                    if entry.file_type()?.is_dir() {
                        remove_staged(root, &format!("{parent}/{day}"), before_ms, &|path| {
                            FileName::parse(path).is_some()
                        })?;
                        if day_ms + DAY_MS <= before_ms {
                            // This fails unless the directory is empty.
                            let _ = fs::remove_dir(entry.path());
                        }
                    }
                    Ok(())
                })?;
            }
            Ok(())
        })
        .await
    }

    pub(super) async fn disk_bytes(&self, clusters: Vec<ClusterId>) -> Result<u64, Error> {
        // The thread holds the lock, so measurements that time out occupy only one thread.
        let mut meter = Arc::clone(&self.meter).lock_owned().await;
        self.run(Access::Data, move |root| Ok(meter.measure(root, &clusters)?)).await
    }

    /// Runs `work` with the root directory, unless the volume has disappeared.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        access: Access,
        work: impl FnOnce(&Path) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let root = self.root.clone();
        let required = self.required();
        let checked = move || {
            if let Some(Required { cluster, id }) = required.filter(|_| !matches!(access, Access::Manifest)) {
                check_manifest(&root.join(layout::manifest(cluster)), &id)?;
            }
            work(&root)
        };
        self.blocking.run(checked).await
    }
}

/// Fails if the manifest is missing or has another ID. A corrupt one passes, because the leader repairs it.
fn check_manifest(path: &Path, id: &str) -> Result<(), Error> {
    let changed = |how: &str| Error::other(format!("{} has {how}", path.display()));
    let file = if_exists(fs::File::open(path))?.ok_or_else(|| changed("disappeared"))?;
    let mut bytes = Vec::new();
    file.take(MANIFEST_BYTES_MAX).read_to_end(&mut bytes)?;
    let manifest: serde_json::Value = serde_json::from_slice(&bytes).unwrap_or_default();
    if manifest["id"].as_str().is_none_or(|found| found == id) {
        Ok(())
    } else {
        Err(changed("been replaced"))
    }
}

/// Creates the private directory `name` in `root` durably, unless it exists. Fails unless `root` contains the
/// manifest of `sibling`.
fn create_beside(root: &Path, name: &str, sibling: ClusterId) -> io::Result<()> {
    // Unlike the path, the descriptor cannot switch from the volume to its mount point after the check.
    let volume = fs::File::open(root)?;
    fstatat(&volume, layout::manifest(sibling).as_str(), AtFlags::empty())?;
    match mkdirat(&volume, name, Mode::S_IRWXU) {
        Ok(()) => atomic_file::sync_parent(&root.join(name)),
        Err(Errno::EEXIST) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Creates a directory durably, unless it exists. Fails if its parent is missing.
fn create_missing(path: &Path) -> io::Result<()> {
    match fs::create_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        created => created.and_then(|()| atomic_file::sync_parent(path)),
    }
}

/// Removes the old temporary files in `parent`, which are named `DESTINATION#NUMBER`.
pub(super) fn remove_staged(
    root: &Path,
    parent: &str,
    before_ms: u64,
    is_ours: &dyn Fn(&str) -> bool,
) -> Result<(), Error> {
    visit(&root.join(parent), |file, entry| {
        if let Some((destination, number)) = file.rsplit_once('#')
            && number.parse::<u32>().is_ok()
            && is_ours(&format!("{parent}/{destination}"))
            && let Some(metadata) = if_exists(entry.metadata())?
            && metadata.is_file()
            && metadata.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default()
                < Duration::from_millis(before_ms)
        {
            if_exists(fs::remove_file(entry.path()))?;
        }
        Ok(())
    })
}

/// Calls `each` for the entries of a directory whose names are UTF-8. A missing directory is empty.
pub(super) fn visit(
    path: &Path,
    mut each: impl FnMut(&str, &DirEntry) -> Result<(), Error>,
) -> Result<(), Error> {
    for entry in if_exists(fs::read_dir(path))?.into_iter().flatten() {
        let entry = entry?;
        if let Some(name) = entry.file_name().to_str() {
            each(name, &entry)?;
        }
    }
    Ok(())
}

/// Fails if the file system of `path` has less free space than the archive must leave.
pub(crate) fn check_space(path: &Path) -> io::Result<()> {
    check_room(path, 0)
}

/// Returns the size of the large values that fit on the file system of `path`, in bytes, if it reports its
/// size.
pub(super) fn value_room(path: &Path) -> io::Result<Option<u64>> {
    let (total, free) = space(path)?;
    Ok(room_for_values(total, free))
}

/// Values leave half as much space again as the archive does, so that they cannot stop archiving either.
fn room_for_values(total: u64, free: u64) -> Option<u64> {
    (total > 0).then(|| free.saturating_sub(floor(total) + floor(total) / 2))
}

/// Returns the total and the free space of the file system of `path`, in bytes.
fn space(path: &Path) -> io::Result<(u64, u64)> {
    let disk = statvfs(path)?;
    let size =
        |blocks| u64::try_from(u128::from(blocks) * u128::from(disk.fragment_size())).unwrap_or(u64::MAX);
    Ok((size(disk.blocks()), size(disk.blocks_available())))
}

fn check_room(path: &Path, bytes: u64) -> io::Result<()> {
    let (total, free) = space(path)?;
    match missed_floor(total, free, bytes) {
        None => Ok(()),
        Some(floor) => {
            let message =
                format!("the file system of {} has less than {} MiB free", path.display(), floor >> 20);
            Err(io::Error::new(io::ErrorKind::StorageFull, message))
        }
    }
}

/// Returns the free space that must remain, if writing `bytes` would leave less.
fn missed_floor(total: u64, free: u64, bytes: u64) -> Option<u64> {
    Some(floor(total)).filter(|floor| free.saturating_sub(bytes) < *floor)
}

/// Returns the free space that must remain, in bytes. A small file system keeps a tenth of its size.
fn floor(total: u64) -> u64 {
    FREE_BYTES_MIN.min(total / 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_leave_more_free_space_than_the_archive() {
        let rows = [(100_000, 800, Some(32)), (100_000, 700, Some(0)), (100, 20, Some(5)), (0, 0, None)];
        for (total, free, expected) in rows {
            assert_eq!(room_for_values(total << 20, free << 20), expected.map(|mib: u64| mib << 20));
        }
    }

    #[test]
    fn writes_leave_free_space() {
        let rows = [
            (100_000, 513, 1, None),
            (100_000, 513, 2, Some(512)),
            (100, 11, 1, None),
            (100, 9, 0, Some(10)),
            // Some network file systems report no size.
            (0, 0, 4, None),
        ];
        for (total, free, written, expected) in rows {
            assert_eq!(
                missed_floor(total << 20, free << 20, written << 20),
                expected.map(|mib: u64| mib << 20)
            );
        }
    }
}
