use std::net::SocketAddr;

use super::identity::Identities;
use super::{ConnId, ConnectionInfo, ConnectionStats, Now};

/// State that the core keeps for an open connection.
#[derive(Debug)]
pub(super) struct Connection {
    peer: SocketAddr,
    /// The connection's session; `None` before the handshake.
    pub(super) attached: Option<Attached>,
    pub(super) identities: Identities,
    pub(super) stats: ConnectionStats,
}

/// Session that a connection serves, and the timeout that applies to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Attached {
    pub(super) session: i64,
    /// Session timeout in milliseconds, negotiated when this connection opened or resumed the session. The timeout stored
    /// with the session is that of its first connection, and applies only after a restart of the server.
    pub(super) timeout_ms: i32,
}

impl Connection {
    pub(super) fn new(peer: SocketAddr, now: Now) -> Self {
        Self {
            peer,
            attached: None,
            identities: Identities::of_peer(peer),
            stats: ConnectionStats::new(now.wall_ms),
        }
    }

    pub(super) fn info(&self, conn: ConnId) -> ConnectionInfo<'_> {
        ConnectionInfo {
            conn,
            peer: self.peer,
            session: self.attached.map_or(0, |attached| attached.session),
            timeout_ms: self.attached.map_or(0, |attached| attached.timeout_ms),
            stats: &self.stats,
        }
    }
}
