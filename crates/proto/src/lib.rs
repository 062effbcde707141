//! The wire format between taskd's processes: IDs, task specifications and the tarpc services.
//!
//! The crate performs no I/O, and only validates and describes messages. Every type is encoded with *named* fields: a newer node
//! can add a field (with `#[serde(default)]`), and older ones still read the rest.
//!
//! All services share one TCP port: a connection opens with a [`Hello`](hello::Hello) that names the requested service.
//!
//! | service | caller → callee | purpose |
//! |---|---|---|
//! | [`RunnerRpc`](runner::RunnerRpc) | leader's dispatcher → a node's runner | start, cancel, inventory, output |
//! | [`LeaderRpc`](leader::LeaderRpc) | a node's runner → leader's dispatcher | heartbeats, outcomes |
//! | [`Api`](api::Api) | clients and peers → any node | submit, query, wait, operate |

pub mod api;
pub mod archive;
pub mod arguments;
pub mod audit;
pub mod backfill;
pub mod bulk;
pub mod cause;
pub mod change;
pub mod config;
pub mod ensemble;
pub mod failsafe;
pub mod failures;
pub mod filter;
pub mod finding;
pub mod gate;
pub mod hello;
pub mod hint;
pub mod history;
pub mod hook;
pub mod ids;
pub mod job;
pub mod leader;
pub mod level;
pub mod maintenance;
pub mod message;
pub mod notify;
pub mod operate;
pub mod output;
pub mod permit;
pub mod placement;
pub mod progress;
pub mod rollback;
pub mod runner;
pub mod schedule;
#[cfg(feature = "schema")]
mod schema;
pub mod search;
pub mod status;
pub mod task;
pub mod token;
pub mod value;
pub mod vip;
pub mod webhook;
pub mod worker;
pub mod workflow;

pub use ids::{
    AttemptId, ClusterId, Epoch, FencingToken, Grant, Incarnation, InvalidId, NodeId, ScheduleId, TaskId,
};

/// The maximum size of a task's payload, in bytes. A worker task can have a [large value](value) instead.
pub const PAYLOAD_BYTES_MAX: usize = 256 * 1024;

/// The maximum number of tasks that a client submits in one request.
pub const BATCH_TASKS_MAX: usize = 1_000;

/// The maximum total size of the payloads that a client submits in one request, in bytes.
pub const BATCH_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Upper bound on a frame, the unit of data on a connection, in bytes. Leaves room for a batch of submissions with payloads.
pub const FRAME_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The default TCP port of a node.
pub const DEFAULT_PORT: u16 = 10601;

/// Converts a duration to milliseconds, the unit of durations in messages and records. Rounds down and saturates.
pub fn millis(duration: std::time::Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
