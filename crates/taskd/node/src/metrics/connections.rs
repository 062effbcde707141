//! Open connections, by listener.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use client::net::Origin;

/// The listeners of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case", const_into_str)]
pub(crate) enum ListenerKind {
    /// The RPC port for nodes and clients.
    Port,
    /// The Unix socket.
    Socket,
    /// The HTTP listener.
    Http,
}

impl ListenerKind {
    pub(super) const ALL: [Self; 3] = [Self::Port, Self::Socket, Self::Http];
}

impl From<Origin> for ListenerKind {
    fn from(origin: Origin) -> Self {
        match origin {
            Origin::Unix { .. } => Self::Socket,
            Origin::Tcp { .. } | Origin::Other => Self::Port,
        }
    }
}

/// The numbers of open connections. Clones share the counters.
#[derive(Clone, Debug, Default)]
pub(crate) struct Connections(Arc<[AtomicU64; 3]>);

/// A guard that counts a connection as open until it is dropped.
#[derive(Debug)]
pub(crate) struct Open(Connections, ListenerKind);

impl Connections {
    /// Counts a connection that was just accepted, until the returned value is dropped.
    pub(crate) fn open(&self, entrance: ListenerKind) -> Open {
        self.0[entrance as usize].fetch_add(1, Ordering::Relaxed);
        Open(self.clone(), entrance)
    }

    pub(super) fn count(&self, entrance: ListenerKind) -> u64 {
        self.0[entrance as usize].load(Ordering::Relaxed)
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        self.0.0[self.1 as usize].fetch_sub(1, Ordering::Relaxed);
    }
}
