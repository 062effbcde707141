//! The leader's record of the attempts that may be running, and of the time for which they may run, without I/O.
//!
//! [`Attempts`] indexes open attempts by node and incarnation, [`Fence`] computes when an unresponsive holder must have
//! terminated them, and [`Sessions`] tracks the workers among the holders. [`retry`] decides what follows an unsuccessful
//! attempt. The crate modifies no task; the task engine acts on these records.

mod attempt;
mod attempts;
mod checkpoints;
mod fence;
pub mod retry;
mod sessions;

pub use self::attempt::{Budget, Open, Sent, attempt_id};
pub use self::attempts::{Adoption, Attempts, Held};
pub use self::checkpoints::Checkpoints;
pub use self::fence::{Fence, millis};
pub use self::sessions::{OpenSync, SESSIONS_MAX, Sessions, Worker, WorkerId, worker_name};
