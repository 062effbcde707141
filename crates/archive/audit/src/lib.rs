//! The audit log of one node: records API requests that change something or are denied, and searches these records.
//!
//! ```text
//!  guard ── record ──► queue (bounded) ──► thread ──► DATA_DIR/audit/orders-00000001.jsonl, submissions-00000001.jsonl …
//!             └──────► the process's log, target `audit`
//! ```
//!
//! A server in front of the API calls [`Audit::record_denial`] for requests that it denies, and passes the others to a [`Recorded`]
//! server.
//!
//! **Invariant:** no caller waits for the disk, and no request fails because of it. While writes fail, entries wait in the queue.
//! Entries that do not fit are counted, and the count is recorded as an entry once writes succeed again.
//!
//! **Invariant:** every RPC declares its description in [`proto::api`], or it does not compile. Descriptions omit the arguments,
//! environment variables and payloads of tasks.
//!
//! | module | contents |
//! |---|---|
//! | `entry` | [`Entry`]: the input of the log |
//! | `call` | [`Recorded`]: records the requests of one connection |
//! | `outcome` | the description of a response |
//! | `writer` | [`Writer`] owns the thread that writes; [`Audit`] is the handle to its queue |
//! | `denials` | the rate limit on entries about denied requests |
//! | `files` | numbered files and their rotation |
//! | `search` | reads the files backwards; [`Pages`] merges the results of several nodes and of the archive |
//! | `cursor` | reads the files forward, for the archive |

mod call;
mod cursor;
mod denials;
mod entry;
mod files;
mod outcome;
mod search;
mod writer;

pub use call::{Caller, Recorded};
pub use entry::Entry;
pub use search::{Pages, matches};
pub use writer::{Audit, Limits, Writer};
