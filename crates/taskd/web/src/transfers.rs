//! Bounds the connections, the memory and the CPU that transfers of large values use on a node.
//!
//! ```text
//! admit (or 429 at once) ──► wait for memory (caller's share, then the total) ──► transfer ──► release
//! ```
//!
//! **Invariant** a transfer that has begun never waits for memory again, so overload delays or rejects new
//! transfers instead of failing those in progress. Submissions and syncs share none of these limits.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};
use std::time::Duration;

use lifecycle::Mutex;
use proto::api::{ApiError, ApiErrorKind, call};
use proto::value::{PART_BYTES, UploadStep, ValueId};
use sha2::{Digest as _, Sha256};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::caller::Caller;
use crate::problem::{ApiResult, Problem};

/// The limits of all callers. Transfers leave at least half of the port's connections to other requests.
const TOTAL: Limit = Limit { transfers: 128, bytes: 24 * PART_BYTES as usize };

/// The limits of one caller, which leave room for others.
const SHARE: Limit = Limit { transfers: 96, bytes: 16 * PART_BYTES as usize };

/// Upper bound on the wait for memory.
const WAIT_MAX: Duration = Duration::from_secs(15);

/// Upper bound on the threads that hash at the same time, so that the runtime's threads keep some CPU.
const HASHERS_MAX: usize = 2;

/// Upper bound on the values whose failed downloads are remembered.
const SUSPECTS_MAX: usize = 1_024;

/// The timeout for aborting an upload. If the call fails, the upload expires instead.
const ABORT_WITHIN: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
struct Limit {
    /// The transfers that are in progress or waiting.
    transfers: usize,
    /// The memory for their parts.
    bytes: usize,
}

#[derive(Debug)]
struct Pool {
    transfers: Arc<Semaphore>,
    bytes: Arc<Semaphore>,
}

impl Pool {
    fn new(limit: Limit) -> Self {
        Self {
            transfers: Arc::new(Semaphore::new(limit.transfers)),
            bytes: Arc::new(Semaphore::new(limit.bytes)),
        }
    }

    fn admit(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.transfers).try_acquire_owned().ok()
    }

    async fn reserve(&self, bytes: u32) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.bytes).acquire_many_owned(bytes).await.ok()
    }
}

/// The limits on the transfers of a node.
#[derive(Debug)]
pub(crate) struct Transfers {
    total: Pool,
    /// The share of each caller that has a transfer.
    callers: Mutex<BTreeMap<String, Weak<Pool>>>,
    hashers: Arc<Semaphore>,
    pub(crate) suspects: Suspects,
}

/// The right to hold one part of a value in memory, released on drop.
#[derive(Debug)]
pub(crate) struct Permit {
    _permits: [OwnedSemaphorePermit; 4],
    _share: Arc<Pool>,
}

impl Default for Transfers {
    fn default() -> Self {
        Self {
            total: Pool::new(TOTAL),
            callers: Mutex::default(),
            hashers: Arc::new(Semaphore::new(HASHERS_MAX)),
            suspects: Suspects::default(),
        }
    }
}

impl Transfers {
    /// Waits until `caller` may transfer a value of `bytes`. Transfers begin in the order of their arrival.
    ///
    /// # Errors
    /// Too many transfers are waiting, or no memory became available in time.
    pub(crate) async fn begin(&self, caller: &str, bytes: u64) -> ApiResult<Permit> {
        let share = self.share(caller);
        let charge = bytes.min(PART_BYTES) as u32;
        // The share comes first, so that one caller's backlog does not queue ahead of other callers.
        let acquire = async {
            Some([
                share.admit()?,
                self.total.admit()?,
                share.reserve(charge).await?,
                self.total.reserve(charge).await?,
            ])
        };
        let permits = timeout(WAIT_MAX, acquire).await.ok().flatten().ok_or_else(|| {
            Problem::full("this node is busy with other large values: retry later, or use another node")
        })?;
        Ok(Permit { _permits: permits, _share: share })
    }

    fn share(&self, caller: &str) -> Arc<Pool> {
        let mut callers = self.callers.lock();
        if let Some(share) = callers.get(caller).and_then(Weak::upgrade) {
            return share;
        }
        callers.retain(|_, share| share.strong_count() > 0);
        let share = Arc::new(Pool::new(SHARE));
        callers.insert(caller.to_owned(), Arc::downgrade(&share));
        share
    }

    /// Adds a part to a digest on a blocking thread, and returns the part.
    ///
    /// # Errors
    /// The runtime is shutting down.
    pub(crate) async fn hash(&self, digest: &mut Sha256, part: Vec<u8>) -> Result<Vec<u8>, ApiError> {
        let hasher = Arc::clone(&self.hashers).acquire_owned().await;
        let mut state = digest.clone();
        let hashed = lifecycle::spawn_blocking(move || {
            let _hasher = hasher;
            state.update(&part);
            (state, part)
        });
        let stopping =
            |_| ApiError::new(ApiErrorKind::Unknown, "the node is shutting down: use another node");
        let (state, part) = hashed.await.map_err(stopping)?;
        *digest = state;
        Ok(part)
    }
}

/// The values that turned out to be lost after their response had begun, oldest first.
///
/// Such a response can only be aborted, which looks like a temporary failure. The next download of the value
/// therefore verifies it before it responds.
#[derive(Debug, Default)]
pub(crate) struct Suspects(Mutex<VecDeque<ValueId>>);

impl Suspects {
    pub(crate) fn insert(&self, id: ValueId) {
        let mut ids = self.0.lock();
        ids.retain(|other| *other != id);
        if ids.len() == SUSPECTS_MAX {
            ids.pop_front();
        }
        ids.push_back(id);
    }

    pub(crate) fn contains(&self, id: ValueId) -> bool {
        self.0.lock().contains(&id)
    }

    pub(crate) fn remove(&self, id: ValueId) {
        self.0.lock().retain(|other| *other != id);
    }
}

/// The unfinished upload of a connection. A broken connection drops its handler, so the server aborts it.
#[derive(Debug, Default)]
pub(crate) struct OpenUpload(Mutex<Option<(Caller, ValueId)>>);

impl OpenUpload {
    pub(crate) fn begin(&self, caller: Caller, id: ValueId) {
        *self.0.lock() = Some((caller, id));
    }

    pub(crate) fn finish(&self) {
        *self.0.lock() = None;
    }

    /// Releases the space of the upload, if there is one.
    pub(crate) async fn abort(&self) {
        let Some((caller, id)) = self.0.lock().take() else { return };
        let abort = call::upload_value(Box::new(UploadStep::Abort(id)));
        if let Err(problem) = Box::pin(caller.call(ABORT_WITHIN, abort)).await {
            tracing::debug!(error = problem.detail, "cannot abort an upload");
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn one_callers_backlog_does_not_delay_others() {
        let transfers = Transfers::default();
        let begin = |caller| Box::pin(tokio::task::unconstrained(transfers.begin(caller, 32 << 20)));
        let mut active = Vec::from_iter((0..16).map(|_| begin("a").now_or_never().unwrap().unwrap()));
        let mut waiting = Vec::from_iter((16..SHARE.transfers).map(|_| begin("a")));
        assert!(waiting.iter_mut().all(|transfer| transfer.now_or_never().is_none()));
        assert!(begin("a").now_or_never().unwrap().unwrap_err().is_full(), "the queue is bounded");
        assert!(begin("b").now_or_never().unwrap().is_ok());

        active.pop();
        active.push(waiting.remove(0).await.unwrap());
        assert!(waiting.remove(0).await.unwrap_err().is_full(), "the wait is bounded");
    }
}
