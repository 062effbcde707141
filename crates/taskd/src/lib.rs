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
///
/// # Examples
/// This program runs a node and a handler, follows a task's stream, and reads a failure.
///
/// ```
/// use serde::{Deserialize, Serialize};
/// use taskd::worker::{Client, Context, Failure, Kind};
/// use taskd::{Config, Node};
///
/// #[derive(Serialize, Deserialize)]
/// struct Divide(u32, u32);
///
/// impl Kind for Divide {
///     const NAME: &str = "math.divide";
///     type Output = u32;
/// }
///
/// async fn divide(context: Context, Divide(a, b): Divide) -> Result<u32, Failure> {
///     context.write("dividing");
///     a.checked_div(b).ok_or_else(|| Failure::permanent("division by zero"))
/// }
///
/// #[tokio::main]
/// async fn main() -> anyhow::Result<()> {
///     let dir = tempfile::tempdir()?;
///     let mut config = Config::embedded("n1".parse()?);
///     config.node.data_dir = dir.path().to_owned();
///     config.node.listen.set_port(0);
///     config.coordination.embedded_listen.set_port(0);
///     let node = Node::builder(config).handler(divide).start().await?;
///     let client = Client::new(node.address())?;
///
///     let task = client.enqueue(&Divide(6, 3)).await?;
///     let mut stream = task.stream(None);
///     let mut text = String::new();
///     while let Some(event) = stream.next().await? {
///         text += &event.text;
///     }
///     assert_eq!(text, "dividing");
///     assert_eq!(task.result().await?, 2);
///
///     let error = client.enqueue(&Divide(6, 0)).await?.result().await.unwrap_err();
///     assert_eq!(error.failed_task().unwrap().message, "division by zero");
///     assert!(node.stop().await.is_clean());
///     Ok(())
/// }
/// ```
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
