//! Separate connection limits for workers, for clients that wait for results, and for live output.
//!
//! A connection leaves the limit of its listener with its first authorized sync, wait, write or read. These
//! clients and all other callers therefore cannot lock each other out, and an unauthenticated caller cannot
//! use the larger limits.

use std::sync::Arc;

use listener::Shares;
use tokio::sync::Semaphore;

use crate::activity::{Activity, Permit, Poller};
use crate::problem::{ApiResult, Problem};
use crate::server::Limits;

/// The connection slots for long polls on all listeners of a node. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct LongPolls {
    workers: Arc<Semaphore>,
    waiters: Arc<Semaphore>,
    max: usize,
    writers: Shares,
    readers: Shares,
}

impl LongPolls {
    pub(crate) fn new(limits: Limits) -> Self {
        let max = limits.long_polls_max;
        Self {
            workers: Arc::new(Semaphore::new(max)),
            waiters: Arc::new(Semaphore::new(max)),
            max,
            writers: Shares::new(limits.output_connections_max),
            readers: Shares::new(limits.output_connections_max),
        }
    }

    /// Moves a connection of `caller` to the slots of `poller`, where it stays until it is closed or used by
    /// another kind of client.
    ///
    /// # Errors
    /// All of these slots, or the caller's share of them, are in use.
    pub(crate) fn admit(&self, connection: &Activity, poller: Poller, caller: &str) -> ApiResult<()> {
        if connection.poller() == Some(poller) {
            return Ok(());
        }
        let permit = match poller {
            Poller::Worker => self.slot(&self.workers, "workers"),
            Poller::Waiter => self.slot(&self.waiters, "waiting clients"),
            Poller::Writer => share(&self.writers, "workers that send output", caller),
            Poller::Reader => share(&self.readers, "readers of streams", caller),
        };
        connection.hold(Some(poller), permit?);
        Ok(())
    }

    fn slot(&self, slots: &Arc<Semaphore>, clients: &str) -> ApiResult<Permit> {
        let permit = Arc::clone(slots).try_acquire_owned();
        Ok(Box::new(permit.map_err(|_| full(clients, &format!("{} for this node", self.max)))?))
    }
}

fn share(slots: &Shares, clients: &str, caller: &str) -> ApiResult<Permit> {
    let limits = || format!("{} for this node, {} for one caller", slots.max(), slots.caller_max());
    Ok(Box::new(slots.take(caller, 1).ok_or_else(|| full(clients, &limits()))?))
}

fn full(clients: &str, limits: &str) -> Problem {
    Problem::full(format!(
        "too many connections from {clients} (maximum {limits}): retry later, or use another node"
    ))
}
