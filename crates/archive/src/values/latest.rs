//! The latest result of a loop, which callers can have repeated. Concurrent callers share one repetition.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

#[derive(Debug)]
pub(super) struct Latest<T> {
    /// The number of requests since the start.
    requests: watch::Sender<u64>,
    result: watch::Sender<Option<(Round, T)>>,
}

/// A single execution of the loop's work.
#[derive(Clone, Copy, Debug)]
pub(super) struct Round {
    began: Instant,
    /// The number of requests that preceded it.
    requests: u64,
}

impl<T: Clone> Latest<T> {
    pub(super) fn new() -> Self {
        Self { requests: watch::Sender::new(0), result: watch::Sender::new(None) }
    }

    /// Returns the latest result, if its round began at most `age` ago.
    pub(super) fn within(&self, age: Duration) -> Option<T> {
        let latest = self.result.borrow();
        latest.as_ref().filter(|(round, _)| round.began.elapsed() <= age).map(|(_, result)| result.clone())
    }

    /// Returns the result of a round that begins after this call. Cancel safe.
    pub(super) async fn next(&self) -> Option<T> {
        let mut request = 0;
        self.requests.send_modify(|requests| {
            *requests += 1;
            request = *requests;
        });
        let mut results = self.result.subscribe();
        let latest = results.wait_for(|it| it.as_ref().is_some_and(|(round, _)| round.requests >= request));
        latest.await.ok()?.as_ref().map(|(_, result)| result.clone())
    }

    pub(super) fn is_requested(&self) -> bool {
        *self.requests.borrow() > self.result.borrow().as_ref().map_or(0, |(round, _)| round.requests)
    }

    /// Waits until a caller needs another round. Cancel safe.
    pub(super) async fn requested(&self) {
        let mut requests = self.requests.subscribe();
        while !self.is_requested() && requests.changed().await.is_ok() {}
    }

    pub(super) fn begin(&self) -> Round {
        Round { began: Instant::now(), requests: *self.requests.borrow() }
    }

    pub(super) fn publish(&self, round: Round, result: T) {
        self.result.send_replace(Some((round, result)));
    }
}
