//! End-to-end tests of the built binary: nodes as processes, and clusters on a keeper or on ZooKeeper.
//!
//! All tests share one executable, because each executable is slow to build.

#![expect(clippy::unwrap_used, reason = "a test fails where it stands, in its helpers too")]

mod access;
mod archive;
mod audit;
mod bad_input;
mod changes;
mod cli;
mod cli_serve;
mod cli_support;
mod cli_vips;
mod clocks;
mod cluster;
mod configured;
mod confined;
mod coordination;
mod doctor;
mod embedded;
mod encryption;
mod ensemble;
mod explain;
mod failsafe;
mod failures;
mod farewell;
mod faults;
mod full_disk;
mod handlers;
mod history;
mod http;
mod incident;
#[path = "../../../runner/tests/it/isolation.rs"]
mod isolation;
mod jobs;
mod library;
mod maintenance;
mod metrics;
mod moved_disk;
mod node_faults;
mod nodes;
mod notify;
mod operations;
mod output;
mod pid_1;
mod planted;
mod planted_tasks;
mod private_keeper;
mod purge;
mod quota;
mod readiness;
mod reattach;
mod released;
mod retention;
mod rollback;
mod roster;
mod running;
mod schedules;
mod scheduling;
mod scripts;
mod search;
mod services;
mod snapshot;
mod sockets;
mod spawned;
mod stalls;
mod starvation;
mod stop;
mod support;
mod sweep;
mod tolerance;
mod values;
mod vips;
mod wedge;
mod work;
mod written;
