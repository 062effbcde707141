//! Failpoints: faults that tests enable inside of the production code.
//!
//! An injected *bug* ([`Bug`]) disables one protection, to verify that the test suite detects it. At a *point*
//! ([`Failpoints::pass`], [`Failpoints::hold`]), a component can be made to hang or to wait. The *history*
//! ([`Failpoints::record`]) lists facts for a checker that runs after the test.
//!
//! **Invariant:** without the cargo feature `enabled`, which only dev-dependencies enable, [`Failpoints`] is a zero-sized type,
//! all of its methods are empty, and [`Failpoints::injects`] is `false` at compile time. A production build therefore cannot
//! inject anything, and rejects a specification.
//!
//! A specification is a list of items, separated by `;`:
//!
//! | Item | Effect |
//! |---|---|
//! | `plant:no-lease` | injects the bug `no-lease` |
//! | `wedge:runner.run` | blocks the thread that reaches the point `runner.run` forever |
//! | `block:runner.boot=3s` | blocks the thread for this time (`ms` or `s`) |
//! | `hold:dispatcher.recover=2s` | delays the future that reaches the point by this time; without a time, forever |
//! | `stop:quorum@17` | requests the node's stop at the 17th poll of the component `quorum` |
//!
//! `@N` after a point selects its Nth hit; the default is the first.

mod bug;
#[cfg(any(test, not(feature = "enabled")))]
#[cfg_attr(
    feature = "enabled",
    expect(dead_code, unreachable_pub, reason = "only its tests are compiled then")
)]
mod disabled;
#[cfg(feature = "enabled")]
mod enabled;
#[cfg(feature = "enabled")]
mod spec;

pub use bug::Bug;
#[cfg(not(feature = "enabled"))]
pub use disabled::Failpoints;
#[cfg(feature = "enabled")]
pub use enabled::Failpoints;

/// Environment variable with the specification for [`Failpoints::from_env`].
pub const SPEC_VAR: &str = "TASKD_FAILPOINTS";

/// Environment variable with the path of the file to which [`Failpoints::from_env`] appends the history.
pub const HISTORY_VAR: &str = "TASKD_FAILPOINTS_HISTORY";

/// Error for a specification that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SpecError {
    /// Faults or a history were requested, but this is a production build, which supports neither.
    #[error(
        "{SPEC_VAR} and {HISTORY_VAR} are for tests, and this build does not support fault injection: \
         unset them"
    )]
    Unarmed,
    /// One item of the specification is not valid.
    #[error("\"{item}\" in {SPEC_VAR} is invalid: {why}")]
    Item {
        /// Text of the invalid item.
        item: String,
        /// Description of the error.
        why: String,
    },
    /// The history's file cannot be opened.
    #[error("cannot write the history to {path}: {why}")]
    History {
        /// Path of the file.
        path: String,
        /// Description of the error.
        why: String,
    },
}
