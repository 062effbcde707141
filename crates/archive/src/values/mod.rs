//! Stores the parts of [large values](proto::value). The dispatcher decides which values exist and for how
//! long.
//!
//! **Invariants**
//! - Transfers have their own thread and connections, so slow storage delays nothing else.
//! - A value is reported as lost only if, after the miss, the storage is shown to be the cluster's and
//!   shared.
//! - No error contains a value's ID.
//!
//! | Module | Contents |
//! |---|---|
//! | `sources`, `storage` | Access to the dispatcher, the other members and the store |
//! | `lane` | The limits on concurrent operations, and the detection of failing storage |
//! | `sharing` | The probes that show whether the nodes share their storage |
//! | `sweep` | The leader's listings, releases and deletions |
//! | `latest` | The requests to these two loops |

mod lane;
mod latest;
mod sharing;
mod sources;
mod storage;
mod sweep;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::{BoxFuture, try_join_all};
use proto::ClusterId;
use proto::api::{ApiError, ApiErrorKind};
use proto::archive::ArchiveStatus;
use proto::value::{Part, Reference, Upload, lost, part_bytes, part_count};
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::timeout;

use self::lane::{Lane, RUNNING_MAX, Turn};
use self::sharing::{PROBE_EPOCH, Sharing};
pub use self::sources::{Term, ValueSources, Witnesses};
use self::storage::{Storage, unavailable};
use self::sweep::Sweeper;
use crate::context::Context;
use crate::layout::ValueFile;
use crate::manifest;
use crate::store::{Error, Store};

/// The maximum time for which a caller waits for an operation that has begun.
const CALL_TIMEOUT: Duration = Duration::from_secs(25);
/// The time without a response after which storage that has been fast counts as hanging.
const SILENCE: Duration = Duration::from_secs(5);
/// The same for reads. It is shorter, because a download occupies a worker's slot, and tries every node.
const READ_SILENCE: Duration = Duration::from_millis(1500);
/// The number of [`Lane`]s.
const LANES: usize = 3;

type Operation = BoxFuture<'static, ()>;

/// The storage of large values. Clones are cheap.
///
/// Every call has a deadline and can be canceled. Errors of the kinds `Unknown` and `Full` are temporary.
#[derive(Clone, Debug)]
pub struct Values {
    shared: Arc<Shared>,
    operations: mpsc::Sender<Operation>,
}

/// The work of the thread that serves [`Values`].
#[derive(Debug)]
pub(crate) struct Service {
    shared: Arc<Shared>,
    operations: mpsc::Receiver<Operation>,
}

#[derive(Debug)]
struct Shared {
    storage: Storage,
    reads: Lane,
    writes: Lane,
    /// The lane of small operations, which must not wait behind transfers.
    checks: Lane,
    sharing: Sharing,
    sweeper: Sweeper,
}

/// A part that occupies a slot for as long as it is in memory. A write that hangs outlasts its deadline.
struct Buffer {
    part: Part,
    _slot: Arc<OwnedSemaphorePermit>,
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.part.0
    }
}

impl Values {
    /// Creates the state without any I/O.
    pub(crate) fn new(context: Arc<Context>) -> (Self, Service) {
        let lane = |silence| Lane::new(silence, context.options.metrics.value_failures.clone());
        let shared = Arc::new(Shared {
            reads: lane(READ_SILENCE),
            writes: lane(SILENCE),
            checks: lane(SILENCE),
            sharing: Sharing::new(),
            sweeper: Sweeper::new(),
            storage: Storage::new(context),
        });
        let (sender, operations) = mpsc::channel(LANES * RUNNING_MAX);
        (Self { shared: Arc::clone(&shared), operations: sender }, Service { shared, operations })
    }

    pub(crate) fn report(&self, status: &mut ArchiveStatus) {
        status.values = self.shared.sweeper.status(&self.shared.storage);
        status.is_unshared = self.shared.sharing.is_unshared();
    }

    /// Checks that this node's storage can take an upload. The leader calls this before it admits one.
    ///
    /// # Errors
    /// The storage is unavailable, or is not shared.
    pub async fn check_writable(&self) -> Result<(), ApiError> {
        let Shared { storage, writes, checks, sharing, sweeper, .. } = &*self.shared;
        writes.check()?;
        checks.check()?;
        storage.open(Storage::verified).await?;
        sharing.require(storage).await?;
        sweeper.expect_upload();
        Ok(())
    }

    /// Stores one part of an upload durably. An existing part remains unchanged.
    ///
    /// # Errors
    /// Fails with `Invalid` if the upload has no part with this index and size.
    pub async fn write(&self, upload: Upload, index: u32, part: Part) -> Result<(), ApiError> {
        let bytes = part.0.len() as u64;
        let expected = expected_bytes(upload.bytes, index)?;
        if bytes != expected {
            let message = format!("part {index} of the value has {bytes} bytes instead of {expected}");
            return Err(ApiError::new(ApiErrorKind::Invalid, message));
        }
        self.check_writable().await?;
        let turn = self.shared.writes.enter().await?;
        let content = Bytes::from_owner(Buffer { part, _slot: turn.slot() });
        let store = self.store();
        let write = async move { store.put_part(ValueFile::part(upload.id, index), content).await };
        self.run(turn, write.boxed()).await?;
        self.shared.storage.context.options.metrics.written_value_bytes.inc_by(bytes);
        Ok(())
    }

    /// Returns the index of the first part of a value that this node's storage lacks or that has a wrong
    /// size.
    ///
    /// # Errors
    /// The storage is unavailable.
    pub async fn first_missing_part(&self, reference: &Reference) -> Result<Option<u32>, ApiError> {
        self.shared.storage.open(Storage::verified).await?;
        let Reference { id, bytes, .. } = *reference;
        let store = self.store();
        let check = async move {
            let indexes = 0..part_count(bytes);
            let sizes = indexes.clone().map(|index| store.part_bytes(ValueFile::part(id, index)));
            let mut parts = indexes.zip(try_join_all(sizes).await?);
            Ok(parts.find(|(index, size)| *size != part_bytes(bytes, *index)).map(|(index, _)| index))
        };
        self.run(self.shared.checks.enter().await?, check.boxed()).await
    }

    /// Returns one part of a value of this cluster or of a predecessor. The caller verifies the digest.
    ///
    /// # Errors
    /// Fails with `Invalid` if the value has no such part, and with the code `LostValue` if the part is
    /// missing or has a wrong size.
    pub async fn read(&self, reference: &Reference, index: u32) -> Result<Part, ApiError> {
        let Shared { storage, reads, checks, .. } = &*self.shared;
        let expected = expected_bytes(reference.bytes, index)?;
        let name = ValueFile::part(reference.id, index);
        if name.id.epoch == PROBE_EPOCH {
            // A node without the cluster's archive must report that it lacks the probe.
            storage.readable();
            return self.get(checks, name, expected).await?.ok_or_else(|| lost("is not in this storage"));
        }
        if storage.open(Storage::readable).await?.readable().contains(&name.id.cluster)
            && let Some(part) = self.get(reads, name, expected).await?
        {
            return Ok(part);
        }
        // The lineage may be outdated, and the storage may have returned since the miss.
        if !self.confirm_storage().await?.contains(&name.id.cluster) {
            return Err(lost("belongs to another cluster"));
        }
        let part = self.get(reads, name, expected).await?;
        if part.is_none() {
            self.confirm_archive().await?;
            self.confirm_predecessor(name.id.cluster).await?;
        }
        part.ok_or_else(|| lost("has expired, or is missing or truncated in the archive's storage"))
    }

    /// Lists the storage, and returns once the dispatcher has the result. Only the leader can do this.
    ///
    /// # Errors
    /// The storage is unavailable, or this node does not lead.
    pub async fn take_inventory(&self) -> Result<(), ApiError> {
        self.shared.storage.open(Storage::verified).await?;
        self.shared.sweeper.take_inventory().await
    }

    /// Reads a part. Returns `None` unless it exists and has this size. Fails once the storage hangs.
    async fn get(&self, lane: &Lane, name: ValueFile, bytes: u64) -> Result<Option<Part>, ApiError> {
        let store = self.store();
        let read = async move { Ok(store.get_part(name).await?.map(|part| Part(part.into()))) };
        let part = tokio::select! {
            biased;
            part = async { self.run(lane.enter().await?, read.boxed()).await } => part?,
            error = lane.stalled() => return Err(error),
        };
        let part = part.filter(|part| part.0.len() as u64 == bytes);
        if part.is_some() && name.id.epoch != PROBE_EPOCH {
            self.shared.storage.context.options.metrics.read_value_bytes.inc_by(bytes);
        }
        Ok(part)
    }

    /// Like [`confirm_archive`](Self::confirm_archive), and also checks that the storage is shared now.
    async fn confirm_storage(&self) -> Result<Vec<ClusterId>, ApiError> {
        let readable = self.confirm_archive().await?;
        // A witness without an archive must not make the failure permanent.
        let temporary = |error: ApiError| ApiError::new(ApiErrorKind::Unknown, error.message);
        self.shared.sharing.confirm().await.map_err(temporary)?;
        Ok(readable)
    }

    /// Checks that the storage contains the cluster's archive now, and returns the clusters that it includes.
    async fn confirm_archive(&self) -> Result<Vec<ClusterId>, ApiError> {
        let lineage = self.shared.storage.open(Storage::verified).await?;
        let store = self.store();
        let read = async move { manifest::readable_now(&store, &lineage).await };
        self.run(self.shared.checks.enter().await?, read.boxed()).await
    }

    /// Fails if the storage lacks the whole archive of a predecessor, which an operator may still copy.
    /// Adopting that cluster accepts the loss.
    async fn confirm_predecessor(&self, cluster: ClusterId) -> Result<(), ApiError> {
        if self.shared.storage.open(Storage::verified).await?.owned().contains(&cluster) {
            return Ok(());
        }
        let store = self.store();
        let read = async move { store.manifest(cluster).await };
        self.run(self.shared.checks.enter().await?, read.boxed()).await?.map(drop).ok_or_else(|| {
            unavailable(format!(
                "it does not contain the archive of the earlier cluster {cluster}: copy its files, or run \
                 taskd archive adopt {cluster} to continue without them"
            ))
        })
    }

    fn store(&self) -> Store {
        self.shared.storage.store.clone()
    }

    /// Runs `work` on the thread of the values. It continues if the call is canceled, so that the lane learns
    /// whether the storage responds.
    async fn run<T: Send + 'static>(
        &self,
        turn: Turn,
        work: BoxFuture<'static, Result<T, Error>>,
    ) -> Result<T, ApiError> {
        let (reply, response) = oneshot::channel();
        let operation = async move { drop(reply.send(turn.end(work.await))) };
        let exchange = async {
            self.operations.send(operation.boxed()).await.ok()?;
            response.await.ok()
        };
        match timeout(CALL_TIMEOUT, exchange).await {
            Ok(Some(result)) => result,
            Ok(None) => Err(unavailable("the archive is not running")),
            Err(_) => Err(unavailable(format!("no response within {} s", CALL_TIMEOUT.as_secs()))),
        }
    }
}

impl Service {
    /// Runs the loops and the operations, whose number the lanes bound. Never returns.
    pub(crate) async fn run(mut self) {
        let Shared { storage, checks, sharing, sweeper, .. } = &*self.shared;
        let serve = async {
            let mut running = JoinSet::new();
            loop {
                tokio::select! {
                    Some(operation) = self.operations.recv() => drop(running.spawn(operation)),
                    Some(_) = running.join_next() => {}
                    else => break,
                }
            }
        };
        tokio::join!(serve, Box::pin(sharing.run(storage, checks)), Box::pin(sweeper.run(storage)));
    }
}

/// Returns the size of a part in bytes, for a value of `bytes`.
fn expected_bytes(bytes: u64, index: u32) -> Result<u64, ApiError> {
    let invalid = || ApiError::new(ApiErrorKind::Invalid, format!("the value has no part {index}"));
    part_bytes(bytes, index).ok_or_else(invalid)
}
