//! Tests the two compatibility guarantees against the artifacts in `tests/released/`: (1) code and configuration written for a
//! release keep working, and (2) data stored by a release remain fully readable.
//!
//! | Module | Subject |
//! |---|---|
//! | `stored` | a data directory and a snapshot open, with unchanged contents |
//! | `archive` | archived tasks and their output are readable, also after a rollback |
//! | `workspace` | a waiting run continues with its files, or rolls back |
//! | `flags` | every command and flag exists and has the same meaning |
//! | `configuration` | every key is accepted, from a file and from the environment |
//! | `http` | every route, parameter, status and JSON field of the HTTP API exists, and no request requires more |
//! | `metrics` | every metric is exported, with its type and labels |
//! | `session` | a long script gets the same exit codes and JSON fields, also across releases |
//! | `mixed` | nodes of both releases form one cluster, under any leader |
//! | `upgrade` | a cluster is upgraded and rolled back under load, and loses, duplicates and skips nothing |
//! | `finish` | an upgrade is finished when every node supports it, and only then is a rollback rejected |
//! | `frozen` | a cluster whose full log froze release 0.3.0 recovers when it is upgraded |
//! | `record` | not a test: it records a release's behavior for the tests above |
//!
//! The fixtures of every release are checked in CI. A scenario that restarts released binaries runs there
//! only with the previous release, and with the oldest where that differs. A long test repeats it with each.
//!
//! With `TASKD_UPGRADE_FULL=1`, the upgrade uses 1,000 tasks instead of 100.

/// Gives a node its name as a label, which release 0.1.0 does not do automatically.
fn named(config: &mut crate::support::NodeConfig) {
    config.set("node.labels", &format!("{{ node = {:?} }}", config.id.clone()));
}

mod answers;
mod archive;
mod configuration;
mod finish;
mod flags;
mod frozen;
mod http;
mod metrics;
mod mixed;
mod record;
pub(crate) mod release;
mod session;
pub(crate) mod stored;
mod upgrade;
mod workspace;
