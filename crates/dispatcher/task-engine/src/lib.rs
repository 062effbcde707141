//! The lifecycle of tasks on the leader, without I/O: admission, dependencies, locks, attempts, fences, retries and purging.
//!
//! ```text
//!  requests, reports, time ─▶ Engine ─▶ changes for the log, and effects that follow their commit
//!                             │    ▲
//!                   TaskEvent ▼    │ Control
//!                  schedules, runs, notices
//! ```
//!
//! Log targets begin with `dispatcher::`, because `log.level` filters refer to them.
//!
//! # Parts
//!
//! [`Engine`] owns the database, the queue, the fleet and the open attempts, and changes them. Five parts
//! have state of their own. Each takes events and read-only inputs, and returns decisions that the engine
//! applies. Their fields are private, and their modules do not import the engine.
//!
//! | Part | Owns | Decides |
//! |---|---|---|
//! | [`LogSpace`] | The log's measured size, holds, exemptions | What fits, and which tasks wait for space |
//! | [`Workers`] | Sessions and their open requests | What is admitted, and what a response contains |
//! | [`Fences`] | Rights to run, revocations, the use of the ledger | When attempts may be abandoned |
//! | [`StartConditions`] | Holders of locks, rates, reserved quotas | Whether a queued task may start |
//! | [`Values`] | Uploads, and the stored large values | Which references count, and what is deleted |
//!
//! [`JobCatalog`] has the definitions of jobs, and `dependencies` has the queries that need only the
//! database. `cargo xtask check graph` limits the number of the engine's methods.
//!
//! # Controllers
//!
//! The engine neither imports nor calls a controller. Controllers read its [events](task_store::TaskEvent),
//! query it through `&Engine`, and change it through [`Control`]. `controller-interface.txt` lists the
//! methods of these two types that they may call.
//!
//! However, the engine knows the controllers' records, and has the rules that cannot wait for an event. Some
//! events, such as `RunReady`, exist for one controller.
//!
//! | Subject | The engine |
//! |---|---|
//! | Runs | Holds their locks, enforces their timeouts, cancels their steps, expires gates, delays reboots |
//! | Jobs | Keeps their definitions, validates parameters, copies the definition into each run |
//! | Workflows | Stores their decisions and payloads, limits their space in the log |
//! | Schedules | Enforces overlap locks, also across renames, and knows which workers declare them |
//! | Failure hooks | Gives them slots, and stores the variables that they inherit |
//!
//! # Invariants
//!
//! **Invariant:** an attempt number is never reused, even if no runner started the attempt.
//!
//! **Invariant:** a fenced attempt is followed by another only when (a) its runner has confirmed that it is not running, (b)
//! every right to run that its runner may hold has expired and the task's disconnect tolerance has passed since, with an
//! allowance for drift, (c) a later incarnation of that runner has reported that its predecessor's attempts are terminated, or
//! (d) an operator has released the node.
//!
//! **Invariant:** a timeout releases a fenced attempt only after this node's ledger has recorded the abandonment, which it does
//! not do while a failsafe promise may be in force (`fences::abandonment`).
//!
//! **Invariant:** a node that is not a member keeps its attempts while it sends heartbeats, and is given no new ones.
//!
//! **Invariant:** no heartbeat renews a right to run while the log may contain its revocation.
//!
//! **Invariant:** every start to a node that sends heartbeats is resolved. If the leader's calls fail, the node is quarantined,
//! and its unconfirmed starts are revoked through the heartbeat responses (`fences::unconfirmed`).
//!
//! **Invariant:** if a node has reported processes that it lacks permission to terminate, no timeout releases their attempt.
//!
//! **Invariant:** a task whose success was acknowledged to its runner is never run again. It becomes `succeeded` even if it was
//! already lost, dead or cancelled. No other final state changes without a request.
//!
//! **Invariant:** a hook slot holds only a hook. The use of hook slots is derived from the open attempts and is not stored.
//!
//! **Invariant:** retention changes no outcome. The final state of a purged task is written before its tombstone, and a task that
//! reuses an expired ID never takes an outcome or output that a node has retained under that ID.
//!
//! **Invariant:** the ID and the range of a batch are committed before the archive receives it, so every leader writes a batch
//! under the same name (`engine::archive`).
//!
//! **Choice:** a lost attempt counts as an attempt. A task may lose up to `max(retries, 3)` before it is dead, so that a task
//! without retries survives a lost node, and a task that crashes its nodes eventually finishes. Attempts that no runner started
//! do not count.

mod dependencies;
mod dependency_order;
mod describe;
mod effect;
mod engine;
mod errors;
mod fences;
mod incomplete;
mod job_catalog;
mod latest;
mod log_space;
mod nominal;
mod repetition;
mod settings;
mod start_conditions;
mod suspects;
#[cfg(test)]
mod tests;
mod unsuitable;
mod values;
mod workers;

pub use placement::Now;

pub use self::dependencies::cancelled::with_cancelled_dependents;
pub use self::dependencies::{failed_task_of, restorable_dependency, unmet_dependency};
pub use self::dependency_order::dependencies_first;
pub use self::describe::{
    Explanation, attribution, bounded, by_clause, cause_of, label, lacks_value, last_end, leftovers_clause,
    span, why_finished,
};
pub use self::effect::Effect;
pub use self::engine::Engine;
pub use self::engine::admission::check_record_size;
pub use self::engine::control::runs::RunClaim;
pub use self::engine::control::{Annotation, Control};
pub use self::engine::hook_dispatch::HOOK_LIMIT;
pub use self::engine::hook_environment::{Inherited, json_bytes};
pub use self::engine::maintenance::Maintenance;
pub use self::engine::operations::stamp;
pub use self::engine::reboots::Reboots;
pub use self::engine::requeue::Unmet;
pub use self::engine::restore::{RestoreOptions, deferral};
pub use self::engine::submission_batch::SubmissionBatch;
#[cfg(any(test, feature = "testing"))]
pub use self::engine::testing;
pub use self::errors::{Rejection, UnsupportedKind, invalid, superseded};
pub use self::fences::abandonment::may_overlap;
pub use self::fences::{FRESH_HEARTBEATS, Fences};
pub use self::incomplete::{InStart, InView, Incomplete};
pub use self::job_catalog::{Definition, JobCatalog};
pub use self::latest::Latest;
pub use self::log_space::backpressure::lost_results;
pub use self::log_space::workflows::{Applicant, Shortage};
pub use self::log_space::{LogSpace, LogState};
pub use self::nominal::nominal_time;
pub use self::settings::{OnFailure, Settings, ValueLimits};
pub use self::start_conditions::StartConditions;
pub use self::start_conditions::demand::Demand;
pub use self::start_conditions::locks::lock_key;
pub use self::unsuitable::why_unsuitable;
pub use self::values::starts::need_of;
pub use self::values::{Values, reject_reference};
pub use self::workers::deployments::{Deployment, Deployments};
pub use self::workers::outcomes::error_summary;
pub use self::workers::{WorkerSync, Workers};
