//! The two promises to everybody who uses a release, kept by running what `tests/released/` has of it: (1) what was written
//! for it keeps working, and (2) what was stored with it opens whole.
//!
//! | module | proves |
//! |---|---|
//! | `stored` | a data directory and a snapshot open, and everything in them is as it was |
//! | `archive` | archived tasks and their output are readable, also after a rollback |
//! | `workspace` | a waiting run continues with its files |
//! | `flags` | every command and flag is there, and means the same |
//! | `configuration` | every key is accepted, from a file and from the environment |
//! | `http` | every route, parameter, status and JSON field of the HTTP API is there, and no request needs more |
//! | `metrics` | every metric is exported, with its type and labels |
//! | `session` | a long script gets the same exit codes and JSON fields, also across releases |
//! | `mixed` | nodes of both releases are one cluster, whoever leads |
//! | `upgrade` | a cluster goes to this state and back under load, and loses, doubles and skips nothing |
//! | `finish` | an upgrade is finished when every node can, and only then is the way back closed |
//! | `frozen` | a cluster whose full log froze release 0.3.0 recovers when it is upgraded |
//! | `record` | nothing: it writes down what a release does, for the tests above |
//!
//! `TASKD_UPGRADE_FULL=1`: the upgrade takes 1,000 tasks instead of 100.

/// Has a node carry its name as a label, which nodes of release 0.1.0 do not do by themselves.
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
