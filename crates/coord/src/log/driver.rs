//! The writer task: sends the segments that the core seals, passes the responses to the core, and looks up segments whose
//! response was lost.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesOrdered;
use tokio::time::{Instant, sleep, sleep_until};

use super::codec;
use super::core::{Answer, Sealed, Take};
use super::error::LogFailure;
use super::handle::Shared;
use super::names::{Authority, CHAIN, CREATE, FENCE, Names};
use super::quota;
use super::refusals::Refusals;
use super::store::{Connection, ReadError, Refusal, Why};
use crate::Limit;

/// Pause before a failed read is repeated.
const RETRY: Duration = Duration::from_millis(50);

/// Interval at which an expired lease is checked again while changes wait to be written.
const LAPSED: Duration = Duration::from_millis(20);

/// Interval between two reads of ZooKeeper's quotas, which may change at any time.
const QUOTA_EVERY: Duration = Duration::from_secs(10);

/// Interval between two reads of a keeper's disk limits. Other writers can fill a disk within seconds.
const DISK_EVERY: Duration = Duration::from_secs(1);

type Answers = FuturesOrdered<BoxFuture<'static, (u64, Result<(), Refusal>)>>;

/// Writes queued changes to ZooKeeper until the log is stopped and everything is written, or the log fails. Waits for
/// as long as the session exists if the connection is lost or the term's lease has lapsed.
pub(super) async fn run(shared: Arc<Shared>, linger: Duration) {
    let _alive = Alive(shared.clone());
    let mut answers = Answers::new();
    let mut sealed_at = Instant::now();
    let mut refusals = Refusals::new();
    let mut quota: BoxFuture<'_, ()> = Box::pin(follow_quota(&shared));
    loop {
        let connection = shared.store.connection();
        let mut lingering = false;
        let authority = shared.names.authority();
        let refused_until = refusals.until();
        if connection == Connection::Up && authority == Authority::Held && refused_until.is_none() {
            loop {
                let take = shared.core().take(sealed_at.elapsed() >= linger);
                match take {
                    Take::Send(sealed) => {
                        sealed_at = Instant::now();
                        send(&shared, &sealed, &mut answers);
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
            resolve(&shared, &doubtful, &mut refusals).await;
            continue;
        }
        tokio::select! {
            biased;
            // Polled first, so that it is not starved under load.
            () = &mut quota => {}
            Some((sequence, result)) = answers.next() => answered(&shared, sequence, result, &mut refusals),
            () = shared.wake.notified() => {}
            () = shared.store.down(), if connection == Connection::Up => {}
            up = shared.store.up(), if connection != Connection::Up => {
                if !up {
                    shared.fail(LogFailure::SessionEnded);
                }
            }
            () = sleep_until(sealed_at + linger), if lingering => {}
            () = sleep(LAPSED), if waits => {}
            () = sleep_until(refused_until.unwrap_or(sealed_at)), if refused_until.is_some() => {}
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
            Ok(None) | Err(ReadError::Refused(_)) => {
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

fn send(shared: &Shared, sealed: &Sealed, answers: &mut Answers) {
    shared.names.failpoints.polled("coord.send");
    shared.names.failpoints.pass("coord.send");
    let sequence = sealed.sequence;
    if !shared.names.permits() {
        // The lease has lapsed since the last check. Marked as doubtful, the segment is looked up and sent again later.
        shared.core().answered(sequence, Answer::Doubtful { maybe: false });
        return;
    }
    let answer = shared.store.submit(shared.names.commit(sealed));
    answers.push_back(Box::pin(async move { (sequence, answer.await) }));
    // Segments must be sent in order, and each is sent at the first poll of its future. `FuturesOrdered` polls new
    // futures in the order in which they were added.
}

fn answered(shared: &Shared, sequence: u64, result: Result<(), Refusal>, refusals: &mut Refusals) {
    let answer = match result {
        Ok(()) => {
            refusals.taken();
            Answer::Committed
        }
        Err(Refusal::Lost) => {
            refusals.lost();
            Answer::Doubtful { maybe: true }
        }
        Err(Refusal::Unanswered) => Answer::Doubtful { maybe: true },
        Err(Refusal::Ended) => return shared.fail(LogFailure::SessionEnded),
        Err(Refusal::Rejected { step: FENCE, why: Why::BadVersion | Why::NoNode }) => Answer::Deposed,
        // Either the previous segment was lost in transit, or this one was written and its response was lost. A lookup determines
        // which.
        Err(Refusal::Rejected { step: CHAIN, why: Why::NoNode })
        | Err(Refusal::Rejected { step: CREATE, why: Why::NodeExists }) => Answer::Doubtful { maybe: false },
        Err(Refusal::Rejected { why: Why::Limit(limit), .. }) => {
            refusals.refused(limit);
            shared.core().refused(limit);
            Answer::Doubtful { maybe: false }
        }
        Err(Refusal::Rejected { step, why }) => {
            let path = shared.names.segment(sequence);
            return shared.fail(LogFailure::Corrupt(format!(
                "cannot write {path}: operation {step} of the transaction failed: {why:?}"
            )));
        }
    };
    if answer == Answer::Deposed {
        let done = shared.core().answered(sequence, answer);
        Shared::tell(done);
        return shared.fail(LogFailure::Deposed);
    }
    let done = shared.core().answered(sequence, answer);
    Shared::tell(done);
}

/// Waits for a connection, and reads the log to find out which of the `doubtful` segments were written.
async fn resolve(shared: &Shared, doubtful: &[Sealed], refusals: &mut Refusals) {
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
                Shared::tell(done);
                if let Some(first) = doubtful.get(landed)
                    && let Some(limit) = refusals.unwritten(first)
                {
                    too_large(shared, limit, refusals);
                }
                return;
            }
            Ok(Found::Foreign) => return shared.fail(LogFailure::Deposed),
            Ok(Found::Impossible(what)) => return shared.fail(LogFailure::Corrupt(what)),
            Err(ReadError::Ended) => return shared.fail(LogFailure::SessionEnded),
            Err(ReadError::Refused(why)) => return shared.fail(LogFailure::Corrupt(why)),
            Err(ReadError::Lost) => sleep(RETRY).await,
        }
    }
}

/// Handles a segment that appears too long for ZooKeeper: reduces the segment size, or pauses if that is not possible.
fn too_large(shared: &Shared, limit: Limit, refusals: &mut Refusals) {
    if shared.core().halve() {
        tracing::warn!("reducing the task log segment size: {limit}");
    } else {
        refusals.refused(limit);
        shared.core().refused(limit);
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
