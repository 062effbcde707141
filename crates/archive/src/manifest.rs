//! Reads and maintains `cluster.json`, which identifies an archive and lists the clusters whose history it includes.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;

use proto::ClusterId;
use proto::api::{ApiError, ApiErrorKind};
use proto::archive::Predecessor;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use tokio::time::{Instant, sleep, timeout};

use crate::context::{Context, POLL_INTERVAL, Trust};
use crate::health::Activity;
use crate::lineage::Lineage;
use crate::store::{Error, Store};
use crate::{identity, layout};

/// The version of the layout and of the rows.
const FORMAT: u64 = 1;
/// The maximum number of predecessors that are inherited or adopted. Every node polls the files of each.
const PREDECESSORS_MAX: usize = 64;
/// The time for which a missing file is not an error, because the leader may be about to create it.
const CREATION_GRACE: Duration = Duration::from_secs(30);
/// The minimum interval between reads of an open archive's manifest.
const INTERVAL_MIN: Duration = Duration::from_secs(1);

/// The contents of `cluster.json`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    format: u64,
    pub(crate) id: String,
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
    let interval = context.options.flush_interval.clamp(INTERVAL_MIN, Duration::from_secs(30));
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
                if context.cluster().is_some() { interval } else { INTERVAL_MIN }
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
    Box::pin(synchronize(context, cluster, change, false)).await
}

/// Implements [`update`]. With `accepts_loss`, a leader uses the storage even if it lacks the recorded archive.
async fn synchronize(
    context: &Context,
    cluster: ClusterId,
    change: &(dyn Fn(&mut Manifest) + Sync),
    accepts_loss: bool,
) -> Result<bool, Error> {
    // The holder's operations all have deadlines.
    let _turn = context.manifest_turn.lock().await;
    // The checks and the writes must assume the same role, even if it changes in between.
    let backlog = context.backlog.borrow().clone();
    let backlog = backlog.as_ref();
    let is_maintainer = backlog.is_some() || context.is_private();
    let is_checked = !accepts_loss || backlog.is_none();
    let file = read(context, cluster).await?;
    let (exists, stored) = (file.is_some(), file.flatten());
    let known = context.lineage.borrow().clone().filter(|known| known.cluster == cluster);
    let mut trust = Trust::Verified;
    let mut sibling = None;
    match &stored {
        Some(stored) if is_checked => trust = identity::check(context, cluster, backlog, &stored.id).await?,
        None if is_checked && !exists => sibling = identity::check_missing(context, cluster, backlog).await?,
        _ => {}
    }
    let mut manifest = match &stored {
        Some(stored) => stored.clone(),
        None if is_maintainer => {
            let created = create(context, known.as_ref());
            // A repaired manifest keeps its ID, so that it matches the record even if this leader fails now.
            let is_repair = is_checked && (exists || *context.trust.borrow() != Trust::Rejected);
            let recorded = backlog.filter(|_| is_repair).and_then(|it| context.recorded_id(it, cluster));
            Manifest { id: recorded.unwrap_or(created.id), ..created }
        }
        None => {
            context.trust.send_replace(Trust::Unverified);
            return Ok(false);
        }
    };
    if is_maintainer {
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
            if !exists {
                context.store.create_directory(cluster, sibling).await?;
            }
            context.store.put_manifest(cluster, text.into()).await?;
        }
    }
    let Manifest { id, mut predecessors, bulk_deleted_before_ms, cleaned_ms, .. } = manifest;
    identity::record(context, cluster, backlog, &id).await?;
    if known.as_ref().is_none_or(|known| known.id != id) {
        match known {
            Some(known) => {
                tracing::warn!(old = known.id, new = id, "the archive has been emptied or replaced")
            }
            None => tracing::info!(url = %context.options.location, id, "opened the archive"),
        }
    }
    predecessors.retain(|earlier| earlier.cluster != cluster);
    context.publish(Lineage { cluster, id, predecessors, bulk_deleted_before_ms, cleaned_ms });
    context.trust.send_replace(trust);
    Ok(true)
}

/// Makes the history of `earlier` readable, and subjects it to this cluster's limits. With this cluster's own ID, replaces a
/// lost archive with whatever the storage contains.
pub(crate) async fn adopt(context: &Context, earlier: ClusterId) -> Result<(), ApiError> {
    let unavailable =
        |error: Error| ApiError::new(ApiErrorKind::Unknown, format!("the archive is unavailable: {error}"));
    let no_leader = || ApiError::new(ApiErrorKind::NoLeader, "only the leader can adopt an archive");
    context.poll_backlog().await?;
    let cluster = context.options.sources.cluster().ok_or_else(no_leader)?;
    let updated = update(context, cluster, &|_| ()).await;
    if earlier == cluster && *context.trust.borrow() == Trust::Rejected {
        let is_open = Box::pin(synchronize(context, cluster, &|_| (), true)).await.map_err(unavailable)?;
        if !is_open {
            return Err(no_leader());
        }
        tracing::warn!("continuing without the history in the lost archive");
        context.health.succeeded(Activity::Manifest);
        return Ok(());
    }
    updated.map_err(unavailable)?;
    if earlier == cluster {
        let message = format!("{earlier} is the ID of this cluster, whose archive is not lost");
        return Err(ApiError::new(ApiErrorKind::Invalid, message));
    }
    let manifest = read(context, cluster).await.map_err(unavailable)?.flatten().ok_or_else(no_leader)?;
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

/// Reads a cluster's manifest. Returns `None` if it is missing, and `Some(None)` if it is corrupt.
pub(crate) async fn read(context: &Context, cluster: ClusterId) -> Result<Option<Option<Manifest>>, Error> {
    match context.store.manifest(cluster).await {
        Ok(Some(bytes)) => Manifest::parse(&bytes, &layout::manifest(cluster)).map(Some),
        Err(error) if !error.is_corrupt() => Err(error),
        Err(_) => Ok(Some(None)),
        Ok(None) => Ok(None),
    }
}

/// Returns the clusters whose files are readable according to the manifest in `store`, which can be newer
/// than `known`. Fails if the storage no longer contains that archive.
pub(crate) async fn readable_now(store: &Store, known: &Lineage) -> Result<Vec<ClusterId>, Error> {
    let path = layout::manifest(known.cluster);
    let stored =
        store.manifest(known.cluster).await?.map(|bytes| Manifest::parse(&bytes, &path)).transpose()?;
    let changed = || Error::other(format!("{path} has disappeared or has been replaced"));
    let manifest = stored.flatten().filter(|manifest| manifest.id == known.id).ok_or_else(changed)?;
    Ok(Lineage { predecessors: manifest.predecessors, ..known.clone() }.readable())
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
    let listed =
        read(context, earlier).await?.flatten().map(|earlier| earlier.predecessors).unwrap_or_default();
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
