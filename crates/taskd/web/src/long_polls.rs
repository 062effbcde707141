//! Separate connection limits for workers and for clients that wait for results.
//!
//! A connection leaves the limit of its listener with its first authorized sync or wait. Workers, waiting clients and all other
//! callers therefore cannot lock each other out, and an unauthenticated caller cannot use the larger limits.

use std::sync::Arc;

use tokio::sync::Semaphore;

use crate::activity::{Activity, Poller};
use crate::problem::{ApiResult, Problem};

/// The connection slots for long polls on all listeners of a node. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct LongPolls {
    workers: Arc<Semaphore>,
    waiters: Arc<Semaphore>,
    max: usize,
}

impl LongPolls {
    /// Creates `max` slots for each kind of client.
    pub(crate) fn new(max: usize) -> Self {
        Self { workers: Arc::new(Semaphore::new(max)), waiters: Arc::new(Semaphore::new(max)), max }
    }

    /// Moves a connection to the slots of `poller`, where it stays until it is closed or used by the other kind of client.
    ///
    /// # Errors
    /// All of these slots are in use.
    pub(crate) fn admit(&self, connection: &Activity, poller: Poller) -> ApiResult<()> {
        if connection.poller() == Some(poller) {
            return Ok(());
        }
        let (slots, clients) = match poller {
            Poller::Worker => (&self.workers, "workers"),
            Poller::Waiter => (&self.waiters, "waiting clients"),
        };
        let permit = Arc::clone(slots).try_acquire_owned().map_err(|_| {
            Problem::full(format!(
                "too many connections from {clients} (maximum {} for this node): retry later, or use \
                 another node",
                self.max
            ))
        })?;
        connection.hold(Some(poller), permit);
        Ok(())
    }
}
