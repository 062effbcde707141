//! Checks that the nodes really share their storage. The archive's ID cannot show that, because a copy has it
//! too.
//!
//! A node writes a *probe*, which is a value of one byte with a new random ID, has its witnesses read it, and
//! deletes it. A follower's witness is the leader. The leader's witnesses are the other members, of which one
//! suffices, so that one follower's broken mount does not stop the others.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use proto::api::{ApiError, ApiErrorCode, ApiErrorKind};
use proto::value::{Reference, ValueId, no_storage};
use proto::{ClusterId, Epoch, NodeId};
use tokio::time::{sleep, timeout};

use super::lane::Lane;
use super::latest::Latest;
use super::sources::Witnesses;
use super::storage::{Storage, unavailable};
use crate::layout::ValueFile;

/// The epoch in the ID of a probe. No term has it.
pub(super) const PROBE_EPOCH: Epoch = Epoch(u64::MAX);

/// The time for which writes rely on a successful check.
const SUCCESS_AGE_MAX: Duration = Duration::from_secs(3);
/// The intervals of the checks that no caller requests, after a success and after a failure.
const INTERVAL: Duration = Duration::from_secs(3_600);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// The minimum pause between checks.
const PAUSE: Duration = Duration::from_millis(20);
/// The interval at which the witnesses are compared with those of the last check.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum time for which a caller waits for a check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(8);

#[derive(Debug)]
pub(super) struct Sharing {
    verdict: Latest<Verdict>,
    is_unshared: AtomicBool,
    /// Whether a write was admitted since the last check began. Another check then follows, which detects a
    /// change of the storage in between.
    has_written: AtomicBool,
}

#[derive(Clone, Debug)]
struct Verdict {
    witnesses: Option<Witnesses>,
    result: Result<(), ApiError>,
}

impl Sharing {
    pub(super) fn new() -> Self {
        Self {
            verdict: Latest::new(),
            is_unshared: AtomicBool::new(false),
            has_written: AtomicBool::new(false),
        }
    }

    /// Returns `true` if the last conclusive check has shown that the witnesses use other storage.
    pub(super) fn is_unshared(&self) -> bool {
        self.is_unshared.load(Ordering::Relaxed)
    }

    /// Fails unless a recent check with the current witnesses has succeeded, or a new one does.
    pub(super) async fn require(&self, storage: &Storage) -> Result<(), ApiError> {
        match self.verdict.within(SUCCESS_AGE_MAX) {
            Some(Verdict { witnesses, result: Ok(()) }) if witnesses == storage.sources().witnesses() => {}
            _ => self.confirm().await?,
        }
        self.has_written.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Fails unless a new check succeeds.
    pub(super) async fn confirm(&self) -> Result<(), ApiError> {
        match timeout(CHECK_TIMEOUT, self.verdict.next()).await {
            Ok(Some(verdict)) => verdict.result,
            _ => Err(unavailable("timed out checking that the nodes share it")),
        }
    }

    /// Checks the storage on request, whenever the witnesses change, and periodically. Never returns.
    pub(super) async fn run(&self, storage: &Storage, lane: &Lane) {
        loop {
            let witnesses = storage.sources().witnesses();
            let age_max = if self.has_written.load(Ordering::Relaxed) { SUCCESS_AGE_MAX } else { INTERVAL };
            let is_current = self.verdict.within(age_max).is_some_and(|last| {
                let is_recent = last.result.is_ok() || self.verdict.within(RETRY_INTERVAL).is_some();
                is_recent && last.witnesses == witnesses
            });
            if self.verdict.is_requested() || (!is_current && storage.verified().is_some()) {
                self.has_written.store(false, Ordering::Relaxed);
                let round = self.verdict.begin();
                let result = self.check(storage, lane, witnesses.as_ref()).await;
                self.verdict.publish(round, Verdict { witnesses, result });
                sleep(PAUSE).await;
            }
            let _ = timeout(POLL_INTERVAL, self.verdict.requested()).await;
        }
    }

    async fn check(
        &self,
        storage: &Storage,
        lane: &Lane,
        witnesses: Option<&Witnesses>,
    ) -> Result<(), ApiError> {
        let witnesses = witnesses.ok_or_else(|| unavailable("it cannot be verified without a leader"))?;
        let lineage = storage.verified().ok_or_else(|| unavailable("the archive is not open"))?;
        let mut result = Ok(());
        if !witnesses.nodes.is_empty() {
            let probe = new_probe(lineage.cluster);
            let file = ValueFile::part(probe.id, 0);
            lane.enter().await?.end(storage.store.put_marker(file, Bytes::from_static(b"\n")).await)?;
            result = read_by_any(storage, witnesses, &probe).await;
            // The leader deletes a probe that remains.
            let _ = storage.store.delete_value_file(file).await;
        }
        let Err(errors) = result else {
            if self.is_unshared.swap(false, Ordering::Relaxed) {
                tracing::info!("the archive's storage is shared again");
                storage.note_repair();
            }
            return Ok(());
        };
        let error = explain(&storage.context.options.node, witnesses, &errors);
        if errors.iter().any(|(_, error)| is_absent(error)) && !self.is_unshared.swap(true, Ordering::Relaxed)
        {
            tracing::warn!(error = error.message, "the archive's storage is not shared");
        }
        Err(error)
    }
}

fn new_probe(cluster: ClusterId) -> Reference {
    // All probes are in the first shard, so a cluster without values has no other.
    let random = u128::from(RandomState::new().hash_one(()));
    Reference::new(ValueId { cluster, epoch: PROBE_EPOCH, random }, 1, [0; 32], &[])
}

/// Succeeds as soon as one witness has read the probe. Otherwise returns the errors, sorted by node.
async fn read_by_any<'w>(
    storage: &Storage,
    witnesses: &'w Witnesses,
    probe: &Reference,
) -> Result<(), Vec<(&'w NodeId, ApiError)>> {
    let mut reads = FuturesUnordered::new();
    for (node, address) in &witnesses.nodes {
        reads.push(async move { (node, storage.sources().read_at(address.clone(), probe.clone()).await) });
    }
    let mut errors = std::collections::BTreeMap::new();
    while let Some((node, read)) = reads.next().await {
        let Err(error) = read else { return Ok(()) };
        errors.insert(node, error);
    }
    Err(errors.into_iter().collect())
}

fn is_absent(error: &ApiError) -> bool {
    error.code == Some(ApiErrorCode::LostValue)
}

/// Returns the error for a probe of `node` that none of the witnesses could read.
fn explain(node: &NodeId, witnesses: &Witnesses, errors: &[(&NodeId, ApiError)]) -> ApiError {
    if witnesses.is_leader && errors.iter().all(|(_, error)| error.kind == ApiErrorKind::Invalid) {
        // Only the leader has an archive, such as the default one of the cluster's first node.
        return no_storage();
    }
    let readers = if witnesses.is_leader { "no other node can" } else { "the leader cannot" };
    let cause = match errors.first() {
        Some((witness, error)) if !errors.iter().any(|(_, error)| is_absent(error)) => {
            format!(" ({witness}: {})", error.message)
        }
        _ => ", so it is not shared: set archive.url on every node to the same S3 bucket or shared directory"
            .to_owned(),
    };
    unavailable(format!("{readers} read the files that {node} writes to it{cause}"))
}
