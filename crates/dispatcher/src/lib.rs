//! The leader's dispatcher: owns the task database, assigns tasks to runners, and records their outcomes.
//!
//! ```text
//!  Recovering ──recover──▶ Dispatching ──drain──▶ Draining ──stop──▶ Stopped
//!      │ replay, first record,                        │ nothing new; outcomes
//!      ▼ inventories of the runners                   ▼ are still recorded
//!  RecoverFailure (everything closed again)
//!
//!  Handle ─▶ events ─▶ driver (owner loop) ─▶ core (no IO) ─▶ changes ─▶ log ─▶ commit
//!     ▲                    ▲                                                    │
//!     └──── replies ───────┴──── starts, queries to runners ◀──── released ◀────┘
//! ```
//!
//! Each dispatcher serves one term of leadership: [`Dispatcher::new`] takes the term, [`Dispatcher::recover`] starts serving, and
//! a [`Handle`] sends requests to it. The driver has exclusive access to the core, supplies the time, and never awaits a call or
//! a commit inline. The core combines the [`task_engine`] with the controllers [`schedules`], [`runs`] and [`notices`], whose
//! crates list their own invariants.
//!
//! **Invariant:** nothing is acknowledged, sent or shown before the changes that it depends on have committed. The core is ahead
//! of the log, so the driver defers replies and calls until the commit of the turn that decided them.
//!
//! **Invariant:** without the lease, no heartbeat is acknowledged, and no attempt is started or abandoned.

mod phase;
pub use phase::machine::{
    Dispatcher, Dispatching, Draining, EDGES, MERMAID, Phase, PhaseId, Recovering, Stopped,
};

mod lifecycle;
pub use lifecycle::{RecoverFailure, Report};

mod config;
pub use config::{Config, Options};

mod handle;
pub use handle::Handle;
pub use handle::restore::{error_texts, failure_group, is_restorable};

mod event;

mod metrics;
pub use crate::metrics::Metrics;

mod output;
pub use output::LiveOutput;

mod clients;
pub use clients::{ConnectError, Runners};

pub mod storage;

mod standby;
pub use standby::{Standby, StandbyDatabase, StandbyError};

mod fenced_log;

mod driver;

mod bodies;

mod changes;
mod throughput;
mod watch;

mod core;
pub use crate::core::{Configuration, Examined, Gauges, NodeGauge, RunnerSeen};

pub use attempts::worker_name;
pub use live_output::{OutputUsage, archived_stream};
pub use placement::{MemberInfo, requires_capabilities};
pub use schedules::StallCause;
pub use task_engine::{Maintenance, OnFailure, Reboots, RestoreOptions, ValueLimits, dependencies_first};
pub use task_store::Retention;

#[cfg(test)]
mod tests;
