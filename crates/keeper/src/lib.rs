//! A ZooKeeper-protocol server for one machine.
//!
//! Ordinary ZooKeeper clients can use it like ZooKeeper 3.8, and tests compare its answers with that server's. It is not
//! highly available: it runs as one process on one machine. Acknowledged writes survive a crash.
//!
//! ```text
//!    server     sockets, threads, order      ── the only part that uses tokio
//!    ├── core   sessions, watches, requests  ── bytes and time in, bytes and transactions out
//!    │   └── state   znodes, ACLs            ── a pure function of its transactions
//!    ├── store  log, snapshots, recovery     ── blocking files
//!    └── wire   the codec, both directions
//! ```
//!
//! `core`, `state` and `wire` do no IO, read no clock and draw no random numbers, so a simulation can drive them.
//!
//! # The way of one write
//!
//! 1. `server` reads a frame, whose length is checked before its bytes are read, and hands it to `core` with the time.
//! 2. `core` knows the connection's session and identities, and asks `state` to write. `state` checks in ZooKeeper's order, changes the
//!    tree at once, spends one zxid, refused or not, and returns a transaction that replays without a decision.
//! 3. `core` adds the watch events, in ZooKeeper's order, and then the reply. Both are *effects*, and are held.
//! 4. `store` appends the transactions of all connections that wrote meanwhile, and syncs once. Then the effects of that group leave, in
//!    order. A read behind an unsynced write waits with it.
//! 5. From time to time an image of the tree (copy on write, so that nothing waits) becomes a snapshot, and files that only older
//!    snapshots need are removed.
//!
//! **Invariant:** nothing is shown that a crash could take back: effects, those of reads too, leave after the `fdatasync` that covers every
//! transaction before them. A failed sync ends the server, as does a write that the reserved space cannot cover.
//!
//! **Invariant:** the disk space for the next snapshot is allocated in advance, and clients can read how much data it allows.
//!
//! **Invariant:** what recovery cannot explain as a torn last group is refused, with file, offset and remedy.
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
