//! `taskd doctor`: finds misconfigurations of a machine and its cluster before they cause trouble, and changes nothing.
//!
//! ```text
//!   files, system calls ─┐                ┌─ settings
//!   nodes               ─┼─► facts ──► judges ──► Report: findings, what is fine, what could not be checked
//!   ZooKeeper           ─┘
//! ```
//!
//! **Invariant:** facts come from small readers in `facts`, and only `examine`, `node`, `coordination` and `settings` call them.
//! Judges are pure functions.
//!
//! **Invariant:** every reader has a deadline, and all of them run at once.
//!
//! **Invariant:** a sound cluster has no findings, also in a container, as a normal user, or on a machine with one disk. What this
//! process may not see is reported as unchecked, with the reason.
//!
//! **Invariant:** no input causes a panic. The lints below reject unchecked arithmetic and indexing.

#![cfg_attr(
    not(test),
    warn(
        clippy::arithmetic_side_effects,
        clippy::expect_used,
        clippy::indexing_slicing,
        clippy::panic,
        clippy::string_slice,
        clippy::unreachable
    )
)]

mod settings;
pub use judge::data::keeper_disk_bytes;
pub use settings::Settings;

mod report;
pub use report::{Finding, Fine, Note, Report, Severity, Unchecked};

mod examine;
pub use examine::{everything, machine};

mod coordination;
mod facts;
mod judge;
mod node;
mod protected;
mod schedule_owners;
