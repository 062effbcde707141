//! Checks that the storage contains the cluster's archive, and not an empty mount point or another archive.
//!
//! The task log records the archive's ID for each location. The leader compares the storage with that record, and the other nodes
//! compare it with the leader's. A marker in the data directory covers the time before a record exists.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::{fs, io};

use atomic_file::AtomicFile;
use proto::ClusterId;
use proto::api::ApiErrorKind;
use proto::archive::{Backlog, Identity};
use tokio::time::timeout;

use crate::context::{Context, SOURCE_TIMEOUT, Trust, call_dispatcher};
use crate::layout::{self, Stream};
use crate::location::Place;
use crate::manifest;
use crate::store::Error;

/// The file in the data directory that contains the path of the manifest that the node has read.
const MARKER: &str = "archive-seen";

/// An attempt to update the marker.
#[derive(Debug)]
pub(crate) struct Marking {
    manifest: Option<PathBuf>,
    has_succeeded: bool,
}

/// Fails if the storage, which has no manifest of `cluster`, should have one. `backlog` is set on the leader.
/// After a restore, returns the predecessor whose manifest shows that the storage is the right one.
pub(crate) async fn check_missing(
    context: &Context,
    cluster: ClusterId,
    backlog: Option<&Backlog>,
) -> Result<Option<ClusterId>, Error> {
    let marked = marker(context).await?;
    if context.was_marked.load(Ordering::Relaxed) && marked.is_none() {
        // Deleting the marker is how release 0.3 starts a new archive.
        return Ok(None);
    }
    let Some(owner) = expected_owner(context, cluster, backlog, marked.as_deref()).await? else {
        return Ok(None);
    };
    let url = &context.options.location;
    let expected = backlog.and_then(|backlog| context.recorded_id(backlog, owner));
    let found = if owner == cluster { None } else { manifest::read(context, owner).await? };
    // A corrupt manifest matches any ID.
    let problem = match found.map(|stored| stored.zip(expected)) {
        None => format!("{url} does not contain the cluster's archive"),
        Some(Some((stored, expected))) if stored.id != expected => {
            format!("{url} contains archive {} instead of the snapshot's archive {expected}", stored.id)
        }
        Some(_) => return Ok(Some(owner)),
    };
    context.was_marked.store(marked.is_some(), Ordering::Relaxed);
    Err(reject(context, &problem, backlog.map(|_| cluster)))
}

/// Returns the cluster whose manifest the storage must contain, if any.
async fn expected_owner(
    context: &Context,
    cluster: ClusterId,
    backlog: Option<&Backlog>,
    marked: Option<&Path>,
) -> Result<Option<ClusterId>, Error> {
    let recorded = backlog.and_then(|backlog| context.recorded(backlog)).filter(|it| it.id.is_some());
    let mut expected = Vec::from_iter(recorded.map(|it| it.cluster));
    if let Place::Directory(root) = &context.options.location.0 {
        let marked_here = marked.and_then(|path| path.parent()?.strip_prefix(root).ok()?.to_str());
        expected.extend(marked_here.and_then(|id| id.parse::<ClusterId>().ok()));
        // Release 0.3 recorded no location, so the archive belongs here unless this node has used another directory.
        if let Some(backlog) = backlog.filter(|it| it.has_archived && it.identities.is_empty())
            && marked.is_none()
            && !context.is_private()
        {
            let default = context.options.data_dir.join("archive").join(layout::manifest(cluster));
            if !on_disk(context, move || default.try_exists()).await? {
                expected.push(backlog.predecessors.last().copied().unwrap_or(cluster));
            }
        }
    } else if !expected.is_empty() && !context.store.days(cluster, Stream::Tasks).await?.is_empty() {
        // Only the manifest was deleted, for example by a lifecycle rule.
        return Ok(None);
    }
    Ok(expected.first().copied())
}

/// Fails if the archive with this ID is not the cluster's. `backlog` is set on the leader.
pub(crate) async fn check(
    context: &Context,
    cluster: ClusterId,
    backlog: Option<&Backlog>,
    id: &str,
) -> Result<Trust, Error> {
    let url = context.options.location.to_string();
    let expected = match backlog {
        Some(backlog) => context.recorded_id(backlog, cluster),
        None if context.is_private() => None,
        None => match timeout(SOURCE_TIMEOUT, context.options.sources.leader_archive()).await {
            // The status reports nodes whose settings differ.
            Ok(Some(leader)) if leader.url != url => None,
            Ok(Some(leader)) if leader.id.is_some() => leader.id,
            _ => {
                let is_same = context.current_lineage().is_some_and(|known| known.id == id);
                return Ok(if is_same { *context.trust.borrow() } else { Trust::Unverified });
            }
        },
    };
    match expected.filter(|expected| expected != id) {
        Some(expected) => {
            let problem = format!("{url} contains archive {id} instead of the cluster's archive {expected}");
            Err(reject(context, &problem, backlog.map(|_| cluster)))
        }
        None => Ok(Trust::Verified),
    }
}

/// Stops uploads and queries, and returns the error for the status. `led` is the cluster if this node leads it.
fn reject(context: &Context, problem: &str, led: Option<ClusterId>) -> Error {
    context.trust.send_replace(Trust::Rejected);
    let hint = match context.options.location.0 {
        Place::Directory(_) => "mount its volume",
        Place::Bucket(_) => "restore its files",
    };
    let alternative = led.map(|cluster| {
        format!(
            ", or run taskd archive adopt {cluster} to continue without its history and its large values, \
             which fails the unfinished tasks that need them"
        )
    });
    Error::other(format!("{problem}: {hint}{}", alternative.unwrap_or_default()))
}

/// Records the archive in the marker, and in the task log if `backlog` is set.
pub(crate) async fn record(
    context: &Context,
    cluster: ClusterId,
    backlog: Option<&Backlog>,
    id: &str,
) -> Result<(), Error> {
    let (mut is_separate, mut manifest) = (true, None);
    if let Place::Directory(root) = &context.options.location.0 {
        if context.is_private() {
            // If the volume has just been unmounted, `root` would appear to be on the node's own disk.
            let archive = root.join(cluster.to_string());
            let data_dir = context.options.data_dir.clone();
            let described =
                |error| Error::other(format!("cannot read {}: {error}", context.options.location));
            let is_mounted = move || Ok(fs::metadata(archive)?.dev() != fs::metadata(data_dir)?.dev());
            is_separate = on_disk(context, is_mounted).await.map_err(described)?;
        }
        manifest = is_separate.then(|| root.join(layout::manifest(cluster)));
    }
    let location = context.options.location.with_endpoint();
    let identity = Identity { location, cluster, id: is_separate.then(|| id.to_owned()) };
    if backlog.is_some_and(|backlog| context.recorded(backlog) != Some(&identity)) {
        match call_dispatcher(context.options.sources.identify_archive(identity)).await {
            // Below feature level 3, the task log has no entries.
            Err(error) if error.kind != ApiErrorKind::Conflict => {
                return Err(Error::other(format!("cannot record the archive's ID: {error}")));
            }
            _ => drop(context.poll_backlog().await),
        }
    }
    // The operator may have deleted the marker.
    if context.was_marked.swap(false, Ordering::Relaxed) {
        *context.marking.lock().await = None;
    }
    mark(context, manifest).await;
    Ok(())
}

async fn marker(context: &Context) -> Result<Option<PathBuf>, Error> {
    let path = context.options.data_dir.join(MARKER);
    let read = move || match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        bytes => Ok(Some(PathBuf::from(String::from_utf8_lossy(&bytes?).trim_end()))),
    };
    on_disk(context, read).await
}

/// Writes or removes the marker, unless that has already succeeded. A repeated failure is not logged.
async fn mark(context: &Context, manifest: Option<PathBuf>) {
    let mut marking = context.marking.lock().await;
    let previous = marking.as_ref().filter(|last| last.manifest == manifest).map(|last| last.has_succeeded);
    if previous == Some(true) {
        return;
    }
    let path = context.options.data_dir.join(MARKER);
    let text = manifest.as_ref().map(|manifest| format!("{}\n", manifest.display()));
    let write = move || match text {
        Some(text) => AtomicFile::new(&path, &path.with_extension("tmp")).replace(text.as_bytes()),
        None if path.exists() => fs::remove_file(&path),
        None => Ok(()),
    };
    let written = on_disk(context, write).await;
    *marking = Some(Marking { manifest, has_succeeded: written.is_ok() });
    if let (Err(error), None) = (written, previous) {
        tracing::warn!(%error, "failed to write {MARKER} in the data directory");
    }
}

async fn on_disk<T: Send + 'static>(
    context: &Context,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, Error> {
    let done = timeout(SOURCE_TIMEOUT, context.blocking.run(work)).await;
    Ok(done.map_err(|_| Error::other("the disk is not responding"))??)
}
