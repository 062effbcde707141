//! Opens the log: reads everything, then commits an opening segment, and only then trusts what was read.
//!
//! A deposed ZooKeeper leader still serves `sync` and reads, and may show a shorter log than the real one. The opening segment is
//! created after the tail that was read, which fails if there are later segments.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::body;
use super::codec::{Encoder, Header, Length};
use super::core::Sealed;
use super::error::OpenError;
use super::follower::{FollowFailure, LogFollower};
use super::index::Index;
use super::names::{Authority, CHAIN, CREATE, FENCE, Names};
use super::store::{ReadError, Store, SubmitError, Why};
use crate::Limit;

/// Upper bound on the time for opening a log, which includes reading it.
const WITHIN: Duration = Duration::from_secs(60);

/// Pause before a failed attempt to open the log is repeated.
const RETRY: Duration = Duration::from_millis(50);

/// Number of attempts to open the log while a ZooKeeper setting prevents writes, and the pause between them. The number is small,
/// so that a new leader can report the cause before it has to abandon its term.
const REJECTED_RETRIES: (u32, Duration) = (4, Duration::from_secs(1));

/// Result of opening the log. The last segment in `index` is the empty one that this leader has written.
#[derive(Debug)]
pub(super) struct Opened {
    pub(super) index: Index,
    /// Keys that have changed since the [`LogFollower`] last reported them; `None` if the whole log was read.
    pub(super) changed: Option<BTreeSet<u128>>,
    pub(super) body_bytes: u64,
    /// Position of the empty segment with which this leader has opened the log.
    pub(super) opening: u64,
}

/// Reason why one attempt to open the log failed.
pub(super) enum AttemptError {
    /// The log has changed while it was read, and has to be read again.
    Stale,
    /// There was no connection, no timely response, or no valid lease.
    Lost,
    /// A ZooKeeper setting keeps the log from being written.
    Limit(Limit),
    Fatal(OpenError),
}

/// Reads the log and writes an empty segment, after which no earlier leader can write any more. If `follower` has read
/// the log before, only the rest is read.
pub(super) async fn open(
    store: &Arc<dyn Store>,
    names: &Names,
    mut follower: Option<LogFollower>,
) -> Result<Opened, OpenError> {
    let mut rejected = 0;
    let tries = async {
        loop {
            if !store.up().await {
                return Err(OpenError::SessionEnded);
            }
            match names.authority() {
                Authority::Held => {}
                Authority::Dropped => return Err(OpenError::LeaseOver),
                // Reading the log without being able to write to it would only add load to the ensemble.
                Authority::Lapsed => {
                    sleep(RETRY).await;
                    continue;
                }
            }
            match attempt(&**store, names, follower.take()).await {
                Ok(opened) => return Ok(opened),
                Err(AttemptError::Stale) => {
                    tracing::info!(log = names.log, "the task log has changed; reading it again")
                }
                Err(AttemptError::Lost) => {}
                Err(AttemptError::Limit(limit)) => {
                    rejected += 1;
                    if rejected == REJECTED_RETRIES.0 {
                        let (path, why) = (names.log.clone(), limit.to_string());
                        return Err(OpenError::Rejected { path, why });
                    }
                    sleep(REJECTED_RETRIES.1).await;
                }
                Err(AttemptError::Fatal(error)) => return Err(error),
            }
            sleep(RETRY).await;
        }
    };
    let late = OpenError::Timeout { path: names.log.clone(), within: WITHIN };
    timeout(WITHIN, tries).await.unwrap_or(Err(late))
}

async fn attempt(
    store: &dyn Store,
    names: &Names,
    follower: Option<LogFollower>,
) -> Result<Opened, AttemptError> {
    let (read, warm) = match follower {
        Some(mut follower) => match follower.counting(&names.progress).advance(store).await {
            Ok(()) => (follower, true),
            Err(error) => {
                let why = error.to_string();
                tracing::info!(
                    why,
                    "discarding prefetched segments; reading the task log from the beginning"
                );
                (whole(store, names).await?, false)
            }
        },
        None => (whole(store, names).await?, false),
    };
    let LogFollower { mut index, latest, changed, .. } = read;
    let changed = warm.then_some(changed);
    if latest > names.epoch as u64 {
        return Err(AttemptError::Fatal(outranked(store, names, latest).await?));
    }
    let body_bytes =
        body::stored_bytes(store, &names.bodies).await.map_err(|error| read_failed(names, error))?;
    index.begin_segment();
    let opening = index.next() - 1;
    let header = Header {
        epoch: names.epoch as u64,
        writer: store.writer(),
        sequence: opening,
        oldest: index.oldest(),
    };
    let bytes = Encoder::new(0).finish(header);
    index.end_segment(Length::of(&bytes));
    let sealed = Sealed { sequence: opening, bytes, deletes: opening..opening };
    if !names.permits() {
        return Err(match names.authority() {
            Authority::Dropped => AttemptError::Fatal(OpenError::LeaseOver),
            Authority::Lapsed | Authority::Held => AttemptError::Lost,
        });
    }
    match store.submit(names.commit(std::slice::from_ref(&sealed))).await {
        Ok(()) => Ok(Opened { index, changed, body_bytes, opening }),
        Err(SubmitError::Rejected { step: FENCE, why: Why::BadVersion | Why::NoNode }) => {
            Err(AttemptError::Fatal(OpenError::Deposed))
        }
        Err(SubmitError::Rejected { step: CHAIN, why: Why::NoNode | Why::BadVersion })
        | Err(SubmitError::Rejected { step: CREATE, why: Why::NodeExists }) => Err(AttemptError::Stale),
        Err(SubmitError::Rejected { why: Why::Limit(limit), .. }) => Err(AttemptError::Limit(limit)),
        Err(SubmitError::Rejected { step, why }) => {
            let why = format!("operation {step} of the transaction failed: {why:?}");
            Err(AttemptError::Fatal(OpenError::Rejected { path: names.log.clone(), why }))
        }
        // The segment may or may not have been written. The next attempt either reads it or writes it.
        Err(SubmitError::Lost | SubmitError::Unanswered) => Err(AttemptError::Lost),
        Err(SubmitError::Ended) => Err(AttemptError::Fatal(OpenError::SessionEnded)),
    }
}

/// Explains why the log contains a segment with a higher epoch than this leader's: either another leader has been
/// elected, or the epoch was reset in ZooKeeper.
async fn outranked(store: &dyn Store, names: &Names, latest: u64) -> Result<OpenError, AttemptError> {
    let epoch = store.get(&names.epoch_path).await.map_err(|error| read_failed(names, error))?;
    if epoch.is_none_or(|epoch| epoch.version != names.epoch) {
        return Ok(OpenError::Deposed);
    }
    let (epoch_path, ours) = (&names.epoch_path, names.epoch);
    let why = format!(
        "the log contains segments from term {latest}, but {epoch_path} is at {ours}, which indicates \
         that the znode was recreated"
    );
    Ok(OpenError::Corrupt { path: names.log.clone(), why })
}

async fn whole(store: &dyn Store, names: &Names) -> Result<LogFollower, AttemptError> {
    let mut read = LogFollower::new(&names.log);
    match read.counting(&names.progress).advance(store).await {
        Ok(()) => Ok(read),
        Err(FollowFailure::Moved) => Err(AttemptError::Stale),
        Err(FollowFailure::Corrupt(why)) => {
            Err(AttemptError::Fatal(OpenError::Corrupt { path: names.log.clone(), why }))
        }
        Err(FollowFailure::Read(error)) => Err(read_failed(names, error)),
    }
}

fn read_failed(names: &Names, error: ReadError) -> AttemptError {
    match error {
        ReadError::Lost => AttemptError::Lost,
        ReadError::Ended => AttemptError::Fatal(OpenError::SessionEnded),
        ReadError::Rejected(why) => AttemptError::Fatal(OpenError::Rejected { path: names.log.clone(), why }),
    }
}
