//! The warm standby of a node that is about to lead. The current leader has it preload the task log before the handover, so that
//! only new entries remain to be read while no node dispatches.

use std::time::Duration;

use clock::{Instant, SharedClock};
use dispatcher::Standby;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use crate::dispatchers::Dispatchers;

/// Timeout of reading the whole task log. A log with a million tasks takes some seconds.
pub(crate) const READ_WITHIN: Duration = Duration::from_secs(20);

/// Interval at which new entries of the task log are read, while this node prepares for the leadership.
const FOLLOW_EVERY: Duration = Duration::from_millis(5);

/// The time for which a node keeps following the task log after a request to prepare for the leadership.
const KEPT: Duration = Duration::from_secs(10);

/// The time that a new leader waits for its preloaded task log before it reads the whole log instead.
const TAKE_WITHIN: Duration = Duration::from_millis(100);

/// Timeout of closing the ZooKeeper session over which the task log was read.
const CLOSE_WITHIN: Duration = Duration::from_secs(1);

/// Number of requests to the [`Reader`] that may be queued.
const WANTED_MAX: usize = 8;

#[derive(Debug)]
enum Wanted {
    Prepare(oneshot::Sender<Result<(), String>>),
    Take(oneshot::Sender<Option<Standby>>),
}

/// Sends requests to the [`Reader`]. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct StandbyHandle(mpsc::Sender<Wanted>);

/// Reads the task log before this node becomes the leader, so that it can serve sooner. See [`run`](Self::run).
#[derive(Debug)]
pub(crate) struct Reader {
    wanted: mpsc::Receiver<Wanted>,
    dispatchers: Dispatchers,
    clock: SharedClock,
}

pub(crate) fn new(dispatchers: Dispatchers, clock: SharedClock) -> (StandbyHandle, Reader) {
    let (wants, wanted) = mpsc::channel(WANTED_MAX);
    (StandbyHandle(wants), Reader { wanted, dispatchers, clock })
}

impl StandbyHandle {
    /// Requests that the [`Reader`] load the task log and follow it for a few seconds, because this node is about to lead.
    ///
    /// # Errors
    /// The log could not be read. The message gives the reason.
    ///
    /// # Cancel safety
    /// Dropping the future does not cancel the request.
    pub(crate) async fn prepare(&self) -> Result<(), String> {
        let (reply, response) = oneshot::channel();
        let busy = |_| "too many pending standby requests on this node".to_owned();
        self.0.try_send(Wanted::Prepare(reply)).map_err(busy)?;
        let response = tokio::time::timeout(READ_WITHIN, response).await;
        response.map_or_else(
            |_| Err(late()),
            |response| response.unwrap_or_else(|_| Err("this node is shutting down".to_owned())),
        )
    }

    /// Returns the preloaded task log for a term of leadership that begins now. `None` if it was not preloaded.
    ///
    /// # Cancel safety
    /// Dropping the future discards the result.
    pub(crate) async fn take(&self) -> Option<Standby> {
        let (reply, response) = oneshot::channel();
        self.0.try_send(Wanted::Take(reply)).ok()?;
        tokio::time::timeout(TAKE_WITHIN, response).await.ok()?.ok()?
    }
}

impl Reader {
    /// Handles requests to read the task log until `stop` is cancelled. Between requests, follows the log that was read last.
    ///
    /// # Cancel safety
    /// Dropping the future leaves its ZooKeeper session to expire. This delays no other node.
    pub(crate) async fn run(self, stop: CancellationToken) {
        let Self { mut wanted, dispatchers, clock } = self;
        let mut known: Option<(Standby, Instant)> = None;
        loop {
            let want = tokio::select! {
                biased;
                () = stop.cancelled() => break,
                want = wanted.recv() => match want {
                    Some(want) => want,
                    None => break,
                },
                () = tokio::time::sleep(FOLLOW_EVERY), if known.is_some() => {
                    known = follow(known.take(), clock.now()).await;
                    continue;
                }
            };
            match want {
                Wanted::Take(reply) => {
                    // If the requester has timed out, close the session here.
                    if let Err(Some(unwanted)) = reply.send(known.take().map(|(standby, _)| standby)) {
                        unwanted.close(CLOSE_WITHIN).await;
                    }
                }
                Wanted::Prepare(reply) => {
                    let read = tokio::select! {
                        biased;
                        () = stop.cancelled() => break,
                        read = tokio::time::timeout(READ_WITHIN, prepare(&dispatchers, known.take().map(|(standby, _)| standby))) => {
                            read.unwrap_or_else(|_| Err(late()))
                        }
                    };
                    let response = read.map(|standby| known = Some((standby, clock.now())));
                    // The requester may have timed out. The result is retained for the term regardless.
                    let _ = reply.send(response);
                }
            }
        }
        if let Some((standby, _)) = known {
            standby.close(CLOSE_WITHIN).await;
        }
    }
}

fn late() -> String {
    format!("timed out after {READ_WITHIN:?} reading the task log")
}

async fn prepare(dispatchers: &Dispatchers, known: Option<Standby>) -> Result<Standby, String> {
    if let Some(mut standby) = known {
        match standby.follow().await {
            Ok(_) => return Ok(standby),
            Err(_) => standby.close(CLOSE_WITHIN).await,
        }
    }
    let mut standby =
        Standby::read(&dispatchers.options()).await.map_err(|error| text::with_causes(&error))?;
    // Reading took a while. Entries written meanwhile are read now, so that few are left for the term.
    standby.follow().await.map_err(|error| text::with_causes(&error))?;
    Ok(standby)
}

/// Reads the new entries of the task log, or closes the connection if this node did not become the leader in time.
async fn follow(known: Option<(Standby, Instant)>, now: Instant) -> Option<(Standby, Instant)> {
    let (mut standby, since) = known?;
    let over = now.since(since) >= KEPT;
    match standby.follow().await {
        Ok(_) if !over => Some((standby, since)),
        result => {
            if let Err(error) = result {
                tracing::info!(error = %text::with_causes(&error), "standby can no longer follow the task log; discarding the preloaded state");
            }
            standby.close(CLOSE_WITHIN).await;
            None
        }
    }
}
