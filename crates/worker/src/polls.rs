//! Combines the waits of many callers into few long polls. The callers drive the requests, so there is no
//! background task.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use client::CallError;
use clock::{Backoff, Jitter};
use futures::FutureExt;
use futures::future::{BoxFuture, Shared, WeakShared};
use lifecycle::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::error::Error;

/// The maximum number of queries in a poll. When one of them has a response, the others are repeated.
const QUERIES_MAX: usize = proto::output::READERS_MAX;
/// The maximum number of concurrent polls. A node accepts 1,024 requests on a connection.
const POLLS_MAX: usize = 512;
/// A poll collects queries for one millisecond per this number of open polls, which keeps that number low.
const POLLS_PER_MS: usize = 16;
/// The time without a response after which a wait fails. It allows for several failovers.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(120);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));

type Poll<R> = BoxFuture<'static, Result<Arc<R>, Error>>;
type Request<Q, R> = Arc<dyn Fn(Vec<Q>) -> BoxFuture<'static, Result<R, CallError>> + Send + Sync>;

/// The polls of one RPC, whose requests have queries of the type `Q` and whose responses are an `R`.
pub(crate) struct Polls<Q, R> {
    request: Request<Q, R>,
    latest: Mutex<Option<Batch<Q, R>>>,
    permits: Arc<Semaphore>,
}

struct Batch<Q, R> {
    /// The queries of the poll, until it is sent.
    queries: Arc<Mutex<Option<Vec<Q>>>>,
    poll: WeakShared<Poll<R>>,
}

impl<Q: Clone, R> Batch<Q, R> {
    fn join(&self, query: &Q) -> Option<(usize, Shared<Poll<R>>)> {
        let mut queries = self.queries.lock();
        let queries = queries.as_mut().filter(|queries| queries.len() < QUERIES_MAX)?;
        queries.push(query.clone());
        Some((queries.len() - 1, self.poll.upgrade()?))
    }
}

impl<Q: Clone + Send + 'static, R: Send + Sync + 'static> Polls<Q, R> {
    pub(crate) fn new(
        request: impl Fn(Vec<Q>) -> BoxFuture<'static, Result<R, CallError>> + Send + Sync + 'static,
    ) -> Self {
        let permits = Arc::new(Semaphore::new(POLLS_MAX));
        Self { request: Arc::new(request), latest: Mutex::default(), permits }
    }

    /// Repeats `query` until `select` finds its outcome in a response. `select` also receives the index of
    /// the query in the request. Temporary errors are retried. Cancel safe.
    pub(crate) async fn wait<T>(
        &self,
        query: &Q,
        select: impl Fn(&R, usize) -> Option<Result<T, Error>>,
    ) -> Result<T, Error> {
        let mut responded_at = Instant::now();
        let mut backoff = BACKOFF.jittered(Jitter::random());
        loop {
            let (index, poll) = self.join(query);
            match poll.await.and_then(|response| select(&response, index).transpose()) {
                Ok(Some(outcome)) => return Ok(outcome),
                Ok(None) => {
                    responded_at = Instant::now();
                    backoff.reset();
                }
                Err(error) if error.is_transient() && responded_at.elapsed() < SILENCE_MAX => {
                    tokio::time::sleep(backoff.next_delay()).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Adds a query to the next poll, and returns its index there.
    fn join(&self, query: &Q) -> (usize, Shared<Poll<R>>) {
        let mut latest = self.latest.lock();
        if let Some(joined) = latest.as_ref().and_then(|batch| batch.join(query)) {
            return joined;
        }
        let queries = Arc::new(Mutex::new(Some(vec![query.clone()])));
        let poll = self.poll(Arc::clone(&queries)).shared();
        *latest = poll.downgrade().map(|poll| Batch { queries, poll });
        (0, poll)
    }

    fn poll(&self, queries: Arc<Mutex<Option<Vec<Q>>>>) -> Poll<R> {
        let request = Arc::clone(&self.request);
        let permits = Arc::clone(&self.permits);
        Box::pin(async move {
            match (POLLS_MAX - permits.available_permits()) / POLLS_PER_MS {
                0 => {}
                ms => tokio::time::sleep(Duration::from_millis(ms as u64)).await,
            }
            let _permit = permits.acquire().await;
            let queries = queries.lock().take().unwrap_or_default();
            request(queries).await.map(Arc::new).map_err(Error::of_call)
        })
    }
}

impl<Q, R> fmt::Debug for Polls<Q, R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Polls").finish_non_exhaustive()
    }
}
