//! `taskd doctor`: finds misconfigurations of a machine and its cluster before they cause failures, and changes nothing.
//!
//! ```text
//!   files, system calls ─┐                ┌─ settings
//!   nodes               ─┼─► facts ──► checks ──► Report: findings, passed checks, skipped checks
//!   ZooKeeper           ─┘
//! ```
//!
//! **Invariant:** facts come from small readers in `facts`, and only `examine`, `node`, `coordination`, `schedule_owners` and
//! `settings` call them. The checks in `checks` are pure functions.
//!
//! **Invariant:** every reader has a deadline, and readers run concurrently.
//!
//! **Invariant:** a correctly configured cluster has no findings, even in a container, as an unprivileged user, or on a machine
//! with one disk. Anything that this process cannot inspect is reported as unchecked, with the reason.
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
pub use checks::data::keeper_disk_bytes;
pub use settings::Settings;

mod report;
pub use report::{Finding, Fine, Note, Report, Severity, Unchecked};

mod examine;
pub use examine::{everything, machine};

mod checks;
mod coordination;
mod facts;
mod node;
mod protected;
mod schedule_owners;
