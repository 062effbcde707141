//! The task document: a flat set of options with the same names in every input format.
//!
//! ```text
//! flags ─────────┐
//! batch file ────┤ iterate over
//! schedule TOML ─┼── options() ──► Document ──validate──► TaskSpec ──► graph: names become ids
//! HTTP ──────────┘       ▲                                   ▲
//!                   options.rs ──► builder methods ──────────┘
//!                        └───────► JSON Schema, OpenAPI, the table in docs/reference/task-schema.md
//! ```
//!
//! **Invariant:** an option is declared once, in `options.rs`. A format knows the [`Shape`]s and [`Form`]s of values, and no
//! individual option except `kind`, `payload`, `command`, `job`, `param` and `after`.
//!
//! **Invariant:** input that a release accepted keeps its result. [`released`] has the earlier spellings, and never grows.
//!
//! | module | contents |
//! |---|---|
//! | `options` | the declaration of all options |
//! | `declare` | [`TaskOption`], and the macro that expands the declaration |
//! | `authorize` | the tasks that a role or grant permits |
//! | [`search`] | the tasks that a search finds for a caller |
//! | `syntax` | values as text: numbers, durations, sizes |
//! | `document` | [`Document`]: validation, and conversion to and from `TaskSpec` |
//! | [`json`], [`raw`] | the document as JSON, read in bounded memory |
//! | [`released`] | spellings of earlier releases |
//! | [`graph`] | tasks that refer to each other by name |
//! | `requirements` | [`Requirements`]: the user and capabilities that a command needs from its node |
//! | `schema` | the JSON Schema and the table of options |

pub mod authorize;
mod declare;
mod document;
pub mod graph;
pub mod json;
mod options;
pub mod raw;
pub mod released;
mod requirements;
#[cfg(any(test, feature = "schema"))]
mod schema;
pub mod search;
mod syntax;

pub use declare::{Scope, Shape, TaskOption};
pub use document::{Document, Invalid, InvalidValue};
pub use options::{command, option, options, spec};
pub use requirements::Requirements;
#[cfg(any(test, feature = "schema"))]
pub use schema::schema;
pub use syntax::{Form, InvalidDuration, InvalidSize, months_warning, parse_duration, parse_size};

/// Kind of the tasks that run commands.
pub const EXEC: &str = "exec";
