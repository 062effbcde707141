//! The rules of failsafe mode, without I/O. ADR 25 explains why they are safe.
//!
//! ```text
//!  holder ── trial, then binding request ──▶ every node on the roster: Ledger::promise
//!     ▲                                                 │ blocks
//!     └── conclude: all have promised ◀──┘              ├─ Ledger::claim    (taking a service)
//!                                                       └─ Ledger::give_up  (abandoning attempts)
//! ```
//!
//! **Invariant:** a node never takes what it has promised, and never promises a service that it has claimed.
//!
//! **Invariant:** a node promises only if the holder's request also goes to every node in its copy of the [`Roster`].
//!
//! **Invariant:** a node takes nothing until it is admitted in its current session.
//!
//! **Invariant:** no change of the roster removes its last admitted node, unless that node has stopped promising.

mod access;
mod digest;
mod ledger;
mod renewal;
mod roster;
mod round;
mod succession;

use std::time::Duration;

pub use access::{Access, Promisers, Promises, SharedLedger};
pub use digest::digest;
pub use ledger::{Blocked, Ledger, Settings, Standing};
pub use renewal::Renewal;
pub use roster::{Departure, Entry, Registration, Roster, SPONSORS_MIN};
pub use round::conclude;
pub use succession::{Owner, Succession};

/// The duration of a promise for a virtual IP service.
pub const SERVICE_PROMISE: Duration = Duration::from_secs(2);

/// The longest time for which addresses may remain in the holder's kernel after its promises have expired.
pub const SERVICE_GRACE: Duration = Duration::from_secs(2);

/// The largest roster with which failsafe mode works. Every holder connects to every node.
pub const ROSTER_MAX: usize = 100;
