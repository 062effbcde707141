//! Explains the health of a cluster for `taskd cluster status`: the problem, its duration, the next automatic step, and a hint.
//!
//! ```text
//!  this node's state ──────────────────────────────► StatusInput ──► complete ──► ClusterStatus
//!  responses of members ──► adopt_members, merge_response ──┘   └──► why_no_leader, health checks
//! ```
//!
//! **Invariant:** every function is pure. The node collects the facts, including the time, and passes them as plain data.
//!
//! **Invariant:** an unhealthy cluster always has a hint. A hint has a command only if that command needs no shell quoting.
//!
//! **Invariant:** a cluster is not healthy without a recent response from the leader's dispatcher.
//!
//! `snapshots/` shows the messages for each situation.
//!
//! | module | contents |
//! |---|---|
//! | [`input`] | the facts |
//! | `members` | merges the responses of other members into the facts, and completes the members' rows |
//! | `summary` | [`complete`]: the cluster's health, summary and hint |
//! | `condition` | this node's description of its own state |
//! | `leaderless` | the reason why a cluster has no leader |
//! | `problems`, `stalls`, `encryption`, `log_space` | problems of a cluster that has a leader |
//! | `ensemble` | ZooKeeper's failed servers, and the effect of a maintenance on its quorum |
//! | `paths` | blocked connections between ZooKeeper's servers |
//! | `clocks` | skewed clocks |
//! | `expiry` | certificates that expire soon |
//! | `exclusion` | members that are denied or lack required TLS |
//! | `stalled_work` | schedules and tasks that do not start |
//! | `archive`, `values` | failures, gaps and differing settings of the archive, and its large values |
//! | `failsafe` | the availability of failsafe mode, and nodes that are not admitted to the roster |
//! | `notifications` | targets that cannot deliver or that match nothing |
//! | `nodes_only` | [`nodes_only()`]: the status without the problems of applications |
//! | `notes` | facts that are not problems |
//! | [`health`] | liveness, readiness and leadership checks |
//! | `message` | the texts that nodes parse in each other's status |
//! | `finding`, `suggestion`, `phrases` | the building blocks of messages |

pub mod health;
pub mod input;

mod archive;
mod clocks;
mod condition;
mod encryption;
mod ensemble;
mod exclusion;
mod expiry;
mod failsafe;
mod finding;
mod leaderless;
mod log_space;
mod members;
mod message;
mod nodes_only;
mod notes;
mod notifications;
mod paths;
mod phrases;
mod problems;
mod stalled_work;
mod stalls;
mod suggestion;
mod summary;
#[cfg(test)]
mod tests;
mod values;

pub use ensemble::{QuorumImpact, missing_redundancy, quorum_impact, redundancy, tolerated_failures};
pub use expiry::{certificates, client_facing_certificates, expiry_warning};
pub use failsafe::failsafe_status;
pub use members::{adopt_members, merge_response};
pub use message::{MemberNote, MemberRole};
pub use nodes_only::nodes_only;
pub use notifications::target_problems;
pub use paths::omitted_probes;
pub use phrases::server_state;
pub use stalls::STARVED_COMPONENT;
pub use suggestion::is_plain;
pub use summary::{complete, why_no_leader};
pub use values::{ValuesShortage, values_shortage};
