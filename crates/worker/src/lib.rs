//! The Rust SDK: typed task kinds, their client, and the worker that runs their handlers. The crate
//! `taskd-worker` lists the items that are public API, and ADR 32 has the rationale.
//!
//! ```text
//!  Worker<P>      phases: Booting → Running → Draining → Stopped
//!    Session      owns the loop; a node that has handlers runs one too
//!      driver     the loop: sends one `worker_sync` request at a time, over a `Link`
//!      attempts   the running attempts with their leases and timeouts, and the unacknowledged ends
//!        handler  parses the `payload` and calls the application's function, on the `executor`
//!          children  the futures and subprocesses that it starts, which end with the attempt
//!        download, upload  transfer large values before and after the handler, on the `executor`
//!      output     the tails of logs and streams, and their sender, which uses an `OutputLink`
//!      monitor    the health and the counters that the loop publishes
//!  Client         submits tasks; its handles and streams share long polls (`waits`, `polls`)
//! ```
//!
//! **Invariant:** the end of an attempt is reported only when none of its code is running.
//!
//! **Invariant:** the loop runs no application code.

mod attempts;
mod budget;
mod children;
mod client;
mod context;
mod declines;
mod download;
mod driver;
mod error;
mod failure;
mod handler;
mod kind;
mod log;
mod monitor;
mod output;
mod payload;
mod phase;
mod polls;
mod remote;
mod session;
mod signals;
mod stream;
#[cfg(test)]
mod tests;
mod upload;
mod waits;

pub use crate::children::{Children, Spawned};
pub use crate::client::{BatchError, Client, Handle, Submission};
pub use crate::context::Context;
pub use crate::driver::{Link, Options, Report};
pub use crate::error::{Error, ErrorKind, FailedTask};
pub use crate::failure::Failure;
pub use crate::handler::Handlers;
pub use crate::kind::Kind;
pub use crate::log::log_writer;
pub use crate::monitor::{Monitor, Status};
pub use crate::output::OutputLink;
pub use crate::phase::{Booting, Draining, Running, Stopped, Worker};
pub use crate::session::{Links, Session, Shutdown};
pub use crate::stream::{StreamEvent, StreamEventKind, StreamReader};
