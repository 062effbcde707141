//! The rules of jobs, without I/O: which definitions and parameters are valid, and which tasks a run creates next.
//!
//! ```text
//!  Job ──check──▶ problems
//!   │
//!   ├─ params::resolve ─▶ Run ──next_ready──▶ prepare ──next_start──▶ task ──▶ TaskSpec
//!   │                      ▲
//!   └──────────────────────┴── record: a step's task was created, or has finished
//! ```
//!
//! A [`Run`] is not stored. The leader rebuilds it from the definition and from the tasks that the run has created.
//!
//! **Invariant:** a step starts only after all of its dependencies have finished and meet their conditions.
//!
//! **Invariant:** a cleanup depends on every step that relies on its setup, and has one task for each started task of that setup.
//!
//! **Invariant:** the first outcome that is recorded for a task is final, so the decisions that follow from it never change.
//!
//! **Invariant:** a value fills a whole argument or a whole JSON string. It is never concatenated with other text, except in the
//! key of a lock, and never searched for further placeholders.
//!
//! | module | contents |
//! |---|---|
//! | `check`, [`params`] | validation of definitions and of parameters |
//! | `placeholder` | the syntax of placeholders |
//! | `selectors` | parameters in labels and locks |
//! | `json` | selection of parts of JSON values, without changing their text |
//! | `run` | the states of the steps; its submodules add values, tasks, branches, cleanups, rollbacks, nodes and the choice of steps to repeat |

mod check;
mod json;
pub mod params;
mod placeholder;
mod run;
mod selectors;

pub use check::{
    NODES_MAX, Problem, add_implied_dependencies, check, is_plain_argument, repetition_warnings,
    required_feature, runs_commands, warnings,
};
pub use placeholder::{Placeholder, Source, is_param_name, is_step_name};
pub use run::tasks::CLEANUP_PRIORITY;
pub use run::{
    Counts, Input, InputError, Mode, Outcome, Results, Run, StepError, StepId, UnusableResult, outline,
    result_by_node, with_skipped_nodes,
};
pub use selectors::{LockConflict, check_locks, run_locks};
