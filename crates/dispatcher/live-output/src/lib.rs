//! The leader's side of live output, without I/O. ADR 38 has the rationale.
//!
//! ```text
//!  task database ─▶ Tracker ─▶ updates ─ commit ─▶ Hub ◀── pieces of workers
//!    (in the dispatcher's loop)                     ├──▶ Reader: events and cursors
//!                                                   └──▶ logs, for clients and for the archive
//! ```
//!
//! The [`Tracker`] reports the changes of those tasks that write output or have readers. The [`Hub`] holds
//! the buffers and a copy of these facts, so that it serves writers and readers without the database.
//!
//! **Invariant:** the record is the truth, and buffers are a cache. Bytes that the record proves and that no
//! buffer has are reported as a gap.
//!
//! **Invariant:** a cursor refers only to committed records and to offsets that the worker has assigned, so
//! it is valid on every later leader.

mod facts;
pub use facts::Admission;

mod tracker;
pub use tracker::{Absent, LogQuery, Tracker, Update};

mod hub;
pub use hub::{Demand, Hub, Log, Written};

mod buffers;
pub use buffers::{BYTES_MAX, OutputUsage};

mod feed;

mod reader;
pub use reader::{PAGE_BYTES_MAX, Reader, Status, archived_stream};

mod cursor;
mod tail;

#[cfg(test)]
mod tests;
