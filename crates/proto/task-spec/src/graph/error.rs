//! Errors in the dependencies of tasks.

use super::AFTER_MAX;

/// Reason why [`build`](super::build) rejects a graph.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BuildError {
    /// The `ref` or the dependencies of one task are invalid.
    #[error("{place}: {problem}")]
    Task {
        /// Location of the task, such as `line 2` or `tasks[1]`.
        place: String,
        /// The task's error.
        problem: InvalidTask,
    },
    /// Several tasks depend on each other. Contains their locations, such as `lines 2, 5`.
    #[error("{0} form a dependency cycle")]
    Cycle(String),
}

/// Error in the `ref` or the dependencies of one task in a graph.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidTask {
    /// An earlier task has the same `ref`.
    #[error("\"ref\" {name:?} is already used by {other}")]
    DuplicateRef {
        /// The repeated `ref`.
        name: String,
        /// Location of the earlier task, such as `line 2`.
        other: String,
    },
    /// Two names in `after` refer to the same task. The value is the later name.
    #[error("\"after\" lists the same task twice, the second time as {0:?}")]
    RepeatedDependency(String),
    /// A name in `after` is neither a `ref` nor an ID.
    #[error("\"after\" {name:?} is neither a \"ref\" in this {noun} nor a full task ID")]
    UnknownDependency {
        /// The unknown name.
        name: String,
        /// Origin of the graph: `file` or `request`.
        noun: &'static str,
    },
    /// A pattern in `after` matches no other task.
    #[error("\"after\" {name:?} does not match any \"ref\" in this {noun}")]
    UnmatchedPattern {
        /// The pattern, such as `copy-*`.
        name: String,
        /// Origin of the graph: `file` or `request`.
        noun: &'static str,
    },
    /// The task's dependencies exceed a limit.
    #[error(transparent)]
    TooManyDependencies(TooManyDependencies),
    /// The task is its own dependency.
    #[error("the task depends on itself")]
    SelfDependency,
}

/// The limit that the dependencies of a task exceed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TooManyDependencies {
    /// The limit for one task.
    #[error("the task has {count} dependencies; the limit is {AFTER_MAX}")]
    OfTask {
        /// Number of the task's dependencies.
        count: usize,
    },
    /// The limit for all tasks of a graph.
    #[error(
        "the total number of dependencies exceeds the limit of {limit}: add a task of \
         kind noop that depends on a group of tasks, and make the other tasks depend on that \
         task instead"
    )]
    OfGraph {
        /// The limit for the graph's [`Source`](super::Source).
        limit: usize,
    },
}

/// Error for a dependency that is not given by ID, in a task that is not part of a graph.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid value {name:?} for \"after\": expected a full task ID")]
pub struct NotTaskId {
    /// The rejected name.
    pub name: String,
}
