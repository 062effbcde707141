//! The connection to the storage that transfers, probes and sweeps share.

use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use proto::api::{ApiError, ApiErrorKind};
use tokio::time::{Instant, sleep, timeout_at};

use super::sources::ValueSources;
use crate::context::{Context, Trust};
use crate::health::Activity;
use crate::lineage::Lineage;
use crate::store::{Error, Store};

/// The maximum time for which a call waits until the archive is open, after a start or a change of leader.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Storage {
    pub(super) context: Arc<Context>,
    /// A store with its own connections and threads, so that transfers do not delay archiving.
    pub(super) store: Store,
    repairs: AtomicU64,
}

impl Storage {
    pub(super) fn new(context: Arc<Context>) -> Self {
        Self { store: Store::new(&context.options.location), context, repairs: AtomicU64::new(0) }
    }

    /// Records that the storage is shared again. It may then have other files than at the last listing.
    pub(super) fn note_repair(&self) {
        self.repairs.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of [repairs](Self::note_repair).
    pub(super) fn repairs(&self) -> u64 {
        self.repairs.load(Ordering::Relaxed)
    }

    pub(super) fn sources(&self) -> &dyn ValueSources {
        &*self.context.options.value_sources
    }

    /// Returns the lineage once it is known, which suffices for reading.
    pub(super) fn readable(&self) -> Option<Lineage> {
        let lineage = self.context.current_lineage()?;
        self.store.require_manifest(lineage.cluster, &lineage.id);
        Some(lineage)
    }

    /// Returns the lineage if the storage is known to contain the cluster's archive.
    pub(super) fn verified(&self) -> Option<Lineage> {
        let is_complete = !self.is_new_leader() && self.context.is_lineage_complete();
        self.readable().filter(|_| self.context.cluster().is_some() && is_complete)
    }

    /// Returns `true` if this node leads, but has not yet asked the dispatcher for the cluster's predecessors.
    fn is_new_leader(&self) -> bool {
        !self.context.is_leader() && self.sources().term().is_some()
    }

    /// Waits briefly until `lineage` returns one. Fails immediately if the archive is known to be failing.
    pub(super) async fn open(&self, lineage: fn(&Self) -> Option<Lineage>) -> Result<Lineage, ApiError> {
        let deadline = Instant::now() + OPEN_TIMEOUT;
        if self.is_new_leader() {
            // After a failure, the regular poll tries again.
            let _ = timeout_at(deadline, Box::pin(self.context.poll_backlog())).await;
        }
        loop {
            if let Some(lineage) = lineage(self) {
                return Ok(lineage);
            }
            // The status has the hints for operators, such as an adoption that would lose values.
            if *self.context.trust.borrow() == Trust::Rejected {
                let location = &self.context.options.location;
                return Err(unavailable(format!(
                    "{location} does not contain the cluster's archive; see taskd cluster status"
                )));
            }
            if let Some(error) = self.context.health.error(Activity::Manifest) {
                return Err(unavailable(error));
            }
            if Instant::now() >= deadline {
                return Err(unavailable(
                    "this node has not found the cluster's archive; check that archive.url names the same \
                     storage on every node",
                ));
            }
            sleep(Duration::from_millis(20)).await;
        }
    }
}

/// Returns the temporary error for storage that cannot be used.
pub(super) fn unavailable(why: impl Display) -> ApiError {
    ApiError::new(ApiErrorKind::Unknown, format!("the storage of large values is unavailable: {why}"))
}

/// Converts an error of the store. The result is always temporary.
pub(super) fn failure(error: &Error) -> ApiError {
    if error.is_full() {
        ApiError::new(ApiErrorKind::Full, format!("the storage of large values is full: {error}"))
    } else {
        unavailable(error)
    }
}
