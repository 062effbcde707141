//! A client that submits tasks and administers a cluster through any of its nodes.
//!
//! ```no_run
//! use taskd::client::{Client, Command, Task};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let client = Client::connect("10.0.0.1:10601,10.0.0.2:10601".parse()?).await?;
//! let scrub = client.submit(Task::new("scrub", &"v1")?.priority(10).lock("volume/v1")).await?;
//! let report = client.submit(Task::new("report", &"v1")?.after(scrub.id())).await?;
//! client.submit(Task::from(Command::new(["sync"]).env("LANG", "C")).after(report.id())).await?;
//! report.wait().await?;
//! let lines: u64 = report.result().await?;
//! client.close().await;
//! # Ok(())
//! # }
//! ```
//!
//! A [`Client`] is given several addresses and uses one that responds. Idempotent calls are retried until their deadline, at
//! other addresses if necessary. Submissions are idempotent: the client chooses the task ID, and a node reports a duplicate as
//! [`Existing`](crate::proto::api::Submitted::Existing).
//!
//! # Large values
//! A submission uploads the payload of a worker task if it exceeds 256 KiB, and [`Handle::result`] downloads
//! a result of that size. Each can have 32 MiB if the cluster has an archive. A
//! [`TaskView`](crate::proto::task::TaskView) has a reference in its place, which begins with `taskd-value:`
//! and is never valid JSON. A reference permits reading the value, and can be the payload of another worker
//! task while the first is retained.
//!
//! # Cancel safety
//! The future of any call can be dropped, and the client remains usable. The request may or may not have been executed.
//! Repeating it is safe, except for [`retry`](Client::retry), [`handover`](Client::handover) and removing a schedule.

pub use ::client::net::ConnectError;
pub use ::client::{
    Addresses, CALL_DEADLINE, CallError, Client, Command, Handle, InvalidAddresses, PayloadError,
    ResultError, Schedule, SubmitError, Task, Unreachable, draw_id, draw_schedule_id,
};

#[doc(hidden)]
pub use crate::frozen::net;
