//! Merges concurrent requests for promises, so that the number of rounds does not grow with the number of workers.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, WeakShared};
use lifecycle::Mutex;
use promises::Promises;
use proto::AttemptId;
use proto::failsafe::Subject;
use tokio::time::{Instant, sleep_until};

/// The shortest time between the starts of two rounds. Rounds may overlap, so a slow one does not delay the next.
const SPACING: Duration = Duration::from_millis(100);

/// The number of subjects and attempts from which a batch accepts no further request. It keeps a message below about 100 KB.
const ITEMS_MAX: usize = 2_048;

/// The subjects of one or more callers, and the attempts that their promises will extend.
#[derive(Debug, Default)]
pub(crate) struct Request {
    pub(crate) subjects: Vec<Subject>,
    pub(crate) attempts: Vec<AttemptId>,
}

/// A merged request that waits for the next round.
struct Batch {
    /// Taken when the request is sent.
    request: Arc<Mutex<Option<Request>>>,
    /// Driven by the callers, and dropped with the last of them.
    promises: WeakShared<BoxFuture<'static, Arc<Promises>>>,
}

/// Spaces requests, and merges those that arrive in between.
#[derive(Default)]
pub(crate) struct Batches {
    latest: Mutex<Option<Batch>>,
    /// The earliest start of the next round.
    next_at: Arc<tokio::sync::Mutex<Option<Instant>>>,
}

impl fmt::Debug for Batches {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Batches").finish_non_exhaustive()
    }
}

impl Batches {
    /// Returns the promises for the subjects of `request`, from a round that begins after this call. `send` runs that round, unless
    /// another caller's does.
    ///
    /// # Cancel safety
    /// The subjects may still be requested.
    pub(crate) async fn submit(
        &self,
        request: Request,
        send: impl FnOnce(Request) -> BoxFuture<'static, Promises> + Send + 'static,
    ) -> Promises {
        let count = request.subjects.len();
        let (offset, promises) = {
            let mut latest = self.latest.lock();
            let joined = latest.as_ref().and_then(|batch| {
                let promises = batch.promises.upgrade()?;
                let mut open = batch.request.lock();
                let open = open.as_mut().filter(|it| it.subjects.len() + it.attempts.len() < ITEMS_MAX)?;
                let offset = open.subjects.len();
                open.subjects.extend_from_slice(&request.subjects);
                open.attempts.extend_from_slice(&request.attempts);
                Some((offset, promises))
            });
            joined.unwrap_or_else(|| {
                let request = Arc::new(Mutex::new(Some(request)));
                let (open, next_at) = (Arc::clone(&request), Arc::clone(&self.next_at));
                let round = async move {
                    let mut next_at = next_at.lock().await;
                    if let Some(at) = next_at.filter(|at| *at > Instant::now()) {
                        sleep_until(at).await;
                    }
                    *next_at = Some(Instant::now() + SPACING);
                    drop(next_at);
                    let request = open.lock().take().unwrap_or_default();
                    Arc::new(send(request).await)
                };
                let promises = round.boxed().shared();
                *latest = promises.downgrade().map(|promises| Batch { request, promises });
                (0, promises)
            })
        };
        promises.await.iter().skip(offset).take(count).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use clock::Instant;
    use futures::future::join_all;
    use proto::TaskId;
    use tokio::sync::Barrier;

    use super::*;

    #[tokio::test]
    async fn later_requests_share_a_round_that_does_not_wait_for_the_previous_one() {
        let (batches, rounds) = (Batches::default(), Arc::new(Mutex::new(Vec::new())));
        let both_sent = Arc::new(Barrier::new(2));
        let ask = |worker: u32| {
            let (rounds, both_sent) = (Arc::clone(&rounds), Arc::clone(&both_sent));
            let request = Request {
                subjects: vec![Subject::Attempts(format!("w{worker}").parse().unwrap())],
                attempts: vec![AttemptId { task: TaskId::from_u128(1), number: worker }],
            };
            batches.submit(request, move |request| {
                rounds.lock().push(request.subjects.len());
                let promises = request.attempts.iter().map(|it| Ok(Instant::from_nanos(it.number.into())));
                let promises = promises.collect();
                async move { both_sent.wait().map(|_| promises).await }.boxed()
            })
        };
        let promises = tokio::time::timeout(SPACING * 100, join_all((0..30).map(ask))).await.unwrap();
        assert_eq!(*rounds.lock(), [1, 29]);
        assert_eq!(promises, (0..30).map(|worker| vec![Ok(Instant::from_nanos(worker))]).collect::<Vec<_>>());
    }
}
