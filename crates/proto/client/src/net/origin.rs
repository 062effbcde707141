//! The origin of a connection, as reported by the kernel.

use std::net::SocketAddr;

/// The user ID that the kernel reports for unmapped users (`/proc/sys/kernel/overflowuid`).
pub const OVERFLOW_USER: u32 = 65_534;

/// The origin of an accepted connection. All values come from the kernel, so the peer cannot forge them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// A TCP connection. For a local peer, the kernel can report its user: query the socket that is bound to `remote` and
    /// connected to `local`. If the node listens on an IPv6 address, IPv4 peers have mapped addresses, such as
    /// `::ffff:127.0.0.1`.
    Tcp {
        /// The local address that the peer connected to. It is never a wildcard address.
        local: SocketAddr,
        /// The peer's address.
        remote: SocketAddr,
        /// The inode of the local socket, which distinguishes this connection from a later one between the same addresses.
        inode: u64,
    },
    /// A connection through this node's Unix socket (`SO_PEERCRED`).
    Unix {
        /// The peer's effective user ID when it connected, in this process's user namespace. An unmapped user appears as the
        /// overflow ID, which is usually 65534 and shared with `nobody`.
        user: u32,
        /// Effective group id that the peer had when it connected.
        group: u32,
        /// The peer's process ID. `None` if it is not visible in this process's PID namespace.
        process: Option<i32>,
    },
    /// A connection over a custom [`Network`](super::Network), such as a simulation, which does not identify its peers.
    Other,
}
