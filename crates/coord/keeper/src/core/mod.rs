//! The server's logic without I/O. Takes frames, time and a random seed; returns frames and transactions.
//!
//! ```text
//!            open             connect request              requests
//! (server) ────────▶ greeting ───────────────▶ serving ◀────────────┐
//!                       │  rejected              │  └───────────────┘
//!                       ▼                        ▼  closeSession, taken over, expired, malformed, out of bounds
//!                     Close                    Close
//! ```
//!
//! The server reports each event to the [`Core`] with one call, in order, and executes the [`Output`]. The core is deterministic:
//! the same calls give the same outputs.
//!
//! **Invariants.**
//! - The effects of an output are executed only once all transactions of this and earlier outputs are on disk, and in order. The
//!   caller has to ensure this; the other invariants rely on it.
//! - Replies are sent in the order of the connection's requests, each with the zxid of the state that it shows. A watch event is
//!   sent before the first reply that shows its change.
//! - After [`Effect::Close`], nothing more is sent on that connection, and frames received from it are ignored.
//! - A session has at most one connection. Closing the connection does not close the session.
//! - Closing or expiring a session deletes its ephemeral znodes in one transaction.
//!
//! Responses and errors follow ZooKeeper 3.8.0 in standalone mode, as shipped by Debian, with these differences:
//!
//! - A successful version check outside of a multi gets a reply. ZooKeeper fails to write that reply and sends none.
//! - The op code `CreateSession`, which clients never send, is rejected as unknown. ZooKeeper would let a client set any timeout
//!   for its session with it.
//! - Authentication is handled in order with the connection's other requests. ZooKeeper handles it before earlier requests.
//! - Null paths are always malformed. ZooKeeper accepts them in `sync` and `addWatch`, and fails later.
//! - Sessions, watches, identities and the results of a multi-read have limits, see [`Settings`]. ZooKeeper has none.
//! - Clients can read a [`DiskReport`].

mod connection;
mod containers;
mod disk;
mod dispatch;
mod expiry;
mod identity;
mod output;
mod read;
mod session;
mod settings;
mod stats;
#[cfg(test)]
mod tests;
mod watch;
mod watches;
mod write;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use clock::Instant;
use rand::SeedableRng as _;
use rand::rngs::StdRng;

pub use disk::DiskReport;
pub use output::{Effect, Output};
pub use settings::{ConnId, Now, Settings};
pub use stats::{ConnectionInfo, ConnectionStats, Latency, Stats, WatchCounts};

use self::connection::Connection;
use self::containers::ContainerRounds;
use self::expiry::ExpiryQueue;
use self::watches::Watches;
use crate::state::State;

/// All sessions, connections and watches, and the [`State`] of the znodes. Contains all of the server's logic, without I/O.
#[derive(Debug)]
pub struct Core {
    settings: Settings,
    state: State,
    random: StdRng,
    connections: BTreeMap<ConnId, Connection>,
    /// Connection of each session. Sessions without a connection are omitted.
    attached: HashMap<i64, ConnId>,
    expiry: ExpiryQueue,
    next_session: i64,
    containers: ContainerRounds,
    watches: Watches,
    stats: Stats,
    disk: Option<DiskReport>,
}

impl Core {
    /// Creates a core that continues from `state`. Every session gets its whole timeout again from `now`.
    ///
    /// `seed` seeds the generator of session passwords.
    pub fn new(settings: Settings, state: State, seed: [u8; 32], now: Now) -> Self {
        let mut expiry = ExpiryQueue::new(settings.tick_ms());
        let mut next_session = session::first_id(now.wall_ms);
        for (id, session) in state.sessions() {
            expiry.update(id, now.ms(), session.timeout_ms);
            next_session = next_session.max(id.saturating_add(1));
        }
        let containers = ContainerRounds::new(&settings, now);
        let mut core = Self {
            settings,
            state,
            random: StdRng::from_seed(seed),
            connections: BTreeMap::new(),
            attached: HashMap::new(),
            expiry,
            next_session,
            containers,
            watches: Watches::default(),
            stats: Stats::default(),
            disk: None,
        };
        core.plan_containers(now);
        core
    }

    /// Registers a connection accepted from `peer`. Its first frame has to open or resume a session; the caller limits the
    /// time until that frame.
    pub fn open(&mut self, conn: ConnId, peer: SocketAddr, now: Now) {
        self.connections.insert(conn, Connection::new(peer, now));
    }

    /// Handles a received frame, without its length prefix. Frames of closed connections are ignored.
    pub fn frame(&mut self, conn: ConnId, frame: &Bytes, now: Now, out: &mut Output) {
        let Some(connection) = self.connections.get_mut(&conn) else { return };
        self.stats.packets_received += 1;
        connection.stats.packets_received += 1;
        if frame.len() > self.settings.frame_bytes_max {
            return self.reject(conn, out);
        }
        match connection.attached {
            None => self.greet(conn, frame, now, out),
            Some(attached) => self.request(conn, attached, frame, now, out),
        }
    }

    /// Removes a connection whose socket is closed, and its watches. Its session continues until it expires.
    ///
    /// Does nothing if the core has closed the connection itself.
    pub fn closed(&mut self, conn: ConnId, _now: Now) {
        self.remove_connection(conn);
    }

    /// Extends the session of a connection that the server is currently not reading, because pings from its client may be waiting
    /// unread.
    pub fn held_back(&mut self, conn: ConnId, now: Now) {
        if let Some(attached) = self.connections.get(&conn).and_then(|connection| connection.attached) {
            self.expiry.update(attached.session, now.ms(), attached.timeout_ms);
        }
    }

    /// Closes the sessions that have expired, and deletes at most one empty container.
    pub fn tick(&mut self, now: Now, out: &mut Output) {
        while let Some(session) = self.expiry.pop_due(now.ms()) {
            self.stats.sessions_expired += 1;
            self.expire(session, now, out);
        }
        self.sweep_containers(now, out);
    }

    /// Returns the time at which [`tick`](Self::tick) has to be called next.
    pub fn next_deadline(&self) -> Option<Instant> {
        let due = [self.expiry.next_due_ms(), self.containers.due_ms()].into_iter().flatten().min();
        due.map(|due| Instant::from_nanos(due.saturating_mul(1_000_000)))
    }

    /// Returns the state of the znodes and sessions.
    pub fn state(&self) -> &State {
        &self.state
    }

    /// Returns the counters since the start or the last [`reset_stats`](Self::reset_stats).
    pub fn stats(&self) -> &Stats {
        &self.stats
    }

    /// Returns the open connections, oldest first.
    pub fn connections(&self) -> impl Iterator<Item = ConnectionInfo<'_>> {
        self.connections.iter().map(|(conn, connection)| connection.info(*conn))
    }

    /// Returns the number of open connections.
    pub fn connection_count(&self) -> usize {
        self.connections.len()
    }

    /// Returns the number of sessions, including those without a connection.
    pub fn session_count(&self) -> usize {
        self.expiry.len()
    }

    /// Returns the number of watches by kind.
    pub fn watch_counts(&self) -> WatchCounts {
        self.watches.counts()
    }

    /// Returns the sessions by expiry time, earliest first, in milliseconds of the monotonic clock.
    pub fn expiries(&self) -> impl Iterator<Item = (u64, &BTreeSet<i64>)> {
        self.expiry.buckets()
    }

    /// Adds packets that bypass the core (four-letter words) to the packet counters.
    pub fn count_packets(&mut self, received: u64, sent: u64) {
        self.stats.packets_received += received;
        self.stats.packets_sent += sent;
    }

    /// Records the latency of a reply that was sent. The caller measures it, because it includes the time that the reply
    /// waited for the disk.
    pub fn record_latency(&mut self, conn: ConnId, latency: Duration) {
        self.stats.latency.record(latency);
        if let Some(connection) = self.connections.get_mut(&conn) {
            connection.stats.record_latency(latency);
        }
    }

    /// Resets the server's counters, for the four-letter word `srst`.
    pub fn reset_stats(&mut self) {
        self.stats = Stats::default();
    }

    /// Resets the counters of all connections, for the four-letter word `crst`.
    pub fn reset_connection_stats(&mut self) {
        for connection in self.connections.values_mut() {
            connection.stats = ConnectionStats::new(connection.stats.established_ms);
        }
    }

    fn send(&mut self, conn: ConnId, frame: Bytes, out: &mut Output) {
        if let Some(connection) = self.connections.get_mut(&conn) {
            self.stats.packets_sent += 1;
            connection.stats.packets_sent += 1;
            out.effects.push(Effect::Send { conn, frame });
        }
    }

    /// Closes a connection whose client violated the protocol or exceeded a limit, and counts it in the statistics.
    fn reject(&mut self, conn: ConnId, out: &mut Output) {
        self.stats.connections_rejected += 1;
        self.close(conn, out);
    }

    fn close(&mut self, conn: ConnId, out: &mut Output) {
        if self.remove_connection(conn) {
            out.effects.push(Effect::Close { conn });
        }
    }

    fn remove_connection(&mut self, conn: ConnId) -> bool {
        let Some(connection) = self.connections.remove(&conn) else { return false };
        self.watches.remove_connection(conn);
        // A session that moves to another connection is removed from its old one first, so this entry belongs to this
        // connection.
        if let Some(attached) = connection.attached {
            self.attached.remove(&attached.session);
        }
        true
    }
}
