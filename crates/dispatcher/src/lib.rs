//! The leader's dispatcher: owns the task database, gives tasks to runners, and records what becomes of them.
//!
//! ```text
//!  Recovering ──recover──▶ Dispatching ──drain──▶ Draining ──stop──▶ Stopped
//!      │ replay, first record,                        │ nothing new; outcomes
//!      ▼ inventories of the runners                   ▼ are still recorded
//!  RecoverFailure (everything closed again)
//!
//!  Handle ─▶ events ─▶ driver (owner loop) ─▶ core (no IO) ─▶ changes ─▶ log ─▶ commit
//!     ▲                    ▲                                                    │
//!     └──── replies ───────┴──── starts, questions to runners ◀── released ◀────┘
//! ```
//!
//! One value is one term of leadership: [`Dispatcher::new`] takes the term, [`Dispatcher::recover`] makes it serve, and a
//! [`Handle`] sends requests to it. The driver alone touches the core, hands it the time, and never awaits a call or a commit
//! inline. The core's state has several owners with private fields: the task database ([`task_store`]), the queue, open attempts,
//! waiting tasks, the fleet of runners, the sessions of workers, schedules, runs and notices. Each sequence that touches several of
//! them is a method of the core, in a file of its own under `core/`. No code outside of that module can modify them.
//!
//! **Invariant:** nothing is acknowledged, sent or shown before the changes that it depends on have committed. The
//! core is ahead of the log, so the driver holds replies and calls back until the commit of the turn that decided them.
//!
//! **Invariant:** an attempt number is never used twice, not even when no runner began it.
//!
//! **Invariant:** a fenced attempt is followed by another only when (a) its runner has said, for good, that nothing of
//! it runs, (b) every right to run that its runner may hold has expired and the task's disconnect tolerance has passed since,
//! with an allowance for drift, (c) a later incarnation of that runner has said that its predecessor's attempts are ended, or (d) an
//! operator has released the node.
//!
//! **Invariant:** the passing of time frees a fenced attempt only after this node's ledger has recorded the abandonment, which it
//! does not do while a failsafe promise may be in force (`core::abandonment`).
//!
//! **Invariant:** a node that is not a member keeps its attempts while it sends heartbeats, and is given no new ones.
//!
//! **Invariant:** no heartbeat renews a right to run while the log may contain its revocation.
//!
//! **Invariant:** every start to a node that sends heartbeats is resolved. If the leader's calls fail, the node is quarantined, and
//! its unconfirmed starts are revoked through the heartbeat responses (`core::revocations`).
//!
//! **Invariant:** where a node has told a leader of processes that it may not end, the passing of time alone does not free their attempt.
//!
//! **Invariant:** a task whose success was acknowledged to its runner is never run again. It becomes `succeeded` even
//! if it had been given up as lost, dead or cancelled. No other final state changes without a request.
//!
//! **Invariant:** outside of the lease no heartbeat is answered, no attempt is started and none is given up.
//!
//! **Invariant:** a tick of a schedule is one task under every leader: its id follows from the schedule's and from the
//! tick, and the schedule's progress is written behind the tasks of its ticks.
//!
//! **Invariant:** the hook of a failed task is one task under every leader: it is written in front of the record that marks the
//! failure as handled.
//!
//! **Invariant:** a hook slot holds only a hook. The use of hook slots follows from the open attempts and is not stored.
//!
//! **Invariant:** a run acts only on outcomes that precede its actions in the log (`core::runs`), and a notice precedes the change
//! that it reports (`core::notices`).
//!
//! **Invariant:** retention changes no outcome. The final state of a purged task is written in front of its tombstone, and a task
//! that reuses an expired id never takes an outcome or output that a node has retained under that id.
//!
//! **Invariant:** the ID and the range of a batch are committed before the archive receives it, so every leader writes a batch under
//! the same name (`core::archive`).
//!
//! **Choice:** a lost attempt counts as an attempt. A task may lose up to `max(retries, 3)` before it is dead, so that
//! one without retries survives a lost node, and one that takes its nodes down comes to an end. Starts that no runner began do
//! not count.

mod phase;
pub use phase::machine::{
    Dispatcher, Dispatching, Draining, EDGES, MERMAID, Phase, PhaseId, Recovering, Stopped,
};

mod lifecycle;
pub use lifecycle::{RecoverFailure, Report};

mod config;
pub use config::{OnFailure, Options};
pub use task_store::Retention;

mod members;
pub use members::MemberInfo;

mod handle;
pub use dependency_order::dependencies_first;
pub use handle::Handle;
pub use handle::restore::{failure_group, is_restorable};

mod event;

mod metrics;
pub use crate::metrics::Metrics;

mod clients;
pub use clients::{ConnectError, Runners};

pub mod storage;

mod standby;
pub use standby::{Standby, StandbyDatabase, StandbyError};

mod fenced_log;

mod dependency_order;
mod driver;

// What the modules below speak of: attempts, the time, and effects.
mod attempt;
mod bodies;
mod effect;
mod failures;
mod outcome;
mod retry;
mod users;
pub use users::asks_for_abilities;

mod sessions;
pub use sessions::worker_name;

// The owners of the term's state, each with private fields.
mod archive_grace;
mod attempts;
mod changes;
mod checkpoints;
mod fence;
mod fleet;
mod hook_slots;
mod queue;
mod rates;
mod throughput;
mod waiting;
mod watch;

// The core, and its sequences that touch several owners.
mod core;
pub use crate::core::{Configuration, Examined, Gauges, NodeGauge, RestoreOptions, RunnerSeen, StallCause};

#[cfg(test)]
mod tests;
