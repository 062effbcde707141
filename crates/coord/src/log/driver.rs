//! The writer task: sends the segments that the core seals, passes the responses to the core, and looks up segments whose
//! response was lost.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesOrdered;
use tokio::time::{Instant, sleep, sleep_until};

use super::codec;
use super::core::{Response, Sealed, Take};
use super::error::LogFailure;
use super::handle::Shared;
use super::names::{Authority, CHAIN, CREATE, FENCE, Names};
use super::quota;
use super::refusals::Rejections;
use super::store::{Connection, ReadError, SubmitError, Why};
use crate::Limit;

/// Pause before a failed read is repeated.
const RETRY: Duration = Duration::from_millis(50);

/// Interval at which an expired lease is checked again while changes wait to be written.
const LAPSED: Duration = Duration::from_millis(20);

/// Interval between two reads of ZooKeeper's quotas, which may change at any time.
const QUOTA_EVERY: Duration = Duration::from_secs(10);

/// Interval between two reads of a keeper's disk limits. Other writers can fill a disk within seconds.
const DISK_EVERY: Duration = Duration::from_secs(1);

type Responses = FuturesOrdered<BoxFuture<'static, (Range<u64>, Result<(), SubmitError>)>>;

/// Writes queued changes to ZooKeeper until the log is stopped and everything is written, or the log fails. Waits for
/// as long as the session exists if the connection is lost or the term's lease has lapsed.
pub(super) async fn run(shared: Arc<Shared>, linger: Duration) {
    let _alive = Alive(shared.clone());
    let mut responses = Responses::new();
    let mut sealed_at = Instant::now();
    let mut rejections = Rejections::new();
    let mut quota: BoxFuture<'_, ()> = Box::pin(follow_quota(&shared));
    loop {
        let connection = shared.store.connection();
        let mut lingering = false;
        let authority = shared.names.authority();
        let paused_until = rejections.until();
        if connection == Connection::Up && authority == Authority::Held && paused_until.is_none() {
            loop {
                let take = shared.core().take(sealed_at.elapsed() >= linger);
                match take {
                    Take::Send(sealed) => {
                        sealed_at = Instant::now();
                        send(&shared, &sealed, &mut responses);
                    }
                    Take::Linger => {
                        lingering = true;
                        break;
                    }
                    Take::Nothing => break,
                }
            }
        }
        let (finished, doubtful) = {
            let core = shared.core();
            (core.finished(), core.doubtful())
        };
        if finished {
            return;
        }
        let waits = authority != Authority::Held && shared.core().waits();
        if waits && authority == Authority::Dropped {
            shared.fail(LogFailure::LeaseOver);
            continue;
        }
        if let Some(doubtful) = doubtful {
            resolve(&shared, &doubtful, &mut rejections).await;
            continue;
        }
        tokio::select! {
            biased;
            // Polled first, so that it is not starved under load.
            () = &mut quota => {}
            Some((sequences, result)) = responses.next() => on_response(&shared, sequences, result, &mut rejections),
            () = shared.wake.notified() => {}
            () = shared.store.down(), if connection == Connection::Up => {}
            up = shared.store.up(), if connection != Connection::Up => {
                if !up {
                    shared.fail(LogFailure::SessionEnded);
                }
            }
            () = sleep_until(sealed_at + linger), if lingering => {}
            () = sleep(LAPSED), if waits => {}
            () = sleep_until(paused_until.unwrap_or(sealed_at)), if paused_until.is_some() => {}
        }
    }
}

/// Reads ZooKeeper's quota or the limits of a keeper's disk at intervals, and adapts the log's size limits. Never returns.
async fn follow_quota(shared: &Shared) {
    loop {
        // If the limits cannot be read, the last known ones remain in effect.
        let mut interval = DISK_EVERY;
        match quota::read_disk(&*shared.store).await {
            Ok(Some((quota, disk))) => shared.core().quota(Some(quota), Some(disk)),
            Err(ReadError::Lost | ReadError::Ended) => {}
            Ok(None) | Err(ReadError::Rejected(_)) => {
                if let Ok(quota) = quota::read(&*shared.store, &shared.names.log).await {
                    shared.core().quota(quota, None);
                }
                interval = QUOTA_EVERY;
            }
        }
        sleep(interval).await;
    }
}

/// Guard that makes the log fail if its writer task panics, so that no caller waits forever.
struct Alive(Arc<Shared>);

impl Drop for Alive {
    fn drop(&mut self) {
        let finished = self.0.core().finished();
        if !finished {
            self.0.fail(LogFailure::Corrupt("the writer exited unexpectedly".to_owned()));
        }
    }
}

fn send(shared: &Shared, sealed: &[Sealed], responses: &mut Responses) {
    shared.names.failpoints.polled("coord.send");
    shared.names.failpoints.pass("coord.send");
    let first = sealed.first().map_or(0, |first| first.sequence);
    let sequences = first..first + sealed.len() as u64;
    if !shared.names.permits() {
        // The lease has lapsed since the last check. Marked as doubtful, the segment is looked up and sent again later.
        shared.core().on_response(sequences, Response::Doubtful { maybe: false });
        return;
    }
    let response = shared.store.submit(shared.names.commit(sealed));
    responses.push_back(Box::pin(async move { (sequences, response.await) }));
    // Segments must be sent in order, and each is sent at the first poll of its future. `FuturesOrdered` polls new
    // futures in the order in which they were added.
}

fn on_response(
    shared: &Shared,
    sequences: Range<u64>,
    result: Result<(), SubmitError>,
    rejections: &mut Rejections,
) {
    let response = match result {
        Ok(()) => {
            rejections.taken();
            Response::Committed
        }
        Err(SubmitError::Lost) => {
            rejections.lost();
            Response::Doubtful { maybe: true }
        }
        Err(SubmitError::Unanswered) => Response::Doubtful { maybe: true },
        Err(SubmitError::Ended) => return shared.fail(LogFailure::SessionEnded),
        Err(SubmitError::Rejected { step: FENCE, why: Why::BadVersion | Why::NoNode }) => Response::Deposed,
        // Either the previous segment was lost in transit, or this one was written and its response was lost. A lookup determines
        // which.
        Err(SubmitError::Rejected { step: CHAIN, why: Why::NoNode })
        | Err(SubmitError::Rejected { step: CREATE, why: Why::NodeExists }) => {
            Response::Doubtful { maybe: false }
        }
        Err(SubmitError::Rejected { why: Why::Limit(limit), .. }) => {
            rejections.record(limit);
            shared.core().on_rejected(limit);
            Response::Doubtful { maybe: false }
        }
        Err(SubmitError::Rejected { step, why }) => {
            let path = shared.names.segment(sequences.start);
            return shared.fail(LogFailure::Corrupt(format!(
                "cannot write {path}: operation {step} of the transaction failed: {why:?}"
            )));
        }
    };
    if response == Response::Deposed {
        let done = shared.core().on_response(sequences, response);
        Shared::send_results(done);
        return shared.fail(LogFailure::Deposed);
    }
    let done = shared.core().on_response(sequences, response);
    Shared::send_results(done);
}

/// Waits for a connection, and reads the log to find out which of the `doubtful` segments were written.
async fn resolve(shared: &Shared, doubtful: &[Sealed], rejections: &mut Rejections) {
    loop {
        if !shared.store.up().await {
            return shared.fail(LogFailure::SessionEnded);
        }
        match look_up(shared, doubtful).await {
            Ok(Found::Landed(landed)) => {
                tracing::info!(
                    doubtful = doubtful.len(),
                    landed,
                    "determined the outcome of writes that were unconfirmed when the connection was lost"
                );
                let done = shared.core().resolved(landed);
                Shared::send_results(done);
                if let Some(first) = doubtful.get(landed)
                    && let Some(limit) = rejections.unwritten(first)
                {
                    too_large(shared, limit, rejections);
                }
                return;
            }
            Ok(Found::Foreign) => return shared.fail(LogFailure::Deposed),
            Ok(Found::Impossible(what)) => return shared.fail(LogFailure::Corrupt(what)),
            Err(ReadError::Ended) => return shared.fail(LogFailure::SessionEnded),
            Err(ReadError::Rejected(why)) => return shared.fail(LogFailure::Corrupt(why)),
            Err(ReadError::Lost) => sleep(RETRY).await,
        }
    }
}

/// Handles a segment that appears too long for ZooKeeper: reduces the segment size, or pauses if that is not possible.
fn too_large(shared: &Shared, limit: Limit, rejections: &mut Rejections) {
    if shared.core().halve() {
        tracing::warn!("reducing the task log segment size: {limit}");
    } else {
        rejections.record(limit);
        shared.core().on_rejected(limit);
    }
}

enum Found {
    /// Number of segments that were written. They are the first ones of those looked up.
    Landed(usize),
    /// Another leader has written to the log.
    Foreign,
    Impossible(String),
}

/// Reads the log to find out which of the `doubtful` segments were written. Must use the session that sent them, because `sync`
/// guarantees the visibility of pending writes only within their session.
async fn look_up(shared: &Shared, doubtful: &[Sealed]) -> Result<Found, ReadError> {
    let (store, names) = (&shared.store, &shared.names);
    let Some(first) = doubtful.first() else { return Ok(Found::Landed(0)) };
    store.sync(&names.log).await?;
    let mut sequences: Vec<u64> =
        store.children(&names.log).await?.iter().filter_map(|name| Names::sequence(name)).collect();
    sequences.sort_unstable();
    let mut landed = 0;
    for sealed in doubtful {
        if sequences.binary_search(&sealed.sequence).is_err() {
            break;
        }
        let path = names.segment(sealed.sequence);
        match store.get(&path).await? {
            Some(node) if node.data == sealed.bytes => landed += 1,
            // The segment was listed but is gone: another term's cleaner has deleted it.
            None => return Ok(Found::Foreign),
            Some(node) => {
                let by = codec::decode(&node.data).map(|(header, _)| header);
                tracing::warn!(
                    path,
                    ?by,
                    "a segment that this leader tried to write contains data from another writer"
                );
                return Ok(Found::Foreign);
            }
        }
    }
    // Segments of this term are chained, so a later one can only belong to another term, or to a log with a hole.
    let expected_tail = first.sequence + landed as u64 - 1;
    match sequences.last() {
        Some(tail) if *tail == expected_tail => Ok(Found::Landed(landed)),
        Some(tail) if *tail > expected_tail => {
            let path = names.segment(*tail);
            let own = match store.get(&path).await? {
                Some(node) => codec::decode(&node.data).is_ok_and(|(header, _)| {
                    header.epoch == names.epoch as u64 && header.writer == store.writer()
                }),
                None => false,
            };
            if own {
                let hole = names.segment(expected_tail + 1);
                Ok(Found::Impossible(format!("{path} exists, but the earlier segment {hole} is missing")))
            } else {
                Ok(Found::Foreign)
            }
        }
        _ => Ok(Found::Impossible(format!("{} was committed but is missing", names.segment(expected_tail)))),
    }
}
