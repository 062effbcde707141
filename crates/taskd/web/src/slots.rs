//! Bounds the number of connections, and closes the longest-idle one to make room for a new one.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use crate::activity::Activity;

/// Minimum idle time before a connection can be evicted. A client that has just connected, or that sends requests in quick
/// succession, probably has a request in flight.
const EVICTABLE_AFTER: Duration = Duration::from_millis(500);

/// Interval at which a waiting connection checks for a slot.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The connection slots of one listener.
#[derive(Debug)]
pub struct Slots {
    regular: Pool,
    overflow: Pool,
}

/// The slot of one connection, released on drop. The default slot belongs to no listener and is never evicted.
#[derive(Debug, Default)]
pub struct Slot {
    pub(crate) activity: Arc<Activity>,
    /// True if the connection may make one health check or long poll, and gets 429 for any other request.
    pub(crate) is_overflow: bool,
}

impl Slot {
    /// Creates a slot for a connection that its listener counts with `permit`. The slot is never evicted.
    pub fn holding(permit: OwnedSemaphorePermit) -> Self {
        let slot = Self::default();
        slot.activity.hold(None, Box::new(permit));
        slot
    }

    /// Completes when another connection has taken this slot. The caller must then close its connection.
    pub async fn evicted(&self) {
        self.activity.evicted.cancelled().await;
    }
}

impl Slots {
    /// Creates `regular` slots, and `overflow` more that serve health checks while all regular connections are busy.
    pub fn new(regular: usize, overflow: usize) -> Self {
        let pool = |max| Pool { max, connections: Vec::new() };
        Self { regular: pool(regular), overflow: pool(overflow) }
    }

    /// Returns a slot for a new connection. The wait is short, because an overflow connection either gets its response
    /// immediately or becomes evictable.
    ///
    /// # Cancel safety
    /// Canceling the call takes no slot and evicts no connection.
    pub async fn acquire(&mut self) -> Slot {
        loop {
            if let Some(activity) = self.regular.try_acquire() {
                return Slot { activity, is_overflow: false };
            }
            if let Some(activity) = self.overflow.try_acquire() {
                return Slot { activity, is_overflow: true };
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

#[derive(Debug)]
struct Pool {
    max: usize,
    connections: Vec<Weak<Activity>>,
}

impl Pool {
    fn try_acquire(&mut self) -> Option<Arc<Activity>> {
        // Connections with long polls have moved to limits of their own.
        self.connections
            .retain(|connection| connection.upgrade().is_some_and(|open| open.poller().is_none()));
        if self.connections.len() >= self.max {
            self.evict()?;
        }
        let activity = Arc::<Activity>::default();
        self.connections.push(Arc::downgrade(&activity));
        Some(activity)
    }

    /// Evicts the longest-idle connection. Returns `None` if no connection has been idle for long enough.
    fn evict(&mut self) -> Option<()> {
        let idle = self.connections.iter().enumerate().filter_map(|(index, connection)| {
            let connection = connection.upgrade()?;
            Some((connection.idle_since()?, index, connection))
        });
        let (since, index, connection) = idle.min_by_key(|(since, ..)| *since)?;
        (since + EVICTABLE_AFTER <= Instant::now()).then(|| {
            connection.evicted.cancel();
            self.connections.remove(index);
        })
    }
}
