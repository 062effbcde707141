//! The controllers that react to the outcomes of tasks.
//!
//! ```text
//!  TaskEvent ─┬─▶ Notices ─▶ a stored notice for each matching target, which the `notify` crate delivers
//!             └─▶ Hooks ───▶ a hook and a callback for each failed task, and a Failure for the FailureLog
//! ```
//!
//! **Invariant:** a notice is written before the change that it reports. If only the notice survives, the next leader reports the
//! event again, so each event is reported at least once.

mod common_errors;
mod conditions;
mod deadlines;
mod events;
mod expiries;
mod failures;
mod hooks;
mod outbox;
mod reasons;
mod routing;
mod stalls;
mod suspensions;
mod targets;
#[cfg(test)]
mod tests;
mod unmatched;

use std::collections::BTreeMap;

use proto::TaskId;
use proto::notify::Route;
use task_store::EventCursor;

use self::conditions::Conditions;
use self::deadlines::Deadlines;
use self::outbox::Outbox;
use self::suspensions::Suspensions;

pub use self::conditions::TRACKED_MAX as CONDITIONS_MAX;
pub use self::failures::{Failure, FailureLog, HookError};
pub use self::hooks::Hooks;
pub use self::outbox::TOTAL_MAX as PENDING_MAX;
pub use self::unmatched::unmatched;

/// The leader's in-memory state of notifications.
#[derive(Debug, Default)]
pub struct Notices {
    cursor: EventCursor,
    /// The tasks that have finished in this turn.
    finished: Vec<TaskId>,
    routes: BTreeMap<String, Route>,
    outbox: Outbox,
    late: Deadlines,
    overlong: Deadlines,
    /// The next check of each active run for steps that do not start.
    stalls: Deadlines,
    conditions: Conditions,
    suspensions: Suspensions,
}
