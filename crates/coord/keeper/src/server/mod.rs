//! The server around the core: sockets, threads, and the order in which clients see results.
//!
//! ```text
//!       clients                engine thread (keeper)                           log thread (keeper-log)
//!    ┌──────────┐   ┌───────────────────────────────────────────────┐         ┌──────────────────────────┐
//! ──▶│ listener │──▶│ main loop: accept, timers, sweep, shutdown    │         │                          │
//!    └──────────┘   │                                               │         │                          │
//!                   │ connection tasks        Connections           │         │                          │
//!                   │ ┌───────┐  requests  ┌──────┐  changes        │ groups  │ append all waiting groups│
//! ═════requests════▶│ │ read  │───────────▶│ Core │──▶ gathered ────┼────────▶│ fdatasync once           │
//!                   │ │       │            └──┬───┘    (disk task)  │         │                          │
//!                   │ │       │    effects    ▼                     │ synced  │                          │
//! ◀════replies══════│ │ write │◀── outbox ◀── wait with their ◀─────┼─────────│                          │
//!                   │ └───────┘               group                 │         └───────────┬──────────────┘
//!                   └───────────────────────────────────────────────┘                     │ image, when due
//!                                                                             ┌───────────▼──────────────┐
//!                                                                             │ keeper-snapshot          │
//!                                                                             └──────────────────────────┘
//! ```
//!
//! While the log thread syncs, the engine continues to execute requests and hands over their transactions in groups; the next
//! sync covers all of them. The effects of a request (replies, watch events) are held until every transaction executed before
//! them is on disk, also for reads. If no transaction is waiting, a read is served immediately. Effects never leave the engine
//! thread: they are kept with the group that they wait for. The writes of a [`LocalWriter`] join the same groups.
//!
//! # Limits
//!
//! | resource | limit | at the limit |
//! |---|---|---|
//! | open connections | [`Options::connections_max`], three quarters of the process's open files | the new connection is closed |
//! | connections of a [private](Options::private) server whose users are not known yet | 16 | no further one is accepted |
//! | time until a connection's first request | [`Options::handshake_timeout`] | the connection is closed |
//! | bytes of a request | `frame_bytes_max` in [`Options::core`] | the connection is closed before the request is read |
//! | requests of a connection that wait for the disk | [`Options::requests_outstanding_max`] | the connection is not read |
//! | unsent bytes of a connection | [`Options::reply_bytes_pause`] | the connection is not read |
//! | unsent bytes of a connection, which watch events can still add to | [`Options::reply_bytes_max`] | the connection is closed |
//! | time without a client accepting unsent bytes | [`Options::write_timeout`] | the connection is closed |
//! | unsent and partly received bytes of all connections | [`Options::buffered_bytes_max`] | the connection with the most is closed |
//! | transactions that wait for the disk | [`Options::group_txns_max`], or 16 MiB of requests and replies | no connection is read |
//! | execution time of a connection's requests in one turn | 5 ms | other connections are served |
//! | watches of a connection | `watches_per_connection_max` in [`Options::core`] | the connection is closed |
//! | watches of all connections | 2,000,000 | the connection with the most is closed |
//! | groups handed to the log thread | 32 | further transactions join the next group |
//! | disk space for the log during a snapshot | the [reserve](crate::store::Store::manage_space) and the free space | writes wait for the snapshot |
//!
//! # Invariants
//!
//! - **Clients never see a result that a crash could undo**, and they see results in the order of execution. Counters in
//!   four-letter words include requests that are not on disk yet; the zxid there is that of the last synced transaction.
//! - **No session expires because the server did not read its pings**: neither while its connection waits for the disk, nor right
//!   after the engine was stalled.
//! - **A failed write or sync terminates the server**: connections are closed, [`Server::failed`] returns the reason, and nothing
//!   is retried. A full volume is such a failure only once the reserve is exhausted.
//! - **A panic terminates the server**, whether in the engine or in the task of one connection.
//! - **Every thread and task is joined.** The exception is a log thread that is blocked on disk I/O when its server is aborted:
//!   it exits later, and a warning is logged.
//! - **A private server reads nothing from a connection, and sends nothing,** before the kernel has identified the connecting
//!   user.
//! - Socket types are named only in `net.rs`.

mod admin_commands;
mod admission;
mod connection;
mod connection_state;
mod connections;
mod control;
mod engine;
mod error;
mod expiry_grace;
mod group;
mod handle;
mod local;
mod log;
mod net;
mod options;
mod outbox;
#[cfg(any(test, feature = "fuzzing"))]
pub mod stranger;
#[cfg(test)]
mod tests;

pub use error::{Failure, StartError, StopError};
pub use handle::Server;
pub use local::LocalWriter;
pub use options::{InvalidOptions, Options};

/// Shortest time between two log messages of one kind that clients can cause.
const LOG_PERIOD: std::time::Duration = std::time::Duration::from_secs(5);
