//! Support for tests and for the programs that test taskd: everything that starts, breaks or measures real processes.
//!
//! | part | purpose |
//! |---|---|
//! | [`cluster`] | the cluster fixture of every suite: nodes and their coordination service |
//! | [`process`], [`Daemon`], [`Interrupt`] | other programs with deadlines, Ctrl-C, waiting for a condition |
//! | [`zookeeper`], [`client`] | Debian's ZooKeeper; taskd's command line and its JSON |
//! | [`http`], [`worker`] | a client of the HTTP API, and a worker without an SDK |
//! | [`s3`] | S3 servers on loopback, and a client that is independent of taskd |
//! | [`namespace`], [`Network`], [`Disk`], [`WallClock`] | machines of their own, and faults in them |
//! | [`trace`], [`usage`], [`stats`], [`progress`] | what tasks saw, what processes cost, and how figures are shown |
//! | [`Stopwatch`], [`promptly`] | latency bounds that exclude the delays of a busy machine |
//! | the rest, with the feature `servers` | servers and faults for tests in an async runtime |
//!
//! ```no_run
//! # async fn test() {
//! let coordinator = harness::coordinator().await;
//! let proxy = harness::Proxy::start(coordinator.hosts()).await;
//! proxy.set(|faults| faults.to_client = harness::Flow::Drop);
//! # }
//! ```
//!
//! # What a test gets
//!
//! | it calls | by default | with `TASKD_TEST_COORDINATION=zookeeper` |
//! |---|---|---|
//! | [`coordinator`] | the keeper in this process | a chroot of its own in the ensemble of `TASKD_TEST_ENSEMBLE`, or an ensemble of its own |
//! | [`own_coordinator`], which can be stopped, killed, paused | the keeper in this process | a real ensemble of its own; what is done is done to all of its servers |
//! | [`keeper()`] | the keeper in this process | the same |
//! | [`zookeeper_or_skip`] | a real ZooKeeper of its own, or a skip | the same |
//! | [`ensemble_or_skip`], to lose single servers | a real ensemble of its own, or a skip | the same |
//!
//! The first three need nothing but Rust. The last two are for tests about ZooKeeper itself.
//!
//! # Environment
//!
//! - `TASKD_TEST_COORDINATION`: `keeper` (as if unset), or `zookeeper`: every test runs on real ensembles of three
//!   servers. Nothing is skipped then: ZooKeeper was asked for.
//! - `TASKD_TEST_ENSEMBLE`: `HOST:PORT,HOST:PORT,HOST:PORT`, with a tick of 500 ms and every four-letter word allowed:
//!   the ensemble that [`coordinator`] shares out, because starting three JVMs for each test takes longer than most
//!   tests. It may be thrown away afterwards. Only heard with `TASKD_TEST_COORDINATION=zookeeper`.
//! - `TASKD_REQUIRE_ALL=1`: what is missing fails the test instead of skipping it (in CI).
//!
//! `cargo run -p harness --example ensemble -- COMMAND…` starts such an ensemble, sets the first two for the command,
//! ends the ensemble with it, and exits as it did:
//!
//! ```text
//! cargo run -p harness --example ensemble -- cargo nextest run --profile zookeeper \
//!     -p taskd-coord -p quorum -p dispatcher -p taskd
//! ```
//!
//! These panic when they fail: in a test there is nobody to hand an error to.

pub mod client;
pub use client::{Client, lock};

pub mod cluster;

mod daemon;
pub use daemon::Daemon;

pub mod http;

mod interrupt;
pub use interrupt::{Interrupt, Interrupted, POLL, report};

mod machine;
pub use machine::{Disk, WallClock, faketime, forget_clock, unmount};

pub mod namespace;

mod network;
pub use network::Network;

mod ports;
pub use ports::free_ports;

pub mod process;
pub mod progress;
pub mod s3;
pub mod stats;
pub mod trace;
pub mod usage;
pub mod worker;

pub mod zookeeper;
pub use zookeeper::missing;

#[cfg(feature = "servers")]
mod servers;
#[cfg(feature = "servers")]
pub use servers::*;

mod stopwatch;
pub use stopwatch::{Stopwatch, promptly};

mod skip;
pub use skip::{REQUIRE_ALL, SKIP_PREFIX, faketime_or_skip, program_or_skip, require_all, skip};
