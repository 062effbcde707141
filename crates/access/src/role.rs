//! Roles of callers.

/// Rights of a caller. Each role includes the rights of the lower ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, strum::Display)]
#[strum(serialize_all = "snake_case")]
pub enum Role {
    /// The caller may do nothing.
    Denied,
    /// The caller may look at the cluster and see that tasks run and how they end, but no task's content.
    Reader,
    /// The caller may also submit tasks, and change and read those that are its own.
    Submitter,
    /// The caller may do everything.
    Operator,
}
