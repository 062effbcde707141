//! Roles of callers.

/// Rights of a caller. Each role includes the rights of the lower ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, strum::Display)]
#[strum(serialize_all = "snake_case")]
pub enum Role {
    /// The caller has no rights.
    Denied,
    /// The caller may view the cluster and the states and outcomes of tasks, but not their content.
    Reader,
    /// The caller may also submit tasks, and read and modify its own.
    Submitter,
    /// The caller has all rights.
    Operator,
}
