//! The controller of runs: tasks without attempts, whose steps are further tasks. [`jobs::Run`] decides which steps start,
//! except in a workflow, where a worker does.
//!
//! ```text
//!  queued ──locks free──▶ running ──all steps finished──▶ succeeded, failed
//!    ▲                       └─cancel, timeout─▶ cancelling ──cleanups finished──▶ cancelled, timed_out
//!    └── retry: the next round
//! ```
//!
//! The log has the run's definition and the tasks of its steps. A new leader rebuilds everything else from these. ADR 23 has the
//! rationale.
//!
//! **Invariant:** a run other than a workflow acts only on changes that were handed to the log in an earlier turn. Whichever prefix of the log survives,
//! it contains the cause of each step and of the run's final state.
//!
//! **Invariant:** a run holds its locks, and counts as unfinished for its schedule, until all of its tasks have finished.
//!
//! **Invariant:** a run that has started finishes only after its cleanups, unless an operator skips them. A resumed run completes
//! the remaining cleanups in a round of their own, so no other round begins with a setup in effect.

mod active;
mod configure;
mod context;
mod duration;
mod finish;
mod gates;
mod inputs;
mod leftovers;
mod load;
mod node_selection;
mod nodes;
mod reboots;
mod resume;
mod rounds;
mod setups;
mod steps;
mod summary;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod views;
mod visits;
mod workflows;
mod workspaces;

use std::collections::{BTreeMap, BTreeSet};

use clock::Instant;
use placement::{BackfillUsage, LockQueue};
use proto::TaskId;
use task_store::EventCursor;

use self::active::Active;
use self::nodes::Roster;
use self::workflows::Workflows;

pub use self::configure::{configure_jobs, current_jobs, examine_jobs};
pub use self::gates::{signal, wake, why_gate};
pub use self::nodes::{Health, NodeLoss};
pub use self::reboots::why_reboot;
pub use self::resume::kept_before_rollback;
pub use self::views::{archived_run, job_list};
pub use self::workflows::{ExceededLimit, next_replay, workflow_problems, workflow_status};
pub use self::workspaces::workspace_states;

/// A run's position in the order of submission, and its ID.
type Position = (u64, TaskId);

/// The leader's in-memory state of jobs and runs.
#[derive(Debug, Default)]
pub struct Runs {
    cursor: EventCursor,
    active: BTreeMap<TaskId, Box<Active>>,
    workflows: Workflows,
    /// Runs that may be able to start, to create a task or to finish.
    due: BTreeSet<Position>,
    /// Runs that are advanced again at the next scan.
    postponed: BTreeSet<Position>,
    pass: Option<rounds::Pass>,
    /// Finished step tasks whose outcomes have not been applied to their runs.
    ended: Vec<TaskId>,
    /// Queued runs, by the key of the lock that they wait for.
    parked: BTreeMap<String, LockQueue<Position>>,
    /// Keys in `parked` that have been released.
    released: BTreeSet<String>,
    roster: Roster,
    backfills: BackfillUsage,
    /// Runs that may have left setups in effect.
    leftovers: leftovers::Leftovers,
    /// The value of [`Fleet::boots_seen`](placement::Fleet::boots_seen) when the setups were last reviewed.
    boots_seen: u64,
    next_scan: Instant,
}
