//! Reads and maintains `cluster.json`, which identifies an archive and lists the clusters whose history it includes.

use std::fs;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::PathBuf;
use std::time::Duration;

use atomic_file::AtomicFile;
use proto::ClusterId;
use proto::api::{ApiError, ApiErrorKind};
use proto::archive::Predecessor;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use tokio::time::{Instant, sleep, timeout};

use crate::context::{Context, POLL_INTERVAL, SOURCE_TIMEOUT};
use crate::health::Activity;
use crate::layout;
use crate::lineage::Lineage;
use crate::location::Place;
use crate::store::Error;

/// The version of the layout and of the rows.
const FORMAT: u64 = 1;
/// The maximum number of predecessors that are inherited or adopted. Every node polls the files of each.
const PREDECESSORS_MAX: usize = 64;
/// The time for which a missing file is not an error, because the leader may be about to create it.
const CREATION_GRACE: Duration = Duration::from_secs(30);
/// The file in the data directory that shows that an archive directory has existed.
const SEEN: &str = "archive-seen";

/// The contents of `cluster.json`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    format: u64,
    id: String,
    #[serde(default)]
    predecessors: Vec<Predecessor>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) bulk_deleted_before_ms: Option<u64>,
    #[serde(default)]
    pub(crate) cleaned_ms: u64,
    /// The fields of later releases, which are preserved.
    #[serde(flatten)]
    others: Map<String, Value>,
}

impl Manifest {
    /// Parses the file. Returns `None` if it is corrupt.
    fn parse(bytes: &[u8], path: &str) -> Result<Option<Self>, Error> {
        let value: Value = serde_json::from_slice(bytes).unwrap_or_default();
        if let Some(format) = value.get("format").and_then(Value::as_u64).filter(|format| *format > FORMAT) {
            return Err(Error::other(format!(
                "{path} has format {format}, which needs a later release of taskd"
            )));
        }
        let is_id = |id: &str| id.len() == 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
        Ok(serde_json::from_value(value).ok().filter(|manifest: &Self| is_id(&manifest.id)))
    }

    fn has(&self, cluster: ClusterId) -> bool {
        self.predecessors.iter().any(|known| known.cluster == cluster)
    }
}

/// Keeps the lineage current. Never returns.
pub(crate) async fn follow(context: &Context) {
    let interval = context.options.flush_interval.clamp(Duration::from_secs(1), Duration::from_secs(30));
    let mut missing_since = None;
    let mut backlog = context.backlog.subscribe();
    loop {
        let Some(cluster) = context.options.sources.cluster() else {
            sleep(POLL_INTERVAL).await;
            continue;
        };
        let duty = || (context.options.sources.cluster(), context.is_leader(), context.restored_from());
        let before = duty();
        let delay = match update(context, cluster, &|_| ()).await {
            Ok(true) => {
                missing_since = None;
                context.health.succeeded(Activity::Manifest);
                interval
            }
            Ok(false) if missing_since.get_or_insert_with(Instant::now).elapsed() < CREATION_GRACE => {
                context.health.dismiss(Activity::Manifest);
                POLL_INTERVAL
            }
            Ok(false) => {
                let path = layout::manifest(cluster);
                let error =
                    format!("the leader has not created {path}: check that all nodes use the same storage");
                context.health.failed(Activity::Manifest, &error)
            }
            Err(error) => context.health.failed(Activity::Manifest, &error),
        };
        let _ = timeout(delay, async { while duty() == before && backlog.changed().await.is_ok() {} }).await;
    }
}

/// Reads the manifest and publishes its lineage. A maintainer first creates it if necessary, adds new predecessors and applies
/// `change`. Returns `false` if there is no valid manifest and this node may not create it.
pub(crate) async fn update(
    context: &Context,
    cluster: ClusterId,
    change: &(dyn Fn(&mut Manifest) + Sync),
) -> Result<bool, Error> {
    // The holder's operations all have deadlines.
    let _turn = context.manifest_turn.lock().await;
    let stored = read(context, cluster).await?;
    let known = context.lineage.borrow().clone().filter(|known| known.cluster == cluster);
    let mut manifest = match &stored {
        Some(stored) => stored.clone(),
        None => {
            check_mounted(context).await?;
            if !context.is_maintainer() {
                return Ok(false);
            }
            create(context, known.as_ref())
        }
    };
    if context.is_maintainer() {
        for earlier in context.restored_from() {
            if earlier != cluster && !manifest.has(earlier) {
                let added = ancestry(context, cluster, earlier, &manifest).await?;
                manifest.predecessors.extend(added);
            }
        }
        change(&mut manifest);
        if stored.as_ref() != Some(&manifest) {
            let mut text = serde_json::to_vec_pretty(&manifest).map_err(Error::other)?;
            text.push(b'\n');
            context.store.put_manifest(cluster, text.into()).await?;
        }
    }
    let Manifest { id, mut predecessors, bulk_deleted_before_ms, cleaned_ms, .. } = manifest;
    if known.as_ref().is_none_or(|known| known.id != id) {
        remember(context, cluster).await;
        match known {
            Some(known) => {
                tracing::warn!(old = known.id, new = id, "the archive has been emptied or replaced")
            }
            None => tracing::info!(url = %context.options.location, id, "opened the archive"),
        }
    }
    predecessors.retain(|earlier| earlier.cluster != cluster);
    context.publish(Lineage { cluster, id, predecessors, bulk_deleted_before_ms, cleaned_ms });
    Ok(true)
}

/// Makes the history of `earlier` readable, and subjects it to this cluster's limits.
pub(crate) async fn adopt(context: &Context, earlier: ClusterId) -> Result<(), ApiError> {
    let unavailable =
        |error: Error| ApiError::new(ApiErrorKind::Unknown, format!("the archive is unavailable: {error}"));
    let no_leader = || ApiError::new(ApiErrorKind::NoLeader, "only the leader can adopt an archive");
    context.poll_backlog().await?;
    let cluster = context.options.sources.cluster().ok_or_else(no_leader)?;
    if earlier == cluster {
        return Err(ApiError::new(ApiErrorKind::Invalid, format!("{earlier} is the ID of this cluster")));
    }
    update(context, cluster, &|_| ()).await.map_err(unavailable)?;
    let manifest = read(context, cluster).await.map_err(unavailable)?.ok_or_else(no_leader)?;
    let mut added = Vec::new();
    if !manifest.has(earlier) {
        let mut others = context.store.clusters().await.map_err(unavailable)?;
        others.retain(|other| *other != cluster);
        if !others.contains(&earlier) {
            return Err(ApiError::new(ApiErrorKind::NotFound, not_found(context, earlier, &others)));
        }
        if manifest.predecessors.len() >= PREDECESSORS_MAX {
            let message = format!("a cluster cannot have more than {PREDECESSORS_MAX} predecessors");
            return Err(ApiError::new(ApiErrorKind::Conflict, message));
        }
        added = ancestry(context, cluster, earlier, &manifest).await.map_err(unavailable)?;
    }
    let change = |manifest: &mut Manifest| {
        let missing: Vec<_> = added.iter().copied().filter(|one| !manifest.has(one.cluster)).collect();
        manifest.predecessors.splice(..0, missing);
        for known in &mut manifest.predecessors {
            known.is_adopted |= known.cluster == earlier;
        }
    };
    update(context, cluster, &change).await.map_err(unavailable)?;
    if !context.current_lineage().is_some_and(|lineage| lineage.owned().contains(&earlier)) {
        return Err(no_leader());
    }
    tracing::info!(cluster = %earlier, "adopted the archive of another cluster");
    Ok(())
}

fn not_found(context: &Context, wanted: ClusterId, others: &[ClusterId]) -> String {
    let mut shown: Vec<_> = others.iter().take(20).map(ClusterId::to_string).collect();
    if others.len() > shown.len() {
        shown.push(format!("{} more", others.len() - shown.len()));
    }
    let others = if shown.is_empty() { "no other cluster".to_owned() } else { text::and(&shown) };
    format!("{} has no archive of cluster {wanted}; it contains {others}", context.options.location)
}

/// Reads a cluster's manifest. Returns `None` if it is missing or corrupt.
async fn read(context: &Context, cluster: ClusterId) -> Result<Option<Manifest>, Error> {
    match context.store.manifest(cluster).await {
        Ok(Some(bytes)) => Manifest::parse(&bytes, &layout::manifest(cluster)),
        Err(error) if !error.is_corrupt() => Err(error),
        Ok(None) | Err(_) => Ok(None),
    }
}

/// Returns the manifest of a new archive. If it replaces a lost one, the predecessors remain readable.
fn create(context: &Context, known: Option<&Lineage>) -> Manifest {
    let options = &context.options;
    let half = |index: u8| {
        let mut hasher = DefaultHasher::new();
        (index, options.rng_seed, &options.node, context.now_ms(), known.map(|known| &known.id))
            .hash(&mut hasher);
        hasher.finish()
    };
    Manifest {
        format: FORMAT,
        id: format!("{:016x}{:016x}", half(0), half(1)),
        predecessors: known.map(|known| known.predecessors.clone()).unwrap_or_default(),
        bulk_deleted_before_ms: None,
        cleaned_ms: context.now_ms(),
        others: Map::new(),
    }
}

/// Returns `earlier` and, before it, those of its predecessors that `manifest` lacks. Adoption is not inherited.
async fn ancestry(
    context: &Context,
    cluster: ClusterId,
    earlier: ClusterId,
    manifest: &Manifest,
) -> Result<Vec<Predecessor>, Error> {
    let listed = read(context, earlier).await?.map(|earlier| earlier.predecessors).unwrap_or_default();
    let room = PREDECESSORS_MAX.saturating_sub(manifest.predecessors.len());
    let mut newest_first = vec![earlier];
    for Predecessor { cluster: ancestor, .. } in listed.into_iter().rev() {
        if newest_first.len() < room
            && ancestor != cluster
            && !manifest.has(ancestor)
            && !newest_first.contains(&ancestor)
        {
            newest_first.push(ancestor);
        }
    }
    Ok(newest_first.into_iter().rev().map(|cluster| proto::archive::predecessor(cluster, false)).collect())
}

/// Returns the archive's directory, if it could be on a volume that is not always mounted.
fn volume(context: &Context) -> Option<PathBuf> {
    match &context.options.location.0 {
        Place::Directory(root) if !context.is_private() => Some(root.clone()),
        _ => None,
    }
}

/// Records the path of the manifest in the data directory, so that its absence is noticed even after a restart.
async fn remember(context: &Context, cluster: ClusterId) {
    let Some(root) = volume(context) else { return };
    let (seen, text) = (context.options.data_dir.join(SEEN), seen_text(&root, cluster));
    let write = move || AtomicFile::new(&seen, &seen.with_extension("tmp")).replace(text.as_bytes());
    if let Ok(Err(error)) = timeout(SOURCE_TIMEOUT, context.blocking.run(write)).await {
        tracing::warn!(%error, "failed to write {SEEN} in the data directory");
    }
}

fn seen_text(root: &std::path::Path, cluster: ClusterId) -> String {
    format!("{}\n", root.join(layout::manifest(cluster)).display())
}

/// Fails if the manifest that this node has seen in the directory is gone. A new archive would hide under the mount point.
async fn check_mounted(context: &Context) -> Result<(), Error> {
    let Some(root) = volume(context) else { return Ok(()) };
    let seen = context.options.data_dir.join(SEEN);
    let check = move || {
        let text = fs::read_to_string(&seen).unwrap_or_default();
        let cluster = text.rsplit('/').nth(1).and_then(|id| id.parse().ok());
        let path =
            cluster.filter(|id| seen_text(&root, *id) == text).map(|id| root.join(layout::manifest(id)));
        match path {
            Some(path) if !path.try_exists()? => Err(Error::other(format!(
                "{} has disappeared: mount its volume, or delete {} to start a new archive",
                path.display(),
                seen.display()
            ))),
            _ => Ok(()),
        }
    };
    timeout(SOURCE_TIMEOUT, context.blocking.run(check))
        .await
        .map_err(|_| Error::other("the disk is not responding"))?
}
