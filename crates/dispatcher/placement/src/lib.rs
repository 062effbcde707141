//! The order of waiting tasks, the conditions that they wait for, and the choice of their nodes, without I/O.
//!
//! ```text
//!  task ─▶ Need ─▶ Queue ──peek──▶ Rates ─▶ Fleet::best ─▶ node or worker
//!                    ▲                         │
//!                    └── parked until a suitable node has a free slot
//! ```
//!
//! The crate changes no task. The task engine feeds these indices and acts on their results.

mod backfill_usage;
mod fleet;
mod hook_slots;
mod members;
mod now;
mod queue;
mod rates;
mod requests;
mod requirements;
mod waiting;

pub use self::backfill_usage::BackfillUsage;
pub use self::fleet::calls::CallEnd;
pub use self::fleet::quarantine::Quarantine;
pub use self::fleet::revocation::Revocation;
pub use self::fleet::runner::Runner;
pub use self::fleet::suspects::Trial;
pub use self::fleet::workers::Seat;
pub use self::fleet::{Fleet, Occupancy};
pub use self::hook_slots::{Command, HookSlots, hook_account, occupied};
pub use self::members::MemberInfo;
pub use self::now::Now;
pub use self::queue::lock_queue::LockQueue;
pub use self::queue::need::{Avoids, Label, Need, Place};
pub use self::queue::parked::Parked;
pub use self::queue::rounds::Share;
pub use self::queue::{ClassId, Head, Next, Queue, SPACE_KEY_PREFIX};
pub use self::rates::{Delay, KEYS_MAX, Rates, queue_limit};
pub use self::requests::{Batch, Query, QueryError, QueryResponse, StartResult};
pub use self::requirements::{extract_requirements, lacks_requirements, requires_capabilities};
pub use self::waiting::{Completion, Timer, Waiting};
