//! Durable tasks and virtual IPs for a cluster of Linux machines.
//!
//! An application can run a node in its own process, with task kinds written in Rust, and can connect to any node as a client.
//!
//! | To | Use |
//! |---|---|
//! | run a node | [`Node::builder`] with a [`Config`], then the [`NodeHandle`] |
//! | execute tasks in Rust | a [`worker::Kind`] with [`Builder::handler`], or a [`service::Service`] |
//! | run a function only on the leader | [`Builder::while_leader`] |
//! | submit tasks and administer a cluster | [`client::Client`] and [`client::Task`] |
//! | run commands or virtual IPs on an embedded node | [`shim`] and [`guard`] |
//!
//! A node installs no signal handler and no log subscriber. If it hangs, it calls the application's
//! [`HangPolicy`]. The default policy only logs, and [`Builder::exit_on_hang`] sets one that exits.
//!
//! Code that compiles with one release compiles with every later release. Structs may gain fields, so construct them with struct
//! update syntax and match them with `..`.

// Every export is listed by name, so that a new `pub` item of an internal crate does not become public API. See ADR 19.

pub mod client;
pub mod config;
pub mod proto;
pub mod service;
pub mod telemetry;

#[doc(hidden)]
mod frozen;

pub use ::node::{
    Builder, Config, DataDirError, HangPolicy, Leadership, LogOnly, Node, NodeHandle, Reloaded, Reloader,
    StartError, StopCause, StopReport, StopRequester, Summaries, Wedge,
};

/// Typed task kinds, their client and their handlers. These are the items of the crate `taskd-worker`, which
/// a program without a node should use instead.
pub mod worker {
    pub use ::taskd_worker::*;
}

/// The helper process that supervises a command. Required on nodes that run `exec` tasks; see [`Builder::shim`].
pub mod shim {
    pub use ::runner::ShimProgram;
    pub use ::runner::shim::main;
}

/// The helper process that removes a node's virtual IPs if the node dies or hangs; see [`Builder::vip_guard`].
pub mod guard {
    pub use ::vip::guard::{GuardProgram, main};
}

#[doc(hidden)]
pub use ::node::HangPolicy as LastRung;
#[doc(hidden)]
pub use frozen::{drill, failpoints, net, node, runner, vip};

// Compiles the examples of docs/guides/embedding.md as doctests.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/guides/embedding.md")]
struct LibraryPage;
