//! The runner: executes a node's tasks, as process trees under shims and as services inside the daemon.
//!
//! ```text
//! Runner<Booting> ──boot──▶ Runner<Running> ──drain──▶ Runner<Draining> ──stop, leave──▶ Runner<Stopped>
//!        └─ fails: BootFailure, everything undone
//! ```
//!
//! A leader calls a runner through [`Handle::server`]. The runner calls the leader through a [`LeaderLink`], with heartbeats and
//! the outcomes of attempts. One loop owns all state; calls are requests in its queue.
//!
//! # Invariants
//!
//! - A runner starts attempts only after it has observed the coordination service's epoch, and rejects starts with a lower epoch
//!   than the highest seen, for another incarnation of this node, or under a grant other than the current one.
//! - An attempt stops by its deadline: `send time of the last acknowledged heartbeat + fence_after + disconnect tolerance`, or
//!   the expiry of the latest promise if that is later (ADR 25). The owner loop and the attempt's shim enforce this
//!   independently.
//! - Neither a tolerance nor a promise extends the grant: without a leader, nothing starts.
//! - A promise extends only attempts that were running when it was requested, and that have not lapsed when it arrives.
//! - Suspended time counts toward a deadline, unless the node is alone on the roster. Without a daemon, a shim on such a node
//!   still terminates its task after one fence and tolerance of running time.
//! - A stop grace never outlasts the deadline. An attempt that is stopping is extended like any other, unless it is fenced: it
//!   has lapsed, or a leader has rejected it while the node had no grant.
//! - A runner that stops gracefully first reports its attempts to a leader, so that the leader knows that no others started here.
//! - An outcome is reported only when the whole process tree has exited, and repeated until a leader acknowledges it. Outcomes of
//!   process tasks are written to a file before they are reported, as are those of work inside the daemon that has output. The
//!   file is synced unless a leader acknowledges the outcome within 100 ms. Other outcomes are only in memory: if the daemon
//!   crashes, its successor reports that incarnation as terminated, and unacknowledged attempts count as lost.
//! - An attempt that an earlier daemon left is adopted or terminated before the node joins the cluster.
//! - An attempt runs at most once on a node: a repeated start is recognized from memory. Once the attempt has finished, such a
//!   start is not accepted, so that a task that reuses an ID never gets an earlier outcome.
//! - A node that has reported an attempt as unknown never runs it, even after a crash.
//! - An accepted command starts within 8 s, or its start is withdrawn and it never runs. This holds even if the disk hangs.
//! - A fault of the node never counts as the task's: the module `fault` attributes each failure, and the node accepts no work
//!   until a check has succeeded.
//! - Files that a task leaves are removed in the background, never across a mount or a link, and never fail a boot.
//! - With an archive, stored output is removed before it is archived only at the limit of bytes or of waiting attempts, and is
//!   then counted in a gap. No attempt waits for the archive.
//! - Deliberately absent: any knowledge of the coordination service, queues, retries and placement.
//!
//! Modules in reading order: [`Options`] and [`Services`]; `phase`, `boot`, `driver` (the loop), `fence`, `deadline` and `ledger`
//! (its decisions without IO), `suspend`, `attempt`, `process` and `in_process` (one attempt), `launcher` and [`shim`] (the
//! process that supervises a task), `fault`, `node_health` and `check` (node health), `users`, `secrets`, `isolation`, `pids`,
//! `cgroup`, `limits`, `context` (inputs and results), `machine`, `leftovers`, `store`, `outbox` (output for the archive),
//! `workspaces` (directories of runs), `trash` and `space` (removal of files, and a full disk).

mod adopt;
mod application;
mod attempt;
mod blocking;
mod boot;
mod cgroup;
mod check;
mod context;
mod deadline;
mod driver;
mod env_file;
mod error;
mod fault;
mod fence;
mod handle;
mod in_process;
mod incarnations;
mod isolation;
mod launcher;
mod ledger;
mod leftovers;
mod limits;
mod link;
mod loss;
mod machine;
mod metrics;
mod node_health;
mod options;
mod outbox;
mod phase;
mod pids;
mod proc;
mod process;
mod readers;
mod rejections;
mod secrets;
mod server;
mod service;
pub mod shim;
mod space;
mod store;
mod suspend;
mod trash;
mod users;
mod workspaces;

pub use error::BootFailure;
pub use handle::{Handle, OutputCalls, Status};
pub use incarnations::disown_attempts;
pub use ledger::{Retention, UNACKNOWLEDGED_MAX};
pub use link::{LeaderLink, LinkError};
pub use metrics::Metrics;
pub use options::{ExitPolicy, InvalidOptions, Options, PidNamespace, ShimProgram};
pub use phase::{Booting, Draining, EDGES, Edge, MERMAID, Phase, PhaseId, Report, Runner, Running, Stopped};
pub use server::Server;
pub use service::{
    Exec, ExecPolicy, Hold, Holds, InvalidPayload, LatestReports, Noop, Process, Reports, Right, Services,
    Sleep, Task, TaskService, Work, WorkError,
};
pub use space::make_room;

/// Alias of [`LatestReports`], from the first release.
#[doc(no_inline)]
pub use service::LatestReports as Said;
