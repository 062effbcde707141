//! Checks recorded histories against taskd's guarantees, without I/O. The fault suites and taskd's
//! integration tests record the histories.
//!
//! | Module | Checks |
//! |---|---|
//! | [`history`] | Leadership, leases and shutdowns, from the facts that the nodes record |
//! | [`tasks`] | Attempts, locks, dependencies and ticks, from the lines that the tasks record |

pub mod history;
pub mod journal;
pub mod tasks;
