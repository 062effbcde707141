//! A typed client and a worker for taskd.
//!
//! ```no_run
//! use serde::{Deserialize, Serialize};
//! use taskd_worker::{Client, Context, Kind, Worker};
//!
//! #[derive(Serialize, Deserialize)]
//! struct Add {
//!     a: i64,
//!     b: i64,
//! }
//!
//! impl Kind for Add {
//!     const NAME: &str = "math.add";
//!     type Output = i64;
//! }
//!
//! async fn add(_: Context, request: Add) -> anyhow::Result<i64> {
//!     Ok(request.a + request.b)
//! }
//!
//! #[tokio::main]
//! async fn main() -> anyhow::Result<()> {
//!     let client = Client::from_env().await?;
//!     let worker = Worker::new(client.clone()).handler(add).start().await?;
//!     assert_eq!(client.enqueue(&Add { a: 2, b: 3 }).await?.result().await?, 5);
//!     worker.drain().stop().await.into_result()?;
//!     Ok(())
//! }
//! ```
//!
//! | To | Use |
//! |---|---|
//! | define a task | [`Kind`], with the options of [`Task`] |
//! | submit tasks and wait for results | [`Client`] and [`Handle`] |
//! | write a handler | [`Context`] and [`Failure`] |
//! | start subprocesses and concurrent futures | [`Context::command`] and [`Context::spawn`] |
//! | stream text to a client | [`Context::write`] and [`Handle::stream`] |
//! | show logs to operators | [`log_writer`] |
//! | run handlers | [`Worker`], or `Builder::handler` of the crate `taskd` |
//! | check a worker's health, and trace tasks | [`Monitor`] and [`Client::with_traceparent`] |
//! | test without a cluster | [`Context::for_test`] and [`Client::for_test`] |
//!
//! Code that compiles with one release compiles with every later release.

// Every export is listed by name. The crate `taskd` re-exports them, so its compatibility check covers them.

pub use client::Task;
pub use proto::TaskId;
pub use proto::schedule::NominalTime;
pub use proto::task::{Condition, LostPolicy, Rate, TaskState, TaskView};
pub use tokio_util::sync::CancellationToken;
pub use worker::{
    BatchError, Booting, Client, Context, Draining, Error, ErrorKind, FailedTask, Failure, Handle, Kind,
    Monitor, Running, Spawned, Status, Stopped, StreamEvent, StreamEventKind, StreamReader, Submission,
    Worker, log_writer,
};

// Compiles the examples of the guide as doctests.
#[cfg(doctest)]
#[doc = include_str!("../../../../docs/guides/rust.md")]
struct Guide;
