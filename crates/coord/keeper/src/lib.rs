//! A ZooKeeper-protocol server for one machine.
//!
//! Ordinary ZooKeeper clients can use it like ZooKeeper 3.8, and tests compare its responses with that server's. It is not highly
//! available: it runs as one process on one machine. Acknowledged writes survive a crash.
//!
//! ```text
//!    server     sockets, threads, order      ── the only part that uses tokio
//!    ├── core   sessions, watches, requests  ── bytes and time in, bytes and transactions out
//!    │   └── state   znodes, ACLs            ── a pure function of its transactions
//!    ├── store  log, snapshots, recovery     ── blocking files
//!    └── wire   the codec, both directions
//! ```
//!
//! `core`, `state` and `wire` perform no I/O, read no clock and draw no random numbers, so a simulation can drive them.
//!
//! # The path of a write
//!
//! 1. `server` reads a frame, whose length is checked before its bytes are read, and hands it to `core` with the time.
//! 2. `core` passes the write to `state` with the connection's session and identities. `state` validates it in ZooKeeper's order,
//!    changes the tree immediately, uses one zxid even if the write is rejected, and returns a transaction that replays
//!    deterministically.
//! 3. `core` adds the watch events, in ZooKeeper's order, and then the reply. Both are *effects*, and are held back.
//! 4. `store` appends the transactions of all connections that wrote meanwhile, and syncs once. Then the effects of that group
//!    are sent, in order. A read that follows an unsynced write waits for the same sync.
//! 5. Periodically, an image of the tree (copy on write, so that nothing waits) becomes a snapshot, and files that only older
//!    snapshots need are removed.
//!
//! **Invariant:** clients see nothing that a crash could undo: effects, including those of reads, are sent after the `fdatasync`
//! that covers every earlier transaction. A failed sync terminates the server, as does a write that the reserved space cannot
//! cover.
//!
//! **Invariant:** the disk space for the next snapshot is allocated in advance, and clients can read how much data it allows.
//!
//! **Invariant:** recovery fails on log damage other than a torn last group, and reports the file, the offset and a hint.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let listen = "127.0.0.1:2181".parse()?;
//! let options = keeper::server::Options::new("/var/lib/keeper", listen);
//! // In production, pass a random seed: session passwords are generated from it.
//! let server = keeper::server::Server::start(options, clock::BootClock::shared(), [0; 32]).await?;
//! println!("ZooKeeper clients connect to {}", server.address());
//! server.stop().await?;
//! # Ok(()) }
//! ```

// The tests' raw client refers to this crate as `keeper`, also when it is compiled as part of the crate's unit tests.
#[cfg(test)]
extern crate self as keeper;

pub mod core;
pub mod server;
pub mod state;
pub mod store;
pub mod wire;
