//! Bounds the memory and the CPU that large requests use, across all connections of a node.
//!
//! ```text
//! length ──► reserve (caller's share, then the total) ──► read ──► parse (blocking thread) ──► execute ──► release
//! ```
//!
//! **Invariant** a small request never waits here, so slow or numerous large ones cannot delay it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::Shares;

/// Size from which a request counts in full, in bytes. A parsed request can be many times larger than its text, but the limits on
/// the tasks in it cap that size, so requests of 1 MiB and of 8 MiB have about the same worst case.
const CHARGE_BYTES_MAX: u32 = 1 << 20;

/// Budget of one caller: two requests of the largest size, so that one arrives while the other is executed.
const CALLER_BYTES_MAX: usize = 2 * CHARGE_BYTES_MAX as usize;

/// Budget of all callers. Two callers that use their whole share leave room for a third.
const TOTAL_BYTES_MAX: usize = 3 * CALLER_BYTES_MAX;

/// Upper bound on the threads that parse at the same time, so that the runtime's threads are not starved of CPU.
const PARSERS_MAX: usize = 2;

/// Upper bound on the wait for the budget, and on the wait for a parser thread.
const WAIT_MAX: Duration = Duration::from_secs(15);

/// Upper bound on the output in large responses that RPC clients have yet to receive, in bytes.
const UNSENT_BYTES_MAX: usize = 128 << 20;

/// The budget of a node for large requests. Clones share it.
#[derive(Clone, Debug)]
pub struct Budget {
    total: Arc<Semaphore>,
    /// The share of each caller that holds a reservation or waits for one.
    callers: Arc<Mutex<BTreeMap<String, Weak<Semaphore>>>>,
    parsers: Arc<Semaphore>,
    /// The memory for the large responses with output.
    pub(crate) unsent: Shares,
}

/// A part of the [`Budget`], released on drop. Keep it for as long as the data of the request. The default reserves nothing.
#[derive(Debug, Default)]
pub struct Reservation(Option<[OwnedSemaphorePermit; 2]>);

/// The error returned when the node has no capacity for a large request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the request was not executed because this node is busy with other large requests: retry later or use \
     another node"
)]
#[non_exhaustive]
pub struct Busy;

impl Default for Budget {
    fn default() -> Self {
        Self {
            total: Arc::new(Semaphore::new(TOTAL_BYTES_MAX)),
            callers: Arc::default(),
            parsers: Arc::new(Semaphore::new(PARSERS_MAX)),
            unsent: Shares::new(UNSENT_BYTES_MAX),
        }
    }
}

impl Budget {
    /// Upper bound on a request that needs no reservation, in bytes: about the size of a connection's own buffers.
    pub const SMALL_BYTES_MAX: usize = 16 << 10;

    /// Reserves memory for a request of `bytes` from `caller`. Requests are served in the order of their arrival.
    ///
    /// # Errors
    /// The budget did not become available in time.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn reserve(&self, caller: &str, bytes: usize) -> Result<Reservation, Busy> {
        if bytes <= Self::SMALL_BYTES_MAX {
            return Ok(Reservation::default());
        }
        let charge = u32::try_from(bytes).unwrap_or(u32::MAX).min(CHARGE_BYTES_MAX);
        let both = async {
            // The share comes first, so that one caller's backlog does not queue ahead of other callers.
            let share = self.share(caller).acquire_many_owned(charge).await.ok()?;
            Some([share, Arc::clone(&self.total).acquire_many_owned(charge).await.ok()?])
        };
        let permits = timeout(WAIT_MAX, both).await.ok().flatten().ok_or(Busy)?;
        Ok(Reservation(Some(permits)))
    }

    fn share(&self, caller: &str) -> Arc<Semaphore> {
        let mut callers = self.callers.lock().unwrap_or_else(PoisonError::into_inner);
        callers.get(caller).and_then(Weak::upgrade).unwrap_or_else(|| {
            callers.retain(|_, share| share.strong_count() > 0);
            let share = Arc::new(Semaphore::new(CALLER_BYTES_MAX));
            callers.insert(caller.to_owned(), Arc::downgrade(&share));
            share
        })
    }

    /// Runs `parse` and returns its result with the reservation: on a blocking thread for a large request, otherwise inline.
    ///
    /// # Errors
    /// No parser thread became available in time, or the runtime is shutting down.
    ///
    /// # Cancel safety
    /// A parse that has started runs to completion, and holds the reservation until its result is dropped.
    pub async fn parse<T: Send + 'static>(
        &self,
        reservation: Reservation,
        parse: impl FnOnce() -> T + Send + 'static,
    ) -> Result<(T, Reservation), Busy> {
        if reservation.0.is_none() {
            return Ok((parse(), reservation));
        }
        let parser = timeout(WAIT_MAX, Arc::clone(&self.parsers).acquire_owned()).await.map_err(|_| Busy)?;
        let parsed = lifecycle::spawn_blocking(move || {
            let _parser = parser;
            (parse(), reservation)
        });
        parsed.await.map_err(|_| Busy)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    const LARGE: usize = 8 << 20;

    #[tokio::test(start_paused = true)]
    async fn one_caller_gets_a_share_and_small_requests_never_wait() {
        let budget = Budget::default();
        let reserve = |caller, bytes| budget.reserve(caller, bytes).now_or_never().map(Result::unwrap);
        let mut held = vec![reserve("a", LARGE).unwrap(), reserve("a", LARGE).unwrap()];
        assert_eq!(budget.reserve("a", Budget::SMALL_BYTES_MAX + 1).await.unwrap_err(), Busy);
        held.extend(["b", "b", "c", "c"].map(|caller| reserve(caller, LARGE).unwrap()));
        assert_eq!(budget.reserve("d", LARGE).await.unwrap_err(), Busy);
        assert!(reserve("a", Budget::SMALL_BYTES_MAX).is_some());
        held.clear();
        assert!(reserve("e", LARGE).is_some());
        assert_eq!(budget.callers.lock().unwrap().len(), 1, "idle callers are purged");
    }

    #[tokio::test]
    async fn a_cancelled_parse_holds_its_reservation_until_it_ends() {
        let budget = Budget::default();
        let _other = budget.reserve("a", LARGE).await.unwrap();
        let reservation = budget.reserve("a", LARGE).await.unwrap();
        let (finish, finished) = std::sync::mpsc::channel::<()>();
        // Would block this test's only runtime thread if it ran in place.
        let parse = budget.parse(reservation, move || finished.recv_timeout(WAIT_MAX));
        assert!(parse.now_or_never().is_none());
        assert!(budget.reserve("a", LARGE).now_or_never().is_none());
        finish.send(()).unwrap();
        budget.reserve("a", LARGE).await.unwrap();
    }
}
