//! The leader's loop: lists the values for the dispatcher, and applies the changes that it decides.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use lifecycle::Mutex;
use proto::api::{ApiError, ApiErrorKind};
use proto::value::{Inventory, StoredValue, Sweep, ValueId, ValuesStatus};
use proto::{ClusterId, Epoch};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::latest::Latest;
use super::sharing::PROBE_EPOCH;
use super::sources::Term;
use super::storage::{Storage, failure, unavailable};
use crate::context::call_dispatcher;
use crate::health::Activity;
use crate::layout::{Role, Shard, ValueFile};
use crate::lineage::Lineage;
use crate::store::{Error, Store};

/// The interval of the listings. It is also the age at which a temporary file or a probe is stale.
const INVENTORY_INTERVAL: Duration = Duration::from_secs(3_600);
/// The interval of the listings while unfinished tasks lack values, so that restored files are found soon.
const MISSING_INTERVAL: Duration = Duration::from_secs(60);
/// The maximum time for which a caller waits for a listing.
const INVENTORY_TIMEOUT: Duration = Duration::from_secs(600);
/// The intervals of the sweeps, with and without values.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_INTERVAL: Duration = Duration::from_secs(30);
/// The pause between sweeps while there is more to do.
const PAUSE: Duration = Duration::from_millis(20);
/// The interval at which the term and the lineage are compared with those of the last listing.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of files that are written or deleted concurrently.
const CHANGES_MAX: usize = 8;

#[derive(Debug)]
pub(super) struct Sweeper {
    inventory: Latest<Result<(), ApiError>>,
    /// The dispatcher's last status, with its term.
    status: Mutex<Option<(Epoch, ValuesStatus)>>,
    uploads: Notify,
}

/// The conditions under which a listing was made. A change of any requires a new one.
#[derive(Debug, PartialEq, Eq)]
struct Scope {
    epoch: Epoch,
    cluster: ClusterId,
    archive_id: String,
    readable: Vec<ClusterId>,
    owned: Vec<ClusterId>,
    repairs: u64,
}

impl Scope {
    fn new(epoch: Epoch, lineage: Lineage, repairs: u64) -> Self {
        let readable = lineage.readable();
        let owned = lineage.owned();
        Self { epoch, cluster: lineage.cluster, archive_id: lineage.id, readable, owned, repairs }
    }

    /// Returns `true` if the leader of this term may release or delete the value.
    fn owns(&self, id: ValueId) -> bool {
        self.owned.contains(&id.cluster) && (id.cluster != self.cluster || id.epoch <= self.epoch)
    }
}

impl Sweeper {
    pub(super) fn new() -> Self {
        Self { inventory: Latest::new(), status: Mutex::default(), uploads: Notify::new() }
    }

    /// Returns the space that values occupy, if this node leads.
    pub(super) fn status(&self, storage: &Storage) -> Option<ValuesStatus> {
        let (epoch, status) = self.status.lock().clone()?;
        (storage.sources().term()?.epoch() == epoch).then_some(status)
    }

    /// Ends the long pause of a cluster without values.
    pub(super) fn expect_upload(&self) {
        self.uploads.notify_one();
    }

    /// Returns once the dispatcher has a listing that began after this call.
    pub(super) async fn take_inventory(&self) -> Result<(), ApiError> {
        let taken = timeout(INVENTORY_TIMEOUT, self.inventory.next()).await.ok().flatten();
        taken.unwrap_or_else(|| Err(unavailable("timed out listing it")))
    }

    /// Maintains the values while this node leads. Never returns.
    pub(super) async fn run(&self, storage: &Storage) {
        let health = &storage.context.health;
        let mut listed = None;
        let mut sweep_at = Instant::now();
        loop {
            if let Some((term, lineage)) = storage.sources().term().zip(storage.verified()) {
                let scope = Scope::new(term.epoch(), lineage, storage.repairs());
                let is_lacking = self.status(storage).is_some_and(|status| status.missing_needed > 0);
                let interval = if is_lacking { MISSING_INTERVAL } else { INVENTORY_INTERVAL };
                let is_listed = listed.as_ref() == Some(&scope)
                    && matches!(self.inventory.within(interval), Some(Ok(())))
                    && !self.inventory.is_requested();
                if !is_listed || Instant::now() >= sweep_at {
                    let passed = self.pass(storage, &*term, &scope, is_listed).await;
                    listed = Some(scope);
                    match passed {
                        Ok(pause) => {
                            health.succeeded(Activity::Values);
                            sweep_at = Instant::now() + pause;
                        }
                        Err(error) if error.kind == ApiErrorKind::NoLeader => sleep(POLL_INTERVAL).await,
                        Err(error) => sleep(health.failed(Activity::Values, &error)).await,
                    }
                }
            } else {
                health.dismiss(Activity::Values);
                let error = ApiError::new(ApiErrorKind::NoLeader, "this node is not the leader");
                self.inventory.publish(self.inventory.begin(), Err(error));
                if let Some(term) = storage.sources().term() {
                    // The status shows whether tasks need the unavailable storage. The next round retries.
                    let _ = self.refresh(&*term).await;
                }
                sweep_at = Instant::now() + POLL_INTERVAL;
            }
            tokio::select! {
                () = sleep(sweep_at.duration_since(Instant::now()).min(POLL_INTERVAL)) => {}
                () = self.inventory.requested() => {}
                () = self.uploads.notified() => sweep_at = sweep_at.min(Instant::now() + SWEEP_INTERVAL),
            }
        }
    }

    /// Lists the values unless that is done, and applies one sweep. Returns the pause before the next one.
    async fn pass(
        &self,
        storage: &Storage,
        term: &dyn Term,
        scope: &Scope,
        is_listed: bool,
    ) -> Result<Duration, ApiError> {
        if !is_listed {
            let round = self.inventory.begin();
            let taken = take_inventory(storage, term, scope).await;
            let refreshed = self.refresh(term).await;
            self.inventory.publish(round, taken.clone());
            taken.and(refreshed)?;
            let before_ms = stale_before_ms(storage);
            for cluster in &scope.owned {
                storage.store.tidy_values(*cluster, before_ms).await.map_err(|error| failure(&error))?;
            }
        }
        let swept = sweep(storage, term, scope).await;
        let status = self.refresh(term).await?;
        Ok(match swept? {
            true => PAUSE,
            false if status.count > 0 || status.missing > 0 => SWEEP_INTERVAL,
            false => IDLE_INTERVAL,
        })
    }

    async fn refresh(&self, term: &dyn Term) -> Result<ValuesStatus, ApiError> {
        let status = call_dispatcher(term.status()).await?;
        *self.status.lock() = status.clone().map(|status| (term.epoch(), status));
        Ok(status.unwrap_or_default())
    }
}

fn stale_before_ms(storage: &Storage) -> u64 {
    storage.context.now_ms().saturating_sub(proto::millis(INVENTORY_INTERVAL))
}

async fn take_inventory(storage: &Storage, term: &dyn Term, scope: &Scope) -> Result<(), ApiError> {
    let serial = call_dispatcher(term.begin_inventory()).await?;
    let before_ms = stale_before_ms(storage);
    let mut values = BTreeMap::new();
    for cluster in &scope.readable {
        for file in storage.store.list_values(*cluster).await.map_err(|error| failure(&error))? {
            let ValueFile { id, role } = file.name;
            if id.epoch == PROBE_EPOCH {
                if file.written_ms < before_ms && scope.owned.contains(cluster) {
                    // The next listing tries again.
                    let _ = storage.store.delete_value_file(file.name).await;
                }
                continue;
            }
            let value = values.entry(id).or_insert(StoredValue { id, bytes: 0, released_ms: None });
            match role {
                Role::Part(_) => value.bytes = value.bytes.saturating_add(file.bytes),
                Role::Released(at_ms) => value.released_ms = value.released_ms.max(Some(at_ms)),
            }
        }
    }
    let inventory = Inventory { serial, owned: scope.owned.clone(), values: values.into_values().collect() };
    call_dispatcher(term.finish_inventory(inventory)).await
}

/// Applies the dispatcher's next sweep. Returns `true` if it has changed anything, so that more may be due.
async fn sweep(storage: &Storage, term: &dyn Term, scope: &Scope) -> Result<bool, ApiError> {
    let room_bytes = storage.store.value_room().await.map_err(|error| failure(&error))?;
    let due = call_dispatcher(term.next_sweep(room_bytes)).await?;
    let mut done = Sweep::default();
    // Deletions come first, because full storage may accept no marker until then.
    let deleted = delete(&storage.store, scope, due.delete, &mut done).await;
    let released = release(&storage.store, scope, due.release, &mut done).await;
    storage.context.options.metrics.deleted_values.inc_by(done.delete.len() as u64);
    let is_changed = done != Sweep::default();
    if is_changed {
        call_dispatcher(term.swept(done)).await?;
    }
    deleted.and(released).map(|()| is_changed).map_err(|error| failure(&error))
}

/// Deletes values, and adds them to `done`. A shard with an undeletable file does not stop the others.
async fn delete(store: &Store, scope: &Scope, ids: Vec<ValueId>, done: &mut Sweep) -> Result<(), Error> {
    let mut shards: BTreeMap<Shard, BTreeSet<ValueId>> = BTreeMap::new();
    for id in ids.into_iter().filter(|id| scope.owns(*id)) {
        shards.entry(Shard::of(id)).or_default().insert(id);
    }
    let deletions = shards.into_iter().map(|(shard, ids)| async move {
        for file in store.list_shard(shard).await? {
            if ids.contains(&file.name.id) {
                store.delete_value_file(file.name).await?;
            }
        }
        Ok(ids)
    });
    let mut results = stream::iter(deletions).buffer_unordered(CHANGES_MAX);
    let mut errors = Vec::new();
    while errors.len() < CHANGES_MAX {
        match results.next().await {
            Some(Ok(ids)) => done.delete.extend(ids),
            Some(Err(error)) => errors.push(error),
            None => break,
        }
    }
    errors.pop().map_or(Ok(()), Err)
}

/// Writes release markers, and adds them to `done`.
async fn release(
    store: &Store,
    scope: &Scope,
    markers: Vec<(ValueId, u64)>,
    done: &mut Sweep,
) -> Result<(), Error> {
    let writes = markers.into_iter().filter(|(id, _)| scope.owns(*id)).map(|(id, at_ms)| async move {
        store.put_marker(ValueFile { id, role: Role::Released(at_ms) }, Bytes::new()).await?;
        Ok::<_, Error>((id, at_ms))
    });
    let mut results = stream::iter(writes).buffer_unordered(CHANGES_MAX);
    while let Some(marker) = results.try_next().await? {
        done.release.push(marker);
    }
    Ok(())
}
